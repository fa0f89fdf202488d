/**
 * RPC handlers that list the cluster's processes and serve diagnostic calls, forwarding those meant
 * for a gateway or FUSE mount. They work without a leader.
 */
import { type DiagnosticsOptions, serveDiagnostics } from "../../diagnostics/service.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { ProcessEntry } from "../../rpc/protocol/process-api.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import { hasRole } from "../../security/principal.ts";
import type { MasterParts } from "../handlers/context.ts";
import { workersOf } from "../state/core/queries.ts";
import { workerTimeoutsOf } from "../workers/failure-detector.ts";

export function serveProcesses(
  server: RpcServer,
  parts: MasterParts,
  own: Omit<DiagnosticsOptions, "kind" | "config">,
): void {
  const { relay } = parts;

  serveDiagnostics(
    {
      handle: (method, answer) =>
        server.handle(method, (request, call) =>
          request.process === undefined
            ? answer(request)
            : relay.call(request.process, method, { ...request, caller: undefined }, call.signal),
        ),
    },
    { kind: "master", config: parts.config, ...own },
  );

  server.handle(masterApi.pollRelay, async (request, call) => ({
    calls: await relay.poll(request, call),
  }));

  server.handle(masterApi.processes, async (_, { principal }) => {
    const isAdmin = hasRole(principal, "admin");
    // Hide mount points from non-admins, because they reveal paths on other users' hosts.
    const relayed = relay
      .list()
      .map((entry) => (entry.kind === "mount" && !isAdmin ? { ...entry, address: "" } : entry));
    return {
      appliedIndex: parts.metastore.appliedIndex,
      processes: [...masterEntries(parts, own.monitor?.url), ...workerEntries(parts), ...relayed],
    };
  });
}

function masterEntries(parts: MasterParts, ownMetricsUrl: string | undefined): ProcessEntry[] {
  const members = parts.raft.members();
  return (members.length > 0 ? members : parts.config.masters).map(({ name, host, rpcPort }) => ({
    id: name,
    kind: "master",
    host,
    address: `${host}:${rpcPort}`,
    metricsUrl: name === parts.name ? ownMetricsUrl : undefined,
    isUp: name === parts.name,
  }));
}

function workerEntries({ metastore, registry, config }: MasterParts): ProcessEntry[] {
  const known = workersOf(metastore).filter(({ state }) => state !== "gone");
  return known.map(({ id, host, address }) => ({
    id: `worker-${id}`,
    kind: "worker",
    host,
    address,
    metricsUrl: registry.metricsUrl(id),
    isUp: registry.silentMs(id) < workerTimeoutsOf(config.master).workerSuspectMs,
  }));
}
