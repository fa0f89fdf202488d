/**
 * Batches access time updates under the relatime rule. This client shows a new atime at once, and
 * the masters later store that same time. Unsent updates are lost on exit. Reads on a read-only UFS
 * are not recorded, so that they cost no log entries.
 *
 * Invariant: at most `maxAtimes` inodes are buffered; a full batch is sent immediately.
 */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId, MountId } from "../../lib/ids.ts";
import { type ClientCommand, maxAtimes } from "../../rpc/protocol/client-commands.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { type Access, setsAtime } from "../../rpc/inode-rules/change-times.ts";
import { needsAtimeUpdate, timestampAt } from "../../rpc/inode-rules/relatime.ts";
import type { ReadOnlyMounts } from "./read-only-mounts.ts";
import { isDataSetId } from "../../lib/ids.ts";

export const flushIntervalMs = 5000;
/** How long a committed update is still overlaid, because caches may not have it yet. */
const lingerMs = 5000;
const maxSent = 100 * maxAtimes;

export class Atimes {
  readonly #clock: Clock;
  readonly #send: (command: ClientCommand) => Promise<unknown>;
  readonly #readOnly: Pick<ReadOnlyMounts, "has" | "learn">;
  #reads = new Map<InodeId, Access & { readonly mountId: MountId }>();
  /** `untilMs` is monotonic, and infinite while the batch is in flight. */
  readonly #sent = lru<InodeId, { read: Access; batch: { untilMs: number } }>(maxSent);
  #cancelTimer: (() => void) | undefined;

  constructor(
    clock: Clock,
    send: (command: ClientCommand) => Promise<unknown>,
    readOnly: Pick<ReadOnlyMounts, "has" | "learn">,
  ) {
    this.#readOnly = readOnly;
    this.#clock = clock;
    this.#send = send;
  }

  /** Records a read if relatime requires an update. */
  read(status: FileStatus): void {
    const { inode, mountId } = status;
    if (isDataSetId(inode) || this.#readOnly.has(mountId) === true) return;
    const shown = this.overlay(status);
    const at = timestampAt(this.#clock.wallMs());
    if (!needsAtimeUpdate(shown, at)) return;
    const previous = this.#reads.get(status.inode)?.previous ?? shown.atime;
    this.#reads.set(status.inode, { at, previous, mountId });
    if (this.#reads.size >= maxAtimes) void this.flush();
    this.#cancelTimer ??= this.#clock.after(flushIntervalMs, () => void this.flush());
  }

  /** Returns `status` with the atime that it will have once this client's reads are committed. */
  overlay(status: FileStatus): FileStatus {
    const sent = this.#sent.peek(status.inode);
    const isRecent = sent !== undefined && this.#clock.monotonicMs() < sent.batch.untilMs;
    return after(this.#reads.get(status.inode), isRecent ? after(sent.read, status) : status);
  }

  /** Discards an inode's update, because its atime was set explicitly. */
  forget(inode: InodeId): void {
    this.#reads.delete(inode);
    this.#sent.delete(inode);
  }

  /** Sends the buffered updates, ignoring failures. */
  async flush(): Promise<void> {
    this.#cancelTimer?.();
    this.#cancelTimer = undefined;
    if (this.#reads.size === 0) return;
    this.#dropExpired();
    const batch = { untilMs: Number.POSITIVE_INFINITY };
    const all = [...this.#reads];
    for (const [inode, read] of all) this.#sent.set(inode, { read, batch });
    this.#reads = new Map();
    const mounts = [...new Set(all.map(([, { mountId }]) => mountId))];
    if (mounts.some((id) => this.#readOnly.has(id) === undefined))
      await this.#readOnly.learn(mounts);
    const reads = all.flatMap(([inode, { at, previous, mountId }]) => {
      if (this.#readOnly.has(mountId) === true) this.#sent.delete(inode);
      // `forget` may have been called meanwhile.
      return this.#sent.has(inode) ? [{ inode, at, previous }] : [];
    });
    if (reads.length > 0) await this.#send({ kind: "touchAtimes", reads }).catch(() => undefined);
    batch.untilMs = this.#clock.monotonicMs() + lingerMs;
  }

  #dropExpired(): void {
    const nowMs = this.#clock.monotonicMs();
    for (;;) {
      const [oldest] = this.#sent.rvalues();
      if (oldest === undefined || nowMs < oldest.batch.untilMs) return;
      this.#sent.pop();
    }
  }

  /** Discards unsent updates. */
  close(): void {
    this.#cancelTimer?.();
    this.#reads.clear();
  }
}

function after(read: Access | undefined, status: FileStatus): FileStatus {
  return read !== undefined && setsAtime(read, status) ? { ...status, atime: read.at } : status;
}
