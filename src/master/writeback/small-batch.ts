/**
 * Executes small, independent write-back operations of one mount as a batch, to save Raft entries
 * and RPCs. Each worker involved gets a single task. An operation that needs special handling, such
 * as one that hits a conflict, is taken out of the batch and runs on its own.
 */
import { knownCode, toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId, MountId, WorkerId } from "../../lib/ids.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import type { PointReader } from "../metastore/types.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import { inodeOf, mountOf, mountTargetOf } from "../state/core/queries.ts";
import { targetPathOf } from "../state/writeback/base-versions.ts";
import { fileToUpload, isSuperseded } from "../state/writeback/superseded.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";
import { completeWorkOf } from "./host-work.ts";
import type { PendingWriteback } from "./pending-op.ts";
import {
  assertSealed,
  attemptOf,
  done,
  isUnchanged,
  knownDirectoriesOf,
  laterVersion,
  type WritebackWork,
} from "./task-builder.ts";
import { runWriteback } from "./attempts/ctime-relay.ts";
import { sourceOf } from "../state/core/file-states.ts";

/**
 * Maximum operations per batch. A log entry groups up to 128 commands, so this limit lets a few
 * client commands share the batch's entry.
 */
export const opsPerBatch = 120;
/**
 * Operations above these limits are not batched. This bounds a batch's duration, its memory use on
 * the worker and its message size.
 */
const maxFileBytes = 128 * 1024;
const maxExtents = 8;
const maxPathBytes = 1024;

export interface BatchOptions extends LeaderContext {
  readonly dispatcher: TaskDispatcher;
  readonly layoutOf: (op: WritebackOp) => Promise<FileLayout | undefined>;
  readonly isNeeded: (inode: InodeId) => boolean;
  readonly resync: (mount: MountId, path: string) => void;
  /** Requeues an operation to run individually. */
  readonly separate: (pending: PendingWriteback) => void;
  /**
   * Commits `commands` through Raft. `ended` lists the write-back operations that they complete.
   */
  readonly commit: (ended: readonly PendingWriteback[], commands: Command[]) => Promise<void>;
  /** Called when the UFS has executed an operation. */
  readonly onResponse: () => void;
  readonly onFailure: (pending: PendingWriteback, error: WeirError) => void;
}

interface Prepared {
  readonly pending: PendingWriteback;
  readonly work: WritebackWork;
}

/** Returns whether a write-back operation is small and simple enough to run in a batch. */
export function isSmall(reader: PointReader, op: WritebackOp): boolean {
  const { action, failed, isConditional } = op;
  if (isConditional === true || action.kind === "restore") return false;
  if (action.kind === "rename" || action.kind === "migrate" || failed !== undefined) return false;
  if (action.path.length > maxPathBytes) return false;
  if (action.kind === "delete") return action.of === "emptyDirectory";
  const file = fileToUpload(reader, op) ?? inodeOf(reader, action.inode);
  if (file?.kind !== "file") return true;
  if (file.size > maxFileBytes) return false;
  return (
    action.kind !== "persist" || (sourceOf(file) === undefined && file.extentCount <= maxExtents)
  );
}

/**
 * Runs a batch of write-back operations. Each one is then committed, requeued to run on its own, or
 * reported as failed, through the callbacks in `options`. Never rejects.
 */
export async function executeBatch(
  batch: readonly PendingWriteback[],
  options: BatchOptions,
): Promise<void> {
  const works = await Promise.all(
    batch.map(({ op }) => prepare(op, options).catch(() => "unusual" as const)),
  );
  const prepared: Prepared[] = [];
  const obsolete: PendingWriteback[] = [];
  for (const [i, pending] of batch.entries()) {
    const work = works[i];
    if (work === "unusual") options.separate(pending);
    else if (work === undefined) obsolete.push(pending);
    else prepared.push({ pending, work });
  }
  const commands = [
    ...obsolete.map(({ op }) => done(op, {})),
    ...prepared.flatMap(({ pending, work }) => attemptOf(pending.op, work)),
  ];
  try {
    if (commands.length > 0) await options.commit(obsolete, commands);
  } catch (thrown) {
    fail([...obsolete, ...prepared.map(({ pending }) => pending)], thrown, options);
    return;
  }
  const current = prepared.filter(({ pending }) => isUnchanged(options.reader, pending.op));
  for (const { pending } of current) assertSealed(options.reader, pending.op);
  await Promise.all(byWorker(current).map((share) => run(share, options)));
}

/**
 * Builds the worker's instructions for a write-back operation. Returns undefined if the operation
 * is obsolete, and "unusual" if it must run outside the batch.
 */
async function prepare(
  op: WritebackOp,
  options: BatchOptions,
): Promise<WritebackWork | "unusual" | undefined> {
  if (isSuperseded(options.reader, op)) return undefined;
  const work = await completeWorkOf(options, op, () => options.layoutOf(op));
  if (work?.action.kind === "persist" && work.action.retainAt !== undefined) return "unusual";
  // The file may have grown since the operation was queued.
  return isSmall(options.reader, op) ? work : "unusual";
}

/**
 * A group of operations to send to one worker. `prefer` lists the workers that have the data for
 * all of these operations.
 */
interface Share {
  readonly members: Prepared[];
  prefer: readonly WorkerId[];
}

/** Splits a batch into groups, such that one worker has all the data for a group locally. */
function byWorker(prepared: readonly Prepared[]): Share[] {
  const shares: Share[] = [];
  for (const each of prepared) {
    const holders = each.work.prefer;
    const suits = (worker: WorkerId) => holders.length === 0 || holders.includes(worker);
    const share = shares.find(({ prefer }) => prefer.length === 0 || prefer.some(suits));
    if (share === undefined) shares.push({ members: [each], prefer: holders });
    else {
      share.members.push(each);
      share.prefer = share.prefer.length === 0 ? holders : share.prefer.filter(suits);
    }
  }
  return shares;
}

async function run({ members, prefer }: Share, options: BatchOptions): Promise<void> {
  const { reader } = options;
  const left = new Set(members.map(({ pending }) => pending));
  const oldest = members[0]!.pending.op;
  const mount = mountOf(reader, oldest.mountId);
  if (mount === undefined) return;
  try {
    const [first, ...others] = members.map(({ pending, work }) => ({
      op: pending.op.id,
      action: work.action,
    }));
    const ops = members.map(({ pending }) => pending.op);
    const directories = knownDirectoriesOf(reader, ops);
    const result = await runWriteback(
      options,
      { kind: "writebackOp", mount: mountTargetOf(mount), ...first!, others, directories },
      { prefer, urgent: false },
    );
    if (result.kind !== "ufsDone" || result.batch?.length !== members.length) {
      throw failureOf(result, `Cannot write back "${targetPathOf(oldest)}" and others`);
    }
    const commands: Command[] = [];
    const skipped: WritebackOp[] = [];
    for (const [i, { pending, work }] of members.entries()) {
      const { error, obstacle, ...outcome } = result.batch[i]!;
      if (error === undefined && obstacle === undefined) {
        commands.push(done(pending.op, { ...outcome, ...laterVersion(pending.op, work) }));
        if (outcome.skipped === true) skipped.push(pending.op);
        continue;
      }
      left.delete(pending);
      if (error === undefined) options.separate(pending);
      else options.onFailure(pending, new WeirError(knownCode(error.code), error.message));
    }
    if (commands.length === 0) return;
    options.onResponse();
    await options.commit([...left], commands);
    for (const op of skipped) options.resync(op.mountId, targetPathOf(op));
  } catch (thrown) {
    fail(left, thrown, options);
  }
}

function fail(batch: Iterable<PendingWriteback>, thrown: unknown, options: BatchOptions): void {
  if (options.leaderTerm.signal.aborted) return;
  const error = toWeirError(thrown, "Cannot write back to the UFS");
  for (const pending of batch) options.onFailure(pending, error);
}
