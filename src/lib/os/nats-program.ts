/** Finds the programs with which a worker runs its NATS server. */
import { existsSync } from "node:fs";
import { resolve } from "node:path";
import { WeirError } from "../errors.ts";

/**
 * Returns the command line of a nats-server that is killed when this process ends.
 * @throws WeirError `Unavailable`, with installation instructions, if a program is missing
 */
export function natsCommand(
  searchPath = `${process.env["PATH"] ?? ""}:/usr/sbin:/usr/bin`,
): [string, ...string[]] {
  const directories = searchPath.split(":").filter(Boolean);
  const server = find("nats-server", directories);
  const setpriv = find("setpriv", directories, "util-linux");
  // The shell covers the moment before `setpriv` has asked for the signal.
  const ifParentRuns = ["/bin/sh", "-c", '[ "$PPID" = "$0" ] && exec "$@"', String(process.pid)];
  return [setpriv, "--pdeathsig=KILL", ...ifParentRuns, server];
}

function find(program: string, directories: readonly string[], debianPackage = program): string {
  const path = directories.map((each) => resolve(each, program)).find(existsSync);
  if (path !== undefined) return path;
  throw new WeirError(
    "Unavailable",
    `Cannot start: ${program} is missing. Hint: sudo apt-get install ${debianPackage}`,
  );
}
