/** Describes many jobs at once, with the state of their outputs, for drawing the lineage graph. */
import { undefinedOn } from "../../lib/errors.ts";
import type { LineageId } from "../../lib/ids.ts";
import type { JobStatus } from "../../rpc/protocol/lineage/status.ts";
import type { StateReader } from "../metastore/types.ts";
import type { LayoutBuilder } from "../reads/layouts.ts";
import { lineageOfKey, lineageRange } from "../state/core/keys.ts";
import type { Lineage } from "../state/core/records/lineage.ts";
import { inodeOf, nextId, isDeleted } from "../state/core/queries.ts";
import { lineageOf } from "../state/core/lineage-queries.ts";
import { outputTreeOf, versionsOf } from "../state/lineage/outputs.ts";
import { sampleOf } from "./checkpoints/unpersisted-jobs.ts";
import { inDependencyOrder, nodeOf, sourcesOf } from "./graph.ts";
import type { RecoveryService } from "./recovery/recovery.ts";
import { maySee, type Viewer } from "./visibility.ts";
import type { InputVersions } from "./inputs/versions.ts";
import { isPersisted } from "../state/core/file-states.ts";

export interface Inspection {
  readonly reader: StateReader;
  readonly layouts: LayoutBuilder;
  readonly recovery: RecoveryService;
  readonly versions: InputVersions;
  /** Yields to the event loop if this request has run for too long. Throws if it was cancelled. */
  readonly rest: () => Promise<void>;
}

const idsPerPage = 500;
/** Maximum number of jobs scanned per request, including those that the user may not see. */
const maxExamined = 50_000;
const maxCommandLength = 120;
const maxSources = 8;

/** Yields the ids of all jobs, newest first. */
export async function* newestJobs(reader: StateReader): AsyncGenerator<LineageId> {
  const keyAfter = (id: number) => lineageRange(Math.max(0, id) as LineageId).from;
  for (let last = nextId(reader, "Lineage") - 1; last > 0; last -= idsPerPage) {
    const range = { from: keyAfter(last - idsPerPage), to: keyAfter(last) };
    yield* (await reader.iterate(range, idsPerPage)).map(([key]) => lineageOfKey(key)).reverse();
  }
}

interface Selection {
  readonly viewer: Viewer;
  readonly limit: number;
  /** Describes each version by itself. Otherwise a job with a pending update has one status. */
  readonly byVersion: boolean;
}

/** Describes the first `limit` visible jobs of `newestFirst`, in dependency order. */
export async function jobStatuses(
  inspection: Inspection,
  newestFirst: AsyncIterable<LineageId> | Iterable<LineageId>,
  { viewer, limit, byVersion }: Selection,
): Promise<{ jobs: JobStatus[]; more: boolean }> {
  const { reader, rest } = inspection;
  const jobs: JobStatus[] = [];
  /** The version that stands for each version of the jobs so far. */
  const shownAs = new Map<LineageId, LineageId>();
  const result = (more: boolean) => ({ jobs: sorted(jobs, shownAs), more });
  let examined = 0;
  for await (const id of newestFirst) {
    await rest();
    if (++examined > maxExamined) return result(true);
    const record = lineageOf(reader, id);
    if (record === undefined || record.isSuperseded || !maySee(viewer, record)) continue;
    if (shownAs.has(id)) continue;
    if (jobs.length === limit) return result(true);
    const { current, pending } = (byVersion ? undefined : versionsOf(reader, id, record)) ?? {};
    const status =
      current === undefined || pending === undefined
        ? await statusOf(inspection, viewer, id, record)
        : await statusOfUpdated(inspection, viewer, { current, pending });
    jobs.push(status);
    for (const each of [status.node.id, status.otherId ?? id]) shownAs.set(each, status.node.id);
  }
  return result(false);
}

/**
 * Describes a job whose update has not succeeded yet. The update says what has become of the job,
 * unless it is idle while the outputs of the current version are missing.
 */
async function statusOfUpdated(
  inspection: Inspection,
  viewer: Viewer,
  { current, pending }: { readonly current: LineageId; readonly pending: LineageId },
): Promise<JobStatus> {
  const { reader } = inspection;
  const [old, update] = [lineageOf(reader, current)!, lineageOf(reader, pending)!];
  const before = await statusOf(inspection, viewer, current, old);
  // Only an attempt finds out which jobs produce the files of a directory or glob.
  const isUnexpanded = !update.expansion && update.inputs.some(({ kind }) => kind !== undefined);
  const assumed = isUnexpanded ? before.node.parents : [];
  const after = await statusOf(inspection, viewer, pending, update, assumed);
  const isMissing = ["lost", "queued", "recovering", "diverged"].includes(before.condition);
  const isActive = ["queued", "running"].includes(after.condition);
  return isMissing && !isActive ? { ...before, otherId: pending } : { ...after, otherId: current };
}

async function statusOf(
  inspection: Inspection,
  viewer: Viewer,
  id: LineageId,
  record: Lineage,
  furtherParents: readonly LineageId[] = [],
): Promise<JobStatus> {
  const { reader, recovery } = inspection;
  const own = nodeOf(reader, viewer, id, record);
  const node = { ...own, parents: [...own.parents, ...furtherParents] };
  const sources = sourcesOf(reader, record, node.parents);
  const condition = await conditionOf(inspection, id, record);
  return {
    node,
    sources: sources.slice(0, maxSources),
    sourceCount: sources.length,
    condition,
    waitsFor: condition === "queued" ? recovery.waitOf(id) : undefined,
    // Truncation may split a surrogate pair. Converting to UTF-8 and back makes the string valid.
    command: Buffer.from(record.job.argv.join(" ").slice(0, maxCommandLength)).toString(),
    worker: (record.running ?? record.attempts.at(-1))?.worker,
  };
}

function sorted(jobs: readonly JobStatus[], shownAs: ReadonlyMap<LineageId, LineageId>) {
  const byId = new Map(jobs.map((job) => [job.node.id, job]));
  const nodes = jobs.map(({ node }) => {
    const parents = new Set(node.parents.map((id) => shownAs.get(id) ?? id));
    parents.delete(node.id);
    return { ...node, parents: [...parents] };
  });
  return inDependencyOrder(nodes).map((node): JobStatus => ({ ...byId.get(node.id)!, node }));
}

async function conditionOf(
  { reader, layouts, recovery, rest }: Inspection,
  id: LineageId,
  { running, committed, state, outputs, diverged }: Lineage,
): Promise<JobStatus["condition"]> {
  if (running !== undefined) return committed ? "recovering" : "running";
  if (recovery.isActive(id)) return "queued";
  if (state === "failed") return diverged === undefined ? "failed" : "diverged";
  if (!committed) return "recorded";
  let condition: JobStatus["condition"] = "deleted";
  for (const { inode } of outputs) {
    await rest();
    const file = inodeOf(reader, inode);
    if (file?.lineage?.producer !== id || isDeleted(file)) continue;
    const tree = file.kind === "directory" ? outputTreeOf(reader, inode) : undefined;
    if (tree === undefined ? !isPersisted(file) : tree.unpersistedFiles > 0) {
      for (const each of tree === undefined ? [file] : sampleOf(reader, inode)) {
        if (await layouts.isMissing(each.id).catch(undefinedOn("NotFound"))) return "lost";
      }
      condition = "cached";
    } else if (condition === "deleted") condition = "persisted";
  }
  return condition;
}
