/**
 * Commands of operations on whole trees: an attribute change of everything below a directory, a run of a data policy, a job on
 * the bytes of files, or a removal (removal.ts). They go in bounded steps that the leader proposes and whose progress is in the state, so that the
 * next leader goes on where this one ended.
 *
 * Invariants
 * 1. A step does something only where its directory stands at the step's `after`: one that comes twice, or from a leader
 *    of before, changes nothing.
 * 2. Each inode is changed as if the caller of the operation had asked for it then: by the rules of `setAttributes`, which
 *    may refuse it. What lies below is met where that caller may look into its directory.
 *
 * As with a walk by a program, what is moved into or out of the tree meanwhile may be met or missed.
 */
import type { InodeId } from "../../../lib/ids.ts";
import { isOwner, permission } from "../../../rpc/posix/access.ts";
import type { CommandResult } from "../../../rpc/protocol/command-result.ts";
import type { Command } from "../../../rpc/protocol/commands.ts";
import { maxTreeStep } from "../../../rpc/protocol/leader-commands.ts";
import { changedMode, validateModeChange } from "../../../rpc/posix/mode-change.ts";
import type { TreeChange, TreeWork } from "../../../rpc/protocol/namespace.ts";
import { type Context, needInode, Refusal, refuse } from "../core/context.ts";
import { treeDirectoryKey } from "../core/keys.ts";
import { migrateFile } from "../policies/migrations.ts";
import { type Inode, type TreeOp, treeDirectory } from "../core/model.ts";
import { setAttributes, shown } from "../namespace/commands.ts";
import { maxReplicas } from "../policies/commands.ts";
import { edgeOf, inodeOf, isStaying, may, treeOpOf, workersOf } from "../core/queries.ts";
import { beginTreeOp, stopTreeOp, TreeProgress } from "./progress.ts";
import { stepRemoval } from "./removal.ts";
import { maxWritebackOps } from "../writeback/queue.ts";

type Of<K extends Command["kind"]> = Extract<Command, { kind: K }>;

/** Result: the status of the inode; `id` is the operation. */
export function startTreeOp(context: Context, command: Of<"startTreeOp">): CommandResult {
  const { change } = command;
  const root = needInode(context, command.inode);
  if (change.mode === undefined && change.uid === undefined && change.gid === undefined) {
    refuse("InvalidArgument", "nothing is to be changed");
  }
  const validationError = change.mode && validateModeChange(change.mode);
  if (validationError !== undefined) refuse("InvalidArgument", validationError);
  changeOne(context, root, change);
  const isTree = root.kind === "directory";
  const work = { kind: "change", change } as const;
  const id = beginTreeOp(context, { root: root.id, isTree, work });
  const progress = new TreeProgress(context, id, treeOpOf(context.state, id)!);
  progress.done++;
  progress.put();
  return { ...shown(context, root.id), id } as CommandResult;
}

/** Result: `id` is the operation. */
export function startDataJob(context: Context, command: Of<"startDataJob">): CommandResult {
  const { job } = command;
  const root = needInode(context, command.inode);
  if (root.kind !== "directory" && root.kind !== "file") {
    refuse("InvalidArgument", `it is a ${root.kind}, wanted a file or a directory`);
  }
  if (job.bytesPerSecond === 0) refuse("InvalidArgument", "0 bytes a second, wanted more");
  if (job.what === "replicate") needWorkersFor(context, job.replicas ?? 0);
  if (root.kind === "directory" && !mayEnter(context, root)) {
    refuse("PermissionDenied", "who asks may not look into the directory");
  }
  // A file stands for itself, as if it were the one name in a directory.
  const id = beginTreeOp(context, { root: root.id, isTree: true, work: { kind: "data", job } });
  return { ok: true, id };
}

function needWorkersFor({ state }: Context, replicas: number): void {
  if (replicas === 0 || replicas > maxReplicas) {
    refuse("InvalidArgument", `${replicas} copies are asked for, wanted 1 to ${maxReplicas}`);
  }
  const staying = workersOf(state).filter(({ id }) => isStaying(state, id)).length;
  if (replicas <= staying) return;
  refuse("Unavailable", `${replicas} copies are asked for, and ${staying} workers could have one`);
}

export function cancelTreeOp(context: Context, command: Of<"cancelTreeOp">): CommandResult {
  const id = command.treeOp;
  const treeOp = treeOpOf(context.state, id);
  if (treeOp === undefined) refuse("NotFound", `no operation ${id} is known`);
  const { caller } = context;
  if (caller !== undefined && caller.uid !== treeOp.caller?.uid) {
    refuse("NotPermitted", `operation ${id} was started by another user`);
  }
  stopTreeOp(context, id);
  return { ok: true, id };
}

/** Result: `id` is the number of directories that are left. */
export function stepTreeOp(context: Context, command: Of<"stepTreeOp">): CommandResult {
  const { treeOp: id, directory, after, names, upTo, scanned, last } = command;
  if (Math.max(names.length, scanned) > maxTreeStep) {
    refuse("InvalidArgument", `${names.length} of ${scanned} names, wanted at most ${maxTreeStep}`);
  }
  const treeOp = treeOpOf(context.state, id);
  if (treeOp === undefined) refuse("NotFound", `no operation ${id} is known`);
  const { work } = treeOp;
  if (work.kind === "remove") return stepRemoval(context, command, treeOp, work);
  const key = treeDirectoryKey(id, directory);
  const stands = context.state.read(treeDirectory, key);
  const isOfData = work.kind === "data" && command.error === undefined;
  const isOfFiles = isOfData && command.files !== undefined;
  const isOver = treeOp.state === "running" && stands?.isOfFiles === true && isOfData && !isOfFiles;
  const { ahead } = command.files ?? {};
  const isAhead = ahead !== undefined && ahead.was !== (stands?.aheadBytes ?? 0);
  if (stands === undefined || stands.after !== after || isOver || isAhead) {
    refuse("Stale", `operation ${id} does not stand there in directory ${directory}`);
  }
  const progress = new TreeProgress(context, id, treeOp);
  const taken =
    treeOp.state === "running" ? take(context, command, { ...treeOp, work }, progress) : "isGone";
  if (taken === "all" && last && isOfData && !isOfFiles) {
    context.state.write(treeDirectory, key, { after: undefined, isOfFiles: true });
  } else if (taken === "isGone" || (taken === "all" && last)) {
    context.state.delete(key);
    progress.openDirectories--;
  } else {
    const reached = taken === "all" ? upTo : taken.upTo;
    if (reached !== undefined || ahead !== undefined) {
      const phase = isOfFiles ? { isOfFiles, aheadBytes: ahead?.is || undefined } : undefined;
      context.state.write(treeDirectory, key, { after: reached ?? after, ...phase });
    }
  }
  progress.put();
  return { ok: true, id: progress.openDirectories };
}

/** How far a step came: its directory is not there for further ones, or it queued very much and ends before its time. */
type Taken = "all" | "isGone" | { readonly upTo: string };

/** Does a step's names. */
function take(
  context: Context,
  { treeOp, directory, names, scanned, error, files }: Of<"stepTreeOp">,
  { work, caller }: TreeOp & { readonly work: Exclude<TreeWork, { kind: "remove" }> },
  progress: TreeProgress,
): Taken {
  const found = inodeOf(context.state, directory);
  if (found === undefined) return "isGone";
  if (error !== undefined) {
    progress.fail(directory, "Unavailable", error);
    return "isGone";
  }
  const asCaller = { ...context, caller };
  for (const [i, name] of names.entries()) {
    // A change is queued for each name of a file, and there may be a thousand.
    if (i > 0 && work.kind === "change" && context.notes.events.length >= maxWritebackOps / 2) {
      progress.scanned += i;
      return { upTo: names[i - 1]! };
    }
    const edge = edgeOf(context.state, directory, name);
    if (edge === undefined) continue;
    const child = inodeOf(context.state, edge.child)!;
    if (work.kind === "data") {
      if (child.kind !== "directory") continue;
      if (mayEnter(asCaller, child)) progress.open(child.id);
      else progress.fail(child.id, "PermissionDenied", "who asked may not look into it");
      continue;
    }
    if (work.kind === "migrate") {
      if (child.kind !== "directory") migrateFile(context, { treeOp, work, child, progress });
      else if (child.mountId === found.mountId) progress.open(child.id);
      continue;
    }
    // Before it is changed: it may be the change that keeps its caller from looking into it.
    if (child.kind === "directory" && mayEnter(asCaller, child)) progress.open(child.id);
    const isDone = attempt(progress, child.id, () => changeOne(asCaller, child, work.change));
    if (isDone) progress.done++;
  }
  if (files !== undefined) progress.tell(files);
  progress.scanned += scanned;
  return "all";
}

/** Its owner could let himself in; what nobody of them changes is told as the failure of the directory itself. */
function mayEnter({ state, caller }: Context, directory: Inode): boolean {
  const looks = permission.read | permission.execute;
  return isOwner(caller, directory) || may(state, caller, directory, looks);
}

/** Whether `act` was not refused. It must not have written anything when it refuses. */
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

/** As `setAttributes` does it, by which it may be refused; symbolic links have no mode. */
function changeOne(context: Context, inode: Inode, change: TreeChange): void {
  const { uid, gid } = change;
  const mode =
    change.mode === undefined || inode.kind === "symlink"
      ? undefined
      : changedMode(change.mode, inode.mode, inode.kind === "directory");
  // A symbolic link that is to get a mode alone: nothing is asked of it, be it whose it may.
  if (mode === undefined && uid === undefined && gid === undefined) return;
  const isSame =
    (mode ?? inode.mode) === inode.mode &&
    (uid ?? inode.uid) === inode.uid &&
    (gid ?? inode.gid) === inode.gid;
  if (isSame && context.caller === undefined) return;
  const none = { atime: undefined, mtime: undefined };
  setAttributes(context, { kind: "setAttributes", inode: inode.id, mode, uid, gid, ...none });
}
