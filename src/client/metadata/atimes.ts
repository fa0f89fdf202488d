/**
 * Batches access time updates under the relatime rule. Unsent updates are lost on exit.
 *
 * Invariant: at most `maxAtimes` inodes are buffered; a full batch is sent immediately.
 */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import { type ClientCommand, maxAtimes } from "../../rpc/protocol/client-commands.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { needsAtimeUpdate } from "../../rpc/posix/relatime.ts";

const flushIntervalMs = 5000;

export class Atimes {
  readonly #clock: Clock;
  readonly #send: (command: ClientCommand) => Promise<unknown>;
  /** Monotonic time of each inode's last read. */
  #reads = new Map<InodeId, number>();
  #cancelTimer: (() => void) | undefined;

  constructor(clock: Clock, tell: (command: ClientCommand) => Promise<unknown>) {
    this.#clock = clock;
    this.#send = tell;
  }

  /** Records a read if relatime requires an update. */
  read(status: FileStatus): void {
    const wallMs = this.#clock.wallMs();
    const sec = Math.floor(wallMs / 1000);
    if (!needsAtimeUpdate(status, { sec, nsec: Math.floor(wallMs - sec * 1000) * 1_000_000 }))
      return;
    this.#reads.set(status.inode, this.#clock.monotonicMs());
    if (this.#reads.size >= maxAtimes) void this.tell();
    this.#cancelTimer ??= this.#clock.after(flushIntervalMs, () => void this.tell());
  }

  /** Sends the buffered updates, ignoring failures. */
  async tell(): Promise<void> {
    this.#cancelTimer?.();
    this.#cancelTimer = undefined;
    if (this.#reads.size === 0) return;
    const nowMs = this.#clock.monotonicMs();
    const reads = [...this.#reads].map(([inode, atMs]) => {
      return { inode, agoMs: Math.max(0, Math.floor(nowMs - atMs)) };
    });
    this.#reads = new Map();
    await this.#send({ kind: "touchAtimes", reads }).catch(() => undefined);
  }

  /** Discards unsent updates. */
  close(): void {
    this.#cancelTimer?.();
    this.#reads.clear();
  }
}
