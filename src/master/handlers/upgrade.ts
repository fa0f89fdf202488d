/** Reports on a rolling upgrade and finalizes it. Both happen on the leader. */
import { type Build, incompatibility } from "../../lib/codec/format-version.ts";
import { WeirError } from "../../lib/errors.ts";
import { thisBuild } from "../../lib/package.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { maxExamples, newProblem, type Problem } from "../../rpc/protocol/problems.ts";
import { compareReleases, type UpgradeStatus } from "../../rpc/protocol/upgrade.ts";
import { requireSuperuser } from "../auth/read-permissions.ts";
import { confirmedLeader, type MasterParts, type MasterServer } from "./context.ts";
import { sessionPages } from "../reads/listings.ts";
import { clusterOf, workersOf } from "../state/core/queries.ts";
import { execute } from "../runtime/leader-loop.ts";

type Sources = Pick<MasterParts, "metastore" | "raft" | "name">;

const sessionsPerPage = 500;
/** Clients choose their own release text, so the list of releases needs a limit. */
const maxClientBuilds = 50;
const operation = "Cannot finalize the upgrade";

export function serveUpgrade(server: MasterServer, parts: MasterParts): void {
  server.handle(masterApi.upgradeStatus, async ({ caller }, { signal }) => {
    await confirmedLeader(parts, signal);
    return statusOf(parts, { namesClients: caller === "superuser" });
  });

  server.handle(masterApi.finalizeUpgrade, async ({ caller, version, force }, { signal }) => {
    requireSuperuser(caller, operation);
    await confirmedLeader(parts, signal);
    const status = await statusOf(parts, { namesClients: true, ignoresClients: force });
    const { clusterVersion: from, targetVersion: to, blockers } = status;
    if (version === from) return { from, to: from };
    if (version !== undefined && version !== to) {
      const reason =
        version < from
          ? `the cluster is at version ${from}, and cannot go back to ${version}`
          : `the servers support version ${to}, not ${version}`;
      throw new WeirError("InvalidArgument", `${operation}: ${reason}`);
    }
    // Not `Busy`, which clients retry until their deadline.
    if (blockers.length > 0) {
      throw new WeirError("NotSupported", `${operation}: ${blockers.join("; ")}`);
    }
    if (to > from) {
      await execute(
        parts.proposer,
        { kind: "raiseClusterVersion", version: to },
        operation,
        signal,
      );
      parts.logger.info({ from, to }, "finalized the upgrade");
    }
    return { from, to };
  });
}

/** Reminds operators that an upgrade is incomplete, since the next one depends on it. */
export function findUnfinalizedUpgrade(sources: Sources): Problem[] {
  const { clusterVersion, targetVersion, blockers } = serversOf(sources);
  if (targetVersion === clusterVersion) return [];
  const problem = newProblem({
    kind: "unfinalizedUpgrade",
    message: `The upgrade from cluster version ${clusterVersion} to ${targetVersion} is not finalized, so its new features are off`,
    hint:
      blockers.length > 0
        ? "Upgrade the other servers, or go back to the previous release; see weir cluster upgrade status"
        : "Once you no longer need to go back to the previous release, run: weir cluster upgrade finalize",
  });
  return [problem];
}

function serversOf({ metastore, raft, name: own }: Sources): Omit<UpgradeStatus, "clients"> {
  const masters = raft.members().map(({ name, nodeId }) => ({
    kind: "master" as const,
    name,
    build: name === own ? thisBuild : raft.buildOf(nodeId),
  }));
  // A lost worker does not delay the upgrade. It is refused on its return until it is upgraded.
  const workers = workersOf(metastore)
    .filter(({ state }) => state === "live")
    .map(({ id, build }) => ({ kind: "worker" as const, name: `worker-${id}`, build }));
  const servers = [...masters, ...workers];
  const clusterVersion = clusterOf(metastore)!.version;
  const targetVersion = Math.max(...servers.map(({ build }) => build?.newestFormat ?? 0));
  const blockers = servers.flatMap(({ kind, name, build }) => {
    if (targetVersion === clusterVersion) return [];
    if (build === undefined) return `${name} does not respond, so its release is unknown`;
    const isReady = incompatibility(build, kind, targetVersion) === undefined;
    return isReady ? [] : `${name} still runs release ${build.release}`;
  });
  return { clusterVersion, targetVersion, servers, blockers };
}

/** A client's name can include its mount point, so only admins see it. */
async function statusOf(
  sources: Sources,
  options: { readonly namesClients: boolean; readonly ignoresClients?: boolean },
): Promise<UpgradeStatus> {
  const byBuild = new Map<string, { build: Build; names: string[] }>();
  for await (const page of sessionPages(sources.metastore, sessionsPerPage)) {
    for (const { build, clientName, closing } of page.map(({ session }) => session)) {
      if (build === undefined || closing) continue;
      const key = `${build.release} ${build.oldestFormat} ${build.newestFormat}`;
      if (!byBuild.has(key)) byBuild.set(key, { build, names: [] });
      byBuild.get(key)!.names.push(clientName);
    }
  }
  const groups = [...byBuild.values()].sort((a, b) => b.names.length - a.names.length);
  const status = serversOf(sources);
  const { clusterVersion, targetVersion } = status;
  const blocking = groups.filter(
    ({ build }) =>
      options.ignoresClients !== true &&
      targetVersion > clusterVersion &&
      incompatibility(build, "client", targetVersion) !== undefined,
  );
  const blockers = blocking.slice(0, maxExamples).map(({ build, names }) => {
    const subject = names.length === 1 ? "a client" : `${names.length} clients`;
    const examples = names.slice(0, maxExamples).map((name) => JSON.stringify(name.slice(0, 100)));
    const named = options.namesClients ? ` (${examples.join(", ")})` : "";
    return `${subject} of release ${build.release} would stop working, unless upgraded first${named}`;
  });
  const clients = groups
    .slice(0, maxClientBuilds)
    .map(({ build, names }) => ({ build, sessions: names.length }))
    .sort((a, b) => compareReleases(a.build.release, b.build.release));
  return { ...status, clients, blockers: [...status.blockers, ...blockers] };
}
