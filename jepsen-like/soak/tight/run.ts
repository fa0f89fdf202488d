/**
 * The soak's tight profile: a cluster that is short of everything. Each cycle runs all phases at
 * once, lets write-back end, and then watches the idle cluster. See docs/internals/reliability.md.
 */
import { appendFileSync } from "node:fs";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import { PutObjectCommand } from "@aws-sdk/client-s3";
import type { WeirClient } from "../../../src/client/client.ts";
import { run } from "../../cluster/command.ts";
import { wrongWith } from "../../verdict.ts";
import { type Setup, withWorld, type World } from "../../world.ts";
import { connectTo } from "../credentials.ts";
import { type Sample, seriesOf } from "../growth.ts";
import { unlessStuck } from "../recorder.ts";
import { mebibyte, probeHeaps, refreshHeaps, takeSamples } from "../samples.ts";
import {
  checkCosts,
  checkHidden,
  checkMarkers,
  checkOutcomes,
  checkProgress,
  checkReasons,
  checkRests,
  checkSilence,
  checkTurns,
  type Finding,
} from "./checkers.ts";
import { Cycle } from "./cycle.ts";
import {
  dataSets,
  hasOversizedPin,
  objectBytes,
  type Phase,
  phases,
  quotaBytes,
  smallDiskBytes,
  untilWrittenBack,
} from "./phases.ts";
import { hiddenFiles, leaderStatus, listen, logSizes } from "./rest.ts";
import { nowMs } from "./store.ts";

export interface TightOptions {
  readonly directory: string;
  /** Cycles start until this time is over. It also limits the load of a cycle. */
  readonly durationMs: number;
  readonly phases: readonly Phase[];
  /** How long Weir has for anything that must happen eventually. */
  readonly timeoutMs: number;
  readonly print: (line: string) => void;
}

/** With fewer waiting files, the writers were hardly faster than the store. */
const minBacklog = 20;
const loadMsOf = ({ durationMs }: TightOptions) => Math.min(durationMs, 180_000);

/** Caches of metadata are small, so that they are full after the first cycles. */
const setupOf = (loadMs: number): Setup => ({
  workers: 2,
  quotaBytes,
  mountsBucket: true,
  ownSessions: true,
  mounted: () => true,
  settings: {
    master: {
      // Reclaiming deleted files is work, and would go on for ten minutes after the load.
      retiredGraceMs: Math.round(loadMs / 6),
      // The default. No worker dies here, and a busy machine must not make one suspect.
      workerSuspectMs: 30_000,
      retainedEntries: 1000,
      segmentBytes: mebibyte,
      cacheBytes: 2 * mebibyte,
    },
    worker: { blockSizeBytes: 4 * mebibyte },
    client: { cacheEntries: 1000 },
  },
});

/** Returns the findings of the first cycle that has any. @throws Error if the setup fails */
export async function soakTightly(options: TightOptions): Promise<Finding[]> {
  const directory = join(options.directory, "cluster");
  const smallDisk = join(directory, "small-disk");
  await mkdir(smallDisk, { recursive: true });
  // The mount disappears with the run's namespaces.
  await run(["mount", "-t", "tmpfs", "-o", `size=${smallDiskBytes}`, "small-disk", smallDisk]);
  await mkdir(join(smallDisk, "files"));
  await probeHeaps(directory);
  const seconds = options.durationMs / 1000;
  const plan = { workload: "soak", seed: 0, seconds, clients: 2, rate: undefined, directory };
  const setup = setupOf(loadMsOf(options));
  return withWorld({ ...plan, operations: 0, faults: ["fill-worker"] }, setup, async (world) => {
    const client = await connectTo(world);
    client.waitOutOutages(world.cluster.config.client.outageTimeoutMs);
    try {
      await prepare(world, client, options);
      await client.mounts.add("/disk", `file://${join(smallDisk, "files")}`);
      return await runCycles(world, client, options);
    } finally {
      await client.close();
    }
  });
}

async function prepare(world: World, client: WeirClient, { phases }: TightOptions): Promise<void> {
  const { direct, name: Bucket, uri, options } = world.bucket!;
  for (const [set, count] of phases.includes("pins") ? Object.entries(dataSets) : []) {
    for (let i = 0; i < count; i++) {
      const Body = Buffer.alloc(objectBytes, i);
      await direct.send(new PutObjectCommand({ Bucket, Key: `data/${set}/${i}`, Body }));
    }
  }
  for (const name of ["slow", "refusing", "data"])
    await client.mounts.add(`/${name}`, `${uri}/${name}`, { options });
}

async function runCycles(
  world: World,
  client: WeirClient,
  options: TightOptions,
): Promise<Finding[]> {
  const { durationMs, timeoutMs } = options;
  const loadMs = loadMsOf(options);
  const mounts = world.clientMounts.map(({ supervisor }) => supervisor);
  const rests: Sample[] = [];
  const sample = async (atMs: number) => {
    await refreshHeaps(world.cluster.directory);
    const samples = await takeSamples(world, mounts, atMs);
    save(options, "samples.jsonl", samples);
    rests.push(...samples);
  };
  await sample(0);
  const beganMs = nowMs();
  let maxBacklog = 0;
  for (let number = 1; nowMs() - beganMs < durationMs; number++) {
    const cycle = new Cycle(world, client, { number, loadMs, timeoutMs });
    const findings = await runCycle(cycle, options);
    await sample(nowMs() - beganMs);
    findings.push(...seriesOf(rests).flatMap(checkRests));
    if (findings.length > 0) return findings;
    maxBacklog = Math.max(maxBacklog, cycle.counts.maxBacklog);
  }
  if (options.phases.includes("backlog") && maxBacklog < minBacklog)
    return [{ checker: "run", text: `inconclusive: at most ${maxBacklog} files were waiting` }];
  const wrong = await wrongWith(world, { mayLose: false });
  return wrong.map((text): Finding => ({ checker: "run", text }));
}

async function runCycle(cycle: Cycle, options: TightOptions): Promise<Finding[]> {
  const { world, number, loadMs, timeoutMs, store, changes, turns, counts } = cycle;
  const loggedBytes = async () => [...(await logSizes(world)).values()].reduce((a, b) => a + b);
  const [beganMs, { term }, logged] = [nowMs(), await leaderStatus(world), await loggedBytes()];
  const findings: Finding[] = [];
  const attempt = (name: string, step: Promise<void>) =>
    unlessStuck(step, loadMs + 4 * timeoutMs).catch((error: unknown) => {
      findings.push({ checker: "run", text: `${name}: ${String(error)}` });
    });
  await Promise.all(options.phases.map((name) => attempt(name, phases[name](cycle))));
  await attempt("write-back", untilWrittenBack(cycle));
  const drainedMs = nowMs();

  const hidden = await cycle.until(
    () => hiddenFiles(cycle),
    (keys) => checkHidden(keys).length === 0,
  );
  const noise = await listen(cycle, Math.max(12_000, loadMs / 5));
  // A problem must not outlast its cause.
  const remaining = hasOversizedPin(cycle) ? /^(.*\bpin.*)?$/i : /^$/;
  await cycle.explain("status, at rest", remaining, () => cycle.problems());
  const elections = (await leaderStatus(world)).term - term;
  const costs = {
    ...counts,
    seconds: (nowMs() - beganMs) / 1000,
    logBytes: (await loggedBytes()) - logged,
    downloadedBytes: store.downloadedBytes,
    refusedRequests: store.refusedRequests,
  };
  const { explanations, outcomes } = cycle;
  const records = { changes, arrivals: store.arrivals, turns, explanations, outcomes };
  save(options, "cycles.jsonl", [{ number, elections, costs, noise, ...records }]);
  options.print(
    [
      `cycle ${number}: ${Math.round((drainedMs - beganMs) / 1000)} s of work`,
      `${Math.round((nowMs() - drainedMs) / 1000)} s at rest`,
      `${changes.length} changes behind up to ${counts.maxBacklog} files`,
      `${turns.length} turns`,
      `${costs.refusedRequests} refusals`,
      `${Math.round(costs.downloadedBytes / mebibyte)} MiB downloaded`,
      `${costs.logBytes} bytes logged`,
      `${elections} elections`,
    ].join(", "),
  );
  return [
    ...findings,
    ...checkProgress(changes, store.arrivals, elections),
    ...checkMarkers(changes, store.arrivals),
    ...checkTurns(turns),
    ...checkReasons(explanations),
    ...checkOutcomes(outcomes),
    ...checkCosts(costs),
    ...checkHidden(hidden),
    ...checkSilence(noise),
  ];
}

function save({ directory }: TightOptions, name: string, records: readonly object[]): void {
  appendFileSync(
    join(directory, name),
    records.map((each) => `${JSON.stringify(each)}\n`).join(""),
  );
}
