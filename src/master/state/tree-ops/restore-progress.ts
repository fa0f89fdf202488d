/**
 * The position and the report of a restore.
 *
 * A restore walks the old keys in order, and leaves out commit markers. It then walks them again for
 * each level at which it has met markers, deepest first. A marker is held back if its tree has a *gap*:
 * an entry that was skipped or has failed.
 */
import type { TreeOpId } from "../../../lib/ids.ts";
import {
  emptyReport,
  pathInMount,
  type RestoreJob,
  type RestoreReport,
} from "../../../rpc/protocol/types/restores.ts";
import type { Context } from "../context/context.ts";
import { treeDirectoryKey } from "../core/keys.ts";
import type { Inode } from "../core/model.ts";
import type { RestoreCursor, TreeOp } from "../core/records/tree-ops.ts";
import { TreeProgress } from "./progress.ts";

const shownSkips = 20;
/** A dry run writes its record once per step, and not for each file, so it can list more. */
const shownFiles = 50;
const maxGaps = 32;
const maxPatterns = 32;

type Mutable<T> = { -readonly [K in keyof T]: T[K] };

export const firstCursor: RestoreCursor = {
  after: undefined,
  level: undefined,
  laterLevels: [],
  patterns: [],
  gaps: [],
  hasFurtherGaps: false,
  lastReported: undefined,
  lastDirectory: undefined,
};

/** Returns whether a directory was made, and not merely loaded, after the job had started. */
export function isNewerThan(job: RestoreJob, { id, createdAtMs }: Inode): boolean {
  return id >= job.firstInode && createdAtMs !== undefined;
}

/** Accumulates one command's updates to a restore. Paths are relative to the mount's root. */
export class RestoreProgress {
  readonly job: RestoreJob;
  readonly tree: TreeProgress;
  readonly cursor: Mutable<RestoreCursor>;
  readonly report: Mutable<RestoreReport>;
  readonly #context: Context;
  readonly #rootKey: string;

  constructor(context: Context, id: TreeOpId, treeOp: TreeOp, job: RestoreJob) {
    this.job = job;
    this.tree = new TreeProgress(context, id, treeOp);
    this.cursor = { ...(treeOp.restoreCursor ?? firstCursor) };
    this.report = { ...(treeOp.restored ?? emptyReport) };
    this.#context = context;
    this.#rootKey = treeDirectoryKey(id, treeOp.root);
  }

  /** Counts a file that needs a copy. */
  match(path: string, sizeBytes: number): void {
    const shown = this.job.isDryRun ? pathInMount(this.job, path) : undefined;
    this.tree.matchAt(shown, sizeBytes, shownFiles);
  }

  /** Counts a directory once, although a dry run meets it as missing in each step below it. */
  countDirectory(path: string, { isPrivate }: { readonly isPrivate: boolean }): void {
    const { lastDirectory, level } = this.cursor;
    const wasMet = level !== undefined || `${lastDirectory ?? ""}/`.startsWith(`${path}/`);
    if (this.job.isDryRun && wasMet) return;
    this.cursor.lastDirectory = path;
    this.report.directories++;
    if (isPrivate) this.report.privateDirectories++;
  }

  /** Reports a skipped entry. A directory is reported once, however many steps it takes. */
  skip(path: string, reason: string): void {
    if (this.cursor.lastReported === path) return;
    this.cursor.lastReported = path;
    const { report } = this;
    report.skipped++;
    if (report.skips.length < shownSkips)
      report.skips = [...report.skips, { path: pathInMount(this.job, path), reason }];
  }

  fail(path: string, code: string, detail: string): void {
    if (this.cursor.lastReported === path) return;
    this.cursor.lastReported = path;
    this.tree.failAt(pathInMount(this.job, path), code, detail);
  }

  /** Notes that something in the directory with this key prefix was not restored. */
  addGap(prefix: string): void {
    const { cursor } = this;
    if (cursor.gaps.some((each) => each.startsWith(prefix))) return;
    if (cursor.gaps.length < maxGaps) cursor.gaps = [...cursor.gaps, prefix];
    else cursor.hasFurtherGaps = true;
  }

  hasGapBelow(prefix: string): boolean {
    return this.cursor.hasFurtherGaps || this.cursor.gaps.some((each) => each.startsWith(prefix));
  }

  /** Leaves a commit marker to the pass for its level. `patterns` may be what makes it one. */
  deferMarker(level: number, patterns: readonly string[] = []): void {
    const { cursor } = this;
    cursor.laterLevels = [...new Set([...cursor.laterLevels, level])].sort((a, b) => b - a);
    const all = [...new Set([...cursor.patterns, ...patterns])];
    cursor.patterns = all.length > maxPatterns || all.includes("*") ? ["*"] : all;
  }

  /** Begins the next pass. Returns false if there is none. */
  nextPass(): boolean {
    const [level, ...laterLevels] = this.cursor.laterLevels;
    Object.assign(this.cursor, { after: undefined, level, laterLevels });
    return level !== undefined;
  }

  /** Ends the walk. The job ends with its last copy. */
  finish(): void {
    this.#context.state.delete(this.#rootKey);
    this.tree.openDirectories--;
  }

  put(): void {
    this.tree.put({ restoreCursor: this.cursor, restored: this.report });
  }
}

/** Returns the first `level` components of a key, each with its slash. */
export function prefixOfKey(key: string, level = key.split("/").length - 1): string {
  const parts = key.split("/").slice(0, level);
  return parts.map((part) => `${part}/`).join("");
}
