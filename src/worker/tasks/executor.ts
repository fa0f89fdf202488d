/** Executes the leader's tasks. Errors are returned as `failed` results, never thrown. */
import { createHash } from "node:crypto";
import { statfs } from "node:fs/promises";
import pMap from "p-map";
import type { BlockClient } from "../../blocks/types.ts";
import { hasCode, partsOf, toWeirError, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import type { OutputSink } from "../../lineage/runner.ts";
import type { EarlyProperties, TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import {
  type EarlyRead,
  type RunJobTask,
  type Task,
  unmountedId,
} from "../../rpc/protocol/tasks.ts";
import { requestConcurrency } from "../../ufs/resilience/retries.ts";
import type { FoundProperties, StatHint, UnderFileSystem } from "../../ufs/types.ts";
import type { UfsStat } from "../../ufs/entries.ts";
import { isEscaped } from "../../lib/escaped-names.ts";
import { layeringOf } from "../../ufs/layering.ts";
import { dropBlockFiles, findCached } from "./cache-tasks.ts";
import { cacheJoined, ObjectLoads, refreshBlockFiles } from "./load-task.ts";
import { compact, type CompactOptions } from "./rewrite-task.ts";
import type { QueuePoller } from "./queue-poller.ts";
import { JobTraffic } from "./job-traffic.ts";
import { copyBlockFile, type CopyOptions } from "./replicate-task.ts";
import { type JobOptions, runJob } from "../jobs/attempt.ts";
import { hashFiles } from "../jobs/hash-files.ts";
import { Preemption } from "../jobs/saved-files/preemption.ts";
import { checkModules } from "../jobs/modules.ts";
import { actionsOf, localFilesOf } from "../../rpc/protocol/worker/local-files.ts";
import { ownChanges } from "../../ufs/local/own-changes.ts";
import { listPackages } from "../jobs/runtime.ts";
import type { LogStore } from "../jobs/log-store.ts";
import { deleteStaging, stage } from "../writeback/staging-tasks.ts";
import { performBatch } from "../writeback/batch.ts";
import { replacedParents } from "../writeback/replaced-directories.ts";
import type { EarlyReads } from "../ufs-load/early-reads.ts";
import type { UfsMounts } from "../mounts/ufs-mounts.ts";
import type { FileSources } from "../writeback/actions.ts";
import { WritebackExecutor } from "../writeback/executor.ts";
import type { Attempt } from "../mounts/attempt.ts";
import { parseUfsUri } from "../../lib/ufs-uri.ts";
import { joinPath } from "../../ufs/paths.ts";
import { ignoreRefusal, isRefusal } from "../../lib/ufs-failures.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import { checkVersions, findVersions } from "../jobs/bucket-versions.ts";
import { buildIndex, checkPart } from "../data-sets/build.ts";
import { checkDigests, type DigestOptions } from "../data-sets/digests.ts";
import type { Generations } from "../data-sets/generations.ts";
import type { Shares } from "../data-sets/shares.ts";
import { Slots } from "../../lib/slots.ts";

export interface TaskOptions extends JobOptions, CompactOptions, CopyOptions {
  readonly client: BlockClient;
  readonly loader: CopyOptions["loader"] & DigestOptions["loader"];
  readonly shares: Pick<Shares, "run">;
  readonly readFile: FileSources["readFile"];
  readonly holeBytesOf: FileSources["holeBytesOf"];
  readonly mounts: Pick<UfsMounts, "get" | "use" | "useOnce" | "wrongClockOf" | "hiddenKey">;
  /** Whether jobs may run here, and how many at once. */
  readonly jobs: boolean;
  readonly jobSlots: number;
  readonly earlyReads: Pick<EarlyReads, "stat">;
  readonly logs: LogStore;
  readonly generations: Pick<Generations, "with" | "read" | "select" | "describe">;
  readonly queues: QueuePoller;
  readonly logger: Logger;
}

export class TaskExecutor {
  jobsRun = 0;
  readonly jobTraffic = new JobTraffic();
  readonly preemption = new Preemption();
  readonly #options: TaskOptions;
  readonly #loads: ObjectLoads;
  readonly #jobSlots: Slots;

  constructor(options: TaskOptions) {
    this.#options = options;
    this.#jobSlots = new Slots(options.jobSlots);
    this.#loads = new ObjectLoads(options);
  }

  async execute(task: Task, attempt: Attempt): Promise<TaskResult> {
    if (task.kind !== "writebackOp" || task.ctimes === undefined)
      return this.#resultOf(task, attempt);
    ownChanges.adopt(task.ctimes);
    const result = await this.#resultOf(task, { ...attempt, reportsChecksums: true });
    if (result.kind !== "ufsDone" && result.kind !== "failed") return result;
    const hasFailed = result.kind === "failed";
    const ctimes = ownChanges.report(localFilesOf(task), task.ctimes, { hasFailed });
    return ctimes.length === 0 ? result : { ...result, ctimes };
  }

  async #resultOf(task: Task, attempt: Attempt): Promise<TaskResult> {
    try {
      return await this.#execute(task, attempt);
    } catch (thrown) {
      const error = toWeirError(thrown, `Cannot execute "${task.kind}"`);
      this.#options.logger.warn(
        { task: task.kind, taskId: task.taskId, err: error },
        "task failed",
      );
      const { code, message } = error;
      return { kind: "failed", taskId: task.taskId, code, message, ...this.#clockOf(task) };
    }
  }

  #clockOf(task: Task) {
    if (task.kind !== "listDirectory") return undefined;
    const wrongClock = this.#options.mounts.wrongClockOf(task.mount.id);
    return wrongClock && { wrongClock };
  }

  async #execute(task: Task, attempt: Attempt): Promise<TaskResult> {
    const { taskId } = task;
    const { signal } = attempt;
    const { mounts, generations, logs, saved } = this.#options;
    switch (task.kind) {
      case "listDirectory": {
        const list = async (ufs: UnderFileSystem) => {
          const ownStat =
            task.withSelf && task.selfHint ? ufs.stat(task.path, task.selfHint) : undefined;
          // The lookup may fail before this is awaited.
          ownStat?.catch(() => undefined);
          // Look first, so that a disk is recorded if the listing can have seen its files.
          const disks =
            task.findsDisks &&
            (await ufs.newDisks?.(task.findsDisks === "all" ? undefined : task.path));
          const page = {
            ...(await listIn(ufs, task, this.#options, signal)),
            ...(disks?.length && { disks }),
          };
          // In a bucket, the status is worth its requests only if there is something to protect.
          const isBeforeChange = (task.only ?? "") !== "" && task.hint === undefined;
          const isFutile =
            !capabilitiesOf(ufs).hasDirectories && isBeforeChange && page.entries.length === 0;
          const self =
            task.withSelf === true && !isFutile && page.hasSameMarker !== true
              ? await (ownStat ??
                  ufs.stat(task.path, task.only === undefined ? hintFrom(page) : "directory"))
              : undefined;
          // The leader tracks no marker for a root. Its page tells only whether to read one.
          if (task.path === "") delete page.hasMarker;
          return self?.kind === "directory" ? { ...page, self: { ...self, name: "" } } : page;
        };
        const listed =
          task.mount.id === unmountedId
            ? await mounts.useOnce(task.mount, async (ufs) => {
                const page = await list(ufs);
                await requireWritable(ufs);
                return page;
              })
            : await list(mounts.use(task.mount));
        return withDigest({ kind: "listed", taskId, ...listed, ...this.#clockOf(task) }, task);
      }
      case "listTree": {
        const directories = await mounts.use(task.mount).listTree?.(task.path, { ...task, signal });
        return { kind: "listedTree", taskId, directories };
      }
      case "listPast": {
        const page = await mounts.use(task.mount).listPast?.(task.path, { ...task, signal });
        return { kind: "pastListed", taskId, runs: page?.runs ?? [], after: page?.after };
      }
      case "buildIndex":
        return buildIndex(task, mounts, signal);
      case "checkPart":
        return checkPart(task, mounts, signal);
      case "describeRows":
        return generations.describe(task, mounts.use(task.mount), signal);
      case "select":
        return generations.select(task, signal);
      case "share":
        return this.#options.shares.run(task, signal);
      case "checkDigests":
        return checkDigests(task, this.#options, signal);
      case "writebackOp": {
        const ufs = mounts.use(task.mount, "writeback");
        return this.#writeBack(task, ufs, attempt).catch(async (thrown: unknown) => {
          if (hasCode(thrown, "PermissionDenied", "UfsRejected"))
            await requireMountAccess(ufs, thrown, signal);
          throw thrown;
        });
      }
      case "readProperties": {
        const ufs = mounts.use(task.mount);
        let found;
        for (const path of task.paths) found ??= await ufs.clientPropertiesOf?.(path, task.of);
        return { kind: "properties", taskId, found };
      }
      case "stage":
        return stage(task, this.#options, attempt);
      case "deleteStaging":
        return deleteStaging(task, this.#options, attempt);
      case "sweep": {
        const { mount, path, ageMs, after, unused, busy } = task;
        const options = { ageMs, after, unused, busy, ...attempt };
        const sweep = async (ufs: UnderFileSystem) => ufs.sweep?.(path, options);
        const page = await (mount.id === unmountedId
          ? mounts.useOnce(mount, sweep)
          : sweep(mounts.use(mount, "writeback")));
        return { kind: "swept", taskId, candidates: page?.candidates ?? [], after: page?.after };
      }
      case "pollQueues":
        return this.#options.queues.poll(task, signal);
      case "freeSpace":
        return { kind: "freeSpace", taskId, bytes: await freeBytesOf(task.uri) };
      case "runJob":
        return this.preemption.run(task, signal, (ends) => this.#runJob(task, ends));
      case "listPackages":
        return listPackages(task, this.#options);
      case "checkModules":
        return checkModules(task, this.#options);
      case "hashFiles":
        return hashFiles(task, this.#options, signal);
      case "findVersions":
        return findVersions(task, mounts, signal);
      case "checkVersions":
        return checkVersions(task, mounts, signal);
      case "readLog":
        return { kind: "log", taskId, ...(await logs.read(task.path, task.offset, signal)) };
      case "readSaved": {
        const page = await saved.page(task.path, task.offset, signal);
        return { kind: "saved", taskId, ...page };
      }
      case "dropSaved":
        await saved.drop(task.path, signal);
        return { kind: "dropped", taskId };
      case "findCached":
        return findCached(task, this.#options.blockStore);
      case "dropBlockFiles":
        return dropBlockFiles(task, this.#options.blockStore);
      case "refreshBlockFiles":
        return refreshBlockFiles(task, this.#options);
      case "loadObjects":
        return this.#loads.run(task, signal);
      case "cacheJoined":
        return cacheJoined(task, this.#options, signal);
      case "compact":
        return compact(task, this.#options, signal);
      case "copyBlockFile":
        await copyBlockFile(task, this.#options, signal);
        return { kind: "copied", taskId };
    }
  }

  async #writeBack(
    task: Extract<Task, { kind: "writebackOp" }>,
    ufs: UnderFileSystem,
    attempt: Attempt,
  ): Promise<TaskResult> {
    const { taskId } = task;
    const actions = actionsOf(task);
    const obstacles = await replacedParents(ufs, actions, {
      directories: task.directories,
      attempt,
    });
    if (task.others !== undefined) {
      const free = actions.filter((_, i) => obstacles[i] === undefined);
      const outcomes = await performBatch(free, ufs, this.#options, attempt);
      const batch = obstacles.map((obstacle) => (obstacle ? { obstacle } : outcomes.shift()!));
      return { kind: "ufsDone", taskId, op: task.op, fingerprint: undefined, batch };
    }
    const [obstacle] = obstacles;
    const executor = new WritebackExecutor(ufs, this.#options, attempt);
    const done = obstacle ? { obstacle } : await executor.perform(task.action, task.parents);
    // Another program may have filled the disk, so that no write of Weir's has failed.
    const hasKept = done.movedToUnlinkedPath || done.files?.movedToUnlinkedPath.length;
    const isNearlyFull = hasKept ? await ufs.isNearlyFull?.().catch(() => undefined) : undefined;
    return {
      kind: "ufsDone",
      taskId,
      op: task.op,
      fingerprint: undefined,
      ...done,
      ...(isNearlyFull && { isNearlyFull }),
    };
  }

  async #runJob(task: RunJobTask, signal: AbortSignal): Promise<TaskResult> {
    const { jobs, logs } = this.#options;
    if (!jobs) throw new WeirError("NotSupported", "Jobs are disabled here (worker.jobs)");
    return await this.#jobSlots.run(async () => {
      signal.throwIfAborted();
      this.jobsRun += 1;
      const options = { ...this.#options, ...this.jobTraffic.of(task.owner.uid, this.#options) };
      const run = (log?: OutputSink) => runJob(task, { ...options, log }, signal);
      return await (task.logPath === undefined ? run() : logs.record(task.logPath, run));
    });
  }
}

/**
 * Turns a refusal into an outage if the mount cannot be listed either, as with expired credentials.
 * Waiting writers then outlast the renewal, and write-back sends fewer requests meanwhile.
 */
async function requireMountAccess(
  ufs: UnderFileSystem,
  refusal: WeirError,
  signal: AbortSignal,
): Promise<void> {
  try {
    await ufs.list("", { limit: 0, signal });
  } catch {
    throw new WeirError("Unavailable", refusal.message, {
      cause: refusal,
      outcome: refusal.outcome,
    });
  }
}

/** Checks that a UFS is writable before it is mounted read-write, and throws if it is not. */
async function requireWritable(ufs: UnderFileSystem): Promise<void> {
  try {
    await ufs.checkWritable?.();
  } catch (cause) {
    const { code, message } = toWeirError(cause, "Cannot write");
    const hint = `allow the workers to write there, or mount it with ${layeringOf(ufs).readOnlyFlag}`;
    const reason = `a test write failed: ${partsOf(message).reason}`;
    throw new WeirError(code, `Cannot write to ${ufs.uri}: ${reason}; ${hint}`, { cause });
  }
}

/** Lists a page of a UFS directory, or stats the names given in `only` or `paths`. */
async function listIn(
  ufs: UnderFileSystem,
  {
    path,
    after,
    limit,
    markerSec,
    only,
    paths,
    hint,
    known,
    mount,
    earlyRead,
    skipsRefused,
    withSelf,
  }: Extract<Task, { kind: "listDirectory" }>,
  { earlyReads }: Pick<TaskOptions, "earlyReads">,
  signal: AbortSignal,
): Promise<
  Pick<
    Extract<TaskResult, { kind: "listed" }>,
    "entries" | "last" | "after" | "hasMarker" | "hasSameMarker" | "properties" | "refused"
  >
> {
  const early: { properties?: EarlyProperties[] } = {};
  const statAt = (at: string, expected: StatHint | undefined, read: EarlyRead | undefined) => {
    if (read === undefined) return ufs.stat(at, expected);
    const inode = read.propertiesOf;
    const keep =
      inode && ((found: FoundProperties) => (early.properties ??= []).push({ inode, ...found }));
    return earlyReads.stat({ ufs, mountId: mount.id, path: at }, expected, read, keep);
  };
  if (paths !== undefined) {
    const refused: string[] = [];
    const found = await pMap(
      paths,
      async ({ path: name, isDirectory, ...each }) => {
        const stat = await statAt(
          name,
          each.hint ?? (isDirectory ? "directory" : "file"),
          each.earlyRead,
        ).catch((thrown: unknown) => {
          if (skipsRefused !== true || !isRefusal(thrown)) throw thrown;
          refused.push(name);
          return undefined;
        });
        return stat === undefined ? [] : [{ ...stat, name }];
      },
      requestConcurrency,
    );
    return { entries: found.flat(), last: true, ...early, ...(refused.length > 0 && { refused }) };
  }
  if (only === undefined)
    return ufs.list(path, { after, limit, markerSec, signal, findsRootMarker: withSelf });
  if (only === "" && !capabilitiesOf(ufs).hasDirectories) {
    const { hasMarker } = await ufs.list(path, { limit: 1, signal });
    return { entries: [], last: false, hasMarker };
  }
  const stat = only === "" ? undefined : await statAt(joinPath(path, only), hint, earlyRead);
  // A second name would become a second inode, without the rights that were set on the first.
  if (stat === undefined || stat.isUnlisted === true) return { entries: [], last: false };
  // An object or a note that is unreadable must not fail the sync of its whole directory.
  const isCopy =
    known !== undefined &&
    !stat.lacksMetadata &&
    (await isOwnCopy(ufs, joinPath(path, only), stat, known).catch(ignoreRefusal));
  const entry = { ...stat, name: only, ...(isCopy && { copyOf: known.fingerprint }) };
  return { entries: [entry], last: false, ...early };
}

/** Returns whether a file has another fingerprint than `known` only because Weir has copied it. */
async function isOwnCopy(
  ufs: UnderFileSystem,
  path: string,
  { kind, size, fingerprint }: UfsStat,
  known: Pick<UfsStat, "size" | "fingerprint">,
): Promise<boolean> {
  if (kind !== "file" || size !== known.size || fingerprint === known.fingerprint) return false;
  return layeringOf(ufs).wasKnownAs(path, { known: known.fingerprint, now: fingerprint });
}

/** Spares the leader the entries of a page that it has already compared. */
function withDigest(
  page: Extract<TaskResult, { kind: "listed" }>,
  known: { readonly digest?: string | undefined },
): TaskResult {
  if (known.digest === undefined) return page;
  const { entries, last, after = entries.at(-1)?.name } = page;
  const content = JSON.stringify([entries, last, after]);
  const digest = createHash("sha256").update(content).digest("base64");
  return { ...page, after, digest, entries: digest === known.digest ? [] : entries };
}

/** Returns what a page of its listing has shown about a directory. */
function hintFrom({ hasMarker, entries }: Awaited<ReturnType<typeof listIn>>): StatHint {
  if (hasMarker === undefined) return "directory";
  // An object with content in the marker's place has an escaped name, and holds the rights too.
  return hasMarker || entries.some(({ name }) => isEscaped(name)) ? "marked" : "unmarked";
}

/** Returns a UFS's free space in bytes, or `Number.MAX_SAFE_INTEGER` if it reports no limit. */
async function freeBytesOf(uri: string): Promise<number> {
  const address = parseUfsUri(uri);
  if (!("directory" in address)) return Number.MAX_SAFE_INTEGER;
  const { blocks, bavail, bsize } = await statfs(address.directory);
  // Some FUSE file systems report a total size of 0. Treat those as unlimited rather than full.
  return Math.min(blocks === 0 ? Infinity : bavail * bsize, Number.MAX_SAFE_INTEGER);
}
