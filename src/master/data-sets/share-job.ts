/**
 * Loads or frees a data set for a data job. All workers get the same slice of the index, and each finds
 * its own share in it, so the leader's cost does not grow with the number of files.
 */
import { sleep } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, TreeOpId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { IndexRange } from "../../rpc/protocol/data-sets.ts";
import { type FilesDone, maxFailures } from "../../rpc/protocol/leader-commands.ts";
import {
  type LeavingLink,
  type LinksToFollow,
  oneSkipped,
  reasonToSkip,
  sumSkipped,
} from "../../rpc/protocol/links.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import type { DataJob } from "../../rpc/protocol/types/tree-ops.ts";
import { execute, type LeaderContext } from "../runtime/leader-loop.ts";
import {
  buildOf,
  generationWith,
  isDataSet,
  originOf,
  seesGeneration,
  withParts,
} from "../state/core/data-sets.ts";
import { inodeOf, mountOf, pathOf, treeOpOf, workersOf } from "../state/core/queries.ts";
import { saturatingAdd, sumShares } from "../state/tree-ops/progress.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import type { LoadLimits } from "../replication/load-budget.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";
import { checkDigests } from "./digest-check.ts";

/** What one worker gets of a slice. It takes seconds, and costs a few calls to the leader. */
const perWorker = { firstRows: 512, rows: 8192, bytes: 2 ** 30 };
const buildPollMs = 200;
/** A slice is repeated this often before the job gives up. Workers come and go meanwhile. */
const maxAttempts = 8;

export interface ShareJobOptions
  extends Pick<LeaderContext, "reader" | "propose" | "clock">,
    LoadLimits {
  readonly run: TaskDispatcher["run"];
}

export interface ShareJob {
  readonly id: TreeOpId;
  readonly job: DataJob;
  readonly caller: Actor;
  /** The data set's root, and the job's position in it: the inode id of the next row. */
  readonly directory: InodeId;
  readonly after: string | undefined;
  /** The path from the job's root to the data set's, with a slash unless it is empty. */
  readonly above: string;
  /** Processes the targets of links that leave the data set. Without it, no link is followed. */
  readonly follow?: ((links: readonly LeavingLink[]) => Promise<FilesDone>) | undefined;
}

/** What one task of each worker covers. */
interface Slice {
  /** Whether the whole job fits in the free space of its share of the cache (load-budget.ts). */
  readonly isFree?: boolean;
  readonly range: IndexRange;
  readonly links: LinksToFollow | undefined;
}

interface SliceDone {
  readonly files: FilesDone;
  readonly leaving: readonly LeavingLink[];
}

/** Runs the job to the end of the data set. @throws WeirError if its progress cannot be recorded */
export async function runShareJob(options: ShareJobOptions, run: ShareJob, signal: AbortSignal) {
  const { id: treeOp, directory, job } = run;
  let { after } = run;
  const step = (fields: { upTo?: string; files?: FilesDone; error?: string }, last: boolean) => {
    const blank = { names: [], upTo: undefined, scanned: 0, error: undefined };
    const command = {
      kind: "stepTreeOp",
      treeOp,
      directory,
      after,
      ...blank,
      ...fields,
      last,
    } as const;
    return execute(options, command, "Cannot record the progress of a data job", signal);
  };
  const range = job.what === "persist" ? undefined : await rangeOf(options, run, signal);
  if (typeof range === "string") return step({ error: range }, true);
  if (range === undefined) return step({ files: noFiles }, true);
  const workers = Math.max(
    1,
    workersOf(options.reader).filter(({ state }) => state === "live").length,
  );
  const rowBytes = Math.max(1, range.bytes / Math.max(1, range.to - range.from));
  const bytes = Math.min(workers * perWorker.bytes, 10 * (job.bytesPerSecond ?? Infinity));
  const maxRows = Math.ceil(Math.min(workers * perWorker.rows, bytes / rowBytes));
  const root = pathOf(options.reader, directory) ?? "";
  const links = run.follow && { root, walked: { range, above: run.above }, targets: [] };
  const isFree = fitsInShare(options, run, range);
  // The first slices are small, so that a short job shows its progress too.
  for (let rows = workers * perWorker.firstRows; ; rows = Math.min(4 * rows, maxRows)) {
    const from = Number(after ?? range.from);
    const to = Math.min(from + Math.min(rows, maxRows), range.to);
    const slice = { range: { ...range, from: from as InodeId, to: to as InodeId }, links, isFree };
    const done = from < to ? await doSlice(options, run, slice, signal) : nothing;
    if (typeof done === "string") return step({ error: done }, true);
    const files = sumFiles([done.files, (await run.follow?.(done.leaving)) ?? noFiles]);
    await step({ upTo: `${to}`, files: { ...files, rows: to - from } }, to === range.to);
    if (to === range.to) return;
    after = `${to}`;
  }
}

/**
 * Processes the paths in a data set that links from outside lead to, in the generation of `after` or
 * else the current one. `above` is undefined unless the data set is in the job's tree. @throws WeirError if the workers cannot
 */
export async function runOnLinkTargets(
  options: ShareJobOptions,
  linked: Pick<ShareJob, "id" | "job" | "caller" | "directory" | "after"> & {
    readonly above: string | undefined;
  },
  targets: LinksToFollow["targets"],
  signal: AbortSignal,
): Promise<SliceDone> {
  const { above, job, directory } = linked;
  const run = { ...linked, job: { ...job, range: undefined }, above: "" };
  const all = await rangeOf(options, run, signal);
  if (all === mayNotRead) {
    const each = targets.map(({ path, target }) =>
      oneSkipped({ path, target, reason: reasonToSkip("PermissionDenied")! }),
    );
    return { ...nothing, files: { ...noFiles, skippedLinks: sumSkipped(...each) } };
  }
  const unavailable = (reason: string) =>
    new WeirError("Unavailable", `Cannot follow a link into a data set: ${reason}`);
  if (typeof all === "string") throw unavailable(all);
  const walked = above === undefined ? undefined : { range: job.range ?? all, above };
  const links = { root: pathOf(options.reader, directory) ?? "", walked, targets };
  const done = await doSlice(options, run, { range: { ...all, to: all.from }, links }, signal);
  if (typeof done === "string") throw unavailable(done);
  return done;
}

export function sumFiles(all: readonly FilesDone[]): FilesDone {
  const sumOf = (key: "matched" | "matchedBytes" | "done" | "movedBytes" | "failed") =>
    all.reduce((sum, each) => saturatingAdd(sum, each[key]), 0);
  const cached = sumShares(all.flatMap((each) => each.cached ?? []));
  return {
    matched: sumOf("matched"),
    matchedBytes: sumOf("matchedBytes"),
    done: sumOf("done"),
    movedBytes: sumOf("movedBytes"),
    failed: sumOf("failed"),
    failures: all.flatMap(({ failures }) => failures).slice(0, maxFailures),
    ...(cached.length > 0 && { cached }),
    skippedLinks: sumSkipped(...all.map(({ skippedLinks }) => skippedLinks)),
  };
}

export const noFiles: FilesDone = {
  matched: 0,
  matchedBytes: 0,
  done: 0,
  movedBytes: 0,
  failed: 0,
  failures: [],
};

const nothing: SliceDone = { files: noFiles, leaving: [] };
const mayNotRead = "the caller may not read it";

/** Returns the rows that a job covers, or why it cannot. Waits for the first generation. */
async function rangeOf(
  { reader, clock }: ShareJobOptions,
  { job, caller, directory, after }: ShareJob,
  signal: AbortSignal,
): Promise<IndexRange | string> {
  for (;;) {
    const root = inodeOf(reader, directory);
    const mount = root && mountOf(reader, root.mountId);
    if (!isDataSet(mount)) return "it is no longer a data set";
    const within = job.range?.from ?? (after === undefined ? undefined : Number(after));
    const found = within === undefined ? undefined : generationWith(reader, within as InodeId);
    if (within !== undefined && found?.mount.id !== mount.id) return "its generation was removed";
    const generation = found?.generation ?? mount.index.generations.at(-1);
    if (generation === undefined && buildOf(reader, mount) !== undefined) {
      await sleep(buildPollMs, signal, clock);
      continue;
    }
    if (generation === undefined) return mount.index.error ?? "it has no index";
    if (!seesGeneration({ mount, generation }, caller)) return mayNotRead;
    const end = (generation.first + generation.rows) as InodeId;
    if (job.range !== undefined) return job.range.to <= end ? job.range : "the range is invalid";
    return { from: generation.first, to: end, baseLength: 0, bytes: generation.bytes };
  }
}

/** A mounted generation is cached under the ids of its data set, and so in that one's share. */
function originRootOf(reader: ShareJobOptions["reader"], directory: InodeId, { from }: IndexRange) {
  const generation = generationWith(reader, from);
  return generation === undefined ? directory : originOf(reader, generation).mount.root;
}

/** Returns at least the size of the files that a job selects in its data set. */
function maxBytesOf(reader: ShareJobOptions["reader"], { follow }: ShareJob, range: IndexRange) {
  const found = follow && generationWith(reader, range.from);
  if (found === undefined) return range.bytes;
  // Links may lead from the range to any other file, as in a model's snapshot directory.
  const mayLeadOut = withParts(reader, found).parts!.some(({ upLinks }) => upLinks > 0);
  return mayLeadOut ? found.generation.bytes : range.bytes;
}

function fitsInShare({ reader, shares }: ShareJobOptions, run: ShareJob, range: IndexRange) {
  if (shares === undefined) return false;
  const share = shares.of(originRootOf(reader, run.directory, range));
  const workers = workersOf(reader);
  const zones = new Set(workers.map(({ cacheZone }) => cacheZone)).size;
  const bytes = maxBytesOf(reader, run, range) * (run.job.replicas ?? 1) * zones;
  const freeBytes = shares.freeBytesIn(share);
  if (bytes <= freeBytes) return true;
  // A job that resumes finds its own files in the share. Above the data set, it also has other files.
  const cached = (run.above === "" && treeOpOf(reader, run.id)?.cached) || [];
  // A new leader may lack the workers' reports, and then the free space includes those files already.
  const live = workers.filter(({ state }) => state === "live");
  const wholeBytes = live.reduce((sum, { id }) => sum + shares.loadRoomOn(id, share), 0);
  return (
    bytes <=
    Math.min(
      wholeBytes,
      cached.reduce((sum, each) => sum + each.bytes, freeBytes),
    )
  );
}

/** Returns the totals of a slice, or why the workers cannot process it. */
async function doSlice(
  options: ShareJobOptions,
  run: ShareJob,
  slice: Slice,
  signal: AbortSignal,
): Promise<SliceDone | string> {
  const policy = { ...policies.background, firstMs: 250, attempts: maxAttempts };
  for (const retry = new Retry(policy, { clock: options.clock, signal }); ;) {
    try {
      return await trySlice(options, run, slice, signal);
    } catch (error) {
      signal.throwIfAborted();
      if (retry.isLast) return (error as Error).message;
      await retry.pause();
    }
  }
}

async function trySlice(
  { reader, run, roomOn, shares }: ShareJobOptions,
  { id, job, directory, above }: ShareJob,
  { range, links, isFree = false }: Slice,
  signal: AbortSignal,
): Promise<SliceDone> {
  const live = workersOf(reader).filter(({ state }) => state === "live");
  const cached = new Map(treeOpOf(reader, id)?.cached?.map(({ worker, bytes }) => [worker, bytes]));
  const originRoot = originRootOf(reader, directory, range);
  const task = {
    kind: "share",
    job: id,
    links,
    range,
    above,
    pattern: job.pattern,
    replicas: job.what === "free" ? 0 : (job.replicas ?? 1),
    bytesPerSecond: job.bytesPerSecond && Math.ceil(job.bytesPerSecond / live.length),
  } as const;
  const results = await Promise.all(
    live.map(async ({ id: worker }) => {
      const inShare = shares?.loadRoomOn(worker, shares.of(originRoot), { isFree }) ?? Infinity;
      const limitBytes = Math.floor(Math.min(roomOn(worker), inShare));
      const roomBytes = Math.max(0, limitBytes - (cached.get(worker) ?? 0));
      const result = await run({ ...task, roomBytes }, { only: worker, urgent: false }, signal);
      if (result.kind !== "shareDone") throw failureOf(result, "Cannot process a data set");
      return { ...result, worker };
    }),
  );
  const [first] = results;
  // If two workers disagree on who is live, each may have left a file to the other.
  const isAgreed = ({ placement, workers }: (typeof results)[number]) =>
    placement === first!.placement && workers === live.length;
  if (first === undefined || !results.every(isAgreed))
    throw new WeirError("Unavailable", "no worker is live, or the workers keep changing");
  const { matched, matchedBytes } = first;
  const skipped = [...new Set(results.flatMap((each) => each.failed))];
  const { hasCommits } = capabilitiesOf(generationWith(reader, range.from)?.mount);
  const workers = live.map((each) => each.id);
  const corrupt =
    hasCommits && task.replicas > 0
      ? await checkDigests(run, workers, { ...task, skipped }, signal)
      : [];
  const failed = skipped.length + corrupt.length;
  const byDetail = new Map(
    [...corrupt, ...results.flatMap(({ failures }) => failures)].map((each) => [each.detail, each]),
  );
  const failures = [...byDetail.values()].slice(0, Math.min(failed, maxFailures));
  const files = {
    matched,
    matchedBytes,
    done: Math.max(0, matched - failed),
    movedBytes: results.reduce((sum, each) => sum + each.movedBytes, 0),
    failed,
    failures: failures.map((each) => ({ inode: directory, ...each })),
    cached: results.map(({ worker, ownBytes }) => ({ worker, bytes: ownBytes })),
    skippedLinks: first.links?.skipped,
  };
  return { files, leaving: first.links?.leaving ?? [] };
}
