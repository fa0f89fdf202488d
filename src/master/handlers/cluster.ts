/** RPC handlers for cluster status and membership. */
import { hasCode } from "../../lib/errors.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Actor } from "../../rpc/protocol/namespace.ts";
import { notLeader } from "../../rpc/tcp/wire.ts";
import { clusterOf, inodeCount } from "../state/core/queries.ts";
import { confirmedLeader, type MasterParts, type MasterServer } from "./context.ts";
import { requireSuperuser } from "../auth/read-permissions.ts";
import { historyOf } from "../state/cluster/history.ts";

export function serveCluster(server: MasterServer, parts: MasterParts): void {
  const { metastore, config, raft, leadership } = parts;

  server.handle(masterApi.status, async ({ exact, withPauses }) => {
    // The reported state hash is that of the last flush, so flush first to make it current. A flush
    // works in small steps; hashing everything at once would delay Raft heartbeats.
    if (exact === true) await metastore.flush();
    const { nodeId, role, term, leaderName, commitIndex } = raft.status;
    const members = raft.members();
    const isLearner = members.some((each) => each.nodeId === nodeId && each.role === "learner");
    const voterRole = role === "preCandidate" ? ("candidate" as const) : role;
    // Until the cluster has formed, Raft has no members, so report the configured masters.
    const masters = members.length > 0 ? members : config.masters;
    return {
      clusterId: clusterOf(metastore)?.clusterId ?? "",
      clusterName: config.clusterName,
      nodeId,
      role: isLearner ? ("learner" as const) : voterRole,
      leader: leaderName,
      leaderAddress: leadership.leaderAddress,
      term,
      commitIndex,
      appliedIndex: metastore.appliedIndex,
      flushedIndex: metastore.flushedIndex,
      stateHash: metastore.flushedHash,
      inodes: inodeCount(metastore),
      masters: masters.map(({ name, host, rpcPort }) => ({
        name,
        address: `${host}:${rpcPort}`,
      })),
      version: parts.version,
      hashIndex: metastore.flushedIndex,
      longestPauseMs: withPauses ? parts.pauses.longestMs : undefined,
      longestTurnMs: withPauses ? parts.pauses.longestTurnMs : undefined,
      elections: leadership.elections,
      isThrottling:
        parts.leading()?.rateLimits.isThrottled("any") ||
        parts.leading()?.observer.waits.delaysReaders ||
        parts.leading()?.leases.awaitsSession,
      clusterVersion: parts.machine.clusterVersion,
    };
  });

  server.handle(masterApi.otherLeader, async ({ than, waitMs }, { signal }) => ({
    leaderAddress: await leadership.otherLeader(than, waitMs, signal),
  }));

  server.handle(masterApi.initCluster, async ({ caller }) => {
    requireSuperuser(caller, "Cannot initialize the cluster");
    const { name, host, rpcPort } = raft.coordinator;
    if (name !== parts.name) throw notLeader(`${host}:${rpcPort}`);
    return { isNew: await raft.initialize() };
  });

  /** Runs a leader-only action. On other masters, throws `NotLeader` with the leader's address. */
  const asLeader = async <T>(signal: AbortSignal, act: () => T | Promise<T>): Promise<T> => {
    await leadership.whenLeading(signal);
    try {
      return await act();
    } catch (thrown) {
      throw hasCode(thrown, "NotLeader") ? leadership.error() : thrown;
    }
  };

  /** Like `asLeader`, but also requires the superuser. */
  const asAdmin = <T>(caller: Actor, signal: AbortSignal, act: () => Promise<T>): Promise<T> => {
    requireSuperuser(caller, "Cannot change the masters");
    return asLeader(signal, act);
  };

  server.handle(masterApi.clusterHistory, async (_, { signal }) => {
    await confirmedLeader(parts, signal);
    return historyOf(metastore, metastore.appliedIndex)!;
  });

  server.handle(masterApi.clusterMembers, (_, { signal }) =>
    asLeader(signal, () => {
      const { term, lastIndex, commitIndex } = raft.status;
      const clusterId = raft.clusterId ?? "";
      const members = raft.members().map((member) => {
        const { matchIndex, isActive } = member;
        return { ...member, matchIndex, isActive };
      });
      return { clusterId, term, lastIndex, commitIndex, members };
    }),
  );

  server.handle(masterApi.addMember, ({ caller, ...member }, { signal }) =>
    asAdmin(caller, signal, async () => {
      const { nodeId } = await raft.addMember(member);
      return { nodeId };
    }),
  );

  server.handle(masterApi.removeMember, ({ name, caller }, { signal }) =>
    asAdmin(caller, signal, async () => {
      await raft.removeMember(name);
      return {};
    }),
  );

  server.handle(masterApi.promoteMember, ({ name, caller }, { signal }) =>
    asAdmin(caller, signal, async () => {
      await raft.promoteMember(name);
      return {};
    }),
  );

  server.handle(masterApi.replaceMember, ({ name, caller, ...address }, { signal }) =>
    asAdmin(caller, signal, async () => {
      const { nodeId } = await raft.replaceMember(name, address);
      return { nodeId };
    }),
  );

  server.handle(masterApi.transferLeadership, ({ to, caller }, { signal }) =>
    asAdmin(caller, signal, async () => {
      if (to !== parts.name) await raft.transferLeadership(to);
      return { from: parts.name };
    }),
  );
}
