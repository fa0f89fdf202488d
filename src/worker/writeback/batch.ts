/**
 * Executes a batch of small, independent write-back operations. New files in a local UFS are
 * created with one bulk call, and directories in a bucket are deleted with one. All other
 * operations, and those for which that call fails, are executed individually.
 *
 * Invariant: a batch ends only after all its operations have ended. If one leaves a UFS call
 * running, the whole task fails, so that the leader waits for that call before any retry.
 */
import pMap from "p-map";
import { bufferChecksumOf } from "../../lib/codec/chunk-checksums.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import {
  batchConcurrency,
  type BatchOutcome,
  type UfsAction,
} from "../../rpc/protocol/worker/ufs-actions.ts";
import type { NewFile, UnderFileSystem } from "../../ufs/types.ts";
import type { Attempt } from "../mounts/attempt.ts";
import type { ActionOf, FileSources } from "./actions.ts";
import { WritebackExecutor } from "./executor.ts";
import { BaseChecks } from "./base-checks.ts";
import { areSameRights, pickRights, type Rights } from "../../rpc/inode-rules/rights.ts";
import { missingParents } from "./parents.ts";
import { recordUpload } from "./upload-records.ts";

const limit = { concurrency: batchConcurrency };

/** Returns each action's result, in order. @throws WeirError if the results are unknown */
export async function performBatch(
  actions: readonly UfsAction[],
  ufs: UnderFileSystem,
  sources: FileSources,
  attempt: Attempt,
): Promise<BatchOutcome[]> {
  const done = capabilitiesOf(ufs).deletesInBatches
    ? await deleteDirectories(actions, ufs, attempt)
    : await createNewFiles(actions, ufs, sources, attempt);
  let hang: WeirError | undefined;
  let timeout: BatchOutcome | undefined;
  const executor = new WritebackExecutor(ufs, sources, {
    ...attempt,
    onStillRunning: (ended) => {
      const code = attempt.signal.aborted ? "Cancelled" : "DeadlineExceeded";
      hang = new WeirError(code, `Cannot write to ${ufs.uri}: a call has not returned`);
      attempt.onStillRunning(ended);
    },
  });
  // A parent that was removed outside Weir must be recreated with its rights, which only the task of a
  // single operation carries. The obstacle makes the leader send the operation again by itself.
  const inParent = async (action: UfsAction): Promise<BatchOutcome> => {
    const [path] = await missingParents(ufs, action);
    return path === undefined
      ? executor.perform(action)
      : { obstacle: { reason: "noParent", path } };
  };
  const perform = (action: UfsAction) =>
    inParent(action).catch((thrown: unknown) => {
      const { code, message } = toWeirError(thrown, "Cannot write back to the UFS");
      const outcome = { error: { code, message } };
      // After one timeout, fail the remaining operations at once instead of waiting for each to
      // time out.
      if (hasCode(thrown, "DeadlineExceeded")) timeout = outcome;
      return outcome;
    });
  const outcomes = await pMap(actions, (each) => done.get(each) ?? timeout ?? perform(each), limit);
  if (hang !== undefined) throw hang;
  return outcomes;
}

/** Deletes the batch's directories with one call. Returns results only for those that are gone. */
async function deleteDirectories(
  actions: readonly UfsAction[],
  ufs: UnderFileSystem,
  attempt: Attempt,
): Promise<Map<UfsAction, BatchOutcome>> {
  const deletes = actions.flatMap((each) =>
    each.kind === "delete" && each.of === "emptyDirectory" ? each : [],
  );
  const gone = new Set(deletes.length > 0 ? await ufs.deleteDirectories?.(deletes, attempt) : []);
  return new Map(deletes.filter(({ path }) => gone.has(path)).map((each) => [each, {}]));
}

/**
 * Creates the batch's new files in a local UFS with one call. Returns results only for the files
 * that were created; the caller executes the other actions.
 */
async function createNewFiles(
  actions: readonly UfsAction[],
  ufs: UnderFileSystem,
  { readFile }: FileSources,
  attempt: Attempt,
): Promise<Map<UfsAction, BatchOutcome>> {
  const created = new Map<UfsAction, BatchOutcome>();
  if (ufs.createFiles === undefined || !capabilitiesOf(ufs).usesSystemCalls) return created;
  const files: (NewFile & { readonly action: ActionOf<"persist"> })[] = [];
  let isReadable = true;
  const read = async (action: UfsAction) => {
    if (!isReadable || action.kind !== "persist" || action.base?.object !== undefined) return;
    const { path, layout, rights, mtime } = action;
    if ((rights.xattrs ?? action.base?.linkTo) !== undefined) return;
    const chunks: Uint8Array[] = [];
    for await (const chunk of readFile(layout, attempt.signal)) chunks.push(chunk);
    const bytes = chunks.length === 1 ? chunks[0]! : Buffer.concat(chunks);
    if (bytes.length === layout.status.size)
      files.push({ action, path, attributes: { ...rights, mtime }, bytes });
  };
  await pMap(actions, (action) => read(action).catch(() => (isReadable = false)), limit);
  if (files.length === 0) return created;
  const fingerprints = await ufs.createFiles(files, { ...attempt, ...limit });
  const checks = new BaseChecks(ufs, attempt);
  // Once the UFS has stored some rights unchanged, further files with these rights need no stat.
  const storable: Rights[] = [];
  for (const [i, { action, path, attributes, bytes }] of files.entries()) {
    const fingerprint = fingerprints[i];
    if (fingerprint === undefined) continue;
    let rights = pickRights(attributes);
    if (!storable.some((each) => areSameRights(each, attributes))) {
      rights = await checks.storedRights({ path, kind: "file" }, attributes, fingerprint);
      if (areSameRights(rights, attributes)) storable.push(rights);
    }
    const checksum = attempt.reportsChecksums === true && { checksum: bufferChecksumOf(bytes) };
    const stored = { fingerprint, size: bytes.length, mtime: attributes.mtime, ...checksum };
    recordUpload(ufs, action, stored);
    created.set(action, { fingerprint, stored, rights });
  }
  return created;
}
