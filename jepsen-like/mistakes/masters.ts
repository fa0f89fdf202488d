/** Mistakes that take the masters' state away, or back in time. Each ends with its repair. */
import assert from "node:assert/strict";
import type { Worker } from "../../src/api/schemas/cluster.ts";
import { eventually } from "../../test/support/eventually.ts";
import type { ControlledProcess } from "../../test/support/local-cluster.ts";
import { longestStartMs, startAgain } from "../faults/processes.ts";
import { one } from "../faults/victims.ts";
import { divergence } from "../masters.ts";
import { spareWorker } from "./doubles.ts";
import { policies, recoveryMs } from "./load.ts";
import type { Operator } from "./operator.ts";

export async function wipeMaster(operator: Operator): Promise<void> {
  await operator.replace(one(operator.masters, operator.random));
}

/** The empty masters are restarted, but nobody initializes them. */
export async function wipeMasters(operator: Operator): Promise<void> {
  const { load } = operator;
  const backup = await operator.backUp();
  await load.work();
  await operator.rewind(undefined);
  const [newcomer] = await Promise.all([operator.newClient(), load.probe()]);
  const { result } = await newcomer.perform({ kind: "read", path: "/nothing", via: "sdk" });
  assert(result.kind !== "ok", "empty masters formed a cluster unasked");
  newcomer.kill();
  await operator.restore(backup);
}

/**
 * The empty masters are initialized, and a new worker and a new client use that cluster. Its ids
 * collide with those of the right one. The repair is a restore, or the return of the old disks.
 */
export async function useWrongCluster(operator: Operator): Promise<void> {
  const { load, random } = operator;
  const backup = await operator.backUp();
  await load.work();
  const putDisksBack = await operator.saveMasters();
  await operator.rewind(undefined);
  await operator.insist("cluster", "init");

  const disk = operator.newPath("disk");
  const worker = spareWorker(operator, disk);
  operator.disks.add(disk);
  const [newcomer] = await Promise.all([operator.newClient(), operator.tryStart(worker)]);
  await operator.weir("fs", "mkdir", "--parents", "/cache-only");
  await operator.weir("policy", "set", "/cache-only", ...policies["/cache-only"]);
  await load.readNewStoredFiles(newcomer);
  let written = 0;
  const hasWritten = async () =>
    (await load.create(newcomer, "sdk", "/cache-only")).result.kind === "ok" && ++written >= 20;
  await eventually("the new cluster to accept writes", hasWritten, 2 * recoveryMs, 1);
  const refused = await expectMismatch(operator);

  await (random.below(2) === 0 ? operator.restore(backup) : putDisksBack());
  await startAgain(refused);
  // Now the new worker and client are the ones that face the wrong cluster.
  await operator.checkService();
  const { result } = await load.create(newcomer, "sdk", "/cache-only");
  assert(result.kind !== "ok", "a client of the new cluster wrote to the old one");
  newcomer.kill();
  await worker.kill();
}

/**
 * Checks that the old clients cannot write and are told why, and that an old worker cannot restart.
 * Returns that worker.
 */
async function expectMismatch(operator: Operator): Promise<ControlledProcess> {
  const { load, clients, workers, random } = operator;
  const client = one(clients, random);
  const namesMismatch = async () => {
    const { result } = await load.create(client, "sdk", "/cache-only");
    return result.kind === "ok" ? "wrote" : /cluster \w+ mismatch/.test(result.code);
  };
  const [outcome] = await Promise.all([
    eventually("an error that names the mismatch", namesMismatch, recoveryMs),
    load.probe(),
  ]);
  assert(outcome !== "wrote", "a client wrote to masters that lack its history");
  const worker = one(workers, random);
  await operator.kill([worker]);
  assert(!(await operator.tryStart(worker)), `${worker.name} joined masters that lack its history`);
  await operator.search();
  return worker;
}

/** The data that the backup lacks must be reported, and survive until it is discarded. */
export async function restoreBackup(operator: Operator): Promise<void> {
  const backup = await operator.backUp();
  await operator.load.work();
  await operator.restore(backup);
  await operator.checkService();
  const listUnclaimed = async () => {
    const workers = JSON.parse(await operator.weir("workers", "ls", "--json")) as Worker[];
    return workers.filter(({ state, unclaimedBytes }) => state === "live" && unclaimedBytes > 0);
  };
  const holders = await listUnclaimed();
  assert.equal(holders.length, operator.workers.length, "a worker reports no unclaimed data");
  await operator.search();
  for (const { id } of holders) await operator.weir("workers", "discard", String(id));
  await operator.search("discard");
  const areGone = async () => (await listUnclaimed()).length === 0;
  await eventually("the workers to report no unclaimed data", areGone, recoveryMs);
}

/** Both restored clusters start from the same log position. */
export async function restoreTwice(operator: Operator): Promise<void> {
  const backup = await operator.backUp();
  await operator.restore(backup);
  await operator.load.work();
  await operator.load.work();
  await operator.restore(backup);
}

/** The operator restores a backup, then an older one, and returns to the newer one after all. */
export async function restoreOlder(operator: Operator): Promise<void> {
  const older = await operator.backUp();
  await operator.load.work();
  const newer = await operator.backUp();
  for (const backup of [newer, older]) {
    await operator.restore(backup);
    await operator.checkService();
  }
  await operator.restore(newer);
}

/** The master has forgotten entries that it acknowledged. It may catch up, or stop and be replaced. */
export async function rollBackMaster(operator: Operator): Promise<void> {
  const master = one(operator.masters, operator.random);
  const snapshot = await operator.snapshot([master]);
  await operator.load.work();
  await operator.kill([master]);
  await operator.putBack(master, snapshot);
  await operator.tryStart(master);
  await operator.load.work();
  const hasSettled = async () => !master.running || (await divergence(operator.world.masters));
  await eventually(`${master.name} to catch up or stop`, hasSettled, longestStartMs);
  if (!master.running) await operator.replace(master);
}

/**
 * Unlike a restore, nothing tells the masters that they went back, and a new worker and client make
 * them issue ids again. The repair is the return of their latest disks, or a restore of the state that they have.
 */
export async function rollBackMasters(operator: Operator): Promise<void> {
  const { load, random, world } = operator;
  const rollBack = await operator.saveMasters();
  await load.work();
  await load.work();
  const putDisksBack = await operator.saveMasters();
  await rollBack();
  const disk = operator.newPath("disk");
  const worker = spareWorker(operator, disk);
  const [newcomer] = await Promise.all([operator.newClient(), operator.tryStart(worker)]);
  for (let i = 0; i < 5; i++) await load.readNewStoredFiles(newcomer);
  const refused = await expectMismatch(operator);
  newcomer.kill();
  await worker.kill();
  if (random.below(2) === 0) await putDisksBack();
  else {
    await operator.restore(await operator.backUp());
    // Their kernels know inode ids that now name other files.
    await load.withoutMounts(async () => {
      const mounts = world.clientMounts.map(({ supervisor }) => supervisor);
      await Promise.all(mounts.map((mount) => mount.stop()));
      await operator.start(mounts);
    });
  }
  await startAgain(refused);
}
