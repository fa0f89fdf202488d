/**
 * Knows which block files a worker reports to the masters, and which of them hold unclaimed data.
 *
 * Invariants
 * 1. `changes` lists only tracked block files, the ones that are reported. A dirty one is tracked,
 *    and stays so until the leader has confirmed that its data is in the UFS.
 * 2. An unclaimed block file stays dirty, whatever the masters say, until `discardUnclaimed`.
 */
import type { BlockFileId } from "../../blocks/types.ts";
import type { BlockFileReport } from "../../rpc/protocol/worker/heartbeats.ts";
import { ChangeLog } from "./change-log.ts";
import type { BlockFile } from "../block-files/block-file.ts";
import type { BlockFileIndex } from "../block-files/block-file-index.ts";
import { writeSidecar } from "../block-files/data-files.ts";

export class TrackedReplicas {
  readonly changes = new ChangeLog((row) => this.#index.idAt(row));
  readonly dirty = new Set<BlockFile>();
  /**
   * The dirty block files with data that the masters do not know. One is `reported` like any
   * other, because the backup may know its first part. It becomes `silent` when the masters have no
   * use for it, or they would order its deletion again and again.
   */
  readonly unclaimed = new Map<BlockFile, "reported" | "silent">();
  /** Block files that stay for their committed bytes, after an operator has discarded the rest. */
  readonly #discarded = new WeakSet<BlockFile>();
  /** The clean block files that are tracked. */
  readonly #spare = new Set<BlockFile>();
  readonly #index: BlockFileIndex;
  readonly #drop: (blockFile: BlockFile) => void;

  constructor(index: BlockFileIndex, drop: (blockFile: BlockFile) => void) {
    this.#index = index;
    this.#drop = drop;
  }

  /** The block store calls `add` and `delete` for all block files. */
  add(blockFile: BlockFile): void {
    if (blockFile.dirty) this.dirty.add(blockFile);
    if (blockFile.isSpare) this.#spare.add(blockFile);
  }

  delete(blockFile: BlockFile): void {
    if (this.has(blockFile)) this.changes.noteRemoval(blockFile.row!);
    this.dirty.delete(blockFile);
    this.#spare.delete(blockFile);
    this.unclaimed.delete(blockFile);
  }

  dirtyCountIn(directory: BlockFile["directory"]): number {
    return this.dirty.values().reduce((sum, each) => sum + Number(each.directory === directory), 0);
  }

  markDirty(blockFile: BlockFile): void {
    const isNew = !blockFile.dirty;
    blockFile.dirty = true;
    this.dirty.add(blockFile);
    this.#spare.delete(blockFile);
    if (isNew) this.changed(blockFile);
  }

  /** The block file stays tracked unless `isInUfs`. */
  markClean(blockFile: BlockFile, isInUfs: boolean): void {
    if (isInUfs) this.changes.noteRemoval(blockFile.row!);
    else this.#setSpare(blockFile, true);
    blockFile.dirty = false;
    this.dirty.delete(blockFile);
    this.changed(blockFile);
  }

  /** Starts reporting a clean block file to the masters, if it is here. */
  track(id: BlockFileId): void {
    const blockFile = this.#index.get(id);
    if (blockFile === undefined || this.has(blockFile)) return;
    if (blockFile.dirty) this.unclaimed.set(blockFile, "reported");
    else this.#setSpare(blockFile, true);
    this.changed(blockFile);
  }

  /** Call it when the masters no longer need a block file. Returns true if it must stay anyway. */
  keepIfUnclaimed(blockFile: BlockFile): boolean {
    const state = this.unclaimed.get(blockFile);
    if (state === "reported") {
      this.unclaimed.set(blockFile, "silent");
      this.changes.noteRemoval(blockFile.row!);
    }
    return state !== undefined;
  }

  /** Deletes the unclaimed block files. Those that the masters may still need become ordinary ones. */
  discardUnclaimed(): void {
    for (const [blockFile, state] of this.unclaimed) {
      if (state === "silent") this.#drop(blockFile);
      else this.#discarded.add(blockFile);
    }
    this.unclaimed.clear();
  }

  /** Makes a dirty block file unclaimed if it was synced and is longer than its vanished writer committed. */
  noteAbandoned(id: BlockFileId, committedSize: number): void {
    const blockFile = this.#index.get(id);
    if (blockFile?.dirty !== true || blockFile.writers > 0) return;
    const hasSyncedTail = blockFile.syncedRevision > 0 && blockFile.prefixLength > committedSize;
    if (hasSyncedTail && !this.unclaimed.has(blockFile) && !this.#discarded.has(blockFile))
      this.unclaimed.set(blockFile, "reported");
  }

  /** Stops reporting a block file, unless it is dirty. */
  async untrack(id: BlockFileId): Promise<void> {
    const blockFile = this.#index.get(id);
    if (blockFile?.isSpare !== true) return;
    this.#setSpare(blockFile, false);
    this.changes.noteRemoval(blockFile.row!);
    await writeSidecar(blockFile, { sync: false });
  }

  #setSpare(blockFile: BlockFile, isSpare: boolean): void {
    blockFile.isSpare = isSpare;
    blockFile.onChange?.(blockFile);
    if (isSpare) this.#spare.add(blockFile);
    else this.#spare.delete(blockFile);
  }

  /** Reports to the masters that a dirty replica cannot be moved off its failing disk. */
  strand(blockFile: BlockFile): void {
    blockFile.isStranded = true;
    this.changed(blockFile);
  }

  /** Returns undefined for a block file that is missing, empty or not tracked. */
  report(id: BlockFileId): BlockFileReport | undefined {
    const blockFile = this.#index.get(id);
    return blockFile && this.has(blockFile) ? reportOf(blockFile) : undefined;
  }

  /** Lazily yields a report for each tracked block file. */
  *reports(): Generator<BlockFileReport, undefined> {
    for (const tracked of [this.dirty, this.#spare]) {
      for (const { id } of tracked) {
        const report = this.report(id);
        if (report !== undefined) yield report;
      }
    }
  }

  has(blockFile: BlockFile): boolean {
    return blockFile.dirty ? this.unclaimed.get(blockFile) !== "silent" : blockFile.isSpare;
  }

  /** Queues a new report of a block file, if it is tracked. */
  changed(blockFile: BlockFile): void {
    if (blockFile.row !== undefined && this.has(blockFile)) this.changes.note(blockFile.row);
  }
}

/** Returns a block file's heartbeat report, or undefined if it is missing or empty. */
export function reportOf(blockFile: BlockFile | undefined): BlockFileReport | undefined {
  if (blockFile === undefined || blockFile.blocks.size === 0) return undefined;
  const { dirty, loaded, damaged, isEndangered } = blockFile;
  const blocks = [...blockFile.blocks.keys()]
    .filter((index) => !damaged.has(index))
    .sort((a, b) => a - b);
  const isDense = !loaded && damaged.size === 0;
  const length = isDense ? blockFile.prefixLength : undefined;
  // Keep the spread last. An object literal that starts with a spread is slow, because V8 creates
  // a new hidden class for it on every call.
  const entry = { blocks, dirty, length, ...blockFile.id };
  return isEndangered ? { ...entry, isEndangered } : entry;
}
