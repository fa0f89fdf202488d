/** Decides which label a node gets for a Dataset, and which affinity its pods get. No I/O. */
import type { V1Affinity, V1Pod } from "@kubernetes/client-node";
import type { Name } from "./identity.ts";

/** Lists a pod's Datasets, separated by commas, in place of its claims. Empty opts out. */
const datasetsAnnotation = "weir.io/datasets";

/** Scheduler weights. They leave room for a pod's own preferences, which can weigh up to 100. */
const weights = { high: 50, low: 10 } as const;
export type Level = keyof typeof weights;

/** Returns the key of a Dataset's node label. */
export function nodeLabelOf({ namespace, name }: Name): string {
  return `${namespace}.dataset.weir.io/${name}`;
}

/**
 * Rates a node `high` if it caches at least half as much as the best node. A threshold relative to
 * the Dataset's size would fail in large clusters: with a hundred workers, each caches only about
 * one percent.
 */
export function levelsOf(bytesByNode: ReadonlyMap<string, number>): Map<string, Level> {
  const maxBytes = Math.max(...bytesByNode.values());
  const caching = [...bytesByNode].filter(([, bytes]) => bytes > 0);
  return new Map(caching.map(([node, bytes]) => [node, 2 * bytes >= maxBytes ? "high" : "low"]));
}

/**
 * Returns a pod's affinity with preferences for its Datasets added, or undefined if there is nothing
 * to add. `known` has the node labels of all Datasets. A pod's own preference for a label wins.
 */
export function affinityFor(
  pod: V1Pod,
  namespace: string,
  known: ReadonlySet<string>,
): V1Affinity | undefined {
  const { volumes = [], affinity, nodeName } = pod.spec ?? {};
  if (nodeName) return undefined;
  const names =
    pod.metadata?.annotations?.[datasetsAnnotation]?.split(",") ??
    volumes.flatMap((volume) => volume.persistentVolumeClaim?.claimName ?? []);
  const own = affinity?.nodeAffinity?.preferredDuringSchedulingIgnoredDuringExecution ?? [];
  const keys = new Set(names.map((name) => nodeLabelOf({ namespace, name: name.trim() })));
  for (const { key } of own.flatMap((term) => term.preference.matchExpressions ?? [])) {
    keys.delete(key);
  }
  const added = [...keys]
    .filter((key) => known.has(key))
    .flatMap((key) =>
      Object.entries(weights).map(([level, weight]) => ({
        weight,
        preference: { matchExpressions: [{ key, operator: "In", values: [level] }] },
      })),
    );
  if (added.length === 0) return undefined;
  const result: V1Affinity = structuredClone(affinity ?? {});
  result.nodeAffinity ??= {};
  result.nodeAffinity.preferredDuringSchedulingIgnoredDuringExecution = [...own, ...added];
  return result;
}
