/** The loads and faults of a cycle. They run at the same time, and each removes its own files. */
import assert from "node:assert/strict";
import { randomInt } from "node:crypto";
import { readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { WritebackOperation } from "../../../src/api/schemas/writeback.ts";
import { sleep } from "../../../src/lib/clock.ts";
import { slowDown } from "../../../test/support/servers/s3-tap.ts";
import { mebibyte } from "../samples.ts";
import { arrivalTimes } from "./checkers.ts";
import type { Cycle } from "./cycle.ts";
import { nowMs } from "./store.ts";

export const quotaBytes = { MEM: 8 * mebibyte, SSD: 56 * mebibyte };
export const smallDiskBytes = 8 * mebibyte;
export const objectBytes = 2 * mebibyte;
/** The number of objects in each directory of `/data`. `large` exceeds both workers' tiers. */
export const dataSets = { small: 3, large: 72, cold: 12 };
const shardBytes = 132_001;

export const phases = { backlog, turns, refusal, disks, pins };
export type Phase = keyof typeof phases;

/** Writes faster than the store takes uploads. Saves, logs and tables join that queue. */
async function backlog(cycle: Cycle): Promise<void> {
  const { client, store, changes, counts } = cycle;
  const directory = `slow/${cycle.number}`;
  for (const name of ["shards", "live"])
    await client.mkdir(`/${directory}/${name}`, { parents: true });
  for (const name of ["in-place", "renamed", "redirected.log"])
    await client.writeFile(`/${directory}/live/${name}`, Buffer.from("0\n"));
  await untilWrittenBack(cycle, "/slow");

  const countShards = (all: readonly { key: string }[]) =>
    all.filter(({ key }) => key.includes("/shards/")).length;
  store.uploadMs = () => {
    const waiting = countShards(changes) - countShards(store.arrivals);
    counts.maxBacklog = Math.max(counts.maxBacklog, waiting);
    // The writers make about 9.5 files a second. If a busy machine slows them, so does the store.
    return waiting > 200 ? 120 : 300;
  };
  const asking = sleep(cycle.loadMs / 2).then(() => listWaits(cycle, "/slow", /\w/));
  await Promise.all([cycle.runPrograms("backlog", directory), asking]);
  counts.demandedBytes += changes.length * shardBytes;

  store.uploadMs = () => 0;
  const missing = async () => {
    const arrivalOf = arrivalTimes(store.arrivals);
    return changes.filter((change) => arrivalOf(change) === Infinity).map(({ key }) => key);
  };
  await cycle.persist(`/${directory}`, missing).end();
  await untilWrittenBack(cycle, "/slow");
  await client.remove(`/${directory}`, { recursive: true });
}

/** Has two mounts lock and append to the same files. */
async function turns(cycle: Cycle): Promise<void> {
  const { client, world } = cycle;
  const directory = `shared-${cycle.number}`;
  await client.mkdir(`/${directory}`);
  for (const name of ["flock", "fcntl", "append"])
    await client.writeFile(`/${directory}/${name}`, Buffer.alloc(0));
  await cycle.runPrograms("turns", directory);
  const missing = async () => {
    const stored = await readFile(
      join(world.cluster.directory, "root", directory, "append"),
      "utf8",
    );
    const written = cycle.turns.filter(({ kind }) => kind === "append").map((each) => each.client);
    const isComplete = stored.trimEnd().split("\n").sort().join() === written.sort().join();
    if (isComplete) return [];
    // The file is about to be removed.
    const copy = join(world.cluster.directory, `${directory}-append`);
    await writeFile(copy, stored);
    return [`${directory}/append: ${written.length} lines were written, and ${copy} was stored`];
  };
  await cycle.persist(`/${directory}`, missing).end();
  await client.remove(`/${directory}`, { recursive: true });
}

/** Has the store refuse uploads: for lack of rights in odd cycles, and as overloaded in even ones. */
async function refusal(cycle: Cycle): Promise<void> {
  const { client, store, counts } = cycle;
  const directory = `refusing/${cycle.number}`;
  await client.mkdir(`/${directory}`);
  await untilWrittenBack(cycle, "/refusing");
  const isDenied = cycle.number % 2 === 1;
  const cause = isDenied ? /denied/i : /slow ?down|throttl/i;
  const beganMs = nowMs();
  store.refusal = isDenied ? { status: 403, code: "AccessDenied" } : slowDown;
  const keys = Array.from({ length: 100 }, (_, i) => `${directory}/${i}`);
  for (const key of keys) await client.writeFile(`/${key}`, Buffer.from(key));
  await Promise.all([
    listWaits(cycle, "/refusing", cause),
    cycle.explain("status, on a refusing store", /\/refusing/, () => cycle.problems()),
    sleep(Math.max(0, beganMs + cycle.loadMs / 2 - nowMs())),
  ]);
  store.refusal = undefined;
  counts.refusedFiles = keys.length;
  counts.refusedSeconds = (nowMs() - beganMs) / 1000;

  // Nobody asks for these files, so Weir must resume by itself.
  await untilWrittenBack(cycle, "/refusing");
  const missing = keys.filter((key) => store.arrivals.every((each) => each.key !== key));
  cycle.outcomes.push({ subject: "write-back of /refusing", status: 0, output: "", missing });
  await client.remove(`/${directory}`, { recursive: true });
}

/** Fills the disk of a UFS and empties it by `rm`. Then fills a worker's disk for a while. */
async function disks(cycle: Cycle): Promise<void> {
  const { client, world } = cycle;
  const content = Buffer.alloc((smallDiskBytes * 5) / 8, cycle.number);
  await client.writeFile("/disk/old", content);
  await untilWrittenBack(cycle, "/disk");
  await client.writeFile("/disk/new", content);
  cycle.counts.demandedBytes += 2 * content.length;
  const persist = cycle.persist("/disk/new", async () => {
    const stored = await readFile(join(cycle.smallDisk, "new")).catch(() => undefined);
    return stored?.equals(content) === true ? [] : ["/disk/new"];
  });
  await Promise.all([
    listWaits(cycle, "/disk", /space/i),
    cycle.explain("status, on a full UFS", /space/i, () => cycle.problems()),
    cycle.explain("persist, on a full UFS", /space/i, async () => persist.output()),
  ]);
  await client.remove("/disk/old");

  const fillWorker = async () => {
    const free = await world.disks.get(`worker-${1 + (cycle.number % 2)}`)!.fill();
    await sleep(cycle.loadMs / 6);
    await free();
  };
  await Promise.all([persist.end(), fillWorker()]);
  await client.remove("/disk/new");
}

/** Reads more than the cache holds. Odd cycles also pin that much, and the pin stays while idle. */
async function pins(cycle: Cycle): Promise<void> {
  const { client, counts } = cycle;
  const isOversized = hasOversizedPin(cycle);
  await client.policies.set("/data/small", { pin: {} });
  if (isOversized) await client.policies.set("/data/large", { pin: {} });
  else await client.policies.clear("/data/large");
  counts.demandedBytes += (dataSets.small + (isOversized ? dataSets.large : 0)) * objectBytes;
  const set = isOversized ? "cold" : "large";
  for (const endMs = nowMs() + cycle.loadMs; nowMs() < endMs;) {
    const index = randomInt(dataSets[set]);
    const chunks: Uint8Array[] = [];
    for await (const chunk of client.readFile(`/data/${set}/${index}`)) chunks.push(chunk);
    assert(Buffer.concat(chunks).equals(Buffer.alloc(objectBytes, index)), "Read wrong bytes");
    counts.demandedBytes += objectBytes;
    await sleep(2000);
  }
  if (isOversized)
    await cycle.explain("status, on an oversized pin", /\bpin/i, () => cycle.problems());
}

export function hasOversizedPin({ number }: Cycle): boolean {
  return number % 2 === 1;
}

/** Waits for a mount's queue, or for all, to empty. Unlike `persist`, it expedites nothing. */
export async function untilWrittenBack(cycle: Cycle, mount?: string): Promise<void> {
  const look = async () => {
    const all = await cycle.client.writeback.list({ onlyFailed: false });
    return all.filter((entry) => mount === undefined || entry.mount === mount);
  };
  const left = await cycle.until(look, ({ length }) => length === 0);
  assert(left.length === 0, `${left.length} operations never ended: ${JSON.stringify(left[0])}`);
}

/** Records the reasons in `weir writeback ls PATH`. Each change needs one, and some `cause`. */
async function listWaits(cycle: Cycle, path: string, cause: RegExp): Promise<void> {
  await cycle.explain(`writeback ls ${path}`, cause, async () => {
    const command = cycle.weir("writeback", "ls", path, "--json");
    assert.equal(await command.end(), 0, command.output());
    const all = JSON.parse(command.output()) as WritebackOperation[];
    const silent = all.find(({ detail }) => !detail || detail.includes("undefined"));
    if (silent !== undefined)
      cycle.explanations.push({ subject: `the wait of ${silent.path}`, cause: /./, said: "" });
    // The files of a directory have much the same reasons.
    const reasons = all.map(({ detail, error = "" }) => `${detail} ${error}`);
    return [...new Set(reasons.map((each) => each.replace(/"[^"]*"/g, "_")))].join("; ");
  });
}
