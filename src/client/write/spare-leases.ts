/**
 * Spare write leases. A logger that opens, appends to and closes its file for each line would pay two
 * log entries per line: one for the lease, and one for the commit that ends it. If a mount writes a
 * file again right after closing it, the next commit therefore also acquires the lease after it.
 *
 * That commit ends the old lease and queues write-back as usual. To the masters, the program has just
 * reopened the file. A spare lease is released unless it is used within milliseconds, so it needs no
 * recall.
 */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId, SessionId, WriteId } from "../../lib/ids.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import type { Session } from "../session/session.ts";
import type { WriterCleanup } from "./cleanup.ts";

export const spareMs = 20;

export interface SpareLease {
  readonly session: SessionId;
  readonly writeId: WriteId;
  readonly token?: BlockToken | undefined;
  /** The file at the start of the lease. */
  readonly status: FileStatus;
}

interface Dependencies {
  readonly clock: Clock;
  readonly session: Pick<Session, "current" | "mutate">;
  readonly cleanup: WriterCleanup;
}

export class SpareLeases {
  readonly #parts: Dependencies;
  readonly #spares = new Map<InodeId, { readonly lease: SpareLease; readonly stop: () => void }>();
  readonly #releases = new Map<InodeId, Promise<unknown>>();
  /** The monotonic time at which each file's lease last ended. */
  readonly #endedMs = lru<InodeId, number>(256);

  constructor(parts: Dependencies) {
    this.#parts = parts;
  }

  /** Returns whether a spare lease would have saved the request for a lease that starts now. */
  isWorthwhile(inode: InodeId): boolean {
    return this.#parts.clock.monotonicMs() - (this.#endedMs.get(inode) ?? -Infinity) < spareMs;
  }

  /** Records that a commit has ended the file's lease, and the next one if it has acquired that. */
  ended(inode: InodeId, next: SpareLease | undefined): void {
    const { clock } = this.#parts;
    this.#endedMs.set(inode, clock.monotonicMs());
    if (next === undefined) return;
    const stop = clock.after(spareMs, () => void this.release(inode));
    this.#spares.set(inode, { lease: next, stop });
  }

  /** Returns the file's status if it has a spare lease, under which nobody else can have written. */
  statusOf(inode: InodeId): FileStatus | undefined {
    const lease = this.#spares.get(inode)?.lease;
    const isValid = lease?.session === this.#parts.session.current && this.isWorthwhile(inode);
    return isValid ? lease?.status : undefined;
  }

  /** Hands the file's spare lease, if any, to the caller, who must release it. */
  claim(inode: InodeId, session: SessionId | undefined): SpareLease | undefined {
    const isFresh = this.isWorthwhile(inode);
    const lease = this.#remove(inode);
    // The timer is late if this process was paused. The lease may have been revoked meanwhile.
    if (lease === undefined || (isFresh && lease.session === session)) return lease;
    this.#release(inode, lease);
    return undefined;
  }

  /**
   * Releases the file's spare lease, if any, and resolves when no such release is in flight. Never
   * rejects. A request for a lease must wait for that. Otherwise it could overtake the release during
   * a failover, and be answered with the lease that is about to end.
   */
  async release(inode: InodeId): Promise<void> {
    const lease = this.#remove(inode);
    if (lease !== undefined) this.#release(inode, lease);
    await this.#releases.get(inode);
  }

  async close(): Promise<void> {
    await Promise.all([...this.#spares.keys()].map((inode) => this.release(inode)));
  }

  #remove(inode: InodeId): SpareLease | undefined {
    const spare = this.#spares.get(inode);
    spare?.stop();
    this.#spares.delete(inode);
    return spare?.lease;
  }

  #release(inode: InodeId, { session: id, writeId }: SpareLease): void {
    const { session, cleanup } = this.#parts;
    if (id !== session.current) return;
    const release = session.mutate([{ kind: "releaseLease", inode, writeId }], { session: id });
    cleanup.spend(writeId, release);
    const forget = () => this.#releases.delete(inode);
    this.#releases.set(inode, release.then(forget, forget));
  }
}
