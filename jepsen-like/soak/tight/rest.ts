/** Observes a cluster whose load has ended. */
import { createReadStream } from "node:fs";
import { readdir, stat } from "node:fs/promises";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { sleep } from "../../../src/lib/clock.ts";
import { temporaryPrefix } from "../../../src/lib/reserved-names.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { callsIn } from "../../../test/support/rpc-counts.ts";
import { run } from "../../cluster/command.ts";
import { hostIn } from "../../cluster/surroundings.ts";
import type { World } from "../../world.ts";
import { hiddenKeys } from "../samples.ts";
import { checkSilence, type Noise } from "./checkers.ts";
import type { Cycle } from "./cycle.ts";
import { nowMs } from "./store.ts";

const stepMs = 2000;

/**
 * Watches until the cluster has been silent for `windowMs`, and returns the latest window. Work that
 * repeats at a shorter interval is in every window, so it is still there after the timeout.
 */
export async function listen(cycle: Cycle, windowMs: number): Promise<Noise> {
  const { world, store } = cycle;
  const endMs = nowMs() + cycle.timeoutMs + windowMs;
  const requests: string[] = [];
  const readings = [];
  for (;;) {
    if (readings.length > 0) await sleep(stepMs);
    const fromMs = nowMs();
    const [{ commitIndex }, logs, calls] = await Promise.all([
      leaderStatus(world),
      logSizes(world),
      masterCalls(world),
    ]);
    requests.push(...store.takeRequests());
    const last = { fromMs, toMs: nowMs(), commitIndex, logs, calls, requests: requests.length };
    readings.push(last);
    const first = readings.findLast(({ toMs }) => toMs <= fromMs - windowMs);
    if (first === undefined) continue;
    const noise = {
      seconds: (last.toMs - first.fromMs) / 1000,
      requests: requests.slice(first.requests),
      entries: commitIndex - first.commitIndex,
      lines: await linesSince(first.logs),
      calls: Object.fromEntries(
        [...calls].map(([method, count]) => [method, count - (first.calls.get(method) ?? 0)]),
      ),
    };
    if (checkSilence(noise).length === 0 || fromMs > endMs) return noise;
  }
}

/** Lists Weir's own files in the bucket and on the local UFSs, each below the name of its mount. */
export async function hiddenFiles({ world, smallDisk }: Cycle): Promise<string[]> {
  const files = await hiddenKeys(world);
  for (const directory of [smallDisk, join(world.cluster.directory, "root")]) {
    const entries = await readdir(directory, { recursive: true, withFileTypes: true });
    const paths = entries
      .filter((each) => each.isFile())
      .map((each) => join(each.parentPath, each.name));
    files.push(...paths.filter((path) => path.includes(temporaryPrefix)));
  }
  return files;
}

export function leaderStatus({ masters }: World) {
  return masters.call(masterApi.status, { exact: false }, { deadlineMs: 60_000, idempotent: true });
}

/** Returns the size of each process's log, by path. */
export async function logSizes({ cluster, names }: World): Promise<Map<string, number>> {
  const sizes = new Map<string, number>();
  for (const name of [...names.masters, ...names.workers, ...names.clients]) {
    const path = join(cluster.directory, `${name}.log`);
    sizes.set(path, (await stat(path)).size);
  }
  return sizes;
}

async function linesSince(sizes: ReadonlyMap<string, number>): Promise<string[]> {
  const added = await Promise.all(
    [...sizes].map(([path, start]) => text(createReadStream(path, { start }))),
  );
  return added.flatMap((each) => each.split("\n")).filter((line) => line !== "");
}

/** Sums the calls that the masters have answered, by method. Only a master's own host may ask. */
async function masterCalls(world: World): Promise<Map<string, number>> {
  const sums = new Map<string, number>();
  for (const master of world.cluster.masters) {
    const url = `${String((await master.ready())["metricsUrl"])}/metrics`;
    const { command } = hostIn(world, master.name);
    const metrics = await run([...command, "curl", "-sSf", "--noproxy", "*", "--retry", "5", url]);
    for (const [method, count] of callsIn({ text: metrics }))
      sums.set(method, (sums.get(method) ?? 0) + count);
  }
  return sums;
}
