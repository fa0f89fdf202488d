/** Pid files. Each holds a full process identity as JSON, so that pid reuse is detected. */
import { readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { identify, type ProcessIdentity } from "./process-identity.ts";

/** Writes `directory/name.pid`. Returns false if the process has already exited. */
export function writePidFile(directory: string, name: string, pid: number): boolean {
  const identity = identify(pid);
  if (identity === undefined) return false;
  writeFileSync(join(directory, `${name}.pid`), `${JSON.stringify(identity)}\n`);
  return true;
}

export function removePidFile(directory: string, name: string): void {
  rmSync(join(directory, `${name}.pid`), { force: true });
}

/** Reads a pid file. Returns undefined if it is missing or truncated. */
export function readPidFile(path: string): ProcessIdentity | undefined {
  try {
    const { pid, startTicks, bootId } = JSON.parse(
      readFileSync(path, "utf8"),
    ) as Partial<ProcessIdentity>;
    if (typeof pid === "number" && typeof startTicks === "number" && typeof bootId === "string") {
      return { pid, startTicks, bootId };
    }
  } catch {
    // The file is missing, or its writer was killed.
  }
  return undefined;
}

/** Reads all pid files in a directory, sorted by name. */
export function readPidFiles(directory: string): { name: string; identity: ProcessIdentity }[] {
  let files: string[];
  try {
    files = readdirSync(directory).sort();
  } catch {
    return [];
  }
  return files
    .filter((file) => file.endsWith(".pid"))
    .flatMap((file) => {
      const identity = readPidFile(join(directory, file));
      return identity === undefined ? [] : [{ name: file.slice(0, -".pid".length), identity }];
    });
}
