/**
 * Starts a cluster under scripts/in-namespaces.sh, has all its hosts load a cold model at once, and
 * prints a `HostLoad` for each command. Each host has a worker, a FUSE mount and a slow link.
 */
import { execFile } from "node:child_process";
import { readFile } from "node:fs/promises";
import { availableParallelism } from "node:os";
import { dirname, join } from "node:path";
import { promisify } from "node:util";
import { bridgeAddress, Network } from "../../jepsen-like/cluster/network.ts";
import { WeirClient } from "../../src/client/client.ts";
import { silentLogger as logger } from "../../src/lib/logger.ts";
import { settledCounts } from "../../test/support/read-costs/pass.ts";
import { startMountedHosts } from "../../test/support/scale-out/mounted-hosts.ts";
import { keyOf, SyntheticBucket } from "../../test/support/servers/synthetic-bucket.ts";
import { bytesPerSecond, latencyMs } from "../node/slow-store.ts";
import { busyMs } from "../process-figures.ts";
import { cpuTimes, totalSeconds, usedSince } from "../throughput/cpu-times.ts";

export interface HostLoadRequest {
  readonly hosts: number;
  readonly linkBytesPerSecond: number;
  /** The model has `shards` copies of this file. */
  readonly shardPath: string;
  readonly shards: number;
  /** Each gets the model's directory as its last argument. */
  readonly commands: readonly (readonly string[])[];
}

export interface HostLoad {
  /** The output of each host's command. */
  readonly outputs: readonly string[];
  /** The bytes from the origin, and the most that a host has sent or received, per byte of the model. */
  readonly fetched: number;
  readonly sent: number;
  readonly received: number;
  /** How busy the machine's CPUs were, and the CPU seconds of each kind of server. */
  readonly cpuShare: number;
  readonly cpuSeconds: Readonly<Record<string, number>>;
}

/** /run is a tmpfs that ends with the namespaces, as do all processes. */
const directory = "/run/weir-hosts";

const request = JSON.parse(process.argv[2]!) as HostLoadRequest;
const content = await readFile(request.shardPath);
const { shards: files, commands } = request;
const set = { files, perDirectory: files, fileBytes: content.length, content };
const model = { ...set, suffix: ".safetensors" };
const modelBytes = files * content.length;
const names = Array.from({ length: request.hosts }, (_, i) => `worker-${i + 1}`);

const network = await Network.create(["master-1", ...names]);
const bucket = await SyntheticBucket.start({ host: bridgeAddress, latencyMs, bytesPerSecond });
const quotaBytes = { MEM: 2 * modelBytes, SSD: 2 * modelBytes };
const options = { directory, quotaBytes };
const { cluster, mounts, entries } = await startMountedHosts(network, names, options);
const kinds = new Map([
  ...cluster.workers.map(({ pid }) => [pid!, "workers"] as const),
  ...mounts.map(({ pid }) => [pid!, "mounts"] as const),
]);
const admin = await WeirClient.connect({ config: cluster.config, logger, name: "bench" });
for (const name of names) await network.limit(name, request.linkBytesPerSecond);
for (const command of commands) process.stdout.write(`${JSON.stringify(await load(command))}\n`);
process.exit(0);

async function load(command: readonly string[]): Promise<HostLoad> {
  const name = bucket.add(model);
  await admin.mounts.add(`/${name}`, `s3://${name}`, {
    immutable: true,
    options: bucket.mountOptions,
  });
  const path = join(cluster.config.fuse.mountPoint, name, dirname(keyOf(model, 0)));
  const onAll = (words: readonly string[]) =>
    Promise.all(
      entries.map(async (entry) => {
        const args = [...entry, ...words, path];
        return (await promisify(execFile)("nsenter", args)).stdout;
      }),
    );
  // Waits for the index.
  await onAll(["ls"]);
  const mark = async () => ({
    traffic: await network.traffic(),
    atMs: performance.now(),
    busyMs: await busyMs(),
    cpu: (await cpuTimes(kinds)).processes,
  });
  const before = await mark();
  const outputs = await onAll(command);
  const after = await mark();
  const most = (way: "sent" | "received") =>
    Math.max(...names.map((each) => after.traffic[each]![way] - before.traffic[each]![way]));
  const { bytes } = await settledCounts(bucket);
  await admin.mounts.remove(`/${name}`);
  return {
    outputs,
    fetched: bytes / modelBytes,
    sent: most("sent") / modelBytes,
    received: most("received") / modelBytes,
    cpuShare: (after.busyMs - before.busyMs) / (after.atMs - before.atMs) / availableParallelism(),
    cpuSeconds: Object.fromEntries(
      Map.groupBy(usedSince(before.cpu, after.cpu), ({ owner }) => owner)
        .entries()
        .map(([kind, times]) => [kind, totalSeconds(times)]),
    ),
  };
}
