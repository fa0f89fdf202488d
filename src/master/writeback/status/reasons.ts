/**
 * Says what a change waits for, as a reason for programs and a sentence for people. The sentences
 * name no files, so whoever may see a change may read them.
 */
import type { MountId, WritebackOpId } from "../../../lib/ids.ts";
import { durationText } from "../../../lib/units.ts";
import type { WaitReason, WritebackWait } from "../../../rpc/protocol/writeback-waits.ts";
import type { PointReader } from "../../metastore/types.ts";
import { draftOf, isPersisted } from "../../state/core/file-states.ts";
import type { Inode } from "../../state/core/model.ts";
import type { WritebackOp } from "../../state/core/records/writeback.ts";
import { workersOf } from "../../state/core/queries.ts";
import { persistOpOf, writebackOpOf } from "../../state/core/op-queries.ts";
import { isWithheld, isSuperseded } from "../../state/writeback/superseded.ts";
import type { WritebackQueue } from "../queue.ts";

export interface WaitSources {
  readonly reader: PointReader;
  readonly queue: Pick<WritebackQueue, "startOf" | "progressOf">;
  /** Whether a started operation has not been sent to a worker yet. */
  readonly lacksWorker: (op: WritebackOpId) => boolean;
  readonly isThrottled: (mount: MountId) => boolean;
  /** Monotonic time. */
  readonly nowMs: number;
}

const texts: Readonly<Record<WaitReason, string>> = {
  inFlight: "is in flight",
  starting: "is about to start",
  rateLimit: "is slowed by the mount's rate limit",
  noWorker: "waits for a worker, because none is live",
  busyWorkers: "waits for a free slot on a worker",
  lostData: "waits for its data, which is on no live worker",
  notLoaded: "waits behind a backlog",
  noSlot: "waits behind a backlog",
  failed: "has failed; fix the cause and run weir writeback retry, or discard it",
  earlierOp: "waits for an earlier change of its path",
  markerAfterData: "is a commit marker, and waits for earlier data in its tree",
  markerHeld: "is a commit marker, and is held by a failed change in its tree",
  openReaders: "waits for clients to report whether they have the old file open",
  backoff: "waits for a retry",
  storeRefuses: "waits for its turn to retry, because the UFS keeps refusing",
  unreportedWorkers: "waits for the workers to report to a new leader",
  earlierLeader: "waits for an attempt that an earlier leader started",
  deleteBatch: "waits for more deletes to join its batch",
  busyProgram: "waits for a program that changes many files to pause",
  moreChanges: "waits briefly for further changes",
  coalescing: "waits for the file to stop changing",
  jobInput: "waits until the job outputs that were made from its old content are persisted",
  nextSave: "is a delete, and waits for the upload of the files that replace it",
  open: "is open for writing; it is queued at the last close, and periodically until then",
  unfinishedOverwrite: "is being overwritten; the UFS keeps the old content until fsync or close",
  reverting: "is being reverted to its version in the UFS",
  mustCache: "is MUST_CACHE; only weir fs persist writes it back",
  lazyOutput: "is a job output that can be recomputed; a checkpoint or weir fs persist stores it",
  notRequested: "has no upload, as after a discard; weir fs persist queues one",
};

/** A chain of operations that wait for each other is followed this far. */
const maxChain = 32;

/** The reason of a queued operation, without that of the operation which it may wait for. */
function ownWait(sources: WaitSources, op: WritebackOp, ahead?: number): WritebackWait {
  const { reader, queue, nowMs } = sources;
  const start = queue.startOf(op);
  const progress = queue.progressOf(op.mountId, op.id);
  const isThrottled = sources.isThrottled(op.mountId);
  if (op.failed !== undefined) return waitOf("failed");
  if (start === "now") {
    if (progress?.hasStarted !== true) return waitOf("starting");
    if (!sources.lacksWorker(op.id)) return waitOf(isThrottled ? "rateLimit" : "inFlight");
    const hasWorker = workersOf(reader).some((each) => each.state === "live" && !each.isSuspect);
    return waitOf(!hasWorker ? "noWorker" : isThrottled ? "rateLimit" : "busyWorkers");
  }
  const { reason, untilMs } = start;
  if ("op" in start) return { ...waitOf(reason, ` (operation ${start.op})`), blocker: start.op };
  if (reason === "backoff" && untilMs !== Infinity) {
    const nextAttemptMs = Math.ceil(untilMs - nowMs);
    const when = `; next attempt in ${durationText(Math.ceil(nextAttemptMs / 1000) * 1000)}`;
    return { ...waitOf(progress?.errorCode === "Lost" ? "lostData" : reason, when), nextAttemptMs };
  }
  if (reason !== "noSlot" && reason !== "notLoaded") return waitOf(reason);
  // An operation that has kept an earlier place passes an unknown part of those with lower ids.
  const bound = op.formerId === undefined ? "" : "at most ";
  const size = ahead ? ` of ${bound}${ahead} operation${ahead === 1 ? "" : "s"}` : "";
  return { ...waitOf(reason, size + (isThrottled ? ", which a rate limit slows" : "")), ahead };
}

function waitOf(reason: WaitReason, more = ""): WritebackWait {
  return { reason, detail: texts[reason] + more };
}

/**
 * Returns what a queued operation waits for, and the operation at the head of its chain of blockers,
 * which may be itself.
 * @param ahead the number of earlier operations in its mount's queue, if that is known
 */
export function explainOp(
  sources: WaitSources,
  op: WritebackOp,
  ahead?: number,
): { readonly wait: WritebackWait; readonly head: WritebackOp } {
  const wait = ownWait(sources, op, ahead);
  let [head, last] = [op, wait];
  for (let steps = 0; steps < maxChain; steps++) {
    const next = last.blocker && writebackOpOf(sources.reader, last.blocker);
    if (next === undefined) break;
    [head, last] = [next, ownWait(sources, next)];
  }
  if (head === op) return { wait, head };
  const subject = head.id === wait.blocker ? ", which" : `; operation ${head.id}`;
  return { wait: { ...wait, detail: `${wait.detail}${subject} ${last.detail}` }, head };
}

/** Returns why no upload of a file's current content is queued, or undefined if none is missing. */
export function explainUnqueued(reader: PointReader, file: Inode): WritebackWait | undefined {
  if (file.kind !== "file" || isPersisted(file)) return undefined;
  if (file.unfinished?.kind === "reverting") return waitOf("reverting");
  if (file.unfinished?.kind === "overwrite" && isWithheld(file))
    return waitOf("unfinishedOverwrite");
  const op = persistOpOf(reader, file);
  if (op !== undefined && !isSuperseded(reader, op)) return undefined;
  const isOpen = file.lease !== undefined || draftOf(file) !== undefined;
  if (!isOpen && file.lineage?.producer !== undefined) return waitOf("lazyOutput");
  if (file.writeType === "MUST_CACHE") return waitOf("mustCache");
  return waitOf(isOpen ? "open" : "notRequested");
}
