/** Disks that are full, fail, or lose their power. */
import { join } from "node:path";
import type { ControlledProcess } from "../../test/support/local-cluster.ts";
import { untilFlushed } from "../masters.ts";
import type { Strikes, Struck } from "../nemesis.ts";
import { wipe } from "./files.ts";
import type { ClientMount } from "./mounts.ts";
import { needRunning, startAgain } from "./processes.ts";
import { one, some, together, type Victims } from "./victims.ts";

/**
 * Faults that destroy acknowledged replicas. They all target the first worker, so one of two
 * holders stays intact and no data may be lost.
 */
export const copyFaults = ["fail-worker-disk", "cut-worker-power", "damage-blocks"] as const;

export function diskStrikes(
  { cluster, gateways, disks, masters: connection }: Victims,
  mounts: readonly ClientMount[],
) {
  const { masters, workers } = cluster;
  /** Fails all I/O on the process's disk until the simulated reboot. */
  const fail = async (owner: ControlledProcess): Promise<Struck> => {
    needRunning(owner);
    const disk = disks.get(owner.name)!;
    await disk.cutPower();
    const heal = async () => {
      await owner.kill();
      await disk.restorePower();
      await startAgain(owner);
    };
    return { victim: owner.name, heal };
  };
  const cutPower = async (owners: readonly ControlledProcess[]) => {
    // Fail the disks first, because a killed process still completes its current write.
    const struck = await together(owners.map(fail));
    await Promise.all(owners.map((owner) => owner.kill()));
    return struck;
  };
  return {
    // Acknowledged writes must survive power loss on some or all masters.
    "cut-power": (random) => cutPower(random.below(2) === 0 ? masters : some(masters, random)),
    // Every machine loses its memory tier and its unsynced writes at once.
    blackout: async () => {
      const owners = [...workers, ...masters];
      const all = [...owners, ...gateways, ...mounts.map(({ supervisor }) => supervisor)];
      for (const each of all) needRunning(each);
      // Cutting the disks takes a while, in which write-back must not catch up.
      for (const each of all) each.pause();
      await Promise.all(owners.map(({ name }) => disks.get(name)!.cutPower()));
      await Promise.all(all.map((each) => each.kill()));
      const heal = async () => {
        await Promise.all(owners.map(({ name }) => disks.get(name)!.restorePower()));
        await Promise.all(workers.map(({ name }) => wipe(join(cluster.directory, name, "mem"))));
        await Promise.all(all.map(startAgain));
      };
      return { victim: "all machines", heal };
    },
    "cut-worker-power": () => cutPower([workers[0]!]),
    "fail-disk": (random) => fail(one(masters, random)),
    "fail-worker-disk": () => fail(workers[0]!),
    "fill-disk": async (random) => {
      const master = one(masters, random);
      needRunning(master);
      const free = await disks.get(master.name)!.fill();
      const heal = async () => {
        await free();
        // A master exits when its metastore runs out of space. LevelDB reports a failed compaction
        // only at the next write.
        await untilFlushed(connection, () => !master.running);
        if (!master.running) await startAgain(master);
      };
      return { victim: master.name, heal };
    },
    "fill-worker": async (random) => {
      const { name } = one(workers, random);
      return { victim: name, heal: await disks.get(name)!.fill() };
    },
  } satisfies Strikes;
}
