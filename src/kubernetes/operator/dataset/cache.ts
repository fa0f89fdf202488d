/** Publishes how much of a Dataset is cached: in its status, and as labels on nodes. */
import { LRUCache } from "lru-cache";
import type { WeirClient } from "../../../client/client.ts";
import { bytesText } from "../../../lib/bytes-text.ts";
import { mergePatch, undefinedIfNotFound } from "../../client.ts";
import type { OperatorContext } from "../resource.ts";
import { type Identity, pathOf } from "./identity.ts";
import { type Level, levelsOf, nodeLabelOf } from "./locality.ts";
import type { DatasetPass } from "./resource.ts";
import { CacheSurvey } from "./survey.ts";
import type { Worker } from "./workers.ts";

/** Bounds the leader's work per pass. A large Dataset is surveyed over several passes. */
const surveyMsPerPass = 1000;

/** Unfinished surveys by the Dataset's uid. Losing one only delays the next result. */
const surveys = new LRUCache<string, CacheSurvey>({ max: 1000 });

/** Continues the survey. If it ends, updates the status and returns the levels of the nodes. */
export async function measureCache(
  pass: DatasetPass,
  client: WeirClient,
  workers: readonly Worker[],
): Promise<Map<string, Level> | undefined> {
  const { uid } = pass.resource.metadata;
  const { inode } = await client.stat(pathOf(pass.resource.metadata));
  const unfinished = surveys.get(uid);
  const survey = unfinished?.root === inode ? unfinished : new CacheSurvey(inode);
  surveys.set(uid, survey);
  const endMs = performance.now() + surveyMsPerPass;
  while (!survey.isDone) {
    if (performance.now() > endMs) return undefined;
    await survey.step(client.masters);
  }
  surveys.delete(uid);
  const levels = levelsOf(bytesByNode(workers, survey));
  Object.assign(pass.status, cacheSummary(survey), { nodes: levels.size });
  return levels;
}

/** Formats the totals. Rounds down, so that "100%" means every byte. */
export function cacheSummary({
  bytes,
  cachedBytes,
  isListed,
}: Pick<CacheSurvey, "bytes" | "cachedBytes" | "isListed">) {
  const percent = bytes === 0 ? 0 : Math.floor((100 * cachedBytes) / bytes);
  return {
    bytes: Math.min(bytes, Number.MAX_SAFE_INTEGER),
    cachedBytes: Math.min(cachedBytes, Number.MAX_SAFE_INTEGER),
    size: `${isListed ? "" : ">="}${bytesText(bytes).replace(" ", "")}`,
    cached: `${isListed || percent === 0 ? "" : "<="}${percent}%`,
  };
}

/**
 * Sums the cached bytes per node. Node names come from the worker pods in Kubernetes, not from
 * Weir, so that a tenant's cluster cannot get nodes labeled on which it does not run.
 */
function bytesByNode(workers: readonly Worker[], { bytesByWorker }: CacheSurvey) {
  const sums = new Map<string, number>();
  for (const { id, pod } of workers) {
    const node = pod?.spec?.nodeName;
    if (node !== undefined) sums.set(node, (sums.get(node) ?? 0) + (bytesByWorker.get(id) ?? 0));
  }
  return sums;
}

/** Sets the Dataset's label on the given nodes, and removes it from all others. */
export async function labelNodes(
  context: OperatorContext,
  dataset: Identity,
  levels: ReadonlyMap<string, Level>,
): Promise<void> {
  const { core } = context.kubernetes;
  const key = nodeLabelOf(dataset);
  const { items } = await core.listNode({ labelSelector: key });
  const current = new Map(items.map(({ metadata }) => [metadata!.name!, metadata!.labels![key]]));
  for (const name of new Set([...current.keys(), ...levels.keys()])) {
    if (current.get(name) === levels.get(name)) continue;
    const body = { metadata: { labels: { [key]: levels.get(name) ?? null } } };
    await core.patchNode({ name, body }, mergePatch).catch(undefinedIfNotFound);
  }
}
