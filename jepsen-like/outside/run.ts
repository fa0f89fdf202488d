/**
 * One run of the "outside" workload: Weir's clients and a writer that bypasses Weir change the same
 * names in a local UFS and a bucket. When the faults are healed, write-back must drain by itself,
 * every file must be readable and equal to the UFS's, and no acknowledged write may be lost.
 */
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { WeirClient } from "../../src/client/client.ts";
import { sleep } from "../../src/lib/clock.ts";
import { silentLogger } from "../../src/lib/logger.ts";
import { eventually } from "../../test/support/eventually.ts";
import { bucketMount, localMount, mounts } from "../bytes/setup.ts";
import { survivable } from "../faults/kinds.ts";
import { linesOf, writeLines } from "../history.ts";
import { randomOf } from "../nemesis.ts";
import { complaintsOf, verdictOf, wrongWith } from "../verdict.ts";
import type { RunOptions, Verdict, Workload } from "../workload.ts";
import { type Setup, withWorld, workUnderFaults, type World } from "../world.ts";
import {
  checkOutside,
  differences,
  type Files,
  isConflictCopy,
  requiredWrites,
} from "./checker.ts";
import { directoryOf, type OutsideOperation, outsider } from "./operations.ts";
import { bucketWriter, localWriter, type OutsideWriter } from "./writers.ts";

/** By mount. */
type Writers = ReadonlyMap<string, OutsideWriter>;

const healingMs = 120_000;
/** Between two outside writes to the files of one client. */
const maxPauseMs = 1200;
const maxReported = 10;

const setup: Setup = {
  workers: 3,
  mountsBucket: mounts.includes(bucketMount),
  isBucketHostile: true,
  settings: {
    master: { workerTimeoutMs: 4000 },
    worker: { heartbeatMs: 500 },
    client: { operationTimeoutMs: 10_000 },
  },
};

export const outside: Workload = {
  faults: survivable,
  usualFaults: [
    ...(["kill-worker", "pause-worker", "kill-leader", "pause-leader"] as const),
    ...(["cut-store", "slow-store", "busy-store"] as const),
  ],
  seconds: 20,
  operations: 2000,
  clients: 3,
  needsMount: false,
  run: (options) => withWorld(options, setup, runIn),
};

async function runIn(world: World): Promise<Verdict> {
  const {
    cluster: { config },
    options,
  } = world;
  const client = await WeirClient.connect({
    config,
    logger: silentLogger,
    name: "outside-control",
  });
  try {
    const writers = await mountAll(world, client);
    const ended = new AbortController();
    const [{ history, faults }, outsideWrites] = await Promise.all([
      workUnderFaults<OutsideOperation>(world, "outside/client.ts").finally(() => ended.abort()),
      writeOutside(writers, options, ended.signal),
    ]);
    const undrained = await complaintsOf(() => drain(client).then(() => []));
    history.push(...outsideWrites.map((operation) => operation()));
    history.sort((a, b) => Number(a.calledNs - b.calledNs));
    await writeLines(join(options.directory, "history.jsonl"), history);
    const files = new Map<string, string>();
    for (const [mount, writer] of writers) {
      for await (const [path, text] of writer.files()) files.set(`${mount}/${path}`, text);
    }
    await writeLines(join(options.directory, "files.jsonl"), [...files]);
    const different = await complaintsOf(async () =>
      differences(
        await eventually("every file to be readable", () => readAll(client), healingMs).catch(
          throwCause,
        ),
        files,
      ),
    );
    const violations = checkOutside(history, files);
    const required = requiredWrites(history);
    const fromOutside = required.filter((write) => write.client === outsider).length;
    const replicas = [...files.keys()].filter(isConflictCopy).length;
    return verdictOf(options, {
      shown: { history, faults, violations, isWrite: (operation) => operation.client !== outsider },
      details: violations.slice(0, maxReported).flatMap(linesOf),
      wrong: [
        ...undrained,
        ...different.slice(0, maxReported),
        ...(await wrongWith(world, { mayLose: false })),
      ],
      remark: `${required.length - fromOutside} Weir and ${fromOutside} of ${outsideWrites.length} outside writes had to survive, ${replicas} conflict copies`,
    });
  } finally {
    await client.close();
  }
}

async function mountAll({ bucket, cluster }: World, client: WeirClient): Promise<Writers> {
  await client.mkdir(localMount);
  const writers = new Map([[localMount, localWriter(join(cluster.directory, "root", localMount))]]);
  if (bucket === undefined) return writers;
  const add = () =>
    client.mounts.add(bucketMount, bucket.uri, { options: bucket.options }).then(() => true);
  await eventually("the bucket to be mounted", add);
  return writers.set(bucketMount, bucketWriter(bucket));
}

/** Writes until `signal` is aborted. The operations can be read once Weir's write-back is over. */
async function writeOutside(
  writers: Writers,
  { seed, clients }: RunOptions,
  signal: AbortSignal,
): Promise<(() => OutsideOperation)[]> {
  const random = randomOf(seed, 99);
  const writes: (() => OutsideOperation)[] = [];
  while (!signal.aborted) {
    const mount = mounts[random.below(mounts.length)]!;
    // Write-back of the round before is often still queued.
    const directory = directoryOf(mount, random.below(clients), random.below(2));
    const input = {
      kind: "append",
      directory,
      name: "shared",
      line: `outside-${writes.length}`,
    } as const;
    const calledNs = process.hrtime.bigint();
    const path = `${directory.slice(mount.length + 1)}/${input.name}`;
    const outcome = await writers.get(mount)!.append(path, `${input.line}\n`);
    const timed = { client: outsider, input, calledNs, returnedNs: process.hrtime.bigint() };
    writes.push(() => ({
      ...timed,
      result: { kind: "ok", position: 0, output: { kind: outcome() } },
    }));
    await sleep(random.below(maxPauseMs) / clients);
  }
  return writes;
}

async function drain(client: WeirClient): Promise<void> {
  const isDrained = async () => {
    if ((await client.writeback.count()) > 0) return false;
    for await (const { status } of client.walk("/", { namesOnly: true })) {
      if (status.kind === "file" && status.persistence !== "persisted") return false;
    }
    return (await client.writeback.count()) === 0;
  };
  await eventually("write-back to drain", isDrained, healingMs);
}

async function readAll(client: WeirClient): Promise<Files> {
  const files = new Map<string, string>();
  for (const mount of mounts) {
    await client.sync(mount, { recursive: true });
    for await (const { path, status } of client.walk(mount)) {
      if (status.kind !== "file") continue;
      const bytes = await buffer(client.readFile(path));
      files.set(path, bytes.toString("latin1"));
    }
  }
  return files;
}

/** The last error names the file, which the timeout does not. */
function throwCause(error: unknown): never {
  throw (error as Error).cause;
}
