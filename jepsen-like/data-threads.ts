/** Turns on the pools of data threads, which a small machine lacks, and checks that a run used them. */
import { readFile } from "node:fs/promises";
import { join } from "node:path";
import { crashMessage } from "./faults/threads.ts";
import type { World } from "./world.ts";

/** Settings for the sections `client` and `worker`. */
export const withThreads = { dataThreads: 2 };
/** The environment of a mount that uses its threads. Short-circuit I/O would bypass them. */
export const remoteMount = { WEIR_CLIENT_SHORT_CIRCUIT: "false" };

/**
 * Returns the problems of the workers' and mounts' threads. The main thread takes over from a
 * failed one, so no history shows them. `isDue` says that the run has surely made large transfers.
 */
export async function wrongThreads(
  { cluster, clientMounts, options }: World,
  { isDue }: { readonly isDue: boolean },
): Promise<string[]> {
  const groups = { worker: cluster.workers, mount: clientMounts.map((each) => each.supervisor) };
  const wrong: string[] = [];
  let hasCrashed = false;
  for (const [kind, processes] of Object.entries(groups)) {
    let hasStarted = false;
    for (const { name } of processes) {
      const log = await readFile(join(cluster.directory, `${name}.log`), "utf8");
      hasStarted ||= log.includes("data thread started");
      const failures = log.split("\n").filter((line) => line.includes("data thread failed"));
      hasCrashed ||= failures.length > 0;
      if (failures.some((line) => !line.includes(crashMessage)))
        wrong.push(`a data thread of ${name} failed`);
    }
    if (isDue && processes.length > 0 && !hasStarted)
      wrong.push(`inconclusive: no ${kind} started a data thread`);
  }
  if (isDue && options.faults.includes("crash-threads") && !hasCrashed)
    wrong.push("inconclusive: no data thread crashed");
  return wrong;
}
