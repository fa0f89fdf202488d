/** Clean shutdowns, each followed by a reboot that clears the memory tiers. Nothing may be lost. */
import { join } from "node:path";
import type { ControlledProcess } from "../../test/support/local-cluster.ts";
import type { Strikes, Struck } from "../nemesis.ts";
import { wipe } from "./files.ts";
import { kindsNamed } from "./kinds.ts";
import { needRunning, startAgain } from "./processes.ts";
import { some, together, type Victims } from "./victims.ts";

/** `faults`: all kinds of the run. */
export function rebootStrikes({ cluster }: Victims, faults: readonly string[]) {
  const { workers, directory } = cluster;
  const reboots: readonly string[] = kindsNamed("reboot")!;
  // Other nemeses run concurrently, and expect the masters to be as they left them.
  const masters = faults.every((kind) => reboots.includes(kind)) ? cluster.masters : [];
  const reboot = async (worker: ControlledProcess) => {
    const struck = await shutDown(worker);
    await wipe(join(directory, worker.name, "mem"));
    return struck;
  };
  return {
    "reboot-workers": (random) => together(some(workers, random).map(reboot)),
    "reboot-cluster": async (random) => {
      const stopping = workers.map(reboot);
      // In order, as compose stops them, or all at once, as the shutdown of a machine does.
      if (random.below(2) === 0) await Promise.all(stopping);
      return await together([...stopping, ...masters.map(shutDown)]);
    },
  } satisfies Strikes;
}

async function shutDown(victim: ControlledProcess): Promise<Struck> {
  needRunning(victim);
  const status = await victim.stop();
  if (status !== 0) throw new Error(`${victim.name} ended with status ${status} on SIGTERM`);
  return { victim: victim.name, heal: () => startAgain(victim) };
}
