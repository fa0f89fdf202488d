/** Bit flips and file truncation on one master or worker. */
import { join } from "node:path";
import type { Random } from "../../src/lib/clock.ts";
import { exitCodeOf } from "../../src/lib/errors.ts";
import type { Strikes } from "../nemesis.ts";
import { damage, filesIn } from "./files.ts";
import { joinAnew } from "./members.ts";
import { comesUp, kill, startAgain } from "./processes.ts";
import { one, some, type Victims } from "./victims.ts";

/** Files of a worker that one fault damages. */
const maxDamaged = 16;

export function damageStrikes(victims: Victims) {
  const { masters, workers, directory } = victims.cluster;
  /**
   * Kills a master and corrupts one of its files. On restart it must report the corruption and
   * exit, unless `mayBeRunning` is set.
   */
  const damageMaster = async (files: RegExp, random: Random, { mayBeRunning = false } = {}) => {
    const master = one(masters, random);
    await kill(master);
    const paths = await filesIn(join(directory, master.name), files);
    let victim: string | undefined;
    while (victim === undefined) victim = await damage(one(paths, random), random);
    master.start();
    const heal = async () => {
      if (await comesUp(master)) {
        if (mayBeRunning) return;
        throw new Error(`${master.name} kept running with a corrupt ${victim}`);
      }
      const isRefusal = (await master.gone()) === exitCodeOf.Corrupt;
      if (!isRefusal) throw new Error(`${master.name} crashed on a corrupt ${victim}`);
      await joinAnew(master, victims);
    };
    return { victim, heal };
  };
  return {
    "damage-journal": (random) => damageMaster(/^journal\/.*\.wal$/, random),

    // A metastore that lost its last batches is only stale. Journal replay must make it converge.
    "damage-state": (random) =>
      damageMaster(/^state.*(\.ldb|\.log|MANIFEST-\d+)$/, random, { mayBeRunning: true }),

    // A snapshot file exists only during transfer, so corrupt the write. The retry must succeed.
    "damage-snapshot": async (random) => {
      const master = one(masters, random);
      const machine = victims.machines.get(master.name)!;
      await kill(master);
      machine.set({ snapshotDamage: 1 + random.below(2 ** 20) });
      await joinAnew(master, victims);
      machine.set({ snapshotDamage: 0 });
      // Early in a run the log is not yet compacted, so no snapshot is sent.
      if (!(await master.log()).includes("receiving a snapshot")) return undefined;
      return { victim: master.name, heal: () => Promise.resolve() };
    },

    // Corrupts block data and checksums while the worker is running or stopped.
    "damage-blocks": async (random) => {
      const worker = workers[0]!;
      const tiers = ["mem", "ssd"].map((tier) => join(directory, worker.name, tier, "block-files"));
      const paths = (await Promise.all(tiers.map((tier) => filesIn(tier, /\d\.\d|pack-/)))).flat();
      if (paths.length === 0) return undefined;
      const isDown = random.below(2) === 0;
      if (isDown) await kill(worker);
      const chosen = some(paths, random).slice(-maxDamaged);
      for (const path of chosen) await damage(path, random);
      const heal = async () => (isDown ? startAgain(worker) : undefined);
      return { victim: `${chosen.length} files of ${worker.name}`, heal };
    },
  } satisfies Strikes;
}
