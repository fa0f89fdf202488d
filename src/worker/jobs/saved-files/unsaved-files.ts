/**
 * Watches the files of a checkpoint directory that differ from their saved versions, and decides which
 * of them the job has finished. The others are *busy*.
 *
 * The directory is polled, because inotify misses the writes of other hosts.
 *
 * Invariant: time alone never finishes a file, and never lets a save go ahead without it. A job may
 * pause in the middle of a checkpoint for any time, as for a slow disk, a barrier or a debugger.
 */
import { hasExited } from "../../../lineage/job-process.ts";
import type { ListOpenFiles, OpenFiles } from "../../../lineage/open-files.ts";
import type { FoundEntry } from "./job-directory.ts";
import { hasLogName, hasMetricsName } from "./open-logs.ts";

export const settleMs = 5000;
/** A file that is begun this long after another one was opened belongs to a later checkpoint. */
export const laterMs = 120_000;

/** How the job has ended. `exitCode` is undefined if that is unknown. */
export interface JobEnd {
  readonly exitCode: number | undefined;
}

interface Change {
  readonly stamp: string;
  /** When it was first seen with this stamp. */
  readonly sinceMs: number;
  readonly begunMs: number;
  readonly busySinceMs: number | undefined;
  /** Undefined if that is unknown. */
  readonly isOpen: boolean | undefined;
}

export class UnsavedFiles {
  readonly #listOpenFiles: ListOpenFiles;
  #changes = new Map<string, Change>();
  /** When each busy file was first seen, by its inode, because it may be renamed once it is finished. */
  #begunMs = new Map<string, number>();
  readonly #isStatusFile: (found: FoundEntry) => boolean;
  /** When the job began the newest file that it has finished, and the newest that is no status file. */
  readonly #progressMs = { any: -Infinity, checkpoint: -Infinity };
  /** The listing of the current look, once that has needed one. */
  #openFiles: Promise<OpenFiles | undefined> | undefined;

  constructor(listOpenFiles: ListOpenFiles, isStatusFile: (found: FoundEntry) => boolean) {
    this.#isStatusFile = isStatusFile;
    this.#listOpenFiles = listOpenFiles;
  }

  /**
   * Looks at the unsaved files, and returns the busy ones.
   * @param testWriter Asks the file system. If that cannot tell, the job's host is asked.
   */
  async look(
    files: readonly FoundEntry[],
    end: JobEnd | undefined,
    testWriter: (found: FoundEntry) => Promise<boolean | undefined>,
  ): Promise<Set<FoundEntry>> {
    const [busy, changes] = [new Set<FoundEntry>(), new Map<string, Change>()];
    const [nowMs, begun] = [performance.now(), new Map<string, number>()];
    this.#openFiles = undefined;
    for (const each of files) {
      const { entry, stamp, stat } = each;
      const before = this.#changes.get(entry.path);
      const isSame = before?.stamp === stamp;
      const sinceMs = isSame ? before.sinceMs : nowMs;
      const hasWriter = await testWriter(each);
      const asksHost = hasWriter === undefined && end === undefined && !hasLogName(each);
      let isOpen = asksHost ? await this.#isOpen(each, sinceMs) : hasWriter;
      // A rename, which publishes a finished file, changes the ctime but not the mtime.
      const isRenamed = stat.ctimeNs > stat.mtimeNs;
      // The wait covers a write that the file system has not shown yet.
      const isSettled = isOpen === false && nowMs - sinceMs >= settleMs;
      let isBusy = hasWriter ?? (isOpen === true || !(isRenamed || isSettled));
      // The job's end has closed all files, including those that it was in the middle of.
      if (end !== undefined && hasWriter !== true) {
        const wasBusy = before?.busySinceMs !== undefined;
        if (isRenamed) isBusy = isSame && before.isOpen === true;
        else isBusy = hasExited(end.exitCode) ? before?.isOpen === true : wasBusy || !isSame;
        isOpen = isBusy;
      }
      // Some programs reopen their log for each line.
      isBusy ||= hasLogName(each);
      const inode = `${stat.ino} ${stat.birthtimeNs}`;
      const begunMs = this.#begunMs.get(inode) ?? sinceMs;
      const isNews = !isSame || before.busySinceMs !== undefined;
      if (isBusy) {
        busy.add(each);
        begun.set(inode, begunMs);
      } else if (isNews && !hasMetricsName(each)) {
        const progress = this.#progressMs;
        progress.any = Math.max(progress.any, begunMs);
        if (!this.#isStatusFile(each)) progress.checkpoint = Math.max(progress.checkpoint, begunMs);
      }
      const busySinceMs = isBusy ? (before?.busySinceMs ?? nowMs) : undefined;
      changes.set(entry.path, { stamp, sinceMs, begunMs, busySinceMs, isOpen });
    }
    [this.#changes, this.#begunMs] = [changes, begun];
    return busy;
  }

  /** Returns when the job began a file that the last look has found finished for the first time. */
  begunMs({ entry }: FoundEntry): number {
    return this.#changes.get(entry.path)?.begunMs ?? performance.now();
  }

  /** Returns since when a busy file has been busy. */
  busySinceMs({ entry }: FoundEntry): number {
    return this.#changes.get(entry.path)!.busySinceMs!;
  }

  /** Returns whether a busy file is open, or may be for all that its host has said in time. */
  mayBeOpen(found: FoundEntry): boolean {
    const { isOpen } = this.#changes.get(found.entry.path)!;
    return isOpen ?? performance.now() - this.busySinceMs(found) >= settleMs;
  }

  /** Returns whether the job has begun and finished a later checkpoint than the one of that time. */
  hasMovedOn(sinceMs: number, by: "any" | "checkpoint" = "checkpoint"): boolean {
    return this.#progressMs[by] - sinceMs >= laterMs;
  }

  /** Returns whether the job has a file open with O_APPEND, and in no other way. */
  async isAppendedTo({ entry }: FoundEntry): Promise<boolean> {
    return (await this.#list())?.modeOf(entry.path) === "append";
  }

  /** A listing from before the file's last change cannot show that it is closed. */
  async #isOpen({ entry }: FoundEntry, sinceMs: number): Promise<boolean | undefined> {
    const listed = await this.#list();
    if (listed?.modeOf(entry.path) !== undefined) return true;
    return listed !== undefined && listed.afterMs > sinceMs ? false : undefined;
  }

  #list(): Promise<OpenFiles | undefined> {
    return (this.#openFiles ??= this.#listOpenFiles());
  }
}
