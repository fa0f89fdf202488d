/**
 * Restores the checkpoint directory of a resumable job, and saves it while the job runs.
 *
 * A save uploads the changed files as new objects, replaces the index, and then deletes the objects
 * that the index no longer lists. An interruption at any point leaves a whole checkpoint.
 *
 * A file that the job is writing is *busy* (unsaved-files.ts), and is not saved. It also holds back the
 * complete files, because the files of a checkpoint belong together: a new model must not be saved with
 * an old optimizer state, or without one. That ends only once the job has moved on to a later
 * checkpoint, which shows that the file is something else, such as a database.
 *
 * A save normally waits until the directory is quiet. Some never are: a job may write a checkpoint
 * every second. After `settleMs`, it is therefore enough that no file is busy.
 *
 * A job may also pause between two files, while none is open. A checkpoint with fewer files than the
 * one before (checkpoint-rounds.ts) is therefore never saved. Where the job has not repeated a name yet,
 * only time can tell, because half of a checkpoint looks like a whole one with fewer files. The rest is
 * awaited for half as long as the job has worked for it, between `restMs` and `maxRestMs`.
 *
 * Logs (open-logs.ts) are the exception. They hold nothing back, and every save includes them as far
 * as they go. They change all the time, so they cause a save of their own only every `logsMs`.
 *
 * Invariants
 * 1. An attempt writes and deletes only objects of its own, so a late one harms no other.
 * 2. One save runs at a time.
 */
import { type FileHandle, mkdir } from "node:fs/promises";
import { dirname } from "node:path";
import pMap from "p-map";
import { bytesText } from "../../../lib/bytes-text.ts";
import { timeoutSignal } from "../../../lib/clock.ts";
import { hasCode, toWeirError, undefinedOn, WeirError } from "../../../lib/errors.ts";
import type { HasWriter } from "../../../lib/os/open-writers.ts";
import { quoted } from "../../../lib/truncate-text.ts";
import { chownTree } from "../../../lineage/attempt-steps.ts";
import { hasExited } from "../../../lineage/job-process.ts";
import type { ListOpenFiles } from "../../../lineage/open-files.ts";
import { removeTrees } from "../../../lineage/remove-trees.ts";
import type { JobAttempt } from "../../../lineage/runner.ts";
import { writeEntries } from "../../../rpc/saved-entries.ts";
import type { SavedEntry } from "../../../rpc/protocol/lineage/saved-files.ts";
import type { AttemptModules } from "../modules.ts";
import type { ScratchSpace } from "../scratch-space.ts";
import { CheckpointRounds, type Written } from "./checkpoint-rounds.ts";
import { contentOf, type FoundEntry, JobDirectory, maxEntries } from "./job-directory.ts";
import { asLog, hasLogName, hasMetricsName } from "./open-logs.ts";
import { objectsAtOnce, type SavedStore } from "./store.ts";
import { type JobEnd, laterMs, settleMs, UnsavedFiles } from "./unsaved-files.ts";

const restMs = 30_000;
const maxRestMs = 900_000;
const logsMs = 30_000;
/** A save uploads a log as a whole, so large logs are saved less often. */
const logBytesPerMs = 1000;
/** So many changed files are opened before a save, so that the job may replace them during it. */
const maxHeldFiles = 256;
const restoreAttempts = 3;
const publishTimeoutMs = 60_000;
const cleanUpTimeoutMs = 10_000;

export interface CheckpointOptions extends Pick<JobAttempt, "root" | "user"> {
  readonly path: string;
  readonly store: SavedStore;
  /** The UFS path of this attempt's index. */
  readonly index: string;
  readonly maxBytes: number;
  readonly hasWriter: HasWriter;
  readonly listOpenFiles: ListOpenFiles;
  readonly imports: Pick<AttemptModules, "summary" | "resumeFrom">;
  /** Tells the leader of a save. Returns false if no later attempt will use it. */
  readonly keep: (signal: AbortSignal) => Promise<boolean>;
  /** Adds a line to the job's log. */
  readonly note: (text: string) => void;
}

interface Saved {
  readonly entry: SavedEntry;
  /** The stamp of the local entry that has this content. */
  readonly stamp: string | undefined;
  /** The index to which the object belongs: this attempt's, or the restored one. */
  readonly index: string;
}

export class CheckpointDirectory {
  readonly #options: CheckpointOptions;
  readonly #directory: JobDirectory;
  readonly #unsaved: UnsavedFiles;
  readonly #rounds = new CheckpointRounds();
  #saved = new Map<string, Saved>();
  /**
   * The stamps of the complete entries at the last look, whether the look before found the same, and
   * since when a save has been due.
   */
  #last = { stamps: "", isSame: false, dueSinceMs: undefined as number | undefined };
  /** How many files the previous checkpoint has changed, apart from logs. */
  #expectedCount = 0;
  /** When the job began its last saved checkpoint, or else its work, and when it began the next. */
  #work = { fromMs: performance.now(), toMs: undefined as number | undefined };
  /** When to look for changed logs, if nothing else has changed by then. */
  #logsDueMs = performance.now() + logsMs;
  /** The job's log does not mention a save of nothing but logs. */
  #isQuietSave = false;
  /** The objects of this attempt that may exist. */
  readonly #objects = new Set<number>();
  #objectCount = 0;
  /** `unpublished`: the index or the leader may not know of `#saved` yet. */
  #state: "published" | "unpublished" | "unwanted" = "published";
  #problem: string | undefined;

  private constructor(options: CheckpointOptions, directory: JobDirectory) {
    this.#options = options;
    this.#directory = directory;
    this.#unsaved = new UnsavedFiles(options.listOpenFiles, ({ entry }) =>
      this.#rounds.isStatusFile(entry.path),
    );
  }

  /**
   * Creates the directory with the files of the set `from`, and gives it to the job's user.
   * @throws WeirError if the UFS fails, or as `ScratchSpace`
   */
  static async create(
    options: CheckpointOptions,
    source: { from: string | undefined; space: ScratchSpace; signal: AbortSignal },
  ): Promise<CheckpointDirectory> {
    const { path, root, user } = options;
    await mkdir(path, { mode: 0o700 });
    const directory = await JobDirectory.at(path, root, user);
    const created = new CheckpointDirectory(options, directory);
    const { from, space, signal } = source;
    const entries = from === undefined ? [] : await created.#restore(from, space, signal);
    if (user !== undefined) await chownTree(Buffer.from(path), user);
    const { found } = await directory.list();
    const stamps = new Map(found.map((it) => [it.entry.path, it.stamp]));
    created.#expectedCount = created.#changed(found).length;
    created.#rounds.restore(writesAmong(found));
    for (const entry of entries)
      created.#saved.set(entry.path, { entry, stamp: stamps.get(entry.path), index: from! });
    return created;
  }

  /** Saves the directory if it has changed and is ready. With `end`, does not wait. Never rejects. */
  async save(signal: AbortSignal, end?: JobEnd): Promise<void> {
    try {
      if (this.#state === "unpublished") await this.#publish();
      if (this.#state !== "unwanted") await this.#saveChanges(signal, end);
    } catch (error) {
      // `Stale` means that the job has changed a file meanwhile.
      if (hasCode(error, "Stale") || (signal.aborted && end === undefined)) return;
      const { code, message } = toWeirError(error, "Cannot save");
      // The message of a UFS may name its paths and accounts.
      const reason = code === "TooLarge" ? message : `the UFS or the leader failed (${code})`;
      this.#report(`cannot save the checkpoint: ${reason}`);
    }
  }

  /** Notes a problem once, until another one or a save follows. */
  #report(problem: string): void {
    if (problem !== this.#problem) this.#options.note(problem);
    this.#problem = problem;
  }

  async #restore(from: string, space: ScratchSpace, signal: AbortSignal) {
    const { store, path, imports, note } = this.#options;
    // A worker that was taken for lost may still be replacing the set, so a failed read is repeated.
    for (let i = 0; i < restoreAttempts; i++) {
      try {
        const { entries, modules } = (await store.readIndex(from, signal)) ?? {};
        if (entries === undefined) break;
        const edited = modules && (await imports.resumeFrom(modules, signal));
        if (edited !== undefined) {
          note(`starting without the checkpoint: it was made before "${edited}" changed`);
          return [];
        }
        await space.require(sizeOf(entries));
        await writeEntries(path, entries, (entry) => store.read(from, entry, signal));
        note(`restored the checkpoint (${summaryOf(entries)})`);
        return entries;
      } catch (error) {
        if (!hasCode(error, "NotFound", "Stale", "Corrupt")) await space.rethrow(error);
        await removeTrees(path);
        await mkdir(path, { mode: 0o700 });
      }
    }
    note("cannot restore the checkpoint: it is missing or damaged in the UFS; starting without it");
    return [];
  }

  async #saveChanges(signal: AbortSignal, end: JobEnd | undefined): Promise<void> {
    const { found, isComplete } = await this.#directory.list();
    if (!isComplete)
      throw new WeirError("TooLarge", `it has over ${maxEntries} entries, or too long a path`);
    const held = new Map<FoundEntry, FileHandle>();
    try {
      const busy = await this.#findBusy(found, held, end);
      const differs = this.#noteChanges(found, busy);
      const finished = found.filter((each) => !busy.has(each));
      this.#rounds.note(writesAmong(finished, performance.now()));
      const begun = this.#changed(finished).map((each) => this.#unsaved.begunMs(each));
      this.#work.toMs = begun.length > 0 ? (this.#work.toMs ?? Math.min(...begun)) : undefined;
      const areLogsDue = end !== undefined || performance.now() >= this.#logsDueMs;
      if (!differs && !areLogsDue) return;
      const logs = await this.#findLogs(busy);
      for (const { entry } of logs.keys()) this.#rounds.forget(entry.path);
      const parts = [...logs.values()].filter((part) => part !== undefined);
      this.#logsDueMs =
        performance.now() + logsMs + sizeOf(parts.map(({ entry }) => entry)) / logBytesPerMs;
      const hasNewLines = parts.some((part) => this.#savedFile(part)?.stamp !== part.stamp);
      if (differs ? !this.#isDue(found, busy.difference(logs), end) : !hasNewLines) return;
      const toSave = found.map((each) => logs.get(each) ?? each);
      const wanted = toSave.flatMap((each) =>
        busy.has(each) ? (this.#savedFile(each)?.entry ?? []) : each.entry,
      );
      if (sizeOf(wanted) > this.#options.maxBytes) {
        const limit = `${bytesText(this.#options.maxBytes)} (master.checkpointDirBytes)`;
        throw new WeirError("TooLarge", `it is larger than ${limit}`);
      }
      const changedCount = differs ? this.#changed(found).length : 0;
      const isWhole = differs && busy.size === logs.size;
      await this.#upload(
        isWhole ? toSave : this.#withoutEmpty(toSave, wanted),
        { busy, held },
        signal,
      );
      if (changedCount > 0) {
        this.#expectedCount = changedCount;
        this.#work = { fromMs: this.#work.toMs ?? performance.now(), toMs: undefined };
      }
      this.#isQuietSave = !differs && end === undefined;
    } finally {
      await Promise.all([...held.values()].map((file) => file.close()));
    }
    this.#last.dueSinceMs = undefined;
    await this.#publish();
  }

  /** Returns the files that may be incomplete. Adds open changed files to `held`. */
  #findBusy(
    found: readonly FoundEntry[],
    held: Map<FoundEntry, FileHandle>,
    end: JobEnd | undefined,
  ): Promise<Set<FoundEntry>> {
    const unsaved = found.filter(
      ({ entry, stamp }) => entry.kind === "file" && this.#saved.get(entry.path)?.stamp !== stamp,
    );
    return this.#unsaved.look(unsaved, end, async (each) => {
      const file = await this.#directory.open(each);
      const hasWriter = file === undefined || this.#options.hasWriter(file.fd);
      if (file !== undefined && held.size < maxHeldFiles) held.set(each, file);
      else await file?.close();
      return hasWriter;
    });
  }

  /** Returns the busy files that are logs, each with its part that can be saved. */
  async #findLogs(busy: ReadonlySet<FoundEntry>): Promise<Map<FoundEntry, FoundEntry | undefined>> {
    const logs = new Map<FoundEntry, FoundEntry | undefined>();
    for (const each of busy) {
      await using file = await this.#directory.open({ ...each, mayGrow: true });
      const sinceMs = this.#unsaved.busySinceMs(each);
      const busyMs = performance.now() - sinceMs;
      const history = {
        saved: this.#savedFile(each)?.entry,
        openMs: busyMs < settleMs ? 0 : busyMs,
        isUsedAsLog: async () =>
          this.#unsaved.hasMovedOn(sinceMs) || (await this.#unsaved.isAppendedTo(each)),
      };
      const log = file && (await asLog(file, each, history));
      if (log !== undefined) logs.set(each, log.part);
    }
    return logs;
  }

  /** Leaves out new directories with nothing to save. A job would take "step-9/" for a checkpoint. */
  #withoutEmpty(found: readonly FoundEntry[], wanted: readonly SavedEntry[]): FoundEntry[] {
    const filled = new Set(["."]);
    for (const { path, kind } of wanted) {
      if (kind === "directory") continue;
      for (let at = dirname(path); !filled.has(at); at = dirname(at)) filled.add(at);
    }
    return found.filter(
      ({ entry: { path, kind } }) =>
        kind !== "directory" || filled.has(path) || this.#saved.has(path),
    );
  }

  /** Updates `#last`. Returns whether the complete entries differ from the saved ones. */
  #noteChanges(found: readonly FoundEntry[], busy: ReadonlySet<FoundEntry>): boolean {
    const hasChanged = found.some(
      (each) =>
        !busy.has(each) &&
        each.entry.kind !== "directory" &&
        this.#saved.get(each.entry.path)?.stamp !== each.stamp,
    );
    const differs = hasChanged || this.#hasRemoved(found);
    const stamps = found
      .filter((each) => !busy.has(each) && !hasLogName(each))
      .map(({ entry, stamp }) => `${entry.path}\0${stamp}`)
      .join("\0");
    const dueSinceMs = differs ? (this.#last.dueSinceMs ?? performance.now()) : undefined;
    this.#last = { stamps, isSame: stamps === this.#last.stamps, dueSinceMs };
    return differs;
  }

  #hasRemoved(found: readonly FoundEntry[]): boolean {
    const paths = new Set(found.map(({ entry }) => entry.path));
    return this.#saved.keys().some((path) => !paths.has(path));
  }

  /** Returns whether to save the changes now. `busy` has no logs. */
  #isDue(found: readonly FoundEntry[], busy: ReadonlySet<FoundEntry>, end: JobEnd | undefined) {
    const [nowMs, dueSinceMs] = [performance.now(), this.#last.dueSinceMs!];
    const [hasRemoved, isQuiet] = [this.#hasRemoved(found), busy.size === 0 && this.#last.isSame];
    // A thread may keep a status file current while the job pauses between "model" and an open "optimizer".
    // But if nothing else has changed, that file may be the whole checkpoint, and its save mixes nothing.
    const by = hasRemoved || this.#work.toMs !== undefined ? "checkpoint" : "any";
    const blocksSave = (each: FoundEntry) => {
      const sinceMs = this.#unsaved.busySinceMs(each);
      // A job may also remove its old checkpoint before it has written the new one.
      if (hasRemoved || this.#savedFile(each)) return !this.#unsaved.hasMovedOn(sinceMs, by);
      // A job that adds one result after another always has some file open.
      const heldSinceMs = Math.min(sinceMs, dueSinceMs);
      return this.#unsaved.mayBeOpen(each) && !this.#unsaved.hasMovedOn(heldSinceMs, by);
    };
    const blocking = busy.values().find(blocksSave);
    if (blocking !== undefined) {
      if (end !== undefined) this.#report(`not saving the checkpoint: ${unfinished(blocking)}`);
      else if (nowMs - dueSinceMs >= settleMs)
        this.#report(`waiting to save the checkpoint: ${unfinished(blocking)}`);
      return false;
    }
    const doubt = hasExited(end?.exitCode) ? undefined : this.#doubtOf(found, nowMs - dueSinceMs);
    if (doubt !== undefined) {
      if (end !== undefined) this.#report(`not saving the checkpoint: ${doubt}`);
      else if (nowMs - dueSinceMs > restMs) this.#report(`waiting for more files: ${doubt}`);
      return false;
    }
    return isQuiet || end !== undefined || nowMs - dueSinceMs >= settleMs;
  }

  /** Returns why the job may be between two files of a checkpoint, if it may be. */
  #doubtOf(found: readonly FoundEntry[], waitedMs: number): string | undefined {
    const [rounds, changedCount] = [this.#rounds, this.#changed(found).length];
    const fewer = "it has fewer new files than the one before";
    if (changedCount === 0 && !this.#hasRemoved(found)) return undefined;
    if (rounds.isPartial) return fewer;
    if (waitedMs < restMs && changedCount < this.#expectedCount) return fewer;
    const { fromMs, toMs } = this.#work;
    if (!rounds.isFirst || toMs === undefined) return undefined;
    // A configuration that was saved at the start says nothing about the size of the first checkpoint.
    const [nowMs, waitMs] = [
      performance.now(),
      Math.min(Math.max(restMs, (toMs - fromMs) / 2), maxRestMs),
    ];
    // A job that adds one result after another never rests.
    const mayGoOn = nowMs - rounds.lastWriteMs < waitMs && waitedMs < Math.max(laterMs, 2 * waitMs);
    return mayGoOn ? "it is the first, so other files may belong to it" : undefined;
  }

  /** Returns the unsaved entries that belong to checkpoints. */
  #changed(found: readonly FoundEntry[]): FoundEntry[] {
    return found.filter(
      (each) =>
        isState(each) &&
        !this.#rounds.isStatusFile(each.entry.path) &&
        this.#saved.get(each.entry.path)?.stamp !== each.stamp,
    );
  }

  #savedFile({ entry }: FoundEntry): Saved | undefined {
    const saved = this.#saved.get(entry.path);
    return saved?.entry.kind === "file" ? saved : undefined;
  }

  /** Stores the files that this attempt has not stored yet, and updates `#saved` if all succeed. */
  async #upload(
    found: readonly FoundEntry[],
    { busy, held }: { busy: ReadonlySet<FoundEntry>; held: ReadonlyMap<FoundEntry, FileHandle> },
    signal: AbortSignal,
  ): Promise<void> {
    const { store, index } = this.#options;
    const write = (entry: SavedEntry, content: AsyncIterable<Uint8Array>) => {
      const object = entry.size === 0 ? undefined : this.#objectCount++;
      if (object !== undefined) this.#objects.add(object);
      return store.write(index, { ...entry, object }, content, signal);
    };
    const save = async (each: FoundEntry): Promise<Saved | undefined> => {
      const { entry, stamp } = each;
      if (entry.kind !== "file") return { entry, stamp, index };
      const old = this.#savedFile(each);
      if (old?.index === index && (busy.has(each) || old.stamp === stamp)) return old;
      if (busy.has(each)) {
        if (old === undefined) return undefined;
        const copying = write(old.entry, store.read(old.index, old.entry, signal));
        const copy = await copying.catch(undefinedOn("NotFound", "Corrupt"));
        return copy && { ...old, entry: copy, index };
      }
      const file = held.get(each) ?? (await this.#directory.open(each));
      if (file === undefined) throw new WeirError("Stale", "Cannot save a file: it has changed");
      try {
        return { entry: await write(entry, contentOf(file, each)), stamp, index };
      } finally {
        if (!held.has(each)) await file.close();
      }
    };
    // Objects of failed saves go first, so that they cannot pile up.
    await this.#deleteUnused(signal);
    const errors: unknown[] = [];
    const trySave = async (each: FoundEntry) =>
      errors.length > 0 ? undefined : save(each).catch((error: unknown) => void errors.push(error));
    // A table of metrics that waited for a large model would have changed again by its turn.
    const bySize = found.toSorted((one, other) => one.entry.size - other.entry.size);
    const saved = await pMap(bySize, trySave, { concurrency: objectsAtOnce });
    if (errors.length > 0) {
      await this.#deleteUnused(timeoutSignal(cleanUpTimeoutMs));
      throw errors[0];
    }
    this.#saved = new Map(saved.flatMap((each) => (each ? [[each.entry.path, each]] : [])));
    this.#state = "unpublished";
  }

  /** The job's end does not interrupt it, because nothing would refer to the uploaded objects. */
  async #publish(): Promise<void> {
    const signal = timeoutSignal(publishTimeoutMs);
    const { store, index, imports, keep, note } = this.#options;
    const entries = [...this.#saved.keys()].sort().map((path) => this.#saved.get(path)!.entry);
    const { modules } = await imports.summary();
    await store.writeIndex(index, { entries, omitted: 0, modules }, signal);
    if (!(await keep(signal))) return this.#discard();
    [this.#state, this.#problem] = ["published", undefined];
    if (!this.#isQuietSave) note(`saved the checkpoint (${summaryOf(entries)})`);
    await this.#deleteUnused(signal);
  }

  /** Deletes all that this attempt has saved. The sweep for leftovers covers a failure. */
  async #discard(): Promise<void> {
    const { store, index } = this.#options;
    this.#state = "unwanted";
    this.#saved.clear();
    const signal = timeoutSignal(cleanUpTimeoutMs);
    await store.drop(index, signal).catch(() => undefined);
    await this.#deleteUnused(signal).catch(() => undefined);
  }

  async #deleteUnused(signal: AbortSignal): Promise<void> {
    const { store, index } = this.#options;
    const own = this.#saved.values().filter((each) => each.index === index);
    const unused = this.#objects.difference(new Set(own.map(({ entry }) => entry.object)));
    if (unused.size > 0) await store.delete(index, unused, signal);
    for (const object of unused) this.#objects.delete(object);
  }
}

function isState(found: FoundEntry): boolean {
  return found.entry.kind !== "directory" && !hasLogName(found) && !hasMetricsName(found);
}

/** Returns the files that belong to checkpoints, oldest first. Their time defaults to their mtime. */
function writesAmong(found: readonly FoundEntry[], seenMs?: number): Written[] {
  return found
    .filter((each) => each.entry.kind === "file" && isState(each))
    .sort((a, b) => Number(a.stat.mtimeNs - b.stat.mtimeNs))
    .map(({ entry: { path, mtimeMs }, stat: { ino, size, mtimeNs } }) => ({
      path,
      content: `${ino} ${size} ${mtimeNs}`,
      size: Number(size),
      atMs: seenMs ?? mtimeMs,
    }));
}

function unfinished({ entry }: FoundEntry): string {
  return `the job has not finished writing ${quoted(entry.path)}`;
}

function sizeOf(entries: readonly SavedEntry[]): number {
  return entries.reduce((sum, { size }) => sum + size, 0);
}

function summaryOf(entries: readonly SavedEntry[]): string {
  const count = entries.filter(({ kind }) => kind === "file").length;
  return `${count} ${count === 1 ? "file" : "files"}, ${bytesText(sizeOf(entries))}`;
}
