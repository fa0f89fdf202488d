/**
 * Batches access time updates under the relatime rule. Unsent updates are lost on exit.
 *
 * Invariant: at most `maxAtimes` inodes are buffered; a full batch is sent immediately.
 */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import { type ClientCommand, maxAtimes } from "../../rpc/protocol/client-commands.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { needsAtimeUpdate, timestampAt } from "../../rpc/inode-rules/relatime.ts";

const flushIntervalMs = 5000;

export class Atimes {
  readonly #clock: Clock;
  readonly #send: (command: ClientCommand) => Promise<unknown>;
  /** Monotonic time of each inode's last read. */
  #reads = new Map<InodeId, number>();
  #cancelTimer: (() => void) | undefined;

  constructor(clock: Clock, send: (command: ClientCommand) => Promise<unknown>) {
    this.#clock = clock;
    this.#send = send;
  }

  /** Records a read if relatime requires an update. */
  read(status: FileStatus): void {
    if (!needsAtimeUpdate(status, timestampAt(this.#clock.wallMs()))) return;
    this.#reads.set(status.inode, this.#clock.monotonicMs());
    if (this.#reads.size >= maxAtimes) void this.flush();
    this.#cancelTimer ??= this.#clock.after(flushIntervalMs, () => void this.flush());
  }

  /** Sends the buffered updates, ignoring failures. */
  async flush(): Promise<void> {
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
