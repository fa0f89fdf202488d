/** Collects cluster status: each master's own state, and the leader's list of workers. */
import { defaultCaller } from "../caller.ts";
import { systemClock } from "../../lib/clock.ts";
import type { Config } from "../../lib/config/config.ts";
import { type ErrorCode, hasCode } from "../../lib/errors.ts";
import { silentLogger } from "../../lib/logger.ts";
import { isVersionMismatch } from "../../lib/codec/version-mismatch.ts";
import type { Infer } from "../../lib/codec/schema.ts";
import { RpcClient } from "../../rpc/tcp/client.ts";
import type { ClusterPin } from "../../rpc/tcp/cluster-pin.ts";
import type { Election } from "../../rpc/protocol/master/cluster.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { askMaster, isDown } from "../../rpc/leader-discovery/ask-master.ts";
import { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { WorkerInfo } from "../../rpc/protocol/types/workers.ts";
import type { Method } from "../../rpc/tcp/method.ts";
import { type Credentials, loadCredentials } from "../../security/tls/credentials.ts";

/** How long a patient view waits for masters that may only be slow. */
export const slowMasterMs = 10_000;

export interface MasterView {
  readonly name: string;
  readonly address: string;
  /**
   * The master's Raft role or, if `error` is set, why it is unknown. `down`: nothing listens at its
   * address. `unresponsive`: it has not answered in time. `unreachable`: any other failure.
   * An `uninitialized` master responds, but has no data.
   */
  readonly role:
    | "leader"
    | "follower"
    | "candidate"
    | "learner"
    | "uninitialized"
    | "down"
    | "unresponsive"
    | "unreachable";
  /** The master has answered, but only after the first deadline. */
  readonly isSlow?: boolean;
  readonly term: number | undefined;
  readonly appliedIndex: number | undefined;
  /** Hash of the metadata at log index `hashIndex`. Masters of the same version must agree. */
  readonly stateHash: string | undefined;
  readonly hashIndex: number | undefined;
  readonly error: ErrorCode | undefined;
  readonly commitIndex?: number | undefined;
  readonly version?: string | undefined;
}

export interface ClusterView {
  readonly clusterName: string;
  readonly clusterId: string | undefined;
  /** Name of the leader, if one responded. */
  readonly leader: string | undefined;
  readonly inodes: number | undefined;
  readonly masters: readonly MasterView[];
  /** The elections that the reachable masters have seen since they started, newest first. */
  readonly elections: readonly Election[];
  /** Empty while there is no leader. */
  readonly workers: readonly WorkerInfo[];
  /** Number of files that the leader knows to have too few replicas. */
  readonly underReplicatedPaths: number | undefined;
}

/**
 * Queries every master, then the leader. Tolerates a down cluster, and waits for a slow one.
 * @throws WeirError `Unauthenticated` if the masters refuse the credential, and `NotSupported` if
 *   their build is incompatible
 */
export async function viewCluster(config: Config, deadlineMs = 1000): Promise<ClusterView> {
  const connection = connectMasters(config);
  try {
    return await viewThrough(connection, config, deadlineMs, { isPatient: true });
  } finally {
    connection.close();
  }
}

/** A connection to the masters of a configuration; the caller closes it. */
export function connectMasters(config: Config): MasterConnection {
  const credentials = loadCredentials(config, "admin");
  return connectWith(config, credentials).as(defaultCaller(credentials));
}

/** Like `connectMasters`, with the given credentials and no default caller. */
export function connectWith(
  config: Config,
  credentials: Credentials | undefined,
  masters = addressesOf(config),
): MasterConnection {
  return new MasterConnection({ masters, credentials, logger: silentLogger, clock: systemClock });
}

function addressesOf({ masters }: Config) {
  return masters.map(({ host, rpcPort }) => ({ host, port: rpcPort }));
}

/**
 * Connects to the configured masters and to the leader, even if it is missing from the
 * configuration. The caller closes the connection.
 */
export async function connectLeader(config: Config, deadlineMs = 1000): Promise<MasterConnection> {
  const masters = addressesOf(config);
  const credentials = loadCredentials(config, "admin");
  const responses = await Promise.all(
    masters.map((master) => statusOf({ ...master, credentials }, deadlineMs)),
  );
  const known = new Set(masters.map(({ host, port }) => `${host}:${port}`));
  const newest = responses
    .filter((response) => response?.leaderAddress !== undefined)
    .sort((a, b) => b!.term - a!.term)[0]?.leaderAddress;
  if (newest !== undefined && !known.has(newest)) {
    const colon = newest.lastIndexOf(":");
    masters.push({ host: newest.slice(0, colon), port: Number(newest.slice(colon + 1)) });
  }
  return connectWith(config, credentials, masters).as(defaultCaller(credentials));
}

/** Returns one master's status, or undefined if it does not respond. */
export async function statusOf(
  address: { host: string; port: number; credentials: Credentials | undefined; pin?: ClusterPin },
  deadlineMs = 1000,
): Promise<Infer<typeof masterApi.status.response> | undefined> {
  const client = new RpcClient({ ...address, logger: silentLogger });
  try {
    return await client
      .call(masterApi.status, { exact: false }, { deadlineMs })
      .catch(() => undefined);
  } finally {
    client.close();
  }
}

/**
 * Asks each master for its status. With `followsMembership`, reports on the cluster's current
 * members instead of the masters listed in the configuration.
 */
async function askMasters(
  connection: MasterConnection,
  config: Config,
  deadlineMs: number,
  followsMembership: boolean,
) {
  const ask = async (name: string, client: RpcClient) => {
    const response = await askMaster(client, masterApi.status, { exact: false }, deadlineMs);
    return { name, client, response };
  };
  const configured = await Promise.all(
    connection.each.map((client, index) => ask(config.masters[index]!.name, client)),
  );
  const [newest] = configured
    .flatMap(({ response }) => (response instanceof Error ? [] : response))
    .sort((a, b) => b.commitIndex - a.commitIndex);
  if (!followsMembership || newest === undefined) return configured;
  const members = newest.masters.map(async ({ name, address }) => {
    // A master may be configured under another name or address than the one it advertises.
    const known =
      configured.find(({ client }) => client.address === address) ??
      configured.find((each) => each.name === name && !(each.response instanceof Error));
    if (known !== undefined) return [{ ...known, name }];
    const client = connection.at(address);
    return client === undefined ? [] : [await ask(name, client)];
  });
  return (await Promise.all(members)).flat().sort((a, b) => a.name.localeCompare(b.name));
}

type Answer = Awaited<ReturnType<typeof askMasters>>[number];

function roleOf({ response }: Answer): MasterView["role"] {
  if (!(response instanceof Error)) return response.nodeId === "" ? "uninitialized" : response.role;
  if (isDown(response)) return "down";
  const isSilent = response.code === "DeadlineExceeded" || response.code === "Unavailable";
  return isSilent ? "unresponsive" : "unreachable";
}

/** Returns whether waiting longer could reveal a leader. */
function mayHideLeader(answers: readonly Answer[]): boolean {
  const roles = answers.map(roleOf);
  const mayHaveQuorum = 2 * roles.filter((role) => role === "down").length < roles.length;
  return mayHaveQuorum && roles.includes("unresponsive") && !roles.includes("leader");
}

/**
 * Like `viewCluster`, but uses an existing connection. With `followsMembership`, it shows the
 * cluster's current masters instead of the configured ones, which long-running processes need.
 * Each call is limited to `deadlineMs`. With `isPatient`, the leader gets `slowMasterMs`.
 */
export async function viewThrough(
  connection: MasterConnection,
  config: Config,
  deadlineMs: number,
  { followsMembership = false, isPatient = false } = {},
): Promise<ClusterView> {
  const limitMs = isPatient ? Math.max(deadlineMs, slowMasterMs) : deadlineMs;
  let answers = await askMasters(connection, config, deadlineMs, followsMembership);
  const late = answers.filter((each) => roleOf(each) === "unresponsive").map(({ name }) => name);
  // Ask all masters again, because the others may elect a new leader meanwhile.
  for (let waitedMs = deadlineMs; waitedMs < limitMs && mayHideLeader(answers);) {
    const waitMs = Math.min(2 * waitedMs, limitMs - waitedMs);
    answers = await askMasters(connection, config, waitMs, followsMembership);
    waitedMs += waitMs;
  }
  const responses = answers.map(({ response }) => response);
  const masters = answers.map((answer): MasterView => {
    const { name, client, response } = answer;
    const failed = response instanceof Error;
    return {
      name,
      address: client.address,
      role: roleOf(answer),
      isSlow: !failed && late.includes(name),
      term: failed ? undefined : response.term,
      appliedIndex: failed ? undefined : response.appliedIndex,
      stateHash: failed ? undefined : response.stateHash,
      hashIndex: failed ? undefined : response.hashIndex,
      error: failed ? response.code : undefined,
      commitIndex: failed ? undefined : response.commitIndex,
      version: failed ? undefined : response.version,
    };
  });
  // If two masters claim to be the leader, the one with the higher term is current.
  const leading = masters
    .map((master, index) => ({ master, index }))
    .filter(({ master }) => master.role === "leader")
    .sort((a, b) => b.master.term! - a.master.term!)[0];
  const answered = responses.find((response) => !(response instanceof Error));
  if (answered === undefined) responses.forEach(throwIfRefused);
  const asked = leading && answers[leading.index]!.client;
  const ask = <Q, S>(method: Method<Q, S>, request: Q) =>
    asked?.call(method, request, { deadlineMs: limitMs }).catch(() => undefined);
  const [workers, underReplicated] = await Promise.all([
    ask(masterApi.workers, { consistency: "stale" }),
    ask(masterApi.underReplicatedPaths, { limit: 0 }),
  ]);
  return {
    clusterName: config.clusterName,
    clusterId: answered instanceof Error ? undefined : answered?.clusterId,
    leader: leading?.master.name,
    inodes: answered instanceof Error ? undefined : answered?.inodes,
    masters,
    elections: firstSightings(
      responses.flatMap((each) => (each instanceof Error ? [] : (each.elections ?? []))),
    ),
    workers: workers?.workers ?? [],
    underReplicatedPaths: underReplicated?.count,
  };
}

/**
 * Throws if a master has refused this client's credential or build. Either would otherwise be
 * reported as a cluster outage.
 */
function throwIfRefused(response: unknown): void {
  if (hasCode(response, "Unauthenticated") || isVersionMismatch(response)) throw response;
}

/**
 * Merges the masters' election reports, keeping the earliest one for each term. It is the most
 * accurate, since a master that was down learns of the election only after it restarts.
 */
function firstSightings(reports: Election[]): Election[] {
  reports.sort((a, b) => b.term - a.term || a.atMs - b.atMs);
  return reports.filter(({ term }, index) => term !== reports[index - 1]?.term);
}
