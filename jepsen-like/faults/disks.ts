/** Disks that are full, fail, or lose their power. */
import type { ControlledProcess } from "../../test/support/local-cluster.ts";
import type { Strikes, Struck } from "../nemesis.ts";
import { needRunning, startAgain } from "./processes.ts";
import { one, some, together, type Victims } from "./victims.ts";

/**
 * Those that take from a worker what it had said to have. They all strike the first one: so one of two holders stays whole, and nothing
 * may be lost.
 */
export const copyFaults = ["fail-worker-disk", "cut-worker-power", "damage-blocks"] as const;

export function diskStrikes({ cluster: { masters, workers }, disks }: Victims) {
  /** Every call about its disk fails, until its machine is started anew. */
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
    // In this order: who is killed first still ends the write that he is at.
    const struck = await together(owners.map(fail));
    await Promise.all(owners.map((owner) => owner.kill()));
    return struck;
  };
  return {
    // All at once, or some: what was acknowledged is on the disks.
    "cut-power": (random) => cutPower(random.below(2) === 0 ? masters : some(masters, random)),
    "cut-worker-power": () => cutPower([workers[0]!]),
    "fail-disk": (random) => fail(one(masters, random)),
    "fail-worker-disk": () => fail(workers[0]!),
    "fill-disk": async (random) => {
      const master = one(masters, random);
      needRunning(master);
      const free = await disks.get(master.name)!.fill();
      const heal = async () => {
        await free();
        // One whose state did not fit any more has ended.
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
