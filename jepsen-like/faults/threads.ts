/** Crashes of single threads, which their processes must survive. */
import { writeFile } from "node:fs/promises";
import { join } from "node:path";
import type { Strikes } from "../nemesis.ts";
import { some, type Victims } from "./victims.ts";

const preload = join(import.meta.dirname, "../../test/support/crash-data-threads.cjs");

/** The message of the error that ends such a thread. */
export const crashMessage = "The test crashes this thread";

function triggerOf(directory: string, name: string): string {
  return join(directory, `crash-${name}`);
}

/** Returns the environment that lets `threadStrikes` reach the processes of a host. */
export function crashableEnvironment(directory: string, name: string): Record<string, string> {
  return {
    NODE_OPTIONS: `${process.env["NODE_OPTIONS"] ?? ""} --require ${JSON.stringify(preload)}`,
    CRASH_TRIGGER: triggerOf(directory, name),
  };
}

export function threadStrikes({ cluster, names }: Victims) {
  return {
    // The crash comes with a thread's next message, so in the middle of a transfer. Its pool replaces it.
    "crash-threads": async (random) => {
      const hosts = some([...names.workers, ...names.clients], random);
      await Promise.all(hosts.map((name) => writeFile(triggerOf(cluster.directory, name), "")));
      return { victim: hosts.join(", "), heal: () => Promise.resolve() };
    },
  } satisfies Strikes;
}
