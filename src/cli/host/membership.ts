/**
 * Brings a host's master into the Raft group: it initializes a new cluster, adds a new master, or
 * replaces one that has lost its data.
 *
 * Invariant: a host initializes a cluster only while its record has no cluster id.
 */
import { initializeCluster } from "../../client/procedures/initialize.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil, withRetries } from "../../lib/retry/retry.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { connectAs } from "./agent.ts";
import type { HostFiles } from "./files.ts";
import { type HostRecord, requireRecord, updateRecord } from "./layout.ts";
import type { Runner } from "./supervisor.ts";
import { askMaster } from "../../rpc/leader-discovery/ask-master.ts";
import type { MasterAddress } from "../../lib/config/config.ts";

const callMs = 30_000;
/** Covers the replay of a large journal, and the transfer of a large snapshot. */
const catchUpMs = 3_600_000;

export interface Starting {
  readonly files: HostFiles;
  readonly runner: Runner;
  readonly signal: AbortSignal;
  readonly onEvent: (line: string) => void;
}

/**
 * Waits until the host's master is a voter. One that already is needs no other master for that.
 * @throws WeirError `WrongCluster` if it was removed, or the error with which it exits
 */
export async function settleMaster(starting: Starting): Promise<void> {
  const { files, runner, signal } = starting;
  const { layout, config } = files;
  const record = requireRecord(layout);
  const connection = connectAs(config, "admin");
  try {
    const own = connection.at(`${record.address}:${record.rpcPort}`)!;
    const retryIf = (error: unknown) => {
      runner.isReady("master");
      return hasCode(error, "Unavailable", "DeadlineExceeded");
    };
    const others = config.masters.filter(({ name }) => name !== record.name);
    const status = await withRetries(policies.poll, { retryIf, signal }, () =>
      own.call(masterApi.status, { exact: false }, { deadlineMs: 2000, signal }),
    );
    const { nodeId } = status;
    if (nodeId !== "" && record.isVoter === true) {
      // A master from before a restore answers for a moment, and then exits with the reason.
      await pollUntil(policies.poll, { signal, timeoutMs: catchUpMs }, () =>
        runner.isReady("master"),
      );
    }
    if (record.clusterId === undefined) {
      const { clusterId } = await initializeCluster(config, { timeoutMs: callMs, signal });
      updateRecord(layout, { clusterId, rootOptions: undefined, isVoter: true });
    } else if (nodeId === "" || record.isVoter !== true) {
      updateRecord(layout, { isVoter: false });
      await becomeVoter(connection, { record, nodeId }, starting);
      updateRecord(layout, { isVoter: true });
    } else if (await wasRemoved(connection, others, nodeId)) {
      throw new WeirError(
        "WrongCluster",
        `Cannot start master "${record.name}": it was removed from the cluster. ` +
          `Hint: to add it again, move "${config.master.dataDir}" away, and run weir join with a master's token`,
      );
    }
  } finally {
    connection.close();
  }
}

/**
 * Returns whether the other masters have removed this node. A removed master starts and says that it
 * is ready, and exits only when it has heard from them.
 * @throws WeirError `Unauthenticated` if they refuse this host's certificate
 */
async function wasRemoved(
  connection: MasterConnection,
  others: readonly MasterAddress[],
  nodeId: string,
): Promise<boolean> {
  const answers = await Promise.all(
    others.map(({ host, rpcPort }) =>
      askMaster(connection.at(`${host}:${rpcPort}`)!, masterApi.clusterMembers, {}, 2000),
    ),
  );
  const isAccepted = (answer: unknown) =>
    !(answer instanceof Error) || hasCode(answer, "NotLeader");
  const refusal = answers.find((answer) => hasCode(answer, "Unauthenticated"));
  if (refusal !== undefined && !answers.some(isAccepted)) throw refusal;
  return answers.some(
    (answer) =>
      !(answer instanceof Error) && !answer.members.some((each) => each.nodeId === nodeId),
  );
}

/** Returns whether the host's master belongs to a cluster, or undefined if it does not respond. */
export function masterHasData(files: HostFiles): Promise<boolean | undefined> {
  const { address, rpcPort } = requireRecord(files.layout);
  const connection = connectAs(files.config, "admin");
  return connection
    .at(`${address}:${rpcPort}`)!
    .call(masterApi.status, { exact: false }, { deadlineMs: 2000 })
    .then(
      ({ nodeId }) => nodeId !== "",
      () => undefined,
    )
    .finally(() => connection.close());
}

async function becomeVoter(
  connection: MasterConnection,
  { record, nodeId }: { readonly record: HostRecord; readonly nodeId: string },
  { files, signal, onEvent }: Starting,
): Promise<void> {
  const { name, address: host, rpcPort, raftPort } = record;
  const limits = { deadlineMs: callMs, idempotent: true, signal };
  const members = async () => (await connection.call(masterApi.clusterMembers, {}, limits)).members;
  const noLeader = (reason: string, cause?: unknown) =>
    new WeirError(
      "Unavailable",
      `Cannot start master "${name}": it has no data in "${files.config.master.dataDir}", and ${reason}. ` +
        "Hint: if its disk is not mounted, mount it. If most masters have lost their data, run weir backup restore. " +
        `To give up cluster ${record.clusterId!} and create a new one, move "${files.layout.home}" away on all hosts`,
      { cause },
    );
  if (nodeId === "" && files.config.masters.length === 1)
    throw noLeader("there is no other master");
  const before = await members().catch((error: unknown) => {
    const isLeaderless = nodeId === "" && hasCode(error, "Unavailable", "DeadlineExceeded");
    throw isLeaderless ? noLeader("the other masters have no leader", error) : error;
  });
  const namesakes = before.filter((each) => each.name === name);
  if (!namesakes.some((each) => each.nodeId === nodeId)) {
    const memberAddress = { name, host, rpcPort, raftPort };
    const isNew = namesakes.length === 0;
    onEvent(isNew ? "Adding the master" : "Replacing the master, which has lost its data");
    await (isNew
      ? connection.call(masterApi.addMember, { ...memberAddress, promote: true }, limits)
      : connection.call(masterApi.replaceMember, memberAddress, limits));
  }
  const isVoter = async () => {
    const own = (await members()).filter((each) => each.name === name);
    return own.length === 1 && own[0]!.role === "voter";
  };
  if (await pollUntil(policies.poll, { signal, timeoutMs: catchUpMs }, isVoter)) return;
  throw new WeirError(
    "DeadlineExceeded",
    `Cannot make master "${name}" a voter: it has not caught up. Hint: see weir cluster members`,
  );
}
