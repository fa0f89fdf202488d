/**
 * The commands of a restore: a data job that brings a file or tree back from a versioned bucket's old
 * versions. The leader only reports what the bucket had (master/tree-ops/restore.ts). Every decision is
 * made here, with the rights that the job's caller has when the step is applied.
 *
 * Invariants
 * 1. A step applies only at the job's saved position, so a new leader repeats none.
 * 2. A restore removes no name. It replaces only files whose content is in the bucket, which therefore
 *    keeps that as a version too.
 * 3. An ordinary user restores only files that were theirs, and learns no other name from a directory
 *    that they could not list then, or cannot now (place.ts).
 */
import { maxRunFiles } from "../../../../lib/as-of.ts";
import { isEscaped } from "../../../../lib/escaped-names.ts";
import type { InodeId } from "../../../../lib/ids.ts";
import { anyLayer, capabilitiesOf } from "../../../../lib/ufs-capabilities.ts";
import type { CommandOf, ResultOf } from "../../../../rpc/protocol/commands.ts";
import type { PastRun, RestoreJob } from "../../../../rpc/protocol/types/restores.ts";
import type { PointReader } from "../../../metastore/types.ts";
import { requireSearch } from "../../access/permissions.ts";
import {
  type Context,
  refuse,
  requireAtMost,
  requireDirectory,
  requireInTree,
  requireWritableMount,
  wallMsOf,
} from "../../context/context.ts";
import { treeDirectoryKey } from "../../core/keys.ts";
import type { Inode, Link, Mount } from "../../core/model.ts";
import { edgeOf, inodeOf, mountOf, nextId, pathOf, treeOpOf } from "../../core/queries.ts";
import { type Claim, readClaims, treeClaims } from "../../directory-leases/claims.ts";
import { ufsPathOf } from "../../mounts/ufs-paths.ts";
import { requireUnreserved, requireValidName } from "../../namespace/links.ts";
import { beginTreeOp, isCutShort } from "../../tree-ops/progress.ts";
import { RestoreProgress } from "../../tree-ops/restore-progress.ts";
import { conditionalWritesOf, maxRestoredAtOnce } from "../../writeback/reserved-entries.ts";
import { requireStorableName } from "../../writeback/ufs-limits.ts";
import { restoreFile } from "./files.ts";
import { hasHiddenEntries, Place } from "./place.ts";

/** The store's clock decides. This only refuses at once what no difference of clocks explains. */
const maxAheadMs = 15 * 60_000;
const maxPathBytes = 4096;

export function startRestore(
  context: Context,
  { from, below, asOfMs, isDryRun, to }: CommandOf<"startRestore">,
): ResultOf<"startRestore"> {
  const { state } = context;
  const directory = requireDirectory(context, from);
  requireInTree(context, from);
  requireSearch(context, directory);
  const mount = mountOf(state, directory.mountId)!;
  requireVersions(mount);
  requireWritableMount(context, directory);
  if (asOfMs > wallMsOf(context) + maxAheadMs)
    refuse("InvalidArgument", "the time is in the future");
  if (below.length > maxPathBytes) refuse("NameTooLong", "the path is too long");
  for (const name of below === "" && directory.mountPoint ? [] : below.split("/")) {
    requireValidName(name);
    requireUnreserved(name);
  }
  if (to !== undefined) requireTarget(context, mount, to);
  const job = {
    ...{ from, below, asOfMs, isDryRun, to: to?.name },
    mountPath: pathOf(state, mount.root)!,
    source: [ufsPathOf(state, directory)!, below].filter(Boolean).join("/"),
    firstInode: nextId(state, "Inode") as InodeId,
  };
  const work = { kind: "restore", job } as const;
  return { treeOp: beginTreeOp(context, { root: to?.parent ?? from, isTree: true, work }) };
}

function requireVersions(mount: Mount): void {
  if (capabilitiesOf(mount).hasVersions) return;
  const reason =
    mount.layers !== undefined && anyLayer(mount, (can) => can.hasVersions)
      ? "a union has no common past; mount its bucket by itself, and restore there"
      : "that needs an S3 bucket with versioning, and this mount is another kind of storage";
  const hint = "under a trash policy (weir policy set PATH --trash 7d), use weir trash restore";
  refuse("NotSupported", `${reason}; ${hint}`);
}

function requireTarget(context: Context, mount: Mount, to: Link): void {
  const parent = requireDirectory(context, to.parent);
  requireInTree(context, parent.id);
  requireSearch(context, parent);
  if (parent.mountId !== mount.id)
    refuse("CrossMount", "the target is on another mount; restore beside the path, and copy that");
  requireValidName(to.name);
  requireUnreserved(to.name);
  if (isEscaped(to.name)) refuse("InvalidArgument", "the target must not be an escaped name");
  requireStorableName(context.state, { mountId: mount.id, kind: "file", target: undefined }, to);
}

/** The holders of exclusive leases must commit their changes first, such as the end of an `rm -r`. */
export function restoreClaims(
  reader: PointReader,
  { from, below, to }: CommandOf<"startRestore">,
): Claim[] {
  const { parent, name } = to ?? { parent: from, name: below.split("/")[0]! };
  const top = name === "" ? parent : edgeOf(reader, parent, name)?.child;
  const tree: Inode | undefined = top && inodeOf(reader, top);
  return [...readClaims(reader, [parent]), ...treeClaims(tree, "exclusive")];
}

/** Restores one run of old entries, or ends a pass. Returns the deepest directory that it has read. */
export function stepRestore(
  context: Context,
  { treeOp: id, level, after, run, error }: CommandOf<"stepRestore">,
): ResultOf<"stepRestore"> {
  const { state } = context;
  const treeOp = treeOpOf(state, id);
  if (treeOp?.work.kind !== "restore") refuse("NotFound", `no restore ${id} is known`);
  const progress = new RestoreProgress(context, id, treeOp, treeOp.work.job);
  const { cursor, job } = progress;
  const isWalking =
    treeOp.state === "running" && state.get(treeDirectoryKey(id, treeOp.root)) !== undefined;
  if (!isWalking || cursor.level !== level || cursor.after !== after)
    refuse("Stale", `this step does not continue from the saved position of restore ${id}`);
  let inode: InodeId | undefined;
  if (isCutShort(state, treeOp)) progress.finish();
  else if (error !== undefined) {
    progress.fail(job.source, error.code, error.detail);
    progress.finish();
  } else if (run === undefined) endPass(state, progress);
  else {
    requireValidRun(run);
    if (conditionalWritesOf(state).length >= maxRestoredAtOnce)
      refuse("Busy", "too many conditional writes are in flight");
    const place = new Place({ ...context, caller: treeOp.caller }, progress, treeOp.root);
    if (place.enter(run)) {
      if (run.files.length === 0) place.restoreDirectory(run.upTo);
      for (const file of run.files) restoreFile(place, id, file);
    }
    cursor.after = run.upTo;
    inode = place.directory.id;
  }
  progress.put();
  return { inode };
}

function requireValidRun({ directories, files }: PastRun): void {
  requireAtMost(files.length, maxRunFiles, "files");
  if (
    directories.length === 0 ||
    files.some(({ key }) => key.split("/").length !== directories.length)
  )
    refuse("InvalidArgument", "the directories are not those of the keys");
  const rights = [...directories.map((each) => each.rights), ...files.map(({ entry }) => entry)];
  if (rights.some((each) => each?.acls !== undefined))
    refuse("InvalidArgument", "a bucket stores no ACLs");
}

function endPass(reader: PointReader, progress: RestoreProgress): void {
  const { tree, report, job } = progress;
  // The next pass must know every gap.
  if (tree.pendingFiles > 0) refuse("Busy", "copies are still in flight");
  if (progress.nextPass()) return;
  const isSilent = report.skipped === 0 && !tree.hasFailures;
  // The caller's own files have shown that the path existed, so its hidden gaps can be reported now.
  if (isSilent && tree.scanned > 0 && progress.hasGapBelow(""))
    progress.skip(job.source, hasHiddenEntries);
  // The same words for a path that was missing and for one that was hidden from the caller.
  if (isSilent && tree.scanned === 0) {
    const detail = "the bucket had nothing there at that time that you may see";
    progress.fail(job.source, "NotFound", `${detail}; ${hintForNothing(reader, job)}`);
  }
  progress.finish();
}

/** Uses only the present, which the caller could look up when the job began. */
function hintForNothing(reader: PointReader, { from, below }: RestoreJob): string {
  if (below === "" || (!below.includes("/") && edgeOf(reader, from, below) !== undefined))
    return "check the time and its zone";
  if (/[*?[{]/.test(below)) return "patterns are not expanded, so name a file or its directory";
  return "the path does not exist now either, so check its spelling, and the time and its zone";
}
