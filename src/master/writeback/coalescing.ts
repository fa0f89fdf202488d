/**
 * Delays the write-back of files that change often. Files are uploaded whole, so a burst of appends
 * would otherwise cause one full upload per append. The first change is not delayed here. Later
 * changes wait until the file has been unchanged for `delayMs`, and only the latest version is
 * uploaded.
 *
 * Delays are not replicated, so a new leader starts all delayed uploads immediately.
 *
 * Invariants
 * 1. No change is delayed for longer than `(maxDelayFactor + 1) * delayMs`.
 * 2. A delay ends when a client or another operation waits for the upload.
 */
import type { Clock } from "../../lib/clock.ts";
import { treeOfCommitMarker } from "../../lib/commit-markers.ts";
import type { InodeId } from "../../lib/ids.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { StateEvent } from "../state/context/context.ts";
import { writebackOpKey } from "../state/core/keys.ts";
import { type WritebackOp, writebackOp } from "../state/core/records/writeback.ts";
import { inodeOf } from "../state/core/queries.ts";
import { touchesPath } from "../state/core/op-queries.ts";
import { targetPathOf } from "../state/writeback/base-versions.ts";
import type { PointReader } from "../metastore/types.ts";

const maxDelayFactor = 5;
/** Limit on delayed uploads, which take up memory. Beyond it, files are uploaded without delay. */
const maxDelayedFiles = 1024;
const maxRememberedFiles = 20_000;

/** A series of closely spaced changes to one file. Times are monotonic. */
interface Burst {
  changedMs: number;
  version: number;
  /** The file version that is in the UFS. `dirtyMs` is the time of the first change after it. */
  persistedVersion: number;
  dirtyMs: number;
}

interface Delay {
  readonly op: WritebackOp;
  readonly path: string;
  readonly cancelTimer: () => void;
}

export interface WritebackDelayOptions {
  readonly reader: PointReader;
  readonly clock: Clock;
  /** How long a file must stay unchanged before a delayed upload starts. 0 disables delays. */
  readonly delayMs: number;
  /** Whether unpersisted data is filling the cache. */
  readonly isCrowded: () => boolean;
  /** Called when an operation is no longer delayed. */
  readonly onDue: (op: WritebackOp) => void;
}

export class WritebackDelay {
  readonly #options: WritebackDelayOptions;
  readonly #bursts = lru<InodeId, Burst>(maxRememberedFiles);
  readonly #delays = new Map<InodeId, Delay>();

  constructor(options: WritebackDelayOptions) {
    this.#options = options;
  }

  /** Handles the events of an applied log entry. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      if (event.kind === "persistRequested") this.flush(event.inode);
      if (event.kind !== "writebackOpQueued") continue;
      const op = this.#options.reader.read(writebackOp, writebackOpKey(event.mount, event.op));
      if (op !== undefined) this.#queued(op);
    }
  }

  isDelayed({ id, action }: WritebackOp): boolean {
    if (action.kind !== "persist" || this.#delays.get(action.inode)?.op.id !== id) return false;
    return !this.#options.isCrowded();
  }

  /** Lets the delayed upload of one file, or of all files, start now. Returns those uploads. */
  flush(inode?: InodeId): WritebackOp[] {
    const inodes = inode === undefined ? [...this.#delays.keys()] : [inode];
    return inodes.flatMap((each) => this.#end(each)?.op ?? []);
  }

  #queued(op: WritebackOp): void {
    const { action } = op;
    if (op.markerDepth !== undefined) {
      const tree = treeOfCommitMarker(targetPathOf(op), op.markerDepth);
      for (const [inode, delay] of this.#delays) {
        if (delay.op.mountId === op.mountId && touchesPath(delay.op, tree)) this.flush(inode);
      }
    }
    if (action.kind === "persist") {
      // A file has one upload per hard link. Delaying the primary link's upload is enough, because
      // the other uploads wait for it.
      if (action.primary) this.#changed(op, action);
      return;
    }
    if (action.kind === "mkdir" || action.kind === "symlink") return;
    for (const [inode, delay] of this.#delays) {
      if (delay.op.mountId !== op.mountId) continue;
      if (action.inode === inode || touchesPath(op, delay.path)) this.flush(inode);
    }
  }

  #changed(
    op: WritebackOp,
    { inode, path, version }: { inode: InodeId; path: string; version: number },
  ): void {
    const { reader, clock, delayMs } = this.#options;
    const nowMs = clock.monotonicMs();
    this.#end(inode);
    const last = this.#bursts.get(inode);
    // A rename has queued the same version again under another name. That is no change of the file.
    if (last?.version === version) return;
    const persistedVersion = inodeOf(reader, inode)?.persistedVersion ?? 0;
    // Measure how long the file has been dirty from its first change after the last completed
    // upload. An upload that is still running does not count, because it may be cancelled.
    const dirtyMs = last?.persistedVersion === persistedVersion ? last.dirtyMs : nowMs;
    this.#bursts.set(inode, { changedMs: nowMs, version, persistedVersion, dirtyMs });
    const isInBurst = last !== undefined && nowMs - last.changedMs < delayMs;
    const isOverdue = nowMs - dirtyMs >= maxDelayFactor * delayMs;
    if (!isInBurst || isOverdue || this.#delays.size >= maxDelayedFiles) return;
    const cancelTimer = clock.after(delayMs, () => this.#end(inode));
    this.#delays.set(inode, { op, path, cancelTimer });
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
