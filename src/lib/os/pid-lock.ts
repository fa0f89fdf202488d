/**
 * Allows one supervisor per state directory. The lock file is created atomically with link(2) and
 * holds the supervisor's identity, so that a stale lock can be recognised.
 */
import { linkSync, mkdirSync, renameSync, rmSync, writeFileSync } from "node:fs";
import { dirname } from "node:path";
import { WeirError } from "../errors.ts";
import { identify, isAlive, type ProcessIdentity } from "./process-identity.ts";
import { readPidFile } from "./pid-file.ts";
import { policies } from "../retry/policies.ts";

export interface Lock {
  release(): void;
}

/** Takes the lock for this process. @throws WeirError `Busy` naming the current holder */
export function takeLock(path: string): Lock {
  mkdirSync(dirname(path), { recursive: true });
  const own = identify(process.pid);
  const draft = `${path}.${process.pid}`;
  writeFileSync(draft, `${JSON.stringify(own)}\n`);
  try {
    for (let left: number = policies.race.attempts; left > 0; left--) {
      try {
        linkSync(draft, path);
        return { release: () => rmSync(path, { force: true }) };
      } catch (error) {
        if ((error as NodeJS.ErrnoException).code !== "EEXIST") throw error;
      }
      const holder = lockHolder(path);
      if (holder !== undefined) {
        throw new WeirError(
          "Busy",
          `Cannot start: Weir is running here already (process ${holder.pid}). ` +
            "Hint: use it, or end it first: npx weir stop",
        );
      }
      discardStale(path, draft);
    }
  } finally {
    rmSync(draft, { force: true });
  }
  throw new WeirError("Busy", `Cannot start: other processes keep taking the lock "${path}"`);
}

/** Returns the live process that holds the lock, if any. */
export function lockHolder(path: string): ProcessIdentity | undefined {
  const identity = readPidFile(path);
  return identity !== undefined && isAlive(identity) ? identity : undefined;
}

/** Removes a stale lock, but restores it if another process acquired it in the meantime. */
function discardStale(path: string, draft: string): void {
  const stale = `${draft}.stale`;
  try {
    renameSync(path, stale);
  } catch {
    return;
  }
  if (lockHolder(stale) !== undefined) {
    try {
      linkSync(stale, path);
    } catch {
      // The lock cannot be restored, because yet another process has taken it. `takeLock` reports
      // that process when it retries.
    }
  }
  rmSync(stale, { force: true });
}
