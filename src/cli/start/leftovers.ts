/**
 * Cleans up the processes, mount and tmpfs directories of a `weir start` that was killed. The
 * caller holds the lock on the state directory, so no running `weir start` can be using them.
 */
import { readdirSync, rmdirSync } from "node:fs";
import { join } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import { isWeirMount, mountAt } from "../../lib/os/mount-table.ts";
import { isAlive, signalProcess } from "../../lib/os/process-identity.ts";
import { type Layout, layoutOf } from "../../lib/config/local-layout.ts";
import { abortConnection, detachAll } from "../../lib/os/unmount.ts";
import { readPidFiles, removePidFile } from "../../lib/os/pid-file.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil } from "../../lib/retry/retry.ts";
import { removeTree } from "./remove-tree.ts";

const supervisorName = "supervisor";
const graceMs = 3000;

/** Cleans up after a killed `weir start`, and returns a message for each action taken. */
export async function clearLeftovers(layout: Layout): Promise<string[]> {
  const done: string[] = [];
  const left = readPidFiles(layout.run).filter(({ name }) => name !== supervisorName);
  // Unmount before signalling the processes, so that a FUSE daemon that is still alive exits
  // cleanly. Use only the kernel's mount table here, because accessing the mount may hang.
  if (isWeirMount(mountAt(layout.mountPoint))) {
    const served = left.some(({ name, identity }) => name === "fuse" && isAlive(identity));
    if (!served) abortConnection(layout.mountPoint);
    if (!(await detachAll(layout.mountPoint))) {
      throw new WeirError(
        "Busy",
        `Cannot remove the mount at "${layout.mountPoint}" that an earlier start left. ` +
          `Hint: fusermount -u -z "${layout.mountPoint}"`,
      );
    }
    done.push(`removed the ${served ? "mount" : "dead mount"} at ${layout.mountPoint}`);
  }
  const alive = left.filter(({ identity }) => signalProcess(identity, "SIGTERM"));
  const identities = alive.map(({ identity }) => identity);
  for (const { name, identity } of alive) {
    done.push(`ended ${name} (process ${identity.pid})`);
  }
  await untilGone(identities);
  for (const { identity } of alive) signalProcess(identity, "SIGKILL");
  await untilGone(identities);
  for (const { name } of left) removePidFile(layout.run, name);
  const ephemeral = layoutOf(layout.home, { ephemeral: true });
  wipeState(ephemeral);
  removeIfEmpty(ephemeral.state);
  return done;
}

/**
 * Deletes the local cluster's memory tiers and empties its state directory, except for `run`, which
 * contains the lock file, and the entries named in `except`.
 */
export function wipeState(layout: Layout, except: readonly string[] = []): void {
  for (const name of safeList(layout.state)) {
    if (name !== "run" && !except.includes(name)) removeTree(join(layout.state, name));
  }
  removeTree(layout.memory);
}

/** Removes directories that are empty, and leaves others alone. */
export function removeIfEmpty(...directories: readonly string[]): void {
  for (const directory of directories) {
    try {
      rmdirSync(directory);
    } catch {
      // The directory is missing or not empty.
    }
  }
}

/** Returns the names in a directory; none if it cannot be read. */
export function safeList(directory: string): string[] {
  try {
    return readdirSync(directory);
  } catch {
    return [];
  }
}

async function untilGone(identities: readonly Parameters<typeof isAlive>[0][]): Promise<void> {
  await pollUntil(policies.localPoll, { timeoutMs: graceMs }, () => !identities.some(isAlive));
}
