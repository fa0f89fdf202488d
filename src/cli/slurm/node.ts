/**
 * The task that srun starts on each node. It reads one `NodeOrder` line from standard input, joins the
 * cluster, prints "ready" or "failed", and serves until the input ends.
 */
import { once } from "node:events";
import { mkdirSync, rmSync } from "node:fs";
import { hostname } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { Readable } from "node:stream";
import type { Access } from "../../lib/config/access.ts";
import type { Config } from "../../lib/config/config.ts";
import { readConfig } from "../../lib/config/find-config.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { makePrivateDirectory, replaceFile } from "../../lib/os/private-files.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { connectAs } from "../host/agent.ts";
import { hostLayoutOf } from "../host/layout.ts";
import { tokenVariable } from "../host/supervisor.ts";
import { removeIfEmpty } from "../start/leftovers.ts";
import { removeTree } from "../start/remove-tree.ts";
import { type Cli, type JobHost, startJobHost } from "./host.ts";

/** It has secrets, which `ps` would show in arguments, and which programs would inherit in variables. */
export interface NodeOrder {
  readonly directory: string;
  readonly masterAddress: string;
  readonly joinToken: string;
  readonly hasMount: boolean;
  /** The file from `weir cert issue client`, still without a gateway. */
  readonly clientConfig: { readonly access: Access };
}

/** `weir slurm run` has already waited for write-back as long as it could. */
const workerStopTimeout = "1s";

/** Returns the paths in a job's directory, which has the same name on all nodes. */
export function jobLayoutOf(directory: string) {
  return {
    master: hostLayoutOf(join(directory, "master")),
    node: hostLayoutOf(join(directory, "node")),
    mountPoint: join(directory, "mnt"),
    scratch: join(directory, "node/tmp"),
    clientConfig: join(directory, "weir.yaml"),
  };
}

/** Removes one host's state, and the job's directory once nothing else is left in it. */
export function removeHost(directory: string, host: "master" | "node"): void {
  const layout = jobLayoutOf(directory);
  for (const tree of [layout[host].memory, layout[host].home]) removeTree(tree);
  rmSync(layout.clientConfig, { force: true });
  removeIfEmpty(layout.mountPoint, directory);
}

export async function runNode(cli: Cli): Promise<void> {
  const { context } = cli;
  const input = createInterface({ input: Readable.from(context.stdin) });
  const closed = new AbortController();
  input.once("close", () => closed.abort());
  const ended = closed.signal;
  // `weir slurm run` decides when to stop, also if the job is cancelled.
  context.interruption();
  const [line] = (await once(input, "line", { signal: ended })) as [string];
  const order = JSON.parse(line) as NodeOrder;
  const { node, clientConfig } = jobLayoutOf(order.directory);

  const host = await joinCluster(cli, order, ended).catch((cause: unknown) => {
    context.stdout.write("failed\n");
    const { code, message } = toWeirError(cause, "Cannot join");
    throw new WeirError(code, `${hostname()}: ${message}`, { cause });
  });
  const config = readConfig(context, node.config);
  const urlOf = (port: number) => {
    const { host: address } = config.gateway;
    const scheme = address === "127.0.0.1" ? "http" : "https";
    return `${scheme}://${address.includes(":") ? `[${address}]` : address}:${port}`;
  };
  const { port, s3Port } = config.gateway;
  const own = { endpoints: [urlOf(port)], s3Endpoint: urlOf(s3Port) };
  const access = { ...order.clientConfig.access, ...own };
  replaceFile(clientConfig, JSON.stringify({ ...order.clientConfig, access }));
  context.stdout.write("ready\n");

  if (!ended.aborted) await once(ended, "abort");
  await host.stop();
  if (await isAllPersisted(config)) removeHost(order.directory, "node");
}

async function joinCluster(cli: Cli, order: NodeOrder, signal: AbortSignal): Promise<JobHost> {
  const { node, mountPoint, scratch } = jobLayoutOf(order.directory);
  makePrivateDirectory(order.directory);
  try {
    for (const each of [node.home, scratch]) mkdirSync(each, 0o700);
  } catch (cause) {
    const { message } = toWeirError(cause, `Cannot create "${node.home}"`);
    const hint = "Hint: pass a directory on each node's own disk as --scratch";
    throw new WeirError("InvalidArgument", `${message}. ${hint}`, { cause });
  }
  const environment = { ...cli.context.environment, [tokenVariable]: order.joinToken };
  const args = [
    ...["join", order.masterAddress, "--dir", node.home],
    ...["--name", `node-${cli.context.environment["SLURM_NODEID"] ?? "0"}`],
    ...["--roles", order.hasMount ? "worker,gateway,mount" : "worker,gateway"],
    ...(order.hasMount ? ["--mount", mountPoint] : []),
    ...["--set", `worker.shutdownTimeoutMs=${workerStopTimeout}`],
  ];
  try {
    return await startJobHost({ ...cli, context: { ...cli.context, environment } }, args, signal);
  } catch (error) {
    // The command has not run, so there is no data.
    removeHost(order.directory, "node");
    throw error;
  }
}

async function isAllPersisted(config: Config): Promise<boolean> {
  const masters = connectAs(config, "worker");
  const limits = { deadlineMs: 10_000, idempotent: true };
  try {
    const dirty = await masters.call(masterApi.dirtyFiles, { worker: undefined }, limits);
    const queue = await masters.call(masterApi.flushProgress, { lastOp: undefined }, limits);
    return dirty.unpersisted.files + queue.operations === 0;
  } catch {
    return false;
  } finally {
    masters.close();
  }
}
