/** Runs the soak test's work, renewals, faults and sampling on a cluster whose root is a bucket. */
import assert from "node:assert/strict";
import { mkdir } from "node:fs/promises";
import { join } from "node:path";
import type { WeirClient } from "../../src/client/client.ts";
import { initAuthority } from "../../src/security/tls/authority.ts";
import { eventually } from "../../test/support/eventually.ts";
import type { ControlledProcess } from "../../test/support/local-cluster.ts";
import { needRunning, startAgain } from "../faults/processes.ts";
import { wrongWith } from "../verdict.ts";
import { type Setup, withWorld, type World } from "../world.ts";
import { addUser, connectTo, renewCertificates, type User } from "./credentials.ts";
import type { Activity } from "./events.ts";
import { keepStriking, soakFaults } from "./faults.ts";
import { type Recorder, unlessStuck } from "./recorder.ts";
import {
  evictionsOf,
  hiddenKeys,
  mebibyte,
  probeHeaps,
  sampleRows,
  takeSamples,
} from "./samples.ts";
import { retentionMs, Work } from "./work.ts";

/** How long an idle cluster has to finish write-back, and then to delete its hidden objects. */
const drainMs = 120_000;

/** Retention and caches are small, so that they reach their limits during the warm-up. */
function setupOf(certsDir: string): Setup {
  return {
    workers: 3,
    quotaBytes: { MEM: 4 * mebibyte, SSD: 12 * mebibyte },
    gateways: 1,
    mounted: (client) => client === 1,
    settings: {
      master: {
        historyAgeMs: retentionMs,
        retiredGraceMs: retentionMs,
        multipartExpiryMs: retentionMs,
        leftoverAgeMs: retentionMs,
        retainedEntries: 1000,
        segmentBytes: mebibyte,
        cacheBytes: 2 * mebibyte,
        // The default, which other workloads lower. Unplanned elections would hide a leader's leaks.
        electionGraceTicks: 144,
      },
      client: { cacheEntries: 1000 },
      security: { certsDir, blockTokenLifetimeMs: retentionMs },
    },
  };
}

/** Leaves the results in `recorder`. @throws Error if the setup or a final check fails */
export async function soak(recorder: Recorder, seed: number): Promise<void> {
  const directory = join(recorder.directory, "cluster");
  await mkdir(directory, { recursive: true });
  await probeHeaps(directory);
  // Even the first certificates are short-lived, or connections would keep them for the whole run.
  const certsDir = join(directory, "short-lived-certs");
  const renew = () => renewCertificates(certsDir, lifetimeMsOf(recorder));
  await initAuthority(certsDir, "weir");
  await renew();
  const seconds = recorder.durationMs / 1000;
  const options = { workload: "soak", seed, seconds, clients: 3, rate: undefined, directory };
  await whileRenewing(recorder, "certificate renewal", renew, () =>
    withWorld(
      { ...options, operations: 0, faults: soakFaults },
      setupOf(certsDir),
      async (world) => {
        const admin = await connectTo(world);
        try {
          const user = await addUser(world, admin, lifetimeMsOf(recorder));
          await whileRenewing(recorder, "token renewal", user.renew, () =>
            workAs(user, world, recorder),
          );
        } finally {
          await admin.close();
        }
      },
    ),
  );
}

function lifetimeMsOf({ durationMs }: Recorder): number {
  return Math.round(Math.min(240_000, Math.max(40_000, durationMs / 15)));
}

async function whileRenewing(
  recorder: Recorder,
  kind: Activity,
  renew: () => Promise<void>,
  use: () => Promise<void>,
): Promise<void> {
  const end = new AbortController();
  const renewing = recorder.repeat(kind, lifetimeMsOf(recorder) / 3, renew, end.signal);
  try {
    await use();
  } finally {
    end.abort();
    await renewing;
  }
}

async function workAs(user: User, world: World, recorder: Recorder): Promise<void> {
  const { cluster } = world;
  const { tokenFile } = user;
  // The world's own mount has a certificate.
  const { mountPoint, supervisor } = world.clientMounts[0]!;
  const mountPoints = [mountPoint, join(cluster.directory, "client-2")];
  const tokenMount = cluster.process("client-2", "fuse", ["--mount", mountPoints[1]!], {
    WEIR_SECURITY_TOKEN_FILE: tokenFile,
  });
  const client = await connectTo(world, { tokenFile });
  client.waitOutOutages(cluster.config.client.outageTimeoutMs);
  try {
    const work = new Work(world, client);
    await work.prepare();
    await startAgain(tokenMount);
    let evictions = 0;
    const hasEvicted = async () => {
      const before = evictions;
      evictions = await evictionsOf(world, cluster.workers[0]!);
      return evictions > before;
    };
    recorder.begin();
    await Promise.all([
      recorder.repeat("mount", 500, (round) => work.mount(round, mountPoints)),
      recorder.repeat("s3", 500, (round) => work.s3(round, user)),
      recorder.repeat("history", 2000, (round) => work.history(round)),
      recorder.repeat("lineage", 3000, (round) => work.lineage(round)),
      recorder.repeat("trash", 2000, (round) => work.trash(round)),
      recorder.repeat("cold read", 500, () => work.coldRead()),
      recorder.repeat("eviction", recorder.durationMs / 12, hasEvicted),
      recorder.repeat("expiry", 1000, () => user.checkExpiry(recorder.working)),
      keepSamplingRows(world, recorder),
      keepStriking(world, recorder).catch((error: unknown) => recorder.fail("faults", error)),
      keepSampling(world, [supervisor, tokenMount], recorder).catch((error: unknown) =>
        recorder.fail("sampling", error),
      ),
    ]);
    // The final checks delete the files, which are the evidence of a violation.
    if (recorder.events.every(({ type }) => type !== "violation"))
      await unlessStuck(checkEnd(world, client, work));
  } finally {
    await tokenMount.stop();
    await client.close();
  }
}

async function keepSampling(
  world: World,
  mounts: readonly ControlledProcess[],
  recorder: Recorder,
) {
  do {
    [...mounts, ...world.gateways].forEach(needRunning);
    recorder.addSamples(await unlessStuck(takeSamples(world, mounts, recorder.nowMs())));
    // The tap would otherwise remember every request of the run.
    world.bucket!.tap.takeChanges();
  } while (await recorder.pause(Math.max(4000, recorder.durationMs / 720)));
}

/** Takes about five samples per window of the verdict. More would starve the work. */
async function keepSamplingRows(world: World, recorder: Recorder): Promise<void> {
  do recorder.addSamples(await sampleRows(world, recorder.nowMs()));
  while (await recorder.pause(recorder.durationMs / 54));
}

/** Checks the data and the masters. Then finds leaks of hidden objects too rare to form a trend. */
async function checkEnd(world: World, client: WeirClient, work: Work): Promise<void> {
  await eventually(
    "write-back to end",
    async () => (await client.writeback.count()) === 0,
    drainMs,
  );
  await work.checkAll();
  assert.deepEqual(await wrongWith(world, { mayLose: false }), []);
  await work.removeAll();
  // The markers of Weir's top-level directories may stay.
  const left = async () => (await hiddenKeys(world)).filter((key) => !/^[^/]+\/$/.test(key));
  const isClean = async () => (await left()).length === 0;
  await eventually("hidden objects to expire", isClean, drainMs, 1000).catch(async () => {
    const keys = await left();
    assert.fail(
      `${keys.length} hidden objects outlived all files and jobs: ${keys.slice(0, 20).join(" ")}`,
    );
  });
}
