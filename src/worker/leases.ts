/**
 * Block leases: as long as a client's lease on a block file lives, the file stays where it is. One renewal covers all
 * leases of a connection; they end with it, or when it does not renew in time. So does what the client writes itself.
 */
import type { Clock } from "../lib/clock.ts";
import type { BlockStore } from "./storage/block-store.ts";
import type { BlockFile } from "./storage/block-file.ts";

interface Holder {
  expiresMs: number;
  readonly blockFiles: Map<string, BlockFile>;
  /** What ends with the leases. */
  readonly endings: Set<() => void>;
}

export class BlockLeases {
  readonly leaseMs: number;
  readonly #blockStore: BlockStore;
  readonly #clock: Clock;
  readonly #holders = new Map<number, Holder>();
  #cancelSweep: () => void = () => undefined;

  constructor(options: { blockStore: BlockStore; clock: Clock; leaseMs: number }) {
    this.#blockStore = options.blockStore;
    this.#clock = options.clock;
    this.leaseMs = options.leaseMs;
    this.#sweep();
  }

  /** Takes a lease for a connection, or renews all that it has. */
  take(connection: number, blockFile: BlockFile): void {
    const holder = this.#renewed(connection);
    if (holder.blockFiles.get(blockFile.key) === blockFile) return;
    holder.blockFiles.set(blockFile.key, blockFile);
    blockFile.leases += 1;
  }

  /** As a lease on something else: `end` is called when it ends, unless the function that this returns is called before. */
  hold(connection: number, end: () => void): () => void {
    const { endings } = this.#renewed(connection);
    endings.add(end);
    return () => endings.delete(end);
  }

  renew(connection: number): void {
    const holder = this.#holders.get(connection);
    if (holder !== undefined) holder.expiresMs = this.#clock.monotonicMs() + this.leaseMs;
  }

  release(connection: number, key: string): void {
    const holder = this.#holders.get(connection);
    const blockFile = holder?.blockFiles.get(key);
    if (blockFile === undefined) return;
    holder?.blockFiles.delete(key);
    this.#end(blockFile);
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
      ...{ expiresMs: 0, blockFiles: new Map(), endings: new Set() },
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
