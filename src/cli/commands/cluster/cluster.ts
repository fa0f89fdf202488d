/** `weir cluster`: initializes a cluster, and shows and changes the membership of its masters. */
import type { Command } from "commander";
import type { Config } from "../../../lib/config/config.ts";
import { hasCode, toWeirError, WeirError } from "../../../lib/errors.ts";
import { durationText, spanText } from "../../../lib/units.ts";
import { policies } from "../../../lib/retry/policies.ts";
import { Retry } from "../../../lib/retry/retry.ts";
import type { ClusterMember } from "../../../rpc/protocol/master/cluster.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../../rpc/leader-discovery/master-connection.ts";
import { attempt } from "../../attempt.ts";
import { initializeCluster, initializeOnce } from "../../../client/procedures/initialize.ts";
import { statusOf } from "../../../client/monitoring/cluster-view.ts";
import {
  type CliContext,
  type CommonOptions,
  configOf,
  commandsBelow,
  addGroup,
  outputOf,
  withClient,
} from "../../context.ts";
import { printResult, sheet, table } from "../../format/output.ts";
import { integerUpTo, parseDuration } from "../../format/units.ts";
import { type Progress, withProgress } from "../../progress/progress.ts";
import { registerConfigure } from "../host/configure.ts";
import { registerCreate } from "../host/join.ts";
import { registerUpgrade } from "./upgrade.ts";
import { withLeader } from "./leader.ts";

/** Timeout for committing a membership change. */
const changeTimeoutMs = 60_000;
/** How long `--wait` waits for a new member to catch up. */
const catchUpMs = 3_600_000;
const initTimeoutMs = 120_000;
const catchingUp = { label: "Catching up", unit: "entries" };
const readOptions = { deadlineMs: 10_000, idempotent: true };
const parsePort = integerUpTo(65_535, "port");

interface AddressOptions extends CommonOptions {
  readonly host?: string;
  readonly raftPort?: number;
  readonly rpcPort?: number;
}

interface AddOptions extends AddressOptions {
  readonly learner?: true;
  readonly wait?: true;
}

/** A member and its progress. Fields are undefined if the member does not respond. */
interface MemberView extends ClusterMember {
  /** The number of log entries by which this member trails the leader. */
  readonly lag: number | undefined;
  readonly version: string | undefined;
}

export function registerCluster(program: Command, context: CliContext): void {
  const cluster = addGroup(
    program,
    "cluster",
    "Initialize the cluster, manage its masters, check their clock, and finalize upgrades",
    ["init", "members", "add master-4 --host 10.0.0.4 --wait"],
  );
  registerCreate(cluster, context);
  const command = commandsBelow(cluster);
  registerConfigure(command, context);
  const withAddress = (subcommand: Command) =>
    subcommand
      .option("--host <host>", "Host of the master (default: from the configuration)")
      .option("--raft-port <port>", "Port on which it serves other masters", parsePort)
      .option("--rpc-port <port>", "Port on which it serves clients", parsePort);

  command("init", "Create a new cluster from its running, empty masters; needed only once", [
    "init",
    "init --timeout 10min",
  ])
    .option(
      "--timeout <duration>",
      "How long to wait for all masters to start (default: 2min)",
      parseDuration,
    )
    .option(
      "--record <file>",
      "For scripts that run at every start: initialize only if this file is missing, then create it",
    )
    .action(async (options: CommonOptions & { timeout?: number; record?: string }) => {
      const config = configOf(context, options);
      const waiting = {
        timeoutMs: options.timeout ?? initTimeoutMs,
        onWait: (reason: string) => context.stderr.write(`Waiting for ${reason}\n`),
      };
      const result = await (options.record === undefined
        ? initializeCluster(config, waiting)
        : initializeOnce(config, options.record, waiting));
      printResult(outputOf(context, options), result, ({ clusterId, isNew }) =>
        isNew
          ? `Initialized the cluster "${config.clusterName}". Its id is ${clusterId}`
          : `Nothing was changed: the cluster "${config.clusterName}" is already initialized. Its id is ${clusterId}`,
      );
    });

  command("members", "List the masters with their roles and replication lag", [
    "members",
    "members --json | jq '.members[].name'",
  ]).action((options: CommonOptions) =>
    withLeader(context, options, async (connection, output) => {
      const found = await membersOf(connection);
      printResult(output, found, () => membersText(found.members));
    }),
  );

  withAddress(
    command(
      "add <name>",
      "Add a running master with an empty data directory; it votes once it has caught up",
      [
        "add master-4 --host 10.0.0.4",
        "add master-4 --host 10.0.0.4 --wait",
        "add spare --learner",
      ],
    ),
  )
    .option("--learner", "Add the master as a non-voting learner, to be promoted later")
    .option("--wait", "Wait until the master is a voter (with --learner: until it has caught up)")
    .action((name: string, options: AddOptions) => join(context, "add", name, options));

  command("remove <name>", "Remove a master from the cluster, even if it is down", [
    "remove master-3",
  ]).action((name: string, options: CommonOptions) =>
    withLeader(context, options, async (connection, output) => {
      await attempt(["remove", name], () => change(connection, masterApi.removeMember, { name }));
      printResult(
        output,
        { name },
        () =>
          `Removed "${name}" from the cluster.\n` +
          "Stop its process, remove it from all configuration files, and delete its data directory.",
      );
    }),
  );

  command("promote <name>", "Promote an up-to-date learner to voter", ["promote spare"]).action(
    (name: string, options: CommonOptions) =>
      withLeader(context, options, async (connection, output) => {
        await attempt(["promote", name], () =>
          change(connection, masterApi.promoteMember, { name }),
        );
        printResult(output, { name }, () => `Promoted "${name}": it is a voter now`);
      }),
  );

  withAddress(
    command(
      "replace <name>",
      "Replace a master that lost its data with an empty master of the same name",
      ["replace master-3", "replace master-3 --host 10.0.0.9 --wait"],
    ),
  )
    .option("--wait", "Wait until the new master is a voter")
    .action((name: string, options: AddOptions) => join(context, "replace", name, options));

  command("transfer [name]", "Transfer leadership (default: to the most up-to-date master)", [
    "transfer",
    "transfer master-2",
  ]).action((name: string | undefined, options: CommonOptions) =>
    withLeader(context, options, async (connection, output) => {
      const start = performance.now();
      const { from } = await change(connection, masterApi.transferLeadership, { to: name });
      const { members } = await connection.call(masterApi.clusterMembers, {}, readOptions);
      const to = members.find((member) => member.isLeader)?.name ?? from;
      const tookMs = performance.now() - start;
      printResult(
        output,
        { from, to, tookMs: Math.round(tookMs) },
        () => `"${to}" is now the leader, replacing "${from}" (took ${durationText(tookMs)})`,
      );
    }),
  );

  registerUpgrade(cluster, context);

  command("clock", "Show whether TTL deletion is suspended after a clock jump or a long downtime", [
    "clock",
    "clock --accept",
  ])
    .option("--accept", "Confirm that the leader's clock is correct, and resume TTL deletion")
    .action((options: CommonOptions & { accept?: true }) =>
      withClient(context, options, async (client, output) => {
        if (options.accept === true) await client.policies.acceptClock();
        printResult(output, await client.policies.clock(), ({ trusted, driftMs, toleranceMs }) =>
          sheet([
            ["trusted", trusted ? "yes" : "no: TTL deletion is suspended"],
            ["drift", durationText(Math.abs(driftMs))],
            ["tolerance", spanText(toleranceMs)],
          ]),
        );
      }),
    );
}

/** Makes a running master a member, either an additional one or in place of its namesake. */
function join(
  context: CliContext,
  how: "add" | "replace",
  name: string,
  options: AddOptions,
): Promise<void> {
  return withLeader(context, options, async (connection, output) => {
    const address = addressOf(configOf(context, options), name, options);
    const promote = options.learner !== true;
    const { nodeId } = await attempt([how, name], () =>
      (how === "add"
        ? change(connection, masterApi.addMember, { name, ...address, promote })
        : change(connection, masterApi.replaceMember, { name, ...address })
      ).catch(withStartHint(name, address)),
    );
    if (options.wait === true) {
      await withProgress(context, options, catchingUp, (progress) =>
        waitFor(connection, name, promote, progress),
      );
    }
    printResult(output, { name, nodeId, ...address, promote }, () =>
      addedText(name, promote, options.wait === true),
    );
  });
}

/**
 * Sends a membership or leadership change to the leader. If the call fails after the change may
 * have been applied, it is not retried; the error asks the user to check the members.
 */
async function change<Q, S>(
  connection: MasterConnection,
  method: Parameters<typeof connection.call<Q, S>>[0],
  request: Q,
): Promise<S> {
  try {
    return await connection.call(method, request, {
      deadlineMs: changeTimeoutMs,
      idempotent: false,
    });
  } catch (thrown) {
    const error = toWeirError(thrown, "Cannot reach the leader");
    if (error.outcome !== "unknown") throw error;
    throw new WeirError(
      error.code,
      `${error.message}; the change may still have been applied: check weir cluster members`,
      { cause: error, outcome: "unknown" },
    );
  }
}

async function membersOf(connection: MasterConnection) {
  const found = await connection
    .call(masterApi.clusterMembers, {}, readOptions)
    .catch((thrown: unknown): never => {
      const { message } = toWeirError(thrown, "Cannot reach the leader");
      const what = `Cannot show the members: there is no leader (${message}); see weir status`;
      throw hasCode(thrown, "Unavailable", "DeadlineExceeded")
        ? new WeirError("Unavailable", what, { cause: thrown })
        : thrown;
    });
  const { clusterId, term, lastIndex } = found;
  const members = await Promise.all(
    found.members.map(async (member): Promise<MemberView> => {
      const { matchIndex } = member;
      const status = await statusOf({
        host: member.host,
        port: member.rpcPort,
        credentials: connection.credentials,
      });
      const lag = matchIndex === undefined ? undefined : Math.max(0, lastIndex - matchIndex);
      return { ...member, lag, version: status?.version };
    }),
  );
  return { clusterId, term, lastIndex, members };
}

function membersText(members: readonly MemberView[]): string {
  return table(
    ["MASTER", "ADDRESS", "ROLE", "ACTIVE", "MATCH", "LAG", "VERSION", "NODE"],
    members.map((member) => [
      member.name,
      `${member.host}:${member.rpcPort}`,
      roleOf(member),
      member.isActive === undefined ? "-" : member.isActive ? "yes" : "no",
      member.matchIndex ?? "-",
      member.lag ?? "-",
      member.version ?? "-",
      member.nodeId,
    ]),
  );
}

function roleOf({ role, isLeader, promote }: ClusterMember): string {
  if (isLeader) return "leader";
  return role === "learner" && promote ? "learner, joining" : role;
}

/** Waits until a new member is a voter or, without `promote`, has caught up. */
async function waitFor(
  connection: MasterConnection,
  name: string,
  promote: boolean,
  progress: Progress,
): Promise<void> {
  const retry = new Retry(policies.poll, { timeoutMs: catchUpMs });
  do {
    const { members, lastIndex } = await membersOf(connection);
    const member = members.find((each) => each.name === name && each.role !== "outgoing");
    if (member === undefined) {
      throw new WeirError("NotFound", `Stopped waiting for "${name}": it was removed meanwhile`);
    }
    if (promote ? member.role === "voter" : member.isActive === true && member.lag === 0) return;
    // A member without entries gets a snapshot. After a restore, its lag would be in the billions.
    if (member.lag !== undefined && member.lag < lastIndex) progress.remaining(member.lag);
  } while (await retry.again());
  throw new WeirError("DeadlineExceeded", `Timed out waiting for "${name}" to catch up`);
}

/** Returns a master's address. Flags override the configuration. */
function addressOf(
  config: Config,
  name: string,
  flags: AddressOptions,
): { host: string; raftPort: number; rpcPort: number } {
  const listed = config.masters.find((master) => master.name === name);
  const host = flags.host ?? listed?.host;
  if (host === undefined) {
    throw new WeirError(
      "InvalidArgument",
      `Cannot find the address of "${name}": it is not in the configuration; use --host HOST`,
    );
  }
  return {
    host,
    raftPort: flags.raftPort ?? listed?.raftPort ?? 19200,
    rpcPort: flags.rpcPort ?? listed?.rpcPort ?? 19998,
  };
}

/** Returns a rejection handler that adds start-up instructions if the new master is unreachable. */
function withStartHint(name: string, { host, raftPort }: { host: string; raftPort: number }) {
  return (thrown: unknown): never => {
    if (!hasCode(thrown, "Unavailable") || thrown.outcome === "unknown") throw thrown;
    throw new WeirError(
      "Unavailable",
      `${thrown.message}. Start it first, with an empty data directory and a configuration that ` +
        `lists the current masters and this one at ${host}:${raftPort}: weir master --name ${name}`,
      { cause: thrown },
    );
  };
}

function addedText(name: string, promote: boolean, isDone: boolean): string {
  const what = isDone
    ? promote
      ? "it has caught up and votes"
      : "it has caught up; weir cluster promote makes it a voter"
    : promote
      ? "it becomes a voter once it has caught up (see weir cluster members)"
      : "it is a learner; weir cluster promote makes it a voter";
  return `Added "${name}": ${what}.\nAdd it to "masters" in every configuration file, then restart the workers.`;
}
