/** RPC: what lies below paths, and the policies that hold there. */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileCopies } from "../../rpc/protocol/namespace.ts";
import { noPolicy } from "../../rpc/protocol/path-policy.ts";
import type { RpcServer } from "../../rpc/transport/server.ts";
import { ttlClockKey } from "../state/core/keys.ts";
import { stateClock } from "../state/core/model.ts";
import { effectiveOf, ownPolicy } from "../state/policies/path-policies.ts";
import { clockDriftMs, clockToleranceMs, isClockTrusted } from "../state/policies/ttl.ts";
import {
  clockOf,
  inodeOf,
  inodeUsageOf,
  pathOf,
  refusalOf,
  treeOf,
} from "../state/core/queries.ts";
import { policiesPage } from "../reads/listings.ts";
import { answerFrom, type MasterParts, readPoint } from "./context.ts";
import { needReachable, needSuperuser } from "../auth/read-permissions.ts";
import { fileCopies, pinOf } from "../replication/target-replicas.ts";

/** Most inodes that are asked for at once, and most policies in one page. */
const longestPage = 1000;

export function servePaths(server: RpcServer, parts: MasterParts): void {
  const { store, locations } = parts;

  server.handle(masterApi.usageOf, ({ inodes, consistency, caller }, call) =>
    answerFrom(parts, consistency, call, () => {
      needFew(inodes.length);
      for (const id of inodes) needReachable(store, caller, id, "any");
      const usages = inodes.flatMap((id) => inodeUsageOf(store, id) ?? []);
      return { appliedIndex: store.appliedIndex, usages };
    }),
  );

  server.handle(masterApi.policyOf, ({ inode, consistency, caller }, call) =>
    answerFrom(parts, consistency, call, async () => {
      const of = inodeOf(store, inode);
      if (of === undefined) throw noInode(inode);
      needReachable(store, caller, inode, "first");
      const said = {
        appliedIndex: store.appliedIndex,
        own: ownPolicy(store, of) ?? noPolicy,
        effective: effectiveOf(store, inode),
      };
      const refusal = refusalOf(store, of);
      return { ...said, copies: await fileCopies(store, locations, of), refusal };
    }),
  );

  server.handle(masterApi.shortCopies, async ({ limit, caller }, { signal }) => {
    const { short } = (await parts.leader(signal)).copies;
    const files: { path: string; copies: FileCopies; reason: string }[] = [];
    if (caller !== undefined) return { count: short.length, files };
    for (const { inode, reason } of short.slice(0, Math.min(limit, longestPage))) {
      const of = inodeOf(store, inode);
      const path = pathOf(store, inode);
      const copies = of && (await fileCopies(store, locations, of));
      if (path !== undefined && copies !== undefined) files.push({ path, copies, reason });
    }
    return { count: short.length, files };
  });

  server.handle(masterApi.ttlClock, async (_request, { signal }) => {
    await readPoint(parts, "linearizable", { signal });
    const from = store.read(stateClock, ttlClockKey);
    const now = clockOf(store);
    const driftMs = from === undefined ? 0 : clockDriftMs(from, now);
    const trusted = from === undefined || isClockTrusted(from, now);
    return { trusted, driftMs, toleranceMs: clockToleranceMs };
  });

  server.handle(masterApi.pinned, ({ inodes }) => {
    needFew(inodes.length);
    const { pins = 0, replications = 0 } = treeOf(store) ?? {};
    const any = pins + replications > 0;
    const found = (any ? inodes : []).flatMap((inode) => {
      const pin = pinOf(store, locations, inode);
      return pin === undefined ? [] : [{ inode, medium: pin.medium }];
    });
    const pinned = found.map(({ inode }) => inode);
    return { any, pinned, media: found.map(({ medium }) => medium) };
  });

  server.handle(masterApi.policies, async ({ after, limit, caller }, { signal }) => {
    needSuperuser(caller, "Cannot list policies");
    await readPoint(parts, "linearizable", { signal });
    const { appliedIndex } = store;
    const page = await policiesPage(store, {
      after,
      limit: Math.min(Math.max(limit, 1), longestPage),
    });
    return { appliedIndex, ...page };
  });
}

function needFew(count: number): void {
  if (count <= longestPage) return;
  throw new WeirError(
    "InvalidArgument",
    `Cannot look at ${String(count)} inodes at once: wanted at most ${String(longestPage)}`,
  );
}

export function noInode(inode: InodeId): WeirError {
  return new WeirError("NotFound", `Cannot find inode ${String(inode)}: it does not exist`);
}
