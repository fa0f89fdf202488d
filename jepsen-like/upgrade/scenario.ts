/**
 * Follows docs/operations/upgrades.md: upgrades the cluster, goes back, upgrades again and
 * finalizes.
 */
import assert from "node:assert/strict";
import { rename, rm } from "node:fs/promises";
import { join } from "node:path";
import { sleep } from "../../src/lib/clock.ts";
import { formatVersion } from "../../src/lib/codec/format-version.ts";
import { eventually } from "../../test/support/eventually.ts";
import { oldFormat } from "./releases.ts";
import type { Steps } from "./steps.ts";

const finalize = "cluster upgrade finalize";
const status = "cluster upgrade status";

/** Goes back and forth until the run's time is over, and at least once. @throws Error */
export async function runScenario(steps: Steps): Promise<void> {
  const endMs = performance.now() + steps.world.options.seconds * 1000;
  await steps.expect("succeeds", "old", "fs touch /before");
  await steps.compare();
  await mixMasters(steps);
  await upgrade(steps);
  do {
    await goBack(steps);
    await upgrade(steps);
  } while (performance.now() < endMs);
  await finalizeUnderKills(steps);
  await useNewFormat(steps);
  await refuseOldServers(steps);
}

/** Has each release lead the other, send it a snapshot, and die as the leader. */
async function mixMasters(steps: Steps): Promise<void> {
  const [first, second] = await steps.mastersInOrder();
  await steps.restartWithSnapshot(first!, "new");
  await steps.leadWith("old");
  await steps.expect("fails", "new", finalize, /master-\d still runs release/);
  await steps.killLeader();

  await steps.leadWith("new");
  await steps.expect("fails", "new", finalize, /master-\d still runs release/);
  await steps.restartWithSnapshot(second!, "old");
  await steps.leadWith("new");
  await steps.killLeader();
}

async function upgrade(steps: Steps): Promise<void> {
  await steps.roll(await steps.mastersInOrder(), "new");
  await steps.expect("fails", "new", finalize, /worker-\d+ still runs release/);
  await steps.restartMountsAndWorkers("new");
  await steps.killLeader();
  await steps.expect("succeeds", "old", status, /ready to finalize/);
  await steps.expect("fails", "new", "policy set / --cache-max 1TB", /version/);
  assert.equal(await steps.clusterVersion(), oldFormat, "the cluster version rose by itself");
}

async function goBack(steps: Steps): Promise<void> {
  await steps.restartMountsAndWorkers("old");
  await steps.roll(await steps.mastersInOrder(), "old");
  await steps.killLeader();
  await steps.expect("succeeds", "old", status, /No upgrade is in progress/);
}

/**
 * Kills the leader at a random moment of the command. If that prevents the finalization, tries again
 * and kills the leader as soon as the version has risen.
 */
async function finalizeUnderKills(steps: Steps): Promise<void> {
  const isFinalized = async () => (await steps.clusterVersion()) === formatVersion;
  const beganMs = performance.now();
  await steps.expect("succeeds", "new", status);
  const commandMs = Math.ceil(performance.now() - beganMs);
  const moments = [
    () => sleep(commandMs / 2 + steps.random.below(commandMs)),
    () => eventually("the cluster version to rise", isFinalized, undefined, 1),
  ];
  for (const moment of moments) {
    const leader = await steps.leader();
    const finalizing = steps.cli("new", finalize);
    await moment();
    await steps.killLeader(async (victim) => {
      await finalizing;
      // Its metastore may still have the old version, and its journal the entry that raises it.
      if (await isFinalized()) await steps.expectRefusal(victim);
    }, leader);
    const { isOk, output } = await finalizing;
    if (await isFinalized()) break;
    assert(!isOk && /does not respond/.test(output), `not finalized, after: ${output}`);
  }
  await steps.expect(
    "succeeds",
    "new",
    finalize,
    new RegExp(`already at version ${formatVersion}`),
  );
}

/** The old release's CLI still changes names, and sees what the new one does. */
async function useNewFormat(steps: Steps): Promise<void> {
  await steps.expect("succeeds", "old", "fs touch /after");
  await steps.expect("succeeds", "new", "fs mv /before /moved");
  await steps.killLeader();
  await steps.expect("succeeds", "old", "fs ls /", /after.*moved/s);
  await steps.expect("succeeds", "old", "fs rm /moved /after");
  await steps.expect("succeeds", "new", "policy set / --cache-max 1TB");
  await steps.expect("succeeds", "old", "policy get /");
  await steps.expect("succeeds", "new", "policy clear / cache-share");
}

async function refuseOldServers(steps: Steps): Promise<void> {
  const { cluster } = steps.world;
  const master = (await steps.mastersInOrder())[0]!;
  await steps.restart(master, "new", async () => {
    await steps.expectRefusal(master);
    const dataDir = join(cluster.directory, master.name);
    await rename(dataDir, `${dataDir}.saved`);
    // The empty master exits by itself, so the command may find it gone. It must change nothing.
    const replace = () => steps.expect("fails", "new", `cluster replace ${master.name}`);
    await steps.expectRefusal(master, replace);
    await rm(dataDir, { recursive: true });
    await rename(`${dataDir}.saved`, dataDir);
  });
  const worker = cluster.workers[0]!;
  await steps.restart(worker, "new", () => steps.expectRefusal(worker));
  await steps.expect("succeeds", "old", status, /No upgrade is in progress/);
  await steps.expect("succeeds", "old", "status");
}
