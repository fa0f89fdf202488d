/** Measures a cluster's resources from outside: through /proc, its disks, a backup and the bucket. */
import { existsSync, statSync } from "node:fs";
import { lstat, mkdir, readdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { paginateListObjectsV2 } from "@aws-sdk/client-s3";
import { temporaryPrefix } from "../../src/lib/reserved-names.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import type { RpcClient } from "../../src/rpc/tcp/client.ts";
import { eventually } from "../../test/support/eventually.ts";
import type { ControlledProcess } from "../../test/support/local-cluster.ts";
import { run } from "../cluster/command.ts";
import { hostIn } from "../cluster/surroundings.ts";
import type { World } from "../world.ts";
import type { Measure, Sample } from "./growth.ts";

export const mebibyte = 2 ** 20;

/** Makes every Node process that starts from now on report its live heap below `directory`. */
export async function probeHeaps(directory: string): Promise<void> {
  const { env } = process;
  await mkdir((env["SOAK_HEAP_DIRECTORY"] = join(directory, "heaps")));
  const probe = new URL("heap-probe.js", import.meta.url).href;
  env["NODE_OPTIONS"] = `${env["NODE_OPTIONS"] ?? ""} --expose-gc --import ${probe}`;
}

/** Has the probed processes report their live heap now, and waits for those that still run. */
export async function refreshHeaps(directory: string): Promise<void> {
  const heaps = join(directory, "heaps");
  await writeFile(join(heaps, "request"), String(Date.now()));
  const askedMs = (await lstat(join(heaps, "request"))).mtimeMs;
  const isAwaited = (name: string) =>
    existsSync(`/proc/${name}`) && statSync(join(heaps, name)).mtimeMs < askedMs;
  await eventually("live heaps", async () => !(await readdir(heaps)).some(isAwaited), 120_000);
}

/** Omits the values that cannot be read, as during a fault. The verdict notices long gaps. */
export async function takeSamples(
  world: World,
  mounts: readonly ControlledProcess[],
  atMs: number,
): Promise<Sample[]> {
  const { masters, workers, directory } = world.cluster;
  const pending: Promise<Sample[]>[] = [];
  const add = (measure: Measure, subject: string, reading: Promise<number>, pid?: number) =>
    pending.push(reading.then((value) => [{ atMs, measure, subject, value, pid }]).catch(() => []));
  const addProcess = (subject: string, pid: number | undefined) => {
    if (pid === undefined) return;
    const heap = numberIn(join(directory, "heaps", String(pid)), /(\d+)/, mebibyte);
    const resident = numberIn(`/proc/${pid}/status`, /VmRSS:\s*(\d+)/, 1024);
    const descriptors = readdir(`/proc/${pid}/fd`).then(({ length }) => length);
    add("Live heap and buffers (MiB)", subject, heap, pid);
    add("Resident memory (MiB)", subject, resident, pid);
    add("Open descriptors", subject, descriptors, pid);
  };
  for (const { name, pid } of masters) {
    addProcess(name, pid);
    add("Metastore and journal on disk (MiB)", name, diskMebibytes(join(directory, name)));
  }
  for (const { name, pid, natsServer } of workers) {
    addProcess(name, pid);
    addProcess(`${name} NATS`, natsServer?.pid);
    add("Tiers and scratch space (MiB)", name, diskMebibytes(join(directory, name)));
  }
  for (const [i, { pid, servers }] of mounts.entries()) {
    addProcess(`mount-${i + 1}`, servers[0]?.pid);
    addProcess(`supervisor-${i + 1}`, pid);
  }
  addProcess("gateway", world.gateways[0]?.pid);
  const hidden = hiddenKeys(world).then(({ length }) => length);
  add("Hidden UFS objects", "bucket", hidden);
  return (await Promise.all(pending)).flat();
}

/** Measures the replicated state on the first master that responds. It takes seconds of CPU time. */
export async function sampleRows(world: World, atMs: number): Promise<Sample[]> {
  for (const master of world.masters.each) {
    const value = await backupKibibytes(master).catch(() => undefined);
    if (value !== undefined)
      return [{ atMs, measure: "Metastore rows (KiB)", subject: "masters", value }];
  }
  return [];
}

/** Lists Weir's own objects anywhere in the bucket. */
export async function hiddenKeys({ bucket }: World): Promise<string[]> {
  const keys: string[] = [];
  const pages = paginateListObjectsV2({ client: bucket!.direct }, { Bucket: bucket!.name });
  for await (const { Contents = [] } of pages) keys.push(...Contents.map(({ Key }) => Key!));
  return keys.filter((key) => key.includes(temporaryPrefix));
}

/** Returns the number of evictions since a worker's start. Only its own host may ask. */
export async function evictionsOf(world: World, worker: ControlledProcess): Promise<number> {
  const url = `${String((await worker.ready())["metricsUrl"])}/metrics`;
  const script = "fetch(process.argv[1]).then((response) => response.text()).then(console.log)";
  const { command } = hostIn(world, worker.name);
  const metrics = await run([...command, process.execPath, "-e", script, url]);
  return Number(/^weir_worker_evictions_total\S* (\d+)/m.exec(metrics)?.[1] ?? 0);
}

async function numberIn(path: string, pattern: RegExp, unit: number): Promise<number> {
  return Number(pattern.exec(await readFile(path, "latin1"))![1]) / unit;
}

/** A backup has exactly the live rows, whereas LevelDB's files are mostly garbage. */
async function backupKibibytes(master: RpcClient): Promise<number> {
  let size = 0;
  for await (const item of master.stream(
    masterApi.backup,
    {},
    { signal: AbortSignal.timeout(30_000) },
  ))
    if (item.kind === "rows") size += item.chunk.length;
  return size / 1024;
}

/** Like du(1), which fails if a file disappears meanwhile. Skips the audit log, which is rotated. */
async function diskMebibytes(path: string): Promise<number> {
  const status = await lstat(path);
  let total = (status.blocks * 512) / mebibyte;
  for (const name of status.isDirectory() ? await readdir(path) : [])
    if (name !== "audit") total += await diskMebibytes(join(path, name)).catch(() => 0);
  return total;
}
