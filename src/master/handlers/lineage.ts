/** RPC handlers for inspecting and running recorded jobs, and for recovering lost files. */
import { WeirError } from "../../lib/errors.ts";
import type { LineageId } from "../../lib/ids.ts";
import { permission } from "../../rpc/posix/access.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { LineageInfo } from "../../rpc/protocol/namespace.ts";
import type { RpcServer } from "../../rpc/transport/server.ts";
import { inodeOf, lineageInfoOf, lineageOf, may } from "../state/core/queries.ts";
import { graphOf, nodeOf } from "../lineage/graph.ts";
import { lineagesPage } from "../reads/listings.ts";
import { type MasterParts, readBarrier, confirmedLeader } from "./context.ts";
import { requireReadable, requireSuperuser } from "../auth/read-permissions.ts";

const maxPageSize = 1000;

export function serveLineage(server: RpcServer, parts: MasterParts): void {
  const { metastore } = parts;

  const infoOf = (id: LineageId): LineageInfo => {
    const record = lineageOf(metastore, id);
    if (record === undefined) {
      throw new WeirError("NotFound", `Cannot find lineage ${id}: it does not exist`);
    }
    return lineageInfoOf(id, record);
  };

  server.handle(masterApi.lineageOf, async ({ lineage, caller }, { signal }) => {
    requireSuperuser(caller, `Cannot show lineage ${lineage}`);
    await readBarrier(parts, "linearizable", { signal });
    return { appliedIndex: metastore.appliedIndex, lineage: infoOf(lineage) };
  });

  server.handle(masterApi.lineages, async (request, { signal }) => {
    requireSuperuser(request.caller, "Cannot list lineages");
    await readBarrier(parts, "linearizable", { signal });
    const limit = Math.min(Math.max(request.limit, 1), maxPageSize);
    const appliedIndex = metastore.appliedIndex;
    const { after, labels } = request;
    const page = await lineagesPage(metastore, { after, limit, labels });
    return { appliedIndex, ...page };
  });

  server.handle(masterApi.lineageGraph, async ({ inode, lineage, caller }, { signal }) => {
    requireSuperuser(caller, "Cannot show the lineage graph");
    await readBarrier(parts, "linearizable", { signal });
    const appliedIndex = metastore.appliedIndex;
    if (lineage !== undefined) infoOf(lineage);
    else if (inode === undefined) {
      throw new WeirError("InvalidArgument", "Cannot show a graph: expected a file or a lineage");
    }
    const nodes = await graphOf(metastore, lineage === undefined ? { inode: inode! } : { lineage });
    return { appliedIndex, nodes };
  });

  server.handle(masterApi.recoveryPlan, async ({ inode, caller }, { signal }) => {
    requireSuperuser(caller, `Cannot plan the recovery of inode ${inode}`);
    const leader = await confirmedLeader(parts, signal);
    const appliedIndex = metastore.appliedIndex;
    const steps = (await leader.recovery.plan(inode)).flatMap(({ lineage, after }) => {
      const record = lineageOf(metastore, lineage);
      return record === undefined ? [] : nodeOf(metastore, lineage, record, after);
    });
    return { appliedIndex, steps };
  });

  server.handle(masterApi.recoveryBound, async ({ caller }, { signal }) => {
    requireSuperuser(caller, "Cannot estimate the recovery time");
    const leader = await confirmedLeader(parts, signal);
    return { appliedIndex: metastore.appliedIndex, bound: leader.checkpoints.bound };
  });

  server.handle(masterApi.runLineage, async ({ lineage, caller }, { signal }) => {
    requireSuperuser(caller, `Cannot run lineage ${lineage}`);
    await readBarrier(parts, "linearizable", { signal });
    infoOf(lineage);
    const leader = await parts.leader(signal);
    await leader.recovery.run(lineage, signal);
    return { lineage: infoOf(lineage) };
  });

  server.handle(masterApi.recover, async ({ inode, caller }, { signal }) => {
    await readBarrier(parts, "linearizable", { signal });
    const node = inodeOf(metastore, inode);
    if (node === undefined) {
      throw new WeirError("NotFound", `Cannot recover inode ${inode}: it does not exist`);
    }
    // Write permission is enough, because a partial write needs the rest of the file.
    if (!may(metastore, caller, node, permission.write))
      requireReadable(metastore, caller, inode, false);
    const leader = await parts.leader(signal);
    const { jobs } = await leader.recovery.recover(inode, signal);
    return { jobs };
  });
}
