/** Finds the programs with which a worker runs its NATS server. */
import { execFile } from "node:child_process";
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

/** Returns whether a nats-server is known to be of version `oldest`, such as "2.9.1", or later. */
export function hasVersion(program: string, oldest: string): Promise<boolean> {
  return new Promise((done) => {
    execFile(program, ["--version"], { env: {}, timeout: 30_000 }, (_error, output) => {
      const found = / v(\d+)\.(\d+)\.(\d+)$/m.exec(output)?.slice(1) ?? [];
      const gaps = oldest.split(".").map((part, at) => Number(found[at]) - Number(part));
      done((gaps.find((gap) => gap !== 0) ?? 0) >= 0);
    });
  });
}

function find(program: string, directories: readonly string[], debianPackage = program): string {
  const path = directories.map((each) => resolve(each, program)).find(existsSync);
  if (path !== undefined) return path;
  throw new WeirError(
    "Unavailable",
    `Cannot start: ${program} is missing. Hint: sudo apt-get install ${debianPackage}`,
  );
}
