/**
 * Operations on whole trees as they go on in the state: where each stands, what it has done, and its end.
 *
 * Invariants
 * 1. `openDirectories` is the number of `treedir/<op>/…` keys, `pendingFiles` that of queued side effects that tell of the
 *    operation. An operation is `running` only while one of them is not 0.
 * 2. `meta/treeOps` has the ids of all operations that are remembered, ascending.
 * 3. The end of a run is told to its data policy once.
 */
import type { InodeId, TreeOpId } from "../../../lib/ids.ts";
import { type FilesDone, maxFailures } from "../../../rpc/protocol/leader-commands.ts";
import type { Timestamp, TreeWork } from "../../../rpc/protocol/namespace.ts";
import { isLater } from "../../../rpc/posix/relatime.ts";
import { type Context, refuse, takeId } from "../core/context.ts";
import { treeDirectoryKey, treeOpIdsKey, treeOpKey } from "../core/keys.ts";
import { type TreeOp, treeDirectory, treeOp, treeOpIds } from "../core/model.ts";
import { noteRunEnd } from "../policies/runs.ts";
import { inodeOf, pathOf, treeOpOf } from "../core/queries.ts";

/** Operations that are remembered when they have ended; the oldest are forgotten first. */
export const rememberedTreeOps = 100;
/** Most operations in flight at once. */
export const maxRunningTreeOps = 32;
/** Failures and samples of which more is kept than their number. */
const shownPaths = 8;
const longestDetail = 200;

/** Makes an operation that begins with `root`, if it is a directory, and is over otherwise. */
export function beginTreeOp(
  context: Context,
  options: { readonly root: InodeId; readonly isTree: boolean; readonly work: TreeWork },
): TreeOpId {
  makeSpace(context);
  const id = takeId(context, "TreeOp") as TreeOpId;
  context.state.write(treeOpIds, treeOpIdsKey, [...idsOf(context), id]);
  putTreeOp(context, id, {
    root: options.root,
    work: options.work,
    caller: context.caller,
    startedAt: context.wallTime,
    state: options.isTree ? "running" : "done",
    openDirectories: options.isTree ? 1 : 0,
    ...{ pendingFiles: 0, done: 0, failed: 0, failures: [] },
    ...{ scanned: 0, matched: 0, matchedBytes: 0, samples: [] },
  });
  if (options.isTree) {
    openDirectory(context, id, options.root);
    context.notes.events.push({ kind: "treeOpStarted", treeOp: id });
  }
  return id;
}

function isOver(treeOp: TreeOp): boolean {
  return treeOp.openDirectories === 0 && treeOp.pendingFiles === 0;
}

function idsOf({ state }: Context): readonly TreeOpId[] {
  return state.read(treeOpIds, treeOpIdsKey) ?? [];
}

/** Whether a removal may begin: they leave room for others, since clients can do without. */
export function hasSpaceForTreeOp(context: Context): boolean {
  const inFlight = idsOf(context).filter((id) => !isOver(treeOpOf(context.state, id)!));
  return inFlight.length < maxRunningTreeOps / 2;
}

/** Forgets the oldest operations that have ended, and refuses another one while too many are in flight. */
function makeSpace(context: Context): void {
  const ids = idsOf(context);
  const over = ids.filter((id) => isOver(treeOpOf(context.state, id)!));
  const inFlight = ids.length - over.length;
  if (inFlight >= maxRunningTreeOps) {
    refuse("Busy", `${inFlight} operations on trees are in flight, wanted fewer`);
  }
  const forgotten = over.slice(0, Math.max(0, over.length + 1 - rememberedTreeOps));
  if (forgotten.length === 0) return;
  for (const id of forgotten) context.state.delete(treeOpKey(id));
  const kept = ids.filter((id) => !forgotten.includes(id));
  context.state.write(treeOpIds, treeOpIdsKey, kept);
}

function putTreeOp(context: Context, id: TreeOpId, value: TreeOp): void {
  context.state.write(treeOp, treeOpKey(id), value);
}

function openDirectory(context: Context, id: TreeOpId, directory: InodeId): void {
  context.state.write(treeDirectory, treeDirectoryKey(id, directory), { after: undefined });
}

/** What it has not done yet stays as it is; directories that are open are forgotten by the leader's next steps. */
export function stopTreeOp(context: Context, id: TreeOpId): void {
  const treeOp = treeOpOf(context.state, id);
  if (treeOp?.state !== "running") return;
  putTreeOp(context, id, { ...treeOp, state: "cancelled" });
  context.notes.events.push({ kind: "treeOpCancelled", treeOp: id });
}

/** A file that was on its way between stores is there, or stays where it was; `superseded`: it is another one by now. */
export function fileArrived(
  context: Context,
  id: TreeOpId,
  file: {
    readonly inode: InodeId;
    readonly end: "done" | "failed" | "superseded";
    readonly error: string | undefined;
  },
): void {
  const treeOp = treeOpOf(context.state, id);
  if (treeOp === undefined) return;
  const progress = new TreeProgress(context, id, treeOp);
  progress.pendingFiles--;
  if (file.end === "done") progress.arrive(inodeOf(context.state, file.inode)?.size ?? 0);
  else if (file.end === "failed") progress.fail(file.inode, "Unavailable", file.error ?? "");
  progress.put();
}

/** Of bytes: files may claim more than a number can say. */
function sumOf(a: number, b: number): number {
  return Math.min(a + b, Number.MAX_SAFE_INTEGER);
}

/** An operation while one command goes on with it. */
export class TreeProgress {
  readonly #context: Context;
  readonly #id: TreeOpId;
  readonly #before: TreeOp;
  #failures: TreeOp["failures"][number][];
  readonly #samples: string[];
  #failed: number;
  #matched: number;
  #matchedBytes: number;
  #leftSince: Timestamp | undefined;
  #movedBytes: number | undefined;
  done: number;
  scanned: number;
  openDirectories: number;
  pendingFiles: number;

  constructor(context: Context, id: TreeOpId, before: TreeOp) {
    this.#context = context;
    this.#id = id;
    this.#before = before;
    this.#failures = [...before.failures];
    this.#samples = [...before.samples];
    this.#failed = before.failed;
    this.#matched = before.matched;
    this.#matchedBytes = before.matchedBytes;
    this.#leftSince = before.leftSince;
    this.#movedBytes = before.movedBytes;
    this.done = before.done;
    this.scanned = before.scanned;
    this.openDirectories = before.openDirectories;
    this.pendingFiles = before.pendingFiles;
  }

  /** A directory is to be done, too. */
  open(directory: InodeId): void {
    if (this.#context.state.get(treeDirectoryKey(this.#id, directory)) !== undefined) return;
    openDirectory(this.#context, this.#id, directory);
    this.openDirectories++;
  }

  /** A file is one of those that are to go. */
  match(inode: InodeId, sizeBytes: number): void {
    this.#matched++;
    this.#matchedBytes = sumOf(this.#matchedBytes, sizeBytes);
    if (this.#samples.length < shownPaths) {
      this.#samples.push(pathOf(this.#context.state, inode) ?? "");
    }
  }

  /** A file has come to another layer. */
  arrive(sizeBytes: number): void {
    this.done++;
    this.#movedBytes = sumOf(this.#movedBytes ?? 0, sizeBytes);
  }

  /** What became of files of a data job. */
  tell(files: FilesDone): void {
    const { matched, matchedBytes, done, movedBytes, failed, failures } = files;
    this.#matched += matched;
    this.#matchedBytes = sumOf(this.#matchedBytes, matchedBytes);
    this.#movedBytes = sumOf(this.#movedBytes ?? 0, movedBytes);
    this.done += done;
    const told = failures.slice(0, maxFailures);
    for (const { inode, code, detail } of told) this.fail(inode, code, detail);
    this.#failed += Math.max(0, failed - told.length);
  }

  /** A file that changed then is for the next run. */
  leave(changed: Timestamp): void {
    const first = this.#leftSince;
    if (first === undefined || isLater(first, changed)) this.#leftSince = changed;
  }

  /** Something could not be done. */
  fail(inode: InodeId, code: string, detail: string): void {
    this.#failed++;
    if (this.#failures.length >= shownPaths) return;
    const path = pathOf(this.#context.state, inode) ?? "";
    this.#failures.push({ path, code, detail: detail.slice(0, longestDetail) });
  }

  get hasFailures(): boolean {
    return this.#failed > 0;
  }

  /** All is to be tried once more. */
  forgetFailures(): void {
    this.#failed = 0;
    this.#failures = [];
  }

  /** Writes it down, and says so where that was the end. */
  put(): void {
    const before = this.#before;
    const left = this.openDirectories + this.pendingFiles;
    const now: TreeOp = {
      ...before,
      state: before.state === "running" && left === 0 ? "done" : before.state,
      openDirectories: this.openDirectories,
      pendingFiles: this.pendingFiles,
      done: this.done,
      failed: this.#failed,
      failures: this.#failures,
      scanned: this.scanned,
      matched: this.#matched,
      matchedBytes: this.#matchedBytes,
      samples: this.#samples,
      leftSince: this.#leftSince,
      movedBytes: this.#movedBytes,
    };
    putTreeOp(this.#context, this.#id, now);
    if (left === 0 && !isOver(before)) noteRunEnd(this.#context, this.#id, now);
  }
}
