/**
 * A program for a pod that has one Weir directory mounted twice, at /a and /b. It writes files
 * through each mount and verifies their checksums through the other. It retries nothing: the first
 * failed call or wrong byte is reported. It keeps running then, because the logs of its mount pods
 * would disappear with it.
 *
 * It prints a `Progress` line every second. On SIGTERM it verifies all files and exits with 0.
 */
import assert from "node:assert/strict";
import { createHash, randomBytes, randomInt } from "node:crypto";
import * as fs from "node:fs/promises";
import { setTimeout as sleep } from "node:timers/promises";

export interface Progress {
  /** The number of rounds that the slowest loop has completed. */
  readonly rounds: number;
  readonly verifiedBytes: number;
  readonly slowestRoundMs: number;
  readonly failure: string | undefined;
}

const sizes = [100, 20_000, 300_000, 3_000_000];
const keptFiles = 40;
const pauseMs = 250;
/** Bypasses the page cache, so that every read reaches Weir. */
const uncached = fs.constants.O_RDONLY | fs.constants.O_DIRECT;

const rounds: number[] = [];
let verifiedBytes = 0;
let slowestRoundMs = 0;
let failure: string | undefined;
let isStopping = false;

const checksumOf = (data: Uint8Array) => createHash("sha256").update(data).digest("hex");

async function verify(path: string, checksum: string): Promise<void> {
  const data = await fs.readFile(path, { flag: uncached });
  assert.equal(checksumOf(data), checksum, `wrong content in ${path} (${data.length} bytes)`);
  verifiedBytes += data.length;
}

async function repeat(step: (round: number) => Promise<void>): Promise<void> {
  const loop = rounds.push(0) - 1;
  while (!isStopping) {
    const startMs = performance.now();
    await step(rounds[loop]!);
    slowestRoundMs = Math.max(slowestRoundMs, Math.round(performance.now() - startMs));
    rounds[loop]!++;
    await sleep(pauseMs);
  }
}

/** Creates, renames, overwrites and removes files. The first ones stay for the whole run. */
async function wholeFiles(from: string, to: string): Promise<void> {
  const checksums = new Map<string, string>();
  const anyName = (first = 0) => [...checksums.keys()][randomInt(first, checksums.size)]!;
  await fs.mkdir(from);
  await repeat(async (round) => {
    const data = randomBytes(sizes[round % sizes.length]!);
    const isOverwrite = round > keptFiles / 2 && round % 5 === 0;
    const name = isOverwrite ? anyName(keptFiles / 4) : String(round);
    await fs.writeFile(`${from}/${isOverwrite ? name : "new"}`, data, { flush: round % 3 === 0 });
    if (!isOverwrite) await fs.rename(`${from}/new`, `${from}/${name}`);
    checksums.set(name, checksumOf(data));
    for (const each of [name, anyName()]) await verify(`${to}/${each}`, checksums.get(each)!);
    if (checksums.size <= keptFiles) return;
    const removed = anyName(keptFiles / 4);
    await fs.unlink(`${from}/${removed}`);
    checksums.delete(removed);
  });
  assert.deepEqual((await fs.readdir(to)).sort(), [...checksums.keys()].sort());
  for (const [name, checksum] of checksums) await verify(`${to}/${name}`, checksum);
}

/** Appends to one file and reads another, through descriptors that stay open for the whole run. */
async function openFiles(from: string, to: string): Promise<void> {
  const [content, part] = [randomBytes(4_000_000), Buffer.alloc(100_000)];
  await fs.writeFile(`${from}.input`, content);
  const input = await fs.open(`${to}.input`, uncached);
  const log = await fs.open(`${from}.log`, "a");
  const logged = createHash("sha256");
  await repeat(async (round) => {
    const position = randomInt(content.length - part.length);
    await input.read(part, 0, part.length, position);
    assert.ok(part.equals(content.subarray(position, position + part.length)), "wrong input");
    const record = randomBytes(4000);
    await log.appendFile(record);
    logged.update(record);
    if (round % 4 === 0) await log.sync();
  });
  await Promise.all([input.close(), log.close()]);
  await verify(`${to}.log`, logged.digest("hex"));
}

function report(): void {
  const progress: Progress = {
    rounds: Math.min(...rounds),
    verifiedBytes,
    slowestRoundMs,
    failure,
  };
  console.log(JSON.stringify(progress));
}

const reporting = setInterval(report, 1000);
process.on("SIGTERM", () => {
  isStopping = true;
  clearInterval(reporting);
});
await Promise.all(
  [wholeFiles, openFiles].flatMap((work) => [work("/a/x", "/b/x"), work("/b/y", "/a/y")]),
).catch((error: unknown) => {
  failure = `${new Date().toISOString()} ${String(error)}`;
  isStopping = true;
  process.exitCode = 1;
});
report();
