/** Harm to processes: they are killed or stopped, and come back with what their disks have. */
import { join } from "node:path";
import { eventually } from "../../test/support/eventually.ts";
import type { ControlledProcess } from "../../test/support/local-cluster.ts";
import { leaderOf } from "../masters.ts";
import type { Strikes, Struck } from "../nemesis.ts";
import { wipe } from "./files.ts";
import { one, some, together, type Victims } from "./victims.ts";

/** For a process to be ready, on a machine that is busy with all others. */
export const longestStartMs = 120_000;

export function processStrikes(victims: Victims) {
  const { masters, workers, nats, directory } = victims.cluster;
  const leader = async () => {
    const name = await leaderOf(victims.masters);
    return masters.find((master) => master.name === name);
  };
  const lose = async (worker: ControlledProcess) => {
    const struck = await kill(worker);
    await wipe(join(directory, worker.name));
    return struck;
  };
  return {
    "kill-leader": async () => {
      const victim = await leader();
      return victim && kill(victim);
    },
    "kill-follower": async (random) => {
      const leading = await leader();
      const followers = masters.filter((master) => master !== leading);
      return leading && kill(one(followers, random));
    },
    "kill-some": (random) => together(some(masters, random).map(kill)),
    "kill-masters": () => together(masters.map(kill)),
    "kill-worker": (random) => kill(one(workers, random)),
    // With their disks: new ones come in their places.
    "lose-workers": (random) => together(some(workers, random).map(lose)),
    // It says nothing when it is ready: who needs it connects again.
    "kill-nats": async () => ({ ...(await kill(nats)), heal: async () => nats.start() }),

    "pause-leader": async () => {
      const victim = await leader();
      return victim && pause(victim);
    },
    "pause-some": (random) => together(some(masters, random).map(pause)),
    "pause-worker": (random) => pause(one(workers, random)),
    "pause-nats": () => pause(nats),

    // One after the other, each told to end, as for a new version.
    "restart-masters": async () => {
      for (const master of masters) {
        needRunning(master);
        await master.stop();
        await startAgain(master);
      }
      return { victim: "all masters, in turn", heal: () => Promise.resolve() };
    },
  } satisfies Strikes;
}

/** Resolves when it is ready. @throws Error with its last words, when it ends instead */
export async function startAgain(ended: ControlledProcess): Promise<void> {
  ended.start();
  if (await comesUp(ended)) return;
  throw new Error(
    `${ended.name} does not start: ${(await ended.log()).trim().split("\n").at(-1)!}`,
  );
}

/** Whether a process that was started gets ready, or ends. @throws Error when it does neither */
export async function comesUp(started: ControlledProcess): Promise<boolean> {
  const hasDecided = async () => !started.running || /^READY /m.test(await started.log());
  await eventually(`${started.name} to be ready`, hasDecided, longestStartMs);
  return started.running;
}

/** @throws Error where it has crashed: the new start after a fault would hide that */
export function needRunning({ name, running }: ControlledProcess): void {
  if (!running) throw new Error(`${name} has ended by itself`);
}

/** kill -9, and a new start. */
export async function kill(victim: ControlledProcess): Promise<Struck> {
  needRunning(victim);
  await victim.kill();
  return { victim: victim.name, heal: () => startAgain(victim) };
}

/** SIGSTOP and SIGCONT. */
async function pause(victim: ControlledProcess): Promise<Struck> {
  victim.pause();
  return { victim: victim.name, heal: async () => victim.resume() };
}
