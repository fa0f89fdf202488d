/**
 * Removes the hidden files that crashes, elections and unmounts leave in a UFS (ufs/sweep.ts). The
 * leader slowly visits every directory that it knows, and Weir's own directories in each mount. Weir
 * writes nowhere else, so the rest of a bucket is never listed.
 *
 * Invariants
 * 1. A staging object, an unlinked file, a log or a part of an index is deleted only if its name has this cluster's id,
 *    and the metastore no longer refers to it. Rows precede their objects, so the check cannot be
 *    too early.
 *    At an unmount and before the cluster stops, it is enough that nothing can read an unlinked file.
 * 2. A file's previous version stays while the file has changes that are not written back.
 * 3. In a mount that was made read-only, only the directories of staging objects and of unlinked files
 *    are swept.
 * 4. Unfinished multipart uploads are aborted only in a bucket that its mount no longer writes to, and
 *    never if their record names another cluster.
 */
import { withTimeout } from "../../lib/abort.ts";
import { sleepOn } from "../../lib/clock.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import { decode } from "../../lib/codec/schema.ts";
import { type InodeId, type LineageId, type MountId, rootMountId } from "../../lib/ids.ts";
import {
  indexesDirectory,
  isOwnedBy,
  logsDirectory,
  notesDirectory,
  renamesDirectory,
  savedIndexPath,
  savedPath,
  stagingDirectory,
  unlinkedDirectory,
  uploaderOf,
  uploadsDirectory,
} from "../../lib/reserved-names.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { keptAttempts } from "../../rpc/protocol/lineage/saved-files.ts";
import { type MountTarget, unmountedId } from "../../rpc/protocol/tasks.ts";
import type { StateEvent } from "../state/context/context.ts";
import { isInodeUnused } from "../state/extents/block-files.ts";
import { prefixRange } from "../metastore/types.ts";
import { keysOf } from "../reads/listings.ts";
import { type LeaderContext, repeatWhileLeading } from "../runtime/leader-loop.ts";
import {
  allKeptAttemptsRange,
  allStagingRange,
  baseKey,
  garbageRange,
  inodeKey,
} from "../state/core/keys.ts";
import { type Inode, inode as inodeSchema, type Mount, staging } from "../state/core/model.ts";
import type { WritebackOp } from "../state/core/records/writeback.ts";
import {
  clusterOf,
  edgeOf,
  inodeOf,
  isRefreshable,
  mountOf,
  mountsOf,
  mountTargetOf,
  nextId,
  ufsOwnerOf,
} from "../state/core/queries.ts";
import { lineageOf } from "../state/core/lineage-queries.ts";
import { pathsOf } from "../state/lineage/kept-attempts.ts";
import { logPathsOf } from "../state/lineage/records.ts";
import { ufsPathOf } from "../state/mounts/ufs-paths.ts";
import { hasPendingWriteback } from "../state/commands/writeback/conditional-writes.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import type { NewTask, TaskDispatcher } from "../workers/task-dispatcher.ts";
import { sourceOf } from "../state/core/file-states.ts";
import { buildOf, dataSetsOf, withParts } from "../state/core/data-sets.ts";

/** The first pass of a leader term begins no later than this. */
const firstPassMs = 600_000;
/** Pause after each task and each page of inodes, which bounds the cost in requests and CPU. */
const stepPauseMs = 250;
const inodesPerPage = 500;
/** A directory with more files that await write-back is left to the next pass. */
const maxBusyFiles = 1000;
/** The limit for aborting the unfinished uploads in one bucket. */
const abortTimeoutMs = 60_000;

export interface LeftoverSweeperOptions extends LeaderContext {
  readonly run: TaskDispatcher["run"];
  readonly moveOf: (mount: MountId, path: string) => WritebackOp | undefined;
  readonly leftoverAgeMs: number;
}

/** The fields of a sweep task that say which candidates to delete. */
type Verdict = { readonly unused: readonly string[]; readonly busy: readonly string[] };
type Judge = (candidates: readonly string[]) => Promise<Verdict> | Verdict;

type SweepTask = Omit<Extract<NewTask, { kind: "sweep" }>, "kind">;
type Page = { readonly candidates: readonly string[]; readonly after: string | undefined };

const keepAll: Verdict = { unused: [], busy: [] };
const mountEvents = new Set<StateEvent["kind"]>(["mounted", "mountUpdated", "unmounted"]);

export class LeftoverSweeper {
  readonly #options: LeftoverSweeperOptions;
  readonly #failures: FailureLog;
  /** The mounts to sweep. The state no longer has a mount when its `unmounted` event arrives. */
  readonly #targets = new Map<MountId, MountTarget>();
  /** The S3 buckets that mounts write to, by mount and URI. */
  #buckets = new Map<string, MountTarget>();
  /** The number of requests to sweep the indexes that no finished sweep has covered. */
  #indexSweeps = 0;

  constructor(options: LeftoverSweeperOptions) {
    this.#options = options;
    this.#failures = new FailureLog("the sweep of hidden files", options, {
      graceMs: 0,
      hint: "Check that workers may list and delete in this UFS directory",
    });
    this.#readTargets();
  }

  /** Handles the events of an applied log entry. */
  applied(events: readonly StateEvent[]): void {
    for (const event of events) {
      const gone = event.kind === "unmounted" && this.#targets.get(event.mount);
      if (gone) void this.#releaseUnlinked({ ...gone, id: unmountedId });
    }
    if (events.some(({ kind }) => mountEvents.has(kind))) this.#readTargets();
    if (events.some(({ kind }) => kind === "indexPartsDropped") && this.#indexSweeps++ === 0)
      void this.#releaseIndexes();
  }

  /** Deletes the unused parts of indexes, however young they are. Never rejects. */
  async #releaseIndexes(): Promise<void> {
    while (this.#indexSweeps > 0) {
      const due = this.#indexSweeps;
      const judge = (names: readonly string[]) => this.#judgeIndexes(names);
      await this.#sweep(rootMountId, indexesDirectory, judge, 0).catch(() => undefined);
      this.#indexSweeps -= due;
    }
  }

  /** Deletes the unlinked files that only their grace period keeps, because the cluster may never start again. */
  async beforeStop(): Promise<void> {
    const garbage = await this.#options.reader.iterate(
      garbageRange(Number.MAX_SAFE_INTEGER - 1),
      1,
    );
    if (garbage.length > 0)
      await Promise.all([...this.#targets.values()].map((each) => this.#releaseUnlinked(each)));
  }

  #readTargets(): void {
    this.#targets.clear();
    for (const mount of mountsOf(this.#options.reader)) {
      const target = targetFor(mount, unlinkedDirectory);
      if (target !== undefined) this.#targets.set(mount.id, target);
    }
    const before = this.#buckets;
    const writable = mountsOf(this.#options.reader).filter(({ readOnly }) => !readOnly);
    this.#buckets = new Map(
      writable.flatMap((mount) =>
        bucketsOf(mount).map((each) => [`${mount.id} ${each.uri}`, each]),
      ),
    );
    for (const [key, bucket] of before)
      if (!this.#buckets.has(key)) void this.#abortUploads(bucket);
  }

  /** Aborts the uploads that were kept for a retry which will not come. Never rejects. */
  async #abortUploads(mount: MountTarget): Promise<void> {
    const { reader, leaderTerm, clock, logger } = this.#options;
    const { clusterId } = clusterOf(reader)!;
    const judge = (names: readonly string[]) => {
      // The bucket may be mounted again by now, and the uploads in use.
      if ([...this.#buckets.values()].some(({ uri }) => uri === mount.uri)) return keepAll;
      // A server-side copy names no cluster. If it is another's, that one starts it again.
      const unused = names.filter((name) => (uploaderOf(name) ?? clusterId) === clusterId);
      return { unused, busy: [] };
    };
    const task = { mount, path: uploadsDirectory, ageMs: 0 };
    const abort = (signal: AbortSignal) =>
      sweepPages((page) => this.#run({ ...task, ...page }, signal), judge);
    await withTimeout(abortTimeoutMs, leaderTerm.signal, abort, clock).catch((err: unknown) => {
      const hint = "Any that remain are billed until a lifecycle rule or an S3 client aborts them";
      logger.warn({ uri: mount.uri, err, hint }, "cannot abort unfinished multipart uploads");
    });
  }

  /** Deletes the unlinked files that no client or job needs, however young they are. Never rejects. */
  async #releaseUnlinked(mount: MountTarget): Promise<void> {
    const { reader, leaderTerm } = this.#options;
    const isUnused = (name: string) => {
      const file = inodeOf(reader, Number.parseInt(name, 10) as InodeId);
      if (file === undefined || mountOf(reader, file.mountId) === undefined) return true;
      return isInodeUnused(file) && file.lineage?.readers === undefined;
    };
    const judge = (names: readonly string[]) => ({
      unused: this.#ownOf(names).filter(isUnused),
      busy: [],
    });
    const task = { mount, path: unlinkedDirectory, ageMs: 0 };
    await sweepPages((page) => this.#run({ ...task, ...page }), judge).catch((thrown: unknown) => {
      if (!leaderTerm.signal.aborted)
        this.#failures.failed(thrown, { uri: mount.uri, path: task.path });
    });
  }

  /** Repeats passes until the leader term ends. */
  async start(): Promise<void> {
    const { clock, leaderTerm, leftoverAgeMs } = this.#options;
    await sleepOn(clock, Math.min(firstPassMs, leftoverAgeMs), leaderTerm.signal);
    await repeatWhileLeading(this.#options, {
      operation: "Cannot look for abandoned hidden files",
      pauseMs: leftoverAgeMs / 2,
      beginsAtOnce: true,
      step: () => this.pass(),
    });
  }

  async pass(): Promise<void> {
    const { reader } = this.#options;
    for (const mount of mountsOf(reader)) {
      const { id, readOnly, wasWritable } = mount;
      if (readOnly && wasWritable === true)
        for (const bucket of bucketsOf(mount)) await this.#abortUploads(bucket);
      await this.#sweep(id, stagingDirectory, (names) => this.#judgeStaging(names));
      await this.#sweep(id, unlinkedDirectory, (names) => this.#judgeUnlinked(names));
      await this.#sweep(id, renamesDirectory, () => keepAll);
    }
    await this.#sweep(rootMountId, logsDirectory, (names) => this.#judgeLogs(names));
    await this.#sweep(rootMountId, indexesDirectory, (names) => this.#judgeIndexes(names));
    // Begin at a random inode, so that all get their turn even if no leader lasts for a whole pass.
    const end = nextId(reader, "Inode");
    const first = Math.floor(Math.random() * end);
    await this.#sweepInodes(first, end);
    await this.#sweepInodes(0, first);
    for (const { id } of mountsOf(reader)) await this.#sweep(id, notesDirectory, () => keepAll);
  }

  /** Visits the directories among the inodes [from, to). */
  async #sweepInodes(from: number, to: number): Promise<void> {
    const { reader } = this.#options;
    const range = { from: inodeKey(from as InodeId), to: inodeKey(to as InodeId) };
    for (;;) {
      const page = await reader.iterate({ ...range }, inodesPerPage);
      for (const [key, value] of page) {
        const { id, kind } = decode(inodeSchema, value, key);
        if (kind === "directory") await this.#sweepDirectory(id);
      }
      if (page.length < inodesPerPage) return;
      range.from = `${page.at(-1)![0]}\0`;
      await this.#pause();
    }
  }

  async #sweepDirectory(id: InodeId): Promise<void> {
    const { reader, moveOf } = this.#options;
    const directory = inodeOf(reader, id);
    if (directory === undefined || !isVisited(directory)) return;
    const { mountId } = directory;
    const steadyPath = () => {
      const now = inodeOf(reader, id);
      const path = now && ufsPathOf(reader, now);
      return path === undefined || moveOf(mountId, path) !== undefined ? undefined : path;
    };
    const path = steadyPath();
    if (path === undefined) return;
    await this.#sweep(mountId, path, async (candidates) => {
      const busy = await this.#busyFilesIn(id);
      const isSure = busy.length <= maxBusyFiles && steadyPath() === path;
      return isSure ? { unused: candidates, busy } : keepAll;
    });
  }

  /** Returns the names whose UFS object may have been replaced by an unconfirmed upload. */
  async #busyFilesIn(parent: InodeId): Promise<string[]> {
    const { reader } = this.#options;
    const prefix = baseKey(parent, "");
    const busy: string[] = [];
    for await (const [key] of keysOf(reader, prefixRange(prefix))) {
      const name = key.slice(prefix.length);
      const edge = edgeOf(reader, parent, name);
      const isDirty = edge?.kind === "file" && !isRefreshable(inodeOf(reader, edge.child)!);
      if (!isDirty && !hasPendingWriteback(reader, { parent, name })) continue;
      if (busy.push(name) > maxBusyFiles) break;
    }
    return busy;
  }

  async #judgeStaging(candidates: readonly string[]): Promise<Verdict> {
    const unused = new Set(this.#ownOf(candidates));
    if (unused.size === 0) return keepAll;
    for await (const [key, value] of keysOf(this.#options.reader, allStagingRange)) {
      unused.delete(decode(staging, value, key).path.slice(stagingDirectory.length + 1));
    }
    return { unused: [...unused], busy: [] };
  }

  #judgeUnlinked(candidates: readonly string[]): Verdict {
    const unused = this.#ownOf(candidates).filter((name) => {
      const file = inodeOf(this.#options.reader, Number.parseInt(name, 10) as InodeId);
      return (
        file === undefined || (file.lineage?.isHollow === true && sourceOf(file) === undefined)
      );
    });
    return { unused, busy: [] };
  }

  /** Records are read first, because an attempt is kept in the command that ends it. */
  async #judgeLogs(candidates: readonly string[]): Promise<Verdict> {
    const { reader } = this.#options;
    const pathOf = (name: string) => savedIndexPath(`${logsDirectory}/${name}`);
    const unreferenced = this.#ownOf(candidates).filter((name) => {
      const record = lineageOf(reader, Number.parseInt(name, 10) as LineageId);
      const log = record?.running?.logPath;
      const saving = log ? [savedPath(log, "checkpoint"), savedPath(log, "failure")] : [];
      return ![...logPathsOf(record), ...saving].includes(pathOf(name));
    });
    if (unreferenced.length === 0) return keepAll;
    const unused = new Set(unreferenced.map(pathOf));
    for await (const [key, value] of keysOf(reader, allKeptAttemptsRange)) {
      const { attempts } = decode(keptAttempts, value, key);
      for (const path of attempts.flatMap(pathsOf)) unused.delete(path);
    }
    return { unused: unreferenced.filter((name) => unused.has(pathOf(name))), busy: [] };
  }

  /** A running build writes its parts before their rows, so all files of its data set stay. */
  #judgeIndexes(candidates: readonly string[]): Verdict {
    const { reader } = this.#options;
    const used = new Set<string>();
    for (const mount of dataSetsOf(reader)) {
      for (const generation of mount.index.generations)
        for (const { path } of withParts(reader, { mount, generation }).parts!) used.add(path);
    }
    const isUnused = (name: string) =>
      !used.has(`${indexesDirectory}/${name}`) &&
      buildOf(reader, { id: Number.parseInt(name, 10) as MountId }) === undefined;
    return { unused: this.#ownOf(candidates).filter(isUnused), busy: [] };
  }

  #ownOf(names: readonly string[]): string[] {
    const owner = ufsOwnerOf(this.#options.reader);
    return names.filter((name) => isOwnedBy(name, owner));
  }

  /** Sweeps one UFS directory. After a failure, leaves it to the next pass. */
  async #sweep(
    mountId: MountId,
    path: string,
    judge: Judge,
    ageMs = this.#options.leftoverAgeMs,
  ): Promise<void> {
    const { reader, leaderTerm } = this.#options;
    try {
      await sweepPages(async (page) => {
        const mount = targetFor(mountOf(reader, mountId), path);
        if (mount === undefined) return { candidates: [], after: undefined };
        const task = { mount, path, ageMs, ...page };
        return await this.#run(task).finally(() => this.#pause());
      }, judge);
    } catch (thrown) {
      if (leaderTerm.signal.aborted) throw thrown;
      this.#failures.failed(thrown, { mountId, path });
    }
  }

  async #run(task: SweepTask, signal = this.#options.leaderTerm.signal): Promise<Page> {
    const result = await this.#options.run({ kind: "sweep", ...task }, { urgent: false }, signal);
    if (result.kind !== "swept") throw failureOf(result, "Cannot sweep a directory");
    return result;
  }

  async #pause(): Promise<void> {
    const { clock, leaderTerm } = this.#options;
    await sleepOn(clock, stepPauseMs, leaderTerm.signal);
    leaderTerm.signal.throwIfAborted();
  }
}

/** Returns the UFS through which to sweep `path`, or undefined if nothing there may be deleted. */
function targetFor(mount: Mount | undefined, path: string): MountTarget | undefined {
  if (mount?.readOnly === false) return mountTargetOf(mount);
  const isOwn = path === stagingDirectory || path === unlinkedDirectory;
  if (mount?.wasWritable !== true || !isOwn) return undefined;
  // With the mount's own id, a worker would reopen the mount as writable for all its users.
  return { ...mountTargetOf(mount), id: unmountedId, readOnly: false };
}

/** Returns the S3 buckets that a mount writes to while it is writable, each as a UFS of its own. */
function bucketsOf(mount: Mount): MountTarget[] {
  const target = mountTargetOf(mount);
  const plain = { ...target, layers: undefined, writeLayer: undefined };
  return (target.layers?.filter(({ readOnly }) => !readOnly) ?? [target])
    .filter(({ uri }) => capabilitiesOf({ uri }).keepsUploads)
    .map(({ uri, options }) => ({ ...plain, id: unmountedId, uri, options, readOnly: false }));
}

/** Lists each page of a directory, and sends it again if `judge` finds unused files in it. */
async function sweepPages(
  step: (page: Verdict & Pick<Page, "after">) => Promise<Page>,
  judge: Judge,
): Promise<void> {
  let after: string | undefined;
  do {
    const page = await step({ ...keepAll, after });
    const verdict = page.candidates.length === 0 ? keepAll : await judge(page.candidates);
    if (verdict.unused.length > 0) await step({ ...verdict, after });
    after = page.after;
  } while (after !== undefined);
}

/** Returns whether Weir has been inside a directory, rather than only seen it in its parent. */
function isVisited({ mountPoint, loaded, childCount, removedIndex }: Inode): boolean {
  return mountPoint || loaded || childCount > 0 || removedIndex > 0;
}
