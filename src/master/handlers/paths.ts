/** RPC handlers for subtree usage and path policies. */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { noPolicy } from "../../rpc/protocol/path-policy.ts";
import { inodeKey, ttlClockKey } from "../state/core/keys.ts";
import { type Inode, stateClock } from "../state/core/model.ts";
import {
  effectiveOf,
  inactiveOf,
  nearestValue,
  ownPolicy,
  shareOf,
  sharesIn,
} from "../state/core/path-policies.ts";
import { clockDriftMs, clockToleranceMs, isClockTrusted } from "../state/policies/ttl.ts";
import { clockOf, inodeOf, inodeUsageOf, pathOf } from "../state/core/queries.ts";
import { writebackErrorOf } from "../state/core/op-queries.ts";
import { cacheStatesOf, cacheUsageOf } from "../reads/cache-states.ts";
import { policiesPage } from "../reads/listings.ts";
import {
  existingInode,
  type MasterParts,
  type MasterServer,
  readBarrier,
  withReadBarrier,
} from "./context.ts";
import { mayLearnPath, requireReachable, requireSuperuser } from "../auth/read-permissions.ts";
import { serveAllowedActions } from "./namespace/allowed-actions.ts";
import { CachePlan } from "../replication/cache-plan.ts";
import { fileReplicas, pinOf } from "../replication/target-replicas.ts";
import { cacheUsageOfDataSet, withIndexedUsage } from "../data-sets/summaries.ts";
import { dataSetsOf } from "../state/core/data-sets.ts";

/** Maximum inodes per request, and policies per page. */
const maxPageSize = 1000;

export function servePaths(server: MasterServer, parts: MasterParts): void {
  const { metastore, locations } = parts;
  const replicasOf = async (node: Inode, signal: AbortSignal) => {
    if (node.kind !== "file") return undefined;
    const { caches } = await parts.leader(signal);
    return await fileReplicas({ ...caches, reader: metastore, locations }, node);
  };

  serveAllowedActions(server, parts);

  server.handle(masterApi.usageOf, ({ inodes, consistency, caller }, call) =>
    withReadBarrier(parts, consistency, call, () => {
      checkBatchSize(inodes.length);
      for (const id of inodes) requireReachable(metastore, caller, id, "any");
      const usages = inodes.flatMap((id) => inodeUsageOf(metastore, id) ?? []);
      return { appliedIndex: metastore.appliedIndex, usages: withIndexedUsage(metastore, usages) };
    }),
  );

  server.handle(masterApi.policyOf, ({ inode, consistency, caller }, call) =>
    withReadBarrier(parts, consistency, call, async () => {
      const node = existingInode(metastore, inode);
      requireReachable(metastore, caller, inode, "first");
      const { policy, sources } = effectiveOf(metastore, inode);
      const response = {
        appliedIndex: metastore.appliedIndex,
        own: ownPolicy(metastore, node) ?? noPolicy,
        effective: { policy, sources: sources.filter(({ key }) => key !== "cacheShare") },
        shareSource: sources.find(({ key }) => key === "cacheShare"),
        inactive: inactiveOf(metastore, inode),
      };
      const refusal = writebackErrorOf(metastore, node);
      return { ...response, replicas: await replicasOf(node, call.signal), refusal };
    }),
  );

  server.handle(masterApi.underReplicatedPaths, async ({ limit, caller }, { signal }) => {
    const { underReplicated } = (await parts.leader(signal)).replicas;
    if (caller !== "superuser") return { count: underReplicated.length, files: [] };
    const found = underReplicated
      .slice(0, Math.min(limit, maxPageSize))
      .map(async ({ inode, reason }) => {
        const node = inodeOf(metastore, inode);
        const path = pathOf(metastore, inode);
        const replicas = node && (await replicasOf(node, signal));
        return path !== undefined && replicas !== undefined ? [{ path, replicas, reason }] : [];
      });
    return { count: underReplicated.length, files: (await Promise.all(found)).flat() };
  });

  server.handle(masterApi.ttlClock, async (_request, { signal }) => {
    await readBarrier(parts, "linearizable", { signal });
    const from = metastore.read(stateClock, ttlClockKey);
    const now = clockOf(metastore);
    const driftMs = from === undefined ? 0 : clockDriftMs(from, now);
    const trusted = from === undefined || isClockTrusted(from, now);
    return { trusted, driftMs, toleranceMs: clockToleranceMs };
  });

  server.handle(masterApi.cacheStates, async ({ inodes }, { signal }) => {
    checkBatchSize(inodes.length);
    const { layouts } = await parts.leader(signal);
    return { states: await cacheStatesOf(metastore, layouts, inodes) };
  });

  server.handle(masterApi.cacheUsage, async (page, { signal }) => {
    const { layouts } = await parts.leader(signal);
    const dataSet = dataSetsOf(metastore).find(({ root }) => root === page.directory);
    if (dataSet !== undefined) return cacheUsageOfDataSet(metastore, parts.registry, dataSet);
    return cacheUsageOf(metastore, layouts, page);
  });

  server.handle(masterApi.pinned, async ({ inodes, worker, hasChanged }, { signal }) => {
    checkBatchSize(inodes.length);
    const leader = hasChanged ? await parts.leader(signal) : undefined;
    // The worker does not ask again, so the answer must include the change that was announced.
    if (leader === undefined) await readBarrier(parts, "linearizable", { signal });
    const keys = inodes.map(inodeKey);
    await metastore.readAhead(keys);
    let known: CachePlan | undefined;
    const plan = () => (known ??= new CachePlan(metastore));
    const found = inodes.flatMap((inode) => {
      const pin = pinOf({ reader: metastore, plan }, inode, worker);
      const hasMax = () => nearestValue(metastore, inode, "replication")?.max !== undefined;
      if (leader && (pin !== undefined || hasMax())) leader.replicas.recheck(inode);
      return pin === undefined ? [] : [{ inode, medium: pin.medium }];
    });
    const hasShares = sharesIn(metastore).length > 0;
    const shares = hasShares ? inodes.map((inode) => shareOf(metastore, inode)) : undefined;
    // Sweeps visit every cached file, which would displace the rows that clients use.
    metastore.evictReadAhead(keys);
    const [pinned, media] = [found.map(({ inode }) => inode), found.map(({ medium }) => medium)];
    return { pinned, media, shares };
  });

  server.handle(masterApi.cacheShares, async ({ caller }, { signal }) => {
    const all = (await parts.leader(signal)).shares.list();
    const isShown = ({ id, path }: (typeof all)[number]) =>
      caller === "superuser" ||
      (path !== undefined && mayLearnPath(metastore, caller, id as InodeId));
    return { shares: all.filter(isShown) };
  });

  server.handle(masterApi.policies, async ({ after, limit, caller }, { signal }) => {
    requireSuperuser(caller, "Cannot list policies");
    await readBarrier(parts, "linearizable", { signal });
    const { appliedIndex } = metastore;
    const page = await policiesPage(metastore, {
      after,
      limit: Math.min(Math.max(limit, 1), maxPageSize),
    });
    return { appliedIndex, ...page };
  });
}

function checkBatchSize(count: number): void {
  if (count <= maxPageSize) return;
  throw new WeirError(
    "InvalidArgument",
    `Cannot query ${count} inodes at once: expected at most ${maxPageSize}`,
  );
}
