/**
 * Coalesces write-back. A UFS takes a file as a whole, so a burst of appends would upload it once
 * for each. The first change of a burst is uploaded at once. Later ones wait until the file has
 * been quiet for `delayMs`; an upload that is superseded meanwhile is dropped by the queue.
 *
 * Only the leader's memory knows of delays, so a new leader uploads everything at once.
 *
 * Invariants
 * 1. A file that changes all the time is uploaded at least every `maxDelayFactor + 1` delays.
 * 2. A delay ends when a client or another operation waits for the upload.
 */
import type { Clock } from "../../lib/clock.ts";
import type { InodeId } from "../../lib/ids.ts";
import { RecentMap } from "../../lib/recent-map.ts";
import type { StateEvent } from "../state/context.ts";
import { ufsOpKey } from "../state/keys.ts";
import { type UfsOp, ufsOp } from "../state/model.ts";
import { touchesPath } from "../state/queries.ts";
import type { PointReader } from "../store/types.ts";

const maxDelayFactor = 5;
/** Delayed uploads occupy the queue's memory; further files are uploaded at once. */
const maxDelayedFiles = 1024;
const maxRememberedFiles = 20_000;

/** Monotonic times. */
interface Burst {
  changedMs: number;
  /** When an upload was last allowed to start. */
  uploadedMs: number;
}

interface Delay {
  readonly op: UfsOp;
  readonly path: string;
  readonly burst: Burst;
  readonly cancelTimer: () => void;
}

export interface WriteBackDelayOptions {
  readonly reader: PointReader;
  readonly clock: Clock;
  /** 0 turns coalescing off. */
  readonly delayMs: number;
  /** Whether unpersisted data is filling the cache. */
  readonly isCrowded: () => boolean;
  /** Called when an operation is no longer delayed. */
  readonly onDue: (op: UfsOp) => void;
}

export class WriteBackDelay {
  readonly #options: WriteBackDelayOptions;
  readonly #bursts = new RecentMap<InodeId, Burst>(maxRememberedFiles);
  readonly #delays = new Map<InodeId, Delay>();

  constructor(options: WriteBackDelayOptions) {
    this.#options = options;
  }

  /** Takes the events of an applied entry. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      if (event.kind === "persistRequested") this.flush(event.inode);
      if (event.kind !== "ufsOpQueued") continue;
      const op = this.#options.reader.read(ufsOp, ufsOpKey(event.mount, event.op));
      if (op !== undefined) this.#queued(op);
    }
  }

  isDelayed({ id, action }: UfsOp): boolean {
    if (action.kind !== "persist" || this.#delays.get(action.inode)?.op.id !== id) return false;
    return !this.#options.isCrowded();
  }

  /** Ends the delay of one file, or of all files. Returns the operations that were delayed. */
  flush(inode?: InodeId): UfsOp[] {
    const inodes = inode === undefined ? [...this.#delays.keys()] : [inode];
    return inodes.flatMap((each) => {
      const delay = this.#end(each);
      if (delay === undefined) return [];
      delay.burst.uploadedMs = this.#options.clock.monotonicMs();
      return [delay.op];
    });
  }

  #queued(op: UfsOp): void {
    const { action } = op;
    if (action.kind === "persist") {
      // Uploads of hard links queue behind that of the primary link.
      if (action.primary) this.#changed(op, action);
      return;
    }
    if (action.kind === "mkdir" || action.kind === "symlink") return;
    for (const [inode, delay] of this.#delays) {
      if (delay.op.mountId !== op.mountId) continue;
      if (action.inode === inode || touchesPath(op, delay.path)) this.flush(inode);
    }
  }

  #changed(op: UfsOp, { inode, path }: { inode: InodeId; path: string }): void {
    const { clock, delayMs } = this.#options;
    const nowMs = clock.monotonicMs();
    this.#end(inode);
    const burst = this.#bursts.get(inode);
    const leftMs = burst === undefined ? 0 : burst.uploadedMs + maxDelayFactor * delayMs - nowMs;
    const isInBurst = burst !== undefined && nowMs - burst.changedMs < delayMs;
    if (!isInBurst || leftMs <= 0 || this.#delays.size >= maxDelayedFiles) {
      this.#bursts.set(inode, { changedMs: nowMs, uploadedMs: nowMs });
      return;
    }
    burst.changedMs = nowMs;
    // The timer leaves `uploadedMs` alone: by then an overwrite may have superseded this upload.
    const cancelTimer = clock.after(delayMs, () => this.#end(inode));
    this.#delays.set(inode, { op, path, burst, cancelTimer });
  }

  #end(inode: InodeId): Delay | undefined {
    const delay = this.#delays.get(inode);
    if (delay === undefined) return undefined;
    this.#delays.delete(inode);
    delay.cancelTimer();
    this.#options.onDue(delay.op);
    return delay;
  }
}
