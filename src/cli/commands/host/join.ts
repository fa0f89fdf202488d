/** `weir cluster create` and `weir join`: set up this host, and start its processes. */
import { once } from "node:events";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import type { Command } from "commander";
import { listHosts } from "../../../client/admin/hosts.ts";
import { WeirError } from "../../../lib/errors.ts";
import { lockHolder, takeLock } from "../../../lib/os/pid-lock.ts";
import { policies } from "../../../lib/retry/policies.ts";
import { pollUntil } from "../../../lib/retry/retry.ts";
import { type CliContext, examplesText, outputOf } from "../../context.ts";
import { printResult } from "../../format/output.ts";
import { connectAs } from "../../host/agent.ts";
import { type CreateOptions, prepareFirstHost } from "../../host/create.ts";
import { parseEndpoints } from "../../host/discovery.ts";
import { HostFiles } from "../../host/files.ts";
import { type JoinOptions, prepareJoiningHost } from "../../host/join.ts";
import { chooseLayout, readRecord, requireRecord } from "../../host/layout.ts";
import { type HostOptions, parseRoles, withHostOptions } from "../../host/options.ts";
import { readLocalSettings } from "../../host/settings.ts";
import { startHost } from "../../host/start.ts";
import { Daemon, Foreground, type Runner, tokenVariable } from "../../host/supervisor.ts";
import { Systemd } from "../../host/systemd.ts";
import { collectPairs } from "../mounts/ufs-options.ts";
import { createJoinToken } from "./join-token.ts";

export function registerCreate(cluster: Command, context: CliContext): void {
  const command = cluster
    .command("create")
    .description("Create a cluster on this host, and print the commands with which others join")
    .requiredOption(
      "--root <uri>",
      'Storage for "/": a directory that all workers share, or a bucket',
    )
    .option(
      "--root-option <key=value>",
      "An option of the root, as for weir fs mount; a value can be @env:NAME or @file:PATH",
      collectPairs,
    )
    .option("--cluster-name <name>", "Name of the cluster", "weir")
    .option("--settings <file>", "Settings for all hosts, in the format of weir.yaml")
    .option("--roles <roles>", "Roles besides master: worker, gateway, mount", parseRoles)
    .option("--force", "Create it even if another cluster's hosts expect a master here");
  withHostOptions(command)
    .addHelpText(
      "after",
      examplesText(cluster, [
        "create --root /shared/weir --systemd",
        "create --root s3://bucket/weir --roles worker,mount --dir ~/weir --ports auto",
      ]),
    )
    .action((options: CreateOptions) =>
      setUpHost(context, options, {
        prepare: (files) => prepareFirstHost(context, files, options),
        conclude: invite,
      }),
    );
}

export function registerJoin(program: Command, context: CliContext): void {
  const command = program
    .command("join")
    .description("Join this host to a cluster, and start its processes; safe to repeat")
    .argument("<masters>", "Addresses of masters: HOST[:PORT][,HOST[:PORT]…]")
    .option(
      "--roles <roles>",
      "Roles to add: master, worker, gateway, mount, admin; required at first",
      parseRoles,
    )
    .option(
      "--token <token>",
      `Join token, which other users see in ps (default: $${tokenVariable})`,
    )
    .option("--token-file <file>", "File that holds the join token");
  withHostOptions(command)
    .addHelpText(
      "after",
      examplesText(program, [
        "join 10.0.0.1 --token-file token --roles worker,mount --systemd",
        "join 10.0.0.1:19998 --roles worker --dir ~/weir --ports auto --set worker.zone=a",
      ]),
    )
    .action((masters: string, given: Omit<JoinOptions, "endpoints">) => {
      // This replaces the command line that ps shows.
      if (given.token !== undefined) process.title = "weir join";
      const options = { ...given, endpoints: parseEndpoints(masters) };
      return setUpHost(context, options, {
        prepare: (files, signal) => prepareJoiningHost(context, files, options, signal),
      });
    });
}

interface Steps {
  /** Writes the host's files. */
  readonly prepare: (files: HostFiles, signal: AbortSignal) => Promise<void>;
  /** Runs once the host serves, and adds to the output. */
  readonly conclude?: (files: HostFiles, signal: AbortSignal) => Promise<Conclusion>;
}

interface Conclusion {
  readonly fields: object;
  readonly lines: readonly string[];
}

/** Returns the runner of a host's background processes. */
export function runnerOf(files: HostFiles): Runner {
  return requireRecord(files.layout).usesSystemd ? new Systemd(files) : new Daemon(files);
}

/** Prepares and starts this host. With `--foreground`, it returns only once the host has stopped. */
export async function setUpHost(
  context: CliContext,
  options: HostOptions,
  { prepare, conclude }: Steps,
): Promise<void> {
  const layout = chooseLayout(context, options.dir);
  const files = new HostFiles(layout);
  const signal = context.interruption();
  const onEvent = (line: string) => void context.stderr.write(`${line}\n`);
  const busy = (reason: string) =>
    new WeirError("Busy", `Cannot start "${layout.home}": ${reason}`);
  files.makeDirectories();
  const lockPath = join(layout.run, "setup.lock");
  if (lockHolder(lockPath) !== undefined) throw busy("another command is setting it up");
  const lock = takeLock(lockPath);
  let foreground: Foreground | undefined;
  try {
    try {
      const ownOptions = () => [{ ...readRecord(layout), pins: [] }, readLocalSettings(layout)];
      const before = ownOptions();
      await prepare(files, signal);
      files.saveConfig();
      const background = runnerOf(files);
      if (options.foreground && background instanceof Systemd) throw busy("systemd runs it");
      if (background.isRunning()) {
        if (options.foreground) throw busy("it is running. Hint: first run weir host stop");
        if (!isDeepStrictEqual(before, ownOptions())) await background.stop();
      }
      if (options.foreground) foreground = new Foreground(files, onEvent);
      await startHost({ files, runner: foreground ?? background, signal, onEvent });
    } finally {
      lock.release();
    }
    report(context, options, files, await conclude?.(files, signal));
    if (foreground !== undefined && !signal.aborted) await once(signal, "abort");
  } finally {
    const failures = (await foreground?.stop()) ?? [];
    failures.forEach(onEvent);
    if (failures.length > 0) context.setExitCode(1);
  }
}

function report(
  context: CliContext,
  options: HostOptions,
  { layout }: HostFiles,
  conclusion: Conclusion | undefined,
): void {
  const { clusterName, clusterId, name, address, roles, mountPoint } = requireRecord(layout);
  const mount = roles.includes("mount") ? mountPoint : undefined;
  const host = { clusterName, clusterId, name, host: address, roles, mountPoint: mount };
  const result = { ...host, config: layout.config, ...conclusion?.fields };
  const lines = [
    `Host "${name}" (${address}) is up in cluster "${clusterName}" as ${roles.join(", ")}`,
    ...(mount === undefined ? [] : [`Mounted at ${mount}`]),
    ...(layout.isSystem ? [] : [`For weir commands, set WEIR_CONFIG=${layout.config}`]),
    ...(conclusion?.lines ?? []),
  ];
  if (!options.foreground || !options.json) {
    printResult(outputOf(context, options), result, () => lines.join("\n"));
  }
  if (options.foreground) context.stdout.write(`READY ${JSON.stringify(result)}\n`);
}

/** Creates the first tokens, unless the command is repeated in a cluster that others have joined. */
async function invite(files: HostFiles, signal: AbortSignal): Promise<Conclusion> {
  const { config, layout } = files;
  const noTokens = { fields: {}, lines: ["To add a host, run weir join-token create"] };
  // After an outage, the other masters may still be down.
  if (config.masters.length > 1) return noTokens;
  const connection = connectAs(config, "admin");
  try {
    // The agent records this host. Until then, another could take its name.
    const count = async () => (await listHosts(connection)).hosts.length;
    await pollUntil(policies.poll, { signal, timeoutMs: 30_000 }, async () => (await count()) > 0);
    if ((await count()) > 1) return noTokens;
    const master = await createJoinToken(connection, ["master"]);
    const worker = await createJoinToken(connection, ["worker", "gateway", "mount"]);
    const end = requireRecord(layout).usesSystemd ? " --systemd" : "";
    return {
      fields: { address: master.address, masterToken: master.token, workerToken: worker.token },
      lines: [
        `\nTo add a master, run this on its host within ${master.lifetime}. The token gives full control.`,
        `  ${master.command}${end}`,
        `\nTo add a worker with a mount, run this within ${worker.lifetime}. The token also allows --roles gateway.`,
        `  ${worker.command.replace(/,gateway/, "")}${end}`,
      ],
    };
  } finally {
    connection.close();
  }
}
