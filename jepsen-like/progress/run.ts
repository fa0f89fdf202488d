/**
 * Runs the "progress" workload on a cluster with default settings. Clients make file system calls
 * through mounts, while an upload, a directory rename and a job run in turn in a bucket. The tasks
 * run once without faults, and then repeatedly during each fault, which is never interrupted.
 */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, readdir, readFile, rename, rm, stat, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { WeirClient } from "../../src/client/client.ts";
import { sleep } from "../../src/lib/clock.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import { mountStores } from "../bytes/run.ts";
import { bucketMount, localMount } from "../bytes/setup.ts";
import { type StarvationFault, starvationFaults } from "../faults/kinds.ts";
import { starvationStrikes } from "../faults/starvation.ts";
import { type Operation, writeLines } from "../history.ts";
import { lacks } from "../lacks.ts";
import type { InflictedFault } from "../nemesis.ts";
import { verdictOf, wrongWith } from "../verdict.ts";
import type { Verdict, Workload } from "../workload.ts";
import { withWorld, type World } from "../world.ts";
import { checkProgress, type Cost, describeProgress, type Period } from "./checker.ts";
import { type Task, tasks } from "./tasks.ts";

/** A fault lasts until each task has finished once, but a task that takes this long has failed. */
const taskLimitMs = 600_000;
/** Runs of at least this length use tasks of full size. */
const fullSeconds = 300;
const [fullSize, reducedSize] = [200, 20];
const callPauseMs = 100;
const pollMs = 500;
/** The periodic search for abandoned hidden files, which is independent of tasks and load. */
const sweepQuery = /prefix=[^&]*\.weir-tmp-([a-z]+%2F)?(&|$)/;

export const progress: Workload = {
  faults: starvationFaults,
  // Busy processes would also starve whatever else runs on the machine.
  usualFaults: ["limit-cpu"],
  seconds: 20,
  clients: 2,
  needsMount: true,
  run: (options) =>
    withWorld(
      options,
      // Undo the one setting that test clusters change.
      {
        mountsBucket: true,
        mounted: () => true,
        settings: { master: { workerSuspectMs: undefined } },
      },
      runIn,
    ),
};

async function runIn(world: World): Promise<Verdict> {
  const { cluster, options } = world;
  assert(!lacks("s3"), 'Cannot run "progress" without an S3 server');
  const { config } = cluster;
  const admin = await WeirClient.connect({ config, logger: silentLogger, name: "progress" });
  admin.waitOutOutages(config.client.outageTimeoutMs);
  try {
    await mountStores(world, admin);
    await admin.mkdir(localMount);
    const idle: Cost[] = [];
    for (const task of tasks) idle.push(await costOf(task, world, admin));
    const periods: Period[] = [];
    const faults: InflictedFault[] = [];
    for (const kind of options.faults as readonly StarvationFault[]) {
      const beganNs = process.hrtime.bigint();
      periods.push(await starve(kind, world, admin));
      const endedNs = process.hrtime.bigint();
      const lastsMs = Number(endedNs - beganNs) / 1e6;
      faults.push({ kind, victim: "all processes", afterMs: 0, lastsMs, beganNs, endedNs });
    }
    const history = periods.flatMap((each) => each.history);
    await writeLines(join(options.directory, "history.jsonl"), history);
    await writeLines(join(options.directory, "costs.jsonl"), [
      { fault: "none", costs: idle },
      ...periods.map(({ fault, costs }) => ({ fault, costs })),
    ]);
    const requests = world.bucket!.tap.requests.map(({ headers: _, ...request }) => request);
    await writeLines(join(options.directory, "requests.jsonl"), requests);
    const isWrite = ({ input }: { readonly input: unknown }) => (input as Call).kind === "write";
    return verdictOf(options, {
      shown: { history, faults, violations: [], isWrite },
      details: [],
      wrong: [
        ...periods.flatMap((each) => checkProgress(idle, each).slice(-20)),
        ...(await wrongWith(world, { mayLose: false })),
      ],
      remark: periods.map((each) => describeProgress(idle, each)).join("; "),
    });
  } finally {
    await admin.close();
  }
}

/** Runs the clients and the tasks during one fault, which gets its share of the run's time. */
async function starve(fault: StarvationFault, world: World, admin: WeirClient): Promise<Period> {
  const { options, mountPoints } = world;
  const before = await countsOf(world);
  const history: Operation[] = [];
  const costs: Cost[] = [];
  const struck = await starvationStrikes(world, world.clientMounts)[fault]();
  const endMs = performance.now() + (options.seconds * 1000) / options.faults.length;
  const ended = new AbortController();
  const clients = [...mountPoints.keys()].map(async (client) => {
    while (!ended.signal.aborted) await useMounts(client, world, history);
  });
  try {
    for (let n = 0; n < tasks.length || performance.now() < endMs; n++) {
      const task = tasks[n % tasks.length]!;
      const run = async () => costs.push(await costOf(task, world, admin));
      if (!(await record(history, 0, { kind: task.name }, run))) break;
    }
  } finally {
    ended.abort();
    await struck.heal();
    await Promise.all(clients);
  }
  const after = await countsOf(world);
  const elections = after.term - before.term;
  return { fault, history, costs, elections, lostWorkers: after.lost - before.lost };
}

let directories = 0;

/** Runs a task to the end of its write-back. @throws Error if it fails or takes too long */
async function costOf(task: Task, world: World, admin: WeirClient): Promise<Cost> {
  const bucket = world.bucket!;
  const context = {
    admin,
    bucket,
    mountPoint: world.mountPoints.get(0)!,
    directory: `${task.name}-${directories++}`,
    size: world.options.seconds >= fullSeconds ? fullSize : reducedSize,
  };
  const { tap } = bucket;
  await task.prepare(context);
  await admin.sync(bucketMount);
  const [requests, bytes, beganMs] = [tap.requests.length, tap.transferredBytes, performance.now()];
  const finish = async () => {
    await task.run(context);
    const isInBucket = ({ mount }: { readonly mount: string }) => mount === bucketMount;
    while ((await admin.writeback.list({ onlyFailed: false })).some(isInBucket))
      await sleep(pollMs);
  };
  const timeout = setTimeout(taskLimitMs, undefined, { ref: false });
  await Promise.race([finish(), timeout.then(() => assert.fail("it took too long"))]);
  const cost = {
    task: task.name,
    requests: tap.requests.slice(requests).filter(({ query }) => !sweepQuery.test(query)).length,
    bytes: tap.transferredBytes - bytes,
    seconds: (performance.now() - beganMs) / 1000,
  };
  await task.check(context);
  return cost;
}

interface Call {
  readonly kind: string;
  readonly path?: string;
}

/** Takes one file through its life, and reads it through another client's mount. */
async function useMounts(client: number, world: World, history: Operation[]): Promise<void> {
  const { mountPoints } = world;
  const path = join(localMount, `${client}-${randomBytes(8).toString("hex")}`);
  const own = join(mountPoints.get(client)!, path);
  const others = join(mountPoints.get((client + 1) % mountPoints.size)!, path);
  const content = randomBytes(100_000);
  const calls = {
    mkdir: () => mkdir(own),
    write: () => writeFile(join(own, "new"), content, { flush: true }),
    rename: () => rename(join(own, "new"), join(own, "file")),
    stat: async () => assert.equal((await stat(join(own, "file"))).size, content.length),
    list: async () => assert.deepEqual(await readdir(own), ["file"]),
    read: async () => assert(content.equals(await readFile(join(others, "file"))), "wrong bytes"),
    remove: () => rm(own, { recursive: true }),
  };
  for (const [kind, call] of Object.entries(calls)) {
    await sleep(callPauseMs);
    if (!(await record(history, client, { kind, path }, call))) return;
  }
}

/** Adds a call to the history, and returns whether it succeeded. */
async function record(
  history: Operation[],
  client: number,
  input: Call,
  call: () => Promise<unknown>,
): Promise<boolean> {
  const calledNs = process.hrtime.bigint();
  const result = await call().then(
    () => ({ kind: "ok", output: undefined, position: 0 }) as const,
    (error: unknown) => ({ kind: "unknown", code: (error as Error).message }) as const,
  );
  history.push({ client, input, result, calledNs, returnedNs: process.hrtime.bigint() });
  return result.kind === "ok";
}

/** Returns the Raft term, which every election raises, and how often a worker has been lost. */
async function countsOf({ cluster, masters }: World) {
  const limits = { deadlineMs: 60_000 };
  const statuses = await Promise.all(
    masters.each.map((master) => master.call(masterApi.status, { exact: false }, limits)),
  );
  const logs = await Promise.all(cluster.masters.map((master) => master.log()));
  return {
    term: Math.max(...statuses.map(({ term }) => term)),
    lost: logs.join("").split("a worker is lost").length - 1,
  };
}
