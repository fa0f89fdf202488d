/** Flipped bits and files that are cut short, on one master or one worker. */
import { join } from "node:path";
import type { Random } from "../../src/lib/clock.ts";
import { eventually } from "../../test/lib/eventually.ts";
import type { ControlledProcess } from "../../test/lib/local-cluster.ts";
import type { Strikes } from "../nemesis.ts";
import { damage, filesIn } from "./files.ts";
import { joinAnew } from "./members.ts";
import { longestStartMs, startAgain } from "./processes.ts";
import { one, some, type Victims } from "./victims.ts";

/** Files of a worker that one fault damages. */
const mostDamaged = 16;

export function damageStrikes(victims: Victims) {
  const { masters, workers, directory } = victims.cluster;
  /** Kills a master, damages one of its files, and starts it again. */
  const restartDamaged = async (master: ControlledProcess, files: RegExp, random: Random) => {
    await master.kill();
    const paths = await filesIn(join(directory, master.name), files);
    let victim: string | undefined;
    while (victim === undefined) victim = await damage(one(paths, random), random);
    master.start();
    return victim;
  };
  return {
    // It must not vote by such a journal, but say what is wrong, and end.
    "damage-journal": async (random) => {
      const master = one(masters, random);
      const victim = await restartDamaged(master, /^journal\/.*\.wal$/, random);
      await eventually(`a refusal of the ${victim}`, () => !master.running, longestStartMs);
      return { victim, heal: () => joinAnew(master, victims) };
    },

    // A state without its last batches is an older one, from which the journal leads on: then it must come to equal the others.
    "damage-state": async (random) => {
      const master = one(masters, random);
      const victim = await restartDamaged(master, /^state.*(\.ldb|\.log|MANIFEST-\d+)$/, random);
      const hasDecided = async () => !master.running || /^READY/m.test(await master.log());
      await eventually(`a start with the ${victim}, or a refusal`, hasDecided, longestStartMs);
      return { victim, heal: async () => (master.running ? undefined : joinAnew(master, victims)) };
    },

    // A snapshot is a file only while it comes in, so the disk damages it as it is written. The next one must do.
    "damage-snapshot": async (random) => {
      const master = one(masters, random);
      const machine = victims.machines.get(master.name)!;
      await master.kill();
      machine.set({ snapshotDamage: 1 + random.below(2 ** 20) });
      await joinAnew(master, victims);
      machine.set({ snapshotDamage: 0 });
      // Early in a run the log still reaches back to its beginning.
      if (!(await master.log()).includes("a snapshot comes in")) return undefined;
      return { victim: master.name, heal: () => Promise.resolve() };
    },

    // Bytes and their sums, under a worker that serves them, or before its start.
    "damage-blocks": async (random) => {
      const worker = workers[0]!;
      const tiers = ["mem", "ssd"].map((tier) => join(directory, worker.name, tier, "containers"));
      const paths = (await Promise.all(tiers.map((tier) => filesIn(tier, /\d\.\d/)))).flat();
      if (paths.length === 0) return undefined;
      const isDown = random.below(2) === 0;
      if (isDown) await worker.kill();
      const chosen = some(paths, random).slice(-mostDamaged);
      for (const path of chosen) await damage(path, random);
      const heal = async () => (isDown ? startAgain(worker) : undefined);
      return { victim: `${chosen.length} files of ${worker.name}`, heal };
    },
  } satisfies Strikes;
}
