/**
 * Recovers a file whose replicas were lost after its upload reached the UFS, but before the result
 * was committed. The bytes cannot be compared any more, so the object is recognized by the record
 * that preceded the upload (see `ufsAttempt`).
 *
 * A token in the object's metadata could not serve, because local files have none and other tools
 * copy it.
 */
import type { InodeId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { BaseVersion } from "../../rpc/protocol/conflicts.ts";
import type { PointReader } from "../metastore/types.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import { inodeOf, mountOf, mountTargetOf } from "../state/core/queries.ts";
import { persistOpOf } from "../state/core/op-queries.ts";
import { baseOf, targetNameOf } from "../state/writeback/base-versions.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";
import { done } from "./task-builder.ts";
import { fileToUpload } from "../state/writeback/superseded.ts";

/** A reader waits this long for the search, which needs a worker and the UFS. */
const readerWaitMs = 5000;

/** Returns the search for a file's current version, or undefined if no upload of it began. */
function searchFor(reader: PointReader, op: WritebackOp) {
  if (op.action.kind !== "persist") return undefined;
  const file = fileToUpload(reader, op);
  if (file === undefined) return undefined;
  const { version, size, uid } = file;
  const base = baseOf(reader, targetNameOf(op));
  const isWanted = (each: BaseVersion["uploads"][number]) =>
    each.op === op.id && each.version === version;
  const uploads = base.uploads.filter(isWanted);
  if (uploads.length === 0) return undefined;
  const wanted = { object: undefined, target: undefined, uploads };
  const others = { ...base, uploads: base.uploads.filter((each) => !isWanted(each)) };
  const action = { kind: "findUpload", path: op.action.path, uid, wanted, others } as const;
  return { action, written: { version, size } };
}

/** Returns the command that completes a lost file's upload, if the UFS has its object. */
export async function findUpload(
  { reader, dispatcher, leaderTerm }: LeaderContext & { readonly dispatcher: TaskDispatcher },
  op: WritebackOp,
  cancel: AbortSignal,
): Promise<Command | undefined> {
  const search = searchFor(reader, op);
  const mount = mountOf(reader, op.mountId);
  if (search === undefined || mount === undefined) return undefined;
  const result = await dispatcher.run(
    { kind: "writebackOp", op: op.id, mount: mountTargetOf(mount), action: search.action },
    { urgent: false, cancel },
    leaderTerm.signal,
  );
  const isFound = result.kind === "ufsDone" && result.fingerprint !== undefined;
  return isFound ? done(op, { ...result, written: search.written }) : undefined;
}

/**
 * Delays the reader of a file that seems lost while its upload may yet be found.
 * @param hurry Retries the operation now. Returns false if it has already searched in vain.
 */
export async function untilSearched(
  { reader, clock, leaderTerm }: LeaderContext,
  inode: InodeId,
  hurry: (op: WritebackOp) => boolean,
): Promise<void> {
  const { signal } = leaderTerm;
  // `hurry` skips the backoff, so each poll can cost a request to the UFS.
  const retry = new Retry(policies.poll, { clock, signal, timeoutMs: readerWaitMs });
  while (!retry.isLate && !signal.aborted) {
    const file = inodeOf(reader, inode);
    // The reader of a job's output waits for its recomputation instead.
    if (file === undefined || file.lineage?.producer !== undefined) return;
    const op = persistOpOf(reader, file);
    if (op === undefined || op.failed || !searchFor(reader, op) || !hurry(op)) return;
    await retry.pause();
  }
}
