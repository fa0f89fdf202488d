/**
 * Block leases keep a block file in place while a client accesses it directly. All leases and
 * short-circuit writes of a connection are renewed together, and end on disconnect or timeout.
 */
import type { Clock } from "../../lib/clock.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { BlockFile, Tier } from "../block-files/block-file.ts";

interface Holder {
  expiresMs: number;
  readonly blockFiles: Map<number, BlockFile>;
  /** Callbacks to run when the leases end. */
  readonly endings: Set<() => void>;
}

export class BlockLeases {
  readonly leaseMs: number;
  readonly #blockStore: BlockStore;
  readonly #clock: Clock;
  readonly #holders = new Map<number, Holder>();
  #cancelSweep: () => void = () => undefined;

  constructor(options: { blockStore: BlockStore; clock: Clock; leaseMs?: number }) {
    this.#blockStore = options.blockStore;
    this.#clock = options.clock;
    this.leaseMs = options.leaseMs ?? 30_000;
    this.#sweep();
  }

  /** Leases a block file to a connection under the number `lease`, and renews its other leases. */
  take(connection: number, blockFile: BlockFile, lease: number): void {
    const holder = this.#renewed(connection);
    if (holder.blockFiles.get(lease) === blockFile) return;
    this.release(connection, lease);
    holder.blockFiles.set(lease, blockFile);
    blockFile.leases += 1;
  }

  /** Calls `end` when the connection's leases end. Returns a function that unregisters it. */
  hold(connection: number, end: () => void): () => void {
    const { endings } = this.#renewed(connection);
    endings.add(end);
    return () => endings.delete(end);
  }

  /** Returns the size of the leased block files in a tier. */
  bytesIn(tier: Tier): number {
    const all = [...this.#holders.values()].flatMap(({ blockFiles }) => [...blockFiles.values()]);
    return [...new Set(all)].reduce((sum, each) => sum + (each.tier === tier ? each.bytes : 0), 0);
  }

  renew(connection: number): void {
    const holder = this.#holders.get(connection);
    if (holder !== undefined) holder.expiresMs = this.#clock.monotonicMs() + this.leaseMs;
  }

  /** Ends a lease, and returns its block file. */
  release(connection: number, lease: number): BlockFile | undefined {
    const holder = this.#holders.get(connection);
    const blockFile = holder?.blockFiles.get(lease);
    holder?.blockFiles.delete(lease);
    if (blockFile !== undefined) this.#end(blockFile);
    return blockFile;
  }

  releaseAll(connection: number): void {
    const holder = this.#holders.get(connection);
    this.#holders.delete(connection);
    for (const blockFile of holder?.blockFiles.values() ?? []) this.#end(blockFile);
    for (const end of holder?.endings ?? []) end();
  }

  close(): void {
    this.#cancelSweep();
    for (const connection of [...this.#holders.keys()]) this.releaseAll(connection);
  }

  #renewed(connection: number): Holder {
    const holder = this.#holders.get(connection) ?? {
      expiresMs: 0,
      blockFiles: new Map(),
      endings: new Set(),
    };
    this.#holders.set(connection, holder);
    holder.expiresMs = this.#clock.monotonicMs() + this.leaseMs;
    return holder;
  }

  #end(blockFile: BlockFile): void {
    if (blockFile.dropped) return;
    blockFile.leases -= 1;
    this.#blockStore.settleLeases(blockFile);
  }

  #sweep(): void {
    const now = this.#clock.monotonicMs();
    for (const [connection, { expiresMs }] of [...this.#holders]) {
      if (expiresMs <= now) this.releaseAll(connection);
    }
    this.#cancelSweep = this.#clock.after(Math.max(10, this.leaseMs / 4), () => {
      this.#sweep();
    });
  }
}
