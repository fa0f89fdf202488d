/** Faults that kill, pause and restart processes. */
import { join } from "node:path";
import { setTimeout } from "node:timers/promises";
import { type ProcessIdentity, signalProcess } from "../../src/lib/os/process-identity.ts";
import { eventually } from "../../test/support/eventually.ts";
import type { ControlledProcess } from "../../test/support/local-cluster.ts";
import { leaderOf } from "../masters.ts";
import type { Strikes, Struck } from "../nemesis.ts";
import { wipe } from "./files.ts";
import { between } from "./partitions.ts";
import { one, some, together, type Victims } from "./victims.ts";

/** Startup timeout, generous enough for a busy machine. */
export const longestStartMs = 120_000;
/** How long a deposed leader stays cut off after it resumes. */
const unawareMs = 700;

export function processStrikes(victims: Victims) {
  const { masters, workers, directory } = victims.cluster;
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
    "kill-gateway": (random) => kill(one(victims.gateways, random)),
    "kill-worker": (random) => kill(one(workers, random)),
    // Replaces workers with new ones that have empty disks.
    "lose-workers": (random) => together(some(workers, random).map(lose)),
    "kill-nats": (random) => strikeNatsServers(some(workers, random), "SIGKILL", awaitSuccessor),

    "pause-leader": async () => {
      const victim = await leader();
      return victim && pause(victim);
    },
    // Produces two leaders at once, which neither fault does reliably alone: a partitioned leader
    // steps down as its successor is elected, and a paused one learns of the new term on resuming.
    "pause-and-cut-leader": async () => {
      const victim = await leader();
      if (victim === undefined) return undefined;
      const peers = victims.names.masters.filter((name) => name !== victim.name);
      victim.pause();
      const reconnect = await victims.links.drop(between([victim.name], peers));
      const heal = async () => {
        victim.resume();
        await setTimeout(unawareMs);
        await reconnect();
      };
      return { victim: victim.name, heal };
    },
    "pause-some": (random) => together(some(masters, random).map(pause)),
    "pause-worker": (random) => pause(one(workers, random)),
    "pause-nats": (random) =>
      strikeNatsServers(some(workers, random), "SIGSTOP", async (_, server) => {
        signalProcess(server, "SIGCONT");
      }),

    // A graceful rolling restart, as in an upgrade.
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

/** Signals the NATS servers of these workers. Other faults may have left a worker without one. */
async function strikeNatsServers(
  workers: readonly ControlledProcess[],
  signal: NodeJS.Signals,
  heal: (worker: ControlledProcess, server: ProcessIdentity) => Promise<void>,
): Promise<Struck | undefined> {
  const struck = workers.flatMap((worker) => {
    const server = worker.natsServer;
    if (server === undefined) return [];
    signalProcess(server, signal);
    return Promise.resolve({ victim: `NATS of ${worker.name}`, heal: () => heal(worker, server) });
  });
  return struck.length > 0 ? await together(struck) : undefined;
}

/** A worker must restart its NATS server by itself. */
async function awaitSuccessor(worker: ControlledProcess, killed: ProcessIdentity): Promise<void> {
  const isReplaced = () => !worker.running || (worker.natsServer ?? killed).pid !== killed.pid;
  await eventually(`${worker.name} to restart its NATS server`, isReplaced, longestStartMs);
}

/** Restarts a process and waits until it is ready. @throws Error with its log if it exits */
export async function startAgain(ended: ControlledProcess): Promise<void> {
  ended.start();
  if (await comesUp(ended)) return;
  throw new Error(
    `${ended.name} failed to start: ${(await ended.log()).trim().split("\n").at(-1)!}`,
  );
}

/** Returns true when the process is ready, or false if it exits. @throws Error on timeout */
export async function comesUp(started: ControlledProcess): Promise<boolean> {
  const hasDecided = async () => {
    const { running } = started;
    const log = await started.log();
    if (running) return /^READY /m.test(log);
    // `skip-clock` can put a machine's clock before its certificate's validity. The process rightly
    // refuses to start then, and a service manager would keep trying.
    if (!/it is not valid before .*clock\s*$/.test(log)) return true;
    started.start();
    return false;
  };
  await eventually(`${started.name} to be ready`, hasDecided, longestStartMs);
  return started.running;
}

/** @throws Error if the process has crashed, which the restart after a fault would hide */
export function needRunning({ name, running }: ControlledProcess): void {
  if (!running) throw new Error(`${name} exited unexpectedly`);
}

/** Sends SIGKILL. Healing restarts the process. */
export async function kill(victim: ControlledProcess): Promise<Struck> {
  needRunning(victim);
  await victim.kill();
  return { victim: victim.name, heal: () => startAgain(victim) };
}

/** Sends SIGSTOP. Healing sends SIGCONT. */
async function pause(victim: ControlledProcess): Promise<Struck> {
  victim.pause();
  return { victim: victim.name, heal: async () => victim.resume() };
}
