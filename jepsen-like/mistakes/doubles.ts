/**
 * Mistakes that start a process twice: on the same directories, or on a copy of them. The spare host
 * has its own network and process ids but sees all files, like a second container on one volume.
 */
import assert from "node:assert/strict";
import { mkdirSync } from "node:fs";
import { rm } from "node:fs/promises";
import { join } from "node:path";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../test/support/eventually.ts";
import type { ControlledProcess } from "../../test/support/local-cluster.ts";
import { hostIn } from "../cluster/surroundings.ts";
import { one } from "../faults/victims.ts";
import { recoveryMs } from "./load.ts";
import { type Operator, spareHost } from "./operator.ts";

/** A server that is refused for any later reason has already touched the other's files. */
const isLocked = /another (process has it open|worker uses it)/;

export async function doubleMaster(operator: Operator): Promise<void> {
  const master = one(operator.masters, operator.random);
  await expectRefusal(operator, master.double(`${master.name}-again`), isLocked);
  await expectRefusal(operator, onSpareHost(operator, master), isLocked);
}

export async function doubleWorker(operator: Operator): Promise<void> {
  const worker = one(operator.workers, operator.random);
  await expectRefusal(operator, worker.double(`${worker.name}-again`), isLocked);
  await expectRefusal(operator, onSpareHost(operator, worker), isLocked);
}

export async function doubleMount(operator: Operator): Promise<void> {
  const { supervisor } = one(operator.world.clientMounts, operator.random);
  await expectRefusal(operator, supervisor.double(`${supervisor.name}-again`));
}

async function expectRefusal(
  operator: Operator,
  double: ControlledProcess,
  reason = /^/,
): Promise<void> {
  const runs = await operator.tryStart(double);
  assert(!runs, `${double.name} runs on the directories of a running process`);
  assert(reason.test(await double.log()), `${double.name} opened a running process's directories`);
}

/** The copy has the original's node id, and would give it a second vote. It must stop. */
export async function cloneMaster(operator: Operator): Promise<void> {
  const master = one(operator.masters, operator.random);
  const snapshot = await operator.snapshot([master]);
  const clone = onSpareHost(operator, master, join(snapshot, master.name));
  await operator.tryStart(clone);
  await eventually(`the copy of ${master.name} to stop`, () => !clone.running, recoveryMs);
  await rm(snapshot, { recursive: true });
}

/** The clone must refuse to run, or run as another worker. Its disk is thrown away in the end. */
export async function cloneDisk(operator: Operator): Promise<void> {
  const worker = one(operator.workers, operator.random);
  const disk = join(await operator.snapshot([worker]), worker.name);
  const clone = onSpareHost(operator, worker, disk);
  operator.disks.add(disk);
  await operator.tryStart(clone);
  await operator.checkService();
  const limits = { deadlineMs: 30_000, idempotent: true };
  const request = { consistency: "linearizable" } as const;
  const { workers } = await operator.world.masters.call(masterApi.workers, request, limits);
  for (const { name } of clone.running ? [worker, { name: spareHost }] : [worker]) {
    const host = `${hostIn(operator.world, name).address}:`;
    const isLive = workers.some((each) => each.address.startsWith(host) && each.state === "live");
    assert(isLive, `${worker.name} and its clone share one identity: none is live on ${name}`);
  }
  await clone.kill();
  await operator.erase(() => rm(disk, { recursive: true }));
}

/** Returns an unstarted worker on the spare host, which has `disk` to itself. */
export function spareWorker(operator: Operator, disk: string): ControlledProcess {
  mkdirSync(disk, { mode: 0o700 });
  return onSpareHost(operator, operator.workers[0]!, disk);
}

/**
 * Returns a server's double on the spare host, with its address adapted. A `disk` appears there at
 * the path of the server's directory, as on a cloned machine.
 */
function onSpareHost(operator: Operator, server: ControlledProcess, disk?: string) {
  const { address, command } = hostIn(operator.world, spareHost);
  const masters = operator.world.cluster.config.masters.map((each) =>
    each.name === server.name ? { ...each, host: address } : each,
  );
  const script = 'mount --bind "$0" "$1" && shift && exec "$@"';
  const container = ["unshare", "--pid", "--fork", "--kill-child", "--mount-proc"];
  const mounting =
    disk === undefined ? [] : ["sh", "-c", script, disk, operator.directoryOf(server)];
  return server.double(`${server.name}-on-${spareHost}`, {
    prefix: [...command, ...container, ...mounting],
    environment: { WEIR_WORKER_HOST: address, WEIR_MASTERS: JSON.stringify(masters) },
  });
}
