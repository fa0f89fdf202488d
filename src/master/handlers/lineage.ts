/** RPC: recorded jobs, running them, and rebuilding what was lost. */
import { WeirError } from "../../lib/errors.ts";
import type { LineageId } from "../../lib/ids.ts";
import { permission } from "../../rpc/posix/access.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { LineageInfo } from "../../rpc/protocol/namespace.ts";
import type { RpcServer } from "../../rpc/transport/server.ts";
import { inodeOf, lineageInfoOf, lineageOf, may } from "../state/core/queries.ts";
import { graphOf, nodeOf } from "../lineage/graph.ts";
import { lineagesPage } from "../reads/listings.ts";
import { type MasterParts, readPoint } from "./context.ts";
import { needReadable, needSuperuser } from "../auth/read-permissions.ts";

const longestPage = 1000;

export function serveLineage(server: RpcServer, parts: MasterParts): void {
  const { metastore } = parts;

  const infoOf = (id: LineageId): LineageInfo => {
    const record = lineageOf(metastore, id);
    if (record === undefined) {
      throw new WeirError("NotFound", `Cannot find lineage ${String(id)}: it does not exist`);
    }
    return lineageInfoOf(id, record);
  };

  server.handle(masterApi.lineageOf, async ({ lineage, caller }, { signal }) => {
    needSuperuser(caller, `Cannot show lineage ${String(lineage)}`);
    await readPoint(parts, "linearizable", { signal });
    return { appliedIndex: metastore.appliedIndex, lineage: infoOf(lineage) };
  });

  server.handle(masterApi.lineages, async (request, { signal }) => {
    needSuperuser(request.caller, "Cannot list lineages");
    await readPoint(parts, "linearizable", { signal });
    const limit = Math.min(Math.max(request.limit, 1), longestPage);
    const reflects = metastore.appliedIndex;
    const { after, labels } = request;
    const page = await lineagesPage(metastore, { after, limit, labels });
    return { appliedIndex: reflects, ...page };
  });

  server.handle(masterApi.lineageGraph, async ({ inode, lineage, caller }, { signal }) => {
    needSuperuser(caller, "Cannot show how lineages hang together");
    await readPoint(parts, "linearizable", { signal });
    const reflects = metastore.appliedIndex;
    if (lineage !== undefined) infoOf(lineage);
    else if (inode === undefined) {
      throw new WeirError("InvalidArgument", "Cannot show a graph: wanted a file or a lineage");
    }
    const nodes = await graphOf(metastore, lineage === undefined ? { inode: inode! } : { lineage });
    return { appliedIndex: reflects, nodes };
  });

  server.handle(masterApi.recoveryPlan, async ({ inode, caller }, { signal }) => {
    needSuperuser(caller, `Cannot plan the recovery of inode ${String(inode)}`);
    await readPoint(parts, "linearizable", { signal });
    const leader = await parts.leader(signal);
    const reflects = metastore.appliedIndex;
    const steps = (await leader.recovery.plan(inode)).flatMap(({ lineage, after }) => {
      const record = lineageOf(metastore, lineage);
      return record === undefined ? [] : nodeOf(metastore, lineage, record, after);
    });
    return { appliedIndex: reflects, steps };
  });

  server.handle(masterApi.recoveryBound, async ({ caller }, { signal }) => {
    needSuperuser(caller, "Cannot tell how long recoveries take");
    await readPoint(parts, "linearizable", { signal });
    const leader = await parts.leader(signal);
    return { appliedIndex: metastore.appliedIndex, bound: leader.checkpoints.bound };
  });

  server.handle(masterApi.runLineage, async ({ lineage, caller }, { signal }) => {
    needSuperuser(caller, `Cannot run lineage ${String(lineage)}`);
    await readPoint(parts, "linearizable", { signal });
    infoOf(lineage);
    const leader = await parts.leader(signal);
    await leader.recovery.run(lineage, signal);
    return { lineage: infoOf(lineage) };
  });

  server.handle(masterApi.recover, async ({ inode, caller }, { signal }) => {
    await readPoint(parts, "linearizable", { signal });
    const node = inodeOf(metastore, inode);
    if (node === undefined) {
      throw new WeirError("NotFound", `Cannot recover inode ${String(inode)}: it does not exist`);
    }
    // Who changes a part of it needs the rest as it was, though he may not see it.
    if (!may(metastore, caller, node, permission.write))
      needReadable(metastore, caller, inode, false);
    const leader = await parts.leader(signal);
    const { jobs } = await leader.recovery.recover(inode, signal);
    return { jobs };
  });
}
