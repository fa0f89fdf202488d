/**
 * Commands for tree operations: recursive attribute changes, migration policy runs, data jobs,
 * removals (removal.ts) and changes of a mount's defaults (mount-defaults.ts). The leader proposes
 * bounded steps. Progress is replicated, so a new leader can continue.
 *
 * A single command would stall every master, and a walk by the client would end with the client.
 * The leader enforces bandwidth limits and matches patterns, which keeps glob syntax out of the
 * state machine.
 *
 * Invariants
 * 1. A step applies only if its `after` field equals the position saved for its directory, so
 *    duplicate or stale steps have no effect.
 * 2. Each inode is changed with the original caller's permissions, by the rules of `setAttributes`.
 *    Only directories that the caller may list are entered.
 *
 * As with any tree walk, entries that are moved concurrently may be visited or missed.
 */
import type { InodeId } from "../../../lib/ids.ts";
import { isOwner, permission } from "../../../rpc/inode-rules/access.ts";
import type { CommandOf, ResultOf } from "../../../rpc/protocol/commands.ts";
import { maxTreeStep } from "../../../rpc/protocol/leader-commands.ts";
import { changedMode, validateModeChange } from "../../../rpc/inode-rules/mode-change.ts";
import type { TreeChange, TreeWork } from "../../../rpc/protocol/types/tree-ops.ts";
import { uidOf } from "../../../rpc/protocol/namespace.ts";
import {
  type Context,
  Refusal,
  refuse,
  requireAtMost,
  requireInode,
  requireValid,
} from "../context/context.ts";
import { treeDirectoryKey } from "../core/keys.ts";
import { migrateFile } from "../tree-ops/migrations.ts";
import type { Inode } from "../core/model.ts";
import { type TreeOp, treeDirectory } from "../core/records/tree-ops.ts";
import { statusResult } from "./namespace/entries.ts";
import { setAttributes } from "./namespace/attributes.ts";
import { followDefaults } from "../tree-ops/mount-defaults.ts";
import { maxReplicas } from "./policies.ts";
import { edgeOf, inodeOf, may, treeOpOf, workersOf } from "../core/queries.ts";
import { acceptsNewReplicas } from "../core/block-file-queries.ts";
import { beginTreeOp, isCutShort, stopTreeOp, TreeProgress } from "../tree-ops/progress.ts";
import { stepRemoval } from "./removal/trees.ts";
import { isEntryFull } from "../writeback/queue.ts";

/** Starts a recursive attribute change. Returns the root's status and the operation. */
export function startTreeOp(
  context: Context,
  command: CommandOf<"startTreeOp">,
): ResultOf<"startTreeOp"> {
  const { change } = command;
  const root = requireInode(context, command.inode);
  if (change.mode === undefined && change.uid === undefined && change.gid === undefined) {
    refuse("InvalidArgument", "no mode, owner or group was given");
  }
  requireValid(change.mode && validateModeChange(change.mode));
  changeOne(context, root, change);
  const isTree = root.kind === "directory";
  const work = { kind: "change", change } as const;
  const id = beginTreeOp(context, { root: root.id, isTree, work });
  const progress = new TreeProgress(context, id, treeOpOf(context.state, id)!);
  progress.done++;
  progress.put();
  return { ...statusResult(context, root.id), treeOp: id };
}

/**
 * Starts loading, replicating, freeing or persisting a file or tree. Returns the operation.
 */
export function startDataJob(
  context: Context,
  command: CommandOf<"startDataJob">,
): ResultOf<"startDataJob"> {
  const { job } = command;
  const root = requireInode(context, command.inode);
  if (root.kind !== "directory" && root.kind !== "file") {
    refuse("InvalidArgument", `it is a ${root.kind}, expected a file or a directory`);
  }
  if (job.bytesPerSecond === 0) refuse("InvalidArgument", "the rate limit must be positive");
  if (job.what === "replicate") requireWorkersFor(context, job.replicas ?? 0);
  if (root.kind === "directory" && !mayEnter(context, root)) {
    refuse("PermissionDenied", "the caller may not list the directory");
  }
  // `isTree` is set even for a single file, which the job treats as a directory with one entry.
  const id = beginTreeOp(context, { root: root.id, isTree: true, work: { kind: "data", job } });
  return { treeOp: id };
}

function requireWorkersFor({ state }: Context, replicas: number): void {
  if (replicas === 0 || replicas > maxReplicas) {
    refuse("InvalidArgument", `${replicas} replicas requested, expected 1 to ${maxReplicas}`);
  }
  const available = workersOf(state).filter(({ id }) => acceptsNewReplicas(state, id)).length;
  if (replicas <= available) return;
  refuse(
    "InvalidArgument",
    `${replicas} replicas requested, but only ${available} workers are available`,
  );
}

export function cancelTreeOp(context: Context, command: CommandOf<"cancelTreeOp">): void {
  const id = command.treeOp;
  const treeOp = treeOpOf(context.state, id);
  if (treeOp === undefined) refuse("NotFound", `no data job ${id} is known`);
  const { caller } = context;
  if (caller !== "superuser" && caller.uid !== uidOf(treeOp.caller)) {
    refuse("NotPermitted", `data job ${id} was started by another user`);
  }
  if (treeOp.work.kind === "defaults" && treeOp.state === "running")
    refuse("NotPermitted", "it applies a mount's options; change them back with update-mount");
  stopTreeOp(context, id);
}

/**
 * Applies a tree operation to the next entries of one directory. The result's `id` field holds the
 * number of directories that are still unfinished.
 */
export function stepTreeOp(
  context: Context,
  command: CommandOf<"stepTreeOp">,
): ResultOf<"stepTreeOp"> {
  const { treeOp: id, directory, after, names, upTo, scanned, last } = command;
  requireAtMost(Math.max(names.length, scanned), maxTreeStep, "names");
  const treeOp = treeOpOf(context.state, id);
  if (treeOp === undefined) refuse("NotFound", `no data job ${id} is known`);
  const { work } = treeOp;
  if (work.kind === "remove") return stepRemoval(context, command, treeOp, work);
  // A cancelled restore ends like any other operation, by giving up its root.
  if (work.kind === "restore" && treeOp.state === "running")
    refuse("InvalidArgument", `data job ${id} is a restore`);
  const key = treeDirectoryKey(id, directory);
  const cursor = context.state.read(treeDirectory, key);
  const isDataStep = work.kind === "data" && command.error === undefined;
  const isFilePhase = isDataStep && command.files !== undefined;
  const isOver =
    treeOp.state === "running" && cursor?.isFilePhase === true && isDataStep && !isFilePhase;
  const { ahead } = command.files ?? {};
  const isAhead = ahead !== undefined && ahead.was !== (cursor?.aheadBytes ?? 0);
  if (cursor === undefined || cursor.after !== after || isOver || isAhead) {
    refuse(
      "Stale",
      `this step does not continue from the saved position of recursive operation ${id} in directory ${directory}`,
    );
  }
  const progress = new TreeProgress(context, id, treeOp);
  const outcome =
    work.kind !== "restore" && treeOp.state === "running" && !isCutShort(context.state, treeOp)
      ? applyStep(context, command, { ...treeOp, work }, progress)
      : "isGone";
  if (outcome === "all" && last && isDataStep && !isFilePhase) {
    context.state.write(treeDirectory, key, { after: undefined, isFilePhase: true });
  } else if (outcome === "isGone" || (outcome === "all" && last)) {
    context.state.delete(key);
    progress.openDirectories--;
  } else {
    const reached = outcome === "all" ? upTo : outcome.upTo;
    if (reached !== undefined || ahead !== undefined) {
      const phase = isFilePhase ? { isFilePhase, aheadBytes: ahead?.is || undefined } : undefined;
      context.state.write(treeDirectory, key, { after: reached ?? after, ...phase });
    }
  }
  progress.put();
  return { count: progress.openDirectories };
}

/**
 * The outcome of a step: `all` if every entry was processed, `isGone` if the rest of the directory
 * is skipped, or `upTo`, the last name processed before an early stop.
 */
type StepOutcome = "all" | "isGone" | { readonly upTo: string };

/** Processes the directory entries of one step. */
function applyStep(
  context: Context,
  { treeOp, directory, names, scanned, error, files }: CommandOf<"stepTreeOp">,
  { work, caller }: TreeOp & { readonly work: Exclude<TreeWork, { kind: "remove" | "restore" }> },
  progress: TreeProgress,
): StepOutcome {
  const found = inodeOf(context.state, directory);
  if (found === undefined) return "isGone";
  if (error !== undefined) {
    progress.fail(directory, "Unavailable", error);
    return "isGone";
  }
  const asCaller = { ...context, caller };
  for (const [i, name] of names.entries()) {
    // Stop early once this log entry has queued many write-back operations. A single file can queue
    // up to a thousand, one for each hard link.
    if (i > 0 && work.kind === "change" && isEntryFull(context)) {
      progress.scanned += i;
      return { upTo: names[i - 1]! };
    }
    const edge = edgeOf(context.state, directory, name);
    if (edge === undefined) continue;
    const child = inodeOf(context.state, edge.child)!;
    if (work.kind === "data") {
      if (child.kind !== "directory") continue;
      if (mayEnter(asCaller, child)) progress.open(child.id);
      else progress.fail(child.id, "PermissionDenied", "the caller may not list it");
      continue;
    }
    if (work.kind === "defaults") {
      if (child.mountId !== found.mountId) continue;
      if (followDefaults(context, child)) progress.done++;
      if (child.childCount > 0) progress.open(child.id);
      continue;
    }
    if (work.kind === "migrate") {
      if (child.kind !== "directory") migrateFile(context, { treeOp, work, child, progress });
      else if (child.mountId === found.mountId) progress.open(child.id);
      continue;
    }
    // Check access to a subdirectory before changing its mode or owner, because the change may
    // revoke that access.
    if (child.kind === "directory" && mayEnter(asCaller, child)) progress.open(child.id);
    const isDone = attempt(progress, child.id, () => changeOne(asCaller, child, work.change));
    if (isDone) progress.done++;
  }
  if (files !== undefined) progress.addResults(files);
  progress.scanned += scanned;
  return "all";
}

/**
 * Returns whether the caller can list the directory, or owns it and so could make it listable with
 * chmod.
 */
function mayEnter({ state, caller }: Context, directory: Inode): boolean {
  const listBits = permission.read | permission.execute;
  return isOwner(caller, directory) || may(state, caller, directory, listBits);
}

/**
 * Runs `act` on one inode. If it throws a `Refusal`, records the failure and returns false. Nothing
 * is rolled back, so `act` must finish its checks before it writes.
 */
function attempt(progress: TreeProgress, inode: InodeId, act: () => void): boolean {
  try {
    act();
    return true;
  } catch (thrown) {
    if (!(thrown instanceof Refusal)) throw thrown;
    progress.fail(inode, thrown.code, thrown.detail);
    return false;
  }
}

/** Applies the change to one inode through `setAttributes`. Symbolic links keep their mode. */
function changeOne(context: Context, inode: Inode, change: TreeChange): void {
  const { uid, gid } = change;
  const mode =
    change.mode === undefined || inode.kind === "symlink"
      ? undefined
      : changedMode(change.mode, inode.mode, inode.kind === "directory");
  // Nothing to change: this is a chmod on a symbolic link. Skip the ownership check too.
  if (mode === undefined && uid === undefined && gid === undefined) return;
  const isSame =
    (mode ?? inode.mode) === inode.mode &&
    (uid ?? inode.uid) === inode.uid &&
    (gid ?? inode.gid) === inode.gid;
  if (isSame && context.caller === "superuser") return;
  const none = { atime: undefined, mtime: undefined };
  setAttributes(context, { kind: "setAttributes", inode: inode.id, mode, uid, gid, ...none });
}
