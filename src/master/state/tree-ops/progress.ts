/**
 * Tracks the lifecycle and progress of tree operations.
 *
 * Invariants
 * 1. `openDirectories` counts the `treedir/<op>/…` keys, and `pendingFiles` the operation's queued
 *    write-back operations. An operation is `running` only while one of them is nonzero.
 * 2. `meta/treeOps` lists the ids of all retained operations in ascending order.
 * 3. If a data policy started the operation, the outcome is recorded in that policy exactly once.
 */
import type { InodeId, TreeOpId, WorkerId } from "../../../lib/ids.ts";
import {
  type CacheShares,
  type FilesDone,
  maxFailures,
} from "../../../rpc/protocol/leader-commands.ts";
import { sumSkipped } from "../../../rpc/protocol/links.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import type { TreeWork } from "../../../rpc/protocol/types/tree-ops.ts";
import { isLater } from "../../../rpc/inode-rules/relatime.ts";
import type { PointReader } from "../../metastore/types.ts";
import { type Context, refuse, allocateId } from "../context/context.ts";
import { treeDirectoryKey, treeOpIdsKey, treeOpKey } from "../core/keys.ts";
import { type TreeOp, treeDirectory, treeOp, treeOpIds } from "../core/records/tree-ops.ts";
import { noteRunEnd } from "./policy-runs.ts";
import { inodeOf, isReachable, mountOf, pathOf, treeOpOf } from "../core/queries.ts";

/** Number of finished operations retained. The oldest are deleted first. */
export const rememberedTreeOps = 100;
export const maxRunningTreeOps = 32;
/**
 * Maximum number of failures, and of example paths, that an operation stores for display. Further
 * ones are only counted.
 */
const shownPaths = 8;
const longestDetail = 200;

/**
 * Creates the record of a recursive operation on `root`. If `isTree` is false, there is nothing to
 * traverse, and the operation is recorded as already done.
 */
export function beginTreeOp(
  context: Context,
  options: { readonly root: InodeId; readonly isTree: boolean; readonly work: TreeWork },
): TreeOpId {
  reserveSlot(context);
  const id = allocateId(context, "TreeOp") as TreeOpId;
  context.state.write(treeOpIds, treeOpIdsKey, [...idsOf(context), id]);
  putTreeOp(context, id, {
    root: options.root,
    work: options.work,
    caller: context.caller,
    startedAt: context.wallTime,
    state: options.isTree ? "running" : "done",
    openDirectories: options.isTree ? 1 : 0,
    pendingFiles: 0,
    done: 0,
    failed: 0,
    failures: [],
    scanned: 0,
    matched: 0,
    matchedBytes: 0,
    samples: [],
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

/** Returns whether the operation's root has left the namespace, so that it can no longer do its work. */
export function isCutShort(reader: PointReader, { root, work }: TreeOp): boolean {
  if (work.kind === "remove" || isReachable(reader, root)) return false;
  // A file that is deleted or replaced has nothing left to persist.
  const file = work.kind === "data" && work.job.what === "persist" && inodeOf(reader, root);
  return !file || file.kind !== "file" || mountOf(reader, file.mountId) === undefined;
}

function idsOf({ state }: Context): readonly TreeOpId[] {
  return state.read(treeOpIds, treeOpIdsKey) ?? [];
}

/**
 * Returns whether the masters can take on another recursive removal. They refuse at half of
 * `maxRunningTreeOps`, since the client can fall back to removing the entries itself.
 */
export function hasSpaceForTreeOp(context: Context): boolean {
  const inFlight = idsOf(context).filter((id) => !isOver(treeOpOf(context.state, id)!));
  return inFlight.length < maxRunningTreeOps / 2;
}

/** Prunes the oldest finished operations. Fails with `Busy` if too many are running. */
function reserveSlot(context: Context): void {
  const ids = idsOf(context);
  const over = ids.filter((id) => isOver(treeOpOf(context.state, id)!));
  const inFlight = ids.length - over.length;
  if (inFlight >= maxRunningTreeOps) {
    refuse("Busy", `${inFlight} recursive operations are already running; retry later`);
  }
  const pruned = over.slice(0, Math.max(0, over.length + 1 - rememberedTreeOps));
  if (pruned.length === 0) return;
  for (const id of pruned) context.state.delete(treeOpKey(id));
  const remaining = ids.filter((id) => !pruned.includes(id));
  context.state.write(treeOpIds, treeOpIdsKey, remaining);
}

function putTreeOp(context: Context, id: TreeOpId, value: TreeOp): void {
  context.state.write(treeOp, treeOpKey(id), value);
}

function openDirectory(context: Context, id: TreeOpId, directory: InodeId): void {
  context.state.write(treeDirectory, treeDirectoryKey(id, directory), { after: undefined });
}

/** Cancels an operation. The leader later deletes its queue of unvisited directories. */
export function stopTreeOp(context: Context, id: TreeOpId): void {
  const treeOp = treeOpOf(context.state, id);
  if (treeOp?.state !== "running") return;
  const progress = new TreeProgress(context, id, { ...treeOp, state: "cancelled" });
  progress.failIfCutShort();
  progress.put();
  context.notes.events.push({ kind: "treeOpCancelled", treeOp: id });
}

/**
 * Records the outcome of moving one file between union mount layers. `superseded` means that the
 * file changed before it could be moved.
 */
export function migrationEnded(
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

/** Adds with saturation, because sparse file sizes can sum past the safe integer range. */
export function saturatingAdd(a: number, b: number): number {
  return Math.min(a + b, Number.MAX_SAFE_INTEGER);
}

/** Adds up the shares of each worker. */
export function sumShares(shares: CacheShares): CacheShares {
  const sums = new Map<WorkerId, number>();
  for (const { worker, bytes } of shares)
    sums.set(worker, saturatingAdd(sums.get(worker) ?? 0, bytes));
  return Array.from(sums, ([worker, bytes]) => ({ worker, bytes }));
}

/** Accumulates one command's updates to a tree operation. */
export class TreeProgress {
  readonly #context: Context;
  readonly #id: TreeOpId;
  readonly #before: TreeOp;
  /** A mutable copy of the operation's record. `put` stores it together with the counters below. */
  readonly #now: { -readonly [K in keyof TreeOp]: TreeOp[K] };
  done: number;
  scanned: number;
  openDirectories: number;
  pendingFiles: number;

  constructor(context: Context, id: TreeOpId, before: TreeOp) {
    this.#context = context;
    this.#id = id;
    this.#before = before;
    this.#now = { ...before };
    this.done = before.done;
    this.scanned = before.scanned;
    this.openDirectories = before.openDirectories;
    this.pendingFiles = before.pendingFiles;
  }

  /** Queues a directory for processing. */
  open(directory: InodeId): void {
    if (this.#context.state.get(treeDirectoryKey(this.#id, directory)) !== undefined) return;
    openDirectory(this.#context, this.#id, directory);
    this.openDirectories++;
  }

  /** Counts a file that was selected for migration. */
  match(inode: InodeId, sizeBytes: number): void {
    const isShown = this.#now.samples.length < shownPaths;
    this.matchAt(isShown ? (pathOf(this.#context.state, inode) ?? "") : undefined, sizeBytes);
  }

  /** Counts a selected file, and keeps its path, if given, as one of `maxSamples` examples. */
  matchAt(path: string | undefined, sizeBytes: number, maxSamples = shownPaths): void {
    this.#now.matched++;
    this.#now.matchedBytes = saturatingAdd(this.#now.matchedBytes, sizeBytes);
    if (path !== undefined && this.#now.samples.length < maxSamples)
      this.#now.samples = [...this.#now.samples, path];
  }

  /** Counts a migrated or restored file. */
  arrive(sizeBytes: number): void {
    this.done++;
    this.#now.movedBytes = saturatingAdd(this.#now.movedBytes ?? 0, sizeBytes);
  }

  /** Adds the results of a batch of files processed by a load, free, persist or replicate job. */
  addResults(files: FilesDone): void {
    const { matched, matchedBytes, done, movedBytes, failed, failures } = files;
    this.#now.matched += matched;
    this.#now.matchedBytes = saturatingAdd(this.#now.matchedBytes, matchedBytes);
    this.#now.movedBytes = saturatingAdd(this.#now.movedBytes ?? 0, movedBytes);
    this.done += done;
    this.scanned += files.rows ?? 0;
    if (files.cached !== undefined)
      this.#now.cached = sumShares([...(this.#now.cached ?? []), ...files.cached]);
    if (files.skippedLinks !== undefined)
      this.#now.skippedLinks = sumSkipped(this.#now.skippedLinks, files.skippedLinks);
    const reported = failures.slice(0, maxFailures);
    for (const { inode, code, detail } of reported) this.fail(inode, code, detail);
    this.#now.failed += Math.max(0, failed - reported.length);
  }

  /**
   * Notes that a file was skipped until the next run. Only the earliest change time of all skipped
   * files is kept.
   */
  defer(changed: Timestamp): void {
    const first = this.#now.skippedSince;
    if (first === undefined || isLater(first, changed)) this.#now.skippedSince = changed;
  }

  fail(inode: InodeId, code: string, detail: string): void {
    const isShown = this.#now.failures.length < shownPaths;
    this.failAt((isShown && pathOf(this.#context.state, inode)) || "", code, detail);
  }

  failAt(path: string, code: string, detail: string): void {
    this.#now.failed++;
    if (this.#now.failures.length >= shownPaths) return;
    this.#now.failures = [
      ...this.#now.failures,
      { path, code, detail: detail.slice(0, longestDetail) },
    ];
  }

  failIfCutShort(): void {
    if (!isCutShort(this.#context.state, this.#before)) return;
    this.fail(this.#before.root, "NotFound", "it was removed or unmounted meanwhile");
  }

  get hasFailures(): boolean {
    return this.#now.failed > 0;
  }

  /** Clears the recorded failures when the operation starts over, so that none is counted twice. */
  forgetFailures(): void {
    this.#now.failed = 0;
    this.#now.failures = [];
  }

  /**
   * Stores the progress. If the operation has just finished and a data policy started it, also
   * records the result in that policy.
   */
  put(restore?: Pick<TreeOp, "restored" | "restoreCursor">): void {
    Object.assign(this.#now, restore);
    const before = this.#before;
    const { openDirectories, pendingFiles } = this;
    // Workers report these counts. One past the safe range could not be stored, which would stop every master.
    const safe = (count: number) => saturatingAdd(count, 0);
    const [done, scanned] = [safe(this.done), safe(this.scanned)];
    Object.assign(this.#now, { matched: safe(this.#now.matched), failed: safe(this.#now.failed) });
    const left = openDirectories + pendingFiles;
    const state = before.state === "running" && left === 0 ? "done" : before.state;
    if (state !== before.state) this.failIfCutShort();
    const now: TreeOp = { ...this.#now, state, openDirectories, pendingFiles, done, scanned };
    putTreeOp(this.#context, this.#id, now);
    if (left === 0 && !isOver(before)) noteRunEnd(this.#context, this.#id, now);
  }
}
