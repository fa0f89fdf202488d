/** Selects the requested jobs and their upstream jobs, and determines which of them are stale. */
import pMap from "p-map";
import { undefinedOn, WeirError } from "../../../lib/errors.ts";
import type { LineageId } from "../../../lib/ids.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import { type Job, type LineageInfo, ownsJob } from "../../../rpc/protocol/lineage/jobs.ts";
import type { Lineages } from "../lineages.ts";
import type { Paths } from "../../paths.ts";
import { definitionOf, type JobDefinition, type StaleReason } from "./definition.ts";
import { inDependencyOrder, Producers } from "./producers.ts";
import type { Versions } from "./versions.ts";

export interface SurveyOptions {
  /** Selects the jobs that produce this file or directory, or files below it. */
  readonly path?: string | undefined;
  readonly job?: LineageId | undefined;
  /**
   * Job definitions that override the recorded ones. Without `path` or `job`, these jobs are
   * selected.
   */
  readonly definitions?: readonly JobDefinition[] | undefined;
  /**
   * Supplies the current code for one of the caller's jobs. Without it, the recorded code is used.
   */
  readonly currentCode?: ((job: Job, id: LineageId) => Job | Promise<Job>) | undefined;
}

export interface SurveyedJob {
  /** The job's newest recorded version, or undefined if it has not been recorded. */
  readonly record: LineageInfo | undefined;
  /**
   * Whether the caller owns the job. An admin sees other users' jobs, but must neither run their
   * commands with an admin's privileges nor read the local files that they name as code.
   */
  readonly own: boolean;
  wanted: JobDefinition;
  parents: readonly SurveyedJob[];
  reasons: readonly StaleReason[];
  warnings?: readonly string[] | undefined;
}

export interface SurveyContext {
  readonly paths: Paths;
  readonly lineages: Lineages;
  readonly versions: Versions;
}

const concurrency = 8;

/**
 * Returns the selected jobs (default: all) and their upstream jobs, in dependency order.
 * @throws WeirError `NotFound` if `path` or `job` selects none
 */
export async function survey(
  context: SurveyContext,
  options: SurveyOptions,
): Promise<SurveyedJob[]> {
  const startMs = performance.now();
  const catalog = await catalogOf(context, options.definitions ?? []);
  const found = new Set(await goalsOf(context, catalog, options));
  const confirmed = new Map<SurveyedJob, ReadonlySet<SurveyedJob>>();
  const inspect = async (job: SurveyedJob) => {
    const { record, wanted } = job;
    if (record && job.own && options.currentCode && !catalog.defined.has(job)) {
      job.wanted = { ...wanted, job: await options.currentCode(wanted.job, record.id) };
    }
    const inspection = await context.versions.inspect(record, job.wanted, startMs);
    const { reasons, producers } = inspection;
    // Find upstream jobs in two ways. The leader reports the jobs that produced existing inputs,
    // even through links. For inputs that do not exist yet, match the jobs' declared output paths.
    const actual = producers.flatMap((id) => catalog.byId.get(id) ?? []);
    const parents = new Set([...actual, ...catalog.producers.of(wanted.inputs)]);
    confirmed.set(job, new Set(actual));
    parents.delete(job);
    job.reasons = reasons;
    job.warnings = inspection.warnings;
    job.parents = [...parents];
    return job.parents;
  };
  for (let level = [...found]; level.length > 0;) {
    const parents = new Set((await pMap(level, inspect, { concurrency })).flat());
    level = [...parents].filter((job) => !found.has(job));
    for (const job of level) found.add(job);
  }
  return sorted(found, confirmed);
}

/**
 * Returns the jobs in dependency order. Dependencies inferred from paths form a cycle if a job
 * writes into a directory that its upstream job reads. A cycle is broken by first dropping
 * dependencies that the leader has not confirmed, then dependencies on newer jobs.
 */
function sorted(
  found: ReadonlySet<SurveyedJob>,
  confirmed: ReadonlyMap<SurveyedJob, ReadonlySet<SurveyedJob>>,
): SurveyedJob[] {
  const idOf = (job: SurveyedJob) => job.record?.id ?? Number.MAX_SAFE_INTEGER;
  const jobs = [...found].sort((a, b) => idOf(a) - idOf(b));
  const order = () => inDependencyOrder(new Map(jobs.map((job) => [job, job.parents])));
  const breakCycles = (keeps: (job: SurveyedJob, parent: SurveyedJob) => boolean) => {
    for (const job of order().blocked) {
      job.parents = job.parents.filter((parent) => keeps(job, parent) || !dependsOn(parent, job));
    }
  };
  breakCycles((job, parent) => confirmed.get(job)!.has(parent));
  breakCycles((job, parent) => idOf(parent) < idOf(job));
  return order().ordered;
}

function dependsOn(job: SurveyedJob, other: SurveyedJob): boolean {
  const upstream = new Set(job.parents);
  for (const each of upstream) for (const parent of each.parents) upstream.add(parent);
  return upstream.has(other);
}

interface Catalog {
  readonly defined: Set<SurveyedJob>;
  /** Recorded jobs by the ids of their current and pending versions, and of a copy's original. */
  readonly byId: Map<LineageId, SurveyedJob>;
  readonly producers: Producers<SurveyedJob>;
}

async function catalogOf(
  { paths, lineages, versions }: SurveyContext,
  definitions: readonly JobDefinition[],
): Promise<Catalog> {
  const catalog: Catalog = { defined: new Set(), byId: new Map(), producers: new Producers() };
  const add = (record: LineageInfo | undefined, wanted: JobDefinition, own: boolean) => {
    const job: SurveyedJob = { record, wanted, own, parents: [], reasons: [] };
    for (const id of [record?.id, record?.replaces, record?.history?.original])
      if (id !== undefined) catalog.byId.set(id, job);
    catalog.producers.add(job, wanted.outputs);
    return job;
  };
  const known = await pMap(definitions, (each) => versions.find(each), { concurrency });
  for (const [i, each] of definitions.entries()) catalog.defined.add(add(known[i], each, true));
  const records: LineageInfo[] = [];
  for await (const record of lineages.all()) records.push(record);
  const { caller } = await paths.read(masterApi.findLineage, { name: undefined, outputs: [] });
  for (const record of records.reverse()) {
    if (catalog.byId.has(record.id)) continue;
    const wanted = definitionOf(record);
    const own = ownsJob(caller, record.owner);
    const isTaken = (path: string) =>
      catalog.producers.overlapping(path).some((job) => job.own || !own);
    // Skip a job whose output paths all belong to newer jobs. That happens when its own outputs
    // were deleted or moved and the paths reused.
    if (!wanted.outputs.every(isTaken)) add(record, wanted, own);
  }
  return catalog;
}

async function goalsOf(
  { paths }: SurveyContext,
  { defined, byId, producers }: Catalog,
  { path, job, definitions }: SurveyOptions,
): Promise<Iterable<SurveyedJob>> {
  if (path !== undefined && job !== undefined) {
    throw new WeirError(
      "InvalidArgument",
      "Cannot select jobs: expected a path or a job, not both",
    );
  }
  if (job !== undefined) {
    if (byId.has(job)) return [byId.get(job)!];
    throw new WeirError(
      "NotFound",
      `Cannot find lineage ${job}: it does not exist or was replaced`,
    );
  }
  if (path === undefined) return definitions === undefined ? byId.values() : defined;
  const declared = producers.of([path]);
  if (declared.length > 0) return declared;
  const id = (await paths.stat(path).catch(undefinedOn("NotFound")))?.lineageId;
  if (id !== undefined && byId.has(id)) return [byId.get(id)!];
  throw new WeirError("NotFound", `Cannot find a job for "${path}": none of your jobs produces it`);
}
