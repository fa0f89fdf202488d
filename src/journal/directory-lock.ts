/**
 * A lock file that limits a directory to one process. A stale lock is detected by its owner's PID,
 * process start time and boot id, because PIDs are reused (especially in containers). The lock only
 * works within one machine and one PID namespace.
 */
import { link, readFile, rename, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { WeirError } from "../lib/errors.ts";
import { policies } from "../lib/retry/policies.ts";
import { Retry } from "../lib/retry/retry.ts";

const lockName = "lock";
/** The contents of the lock files that this process holds. Each is unique. */
const held = new Set<string>();
let lockCount = 0;

export interface DirectoryLock {
  release(): Promise<void>;
}

/**
 * Locks an existing directory.
 * @throws WeirError `Busy` if this or another process already holds the lock
 */
export async function lockDirectory(directory: string): Promise<DirectoryLock> {
  const path = join(directory, lockName);
  const token = `${process.pid} ${await startOf(process.pid)} ${lockCount++}`;
  const own = `${path}.${process.pid}.${lockCount}`;
  await writeFile(own, token);
  try {
    // Retry after removing a stale lock or racing with another process.
    const retry = new Retry(policies.race);
    do {
      if (await linkNew(own, path)) {
        held.add(token);
        return {
          release: async () => {
            // A second release must not remove a lock that another process has since taken.
            if (held.delete(token)) await rm(path, { force: true });
          },
        };
      }
      const holder = await readFile(path, "utf8").catch(() => undefined);
      if (holder === undefined) continue;
      if (await isAlive(holder)) {
        const pid = holder.split(" ")[0] ?? "";
        throw new WeirError("Busy", `Cannot open "${directory}": process ${pid} has it open`);
      }
      await removeStale(path, holder, `${own}.stale`);
    } while (await retry.again());
    throw new WeirError("Busy", `Cannot open "${directory}": other processes are opening it`);
  } finally {
    await rm(own, { force: true });
  }
}

/** Returns the PID of the live process that holds the directory's lock, if any. Read-only. */
export async function holderOf(directory: string): Promise<number | undefined> {
  const holder = await readFile(join(directory, lockName), "utf8").catch(() => undefined);
  return holder !== undefined && (await isAlive(holder)) ? Number(holder.split(" ")[0]) : undefined;
}

/** Removes a stale lock. Restores the file if another process took the lock in the meantime. */
async function removeStale(path: string, holder: string, aside: string): Promise<void> {
  try {
    await rename(path, aside);
  } catch {
    return;
  }
  if ((await readFile(aside, "utf8")) !== holder) await linkNew(aside, path);
  await rm(aside, { force: true });
}

async function linkNew(from: string, to: string): Promise<boolean> {
  try {
    await link(from, to);
    return true;
  } catch (thrown) {
    if ((thrown as NodeJS.ErrnoException).code === "EEXIST") return false;
    throw thrown;
  }
}

async function isAlive(token: string): Promise<boolean> {
  const [pid = "", ...rest] = token.split(" ");
  // A lock file without a PID was left by a power loss and is stale. It cannot belong to a live
  // process, which writes its PID before linking the file into place.
  if (!/^[1-9]\d*$/.test(pid)) return false;
  if (Number(pid) === process.pid) return held.has(token);
  try {
    process.kill(Number(pid), 0);
  } catch (thrown) {
    // EPERM means that the process exists but belongs to another user.
    if ((thrown as NodeJS.ErrnoException).code !== "EPERM") return false;
  }
  return (await startOf(Number(pid))) === rest.slice(0, -1).join(" ");
}

/** Returns the boot id and process start time (proc_pid_stat(5) field 22), or "" without /proc. */
async function startOf(pid: number): Promise<string> {
  try {
    const boot = await readFile("/proc/sys/kernel/random/boot_id", "utf8");
    const stat = await readFile(`/proc/${pid}/stat`, "utf8");
    const fields = stat.slice(stat.lastIndexOf(")") + 2).split(" ");
    return `${boot.trim()}:${fields[19] ?? ""}`;
  } catch {
    return "";
  }
}
