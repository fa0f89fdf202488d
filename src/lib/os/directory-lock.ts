/**
 * Limits a directory to one process, with flock(2) on the directory itself. The kernel releases the
 * lock when its holder dies, a copy of the directory does not carry it, and it needs no free space.
 * Process ids and abstract sockets would not do: two containers on one volume share neither.
 */
import { spawnSync } from "node:child_process";
import { closeSync, constants, open } from "node:fs";
import { constants as osConstants } from "node:os";
import { promisify } from "node:util";
import { WeirError } from "../errors.ts";
import { loadCLibrary } from "./libc.ts";

/** LOCK_EX | LOCK_NB */
const exclusiveNow = 2 | 4;

/** Returns false if another open file description has the lock. */
type TryLock = (descriptor: number) => boolean;

let loading: Promise<TryLock> | undefined;

export interface DirectoryLock {
  /** May be called more than once. */
  release(): void;
}

/**
 * Locks an existing directory. Returns undefined if this or another process has locked it.
 * @throws WeirError `NotSupported` if locks are unavailable; file system errors propagate
 */
export async function tryLockDirectory(directory: string): Promise<DirectoryLock | undefined> {
  const tryLock = await (loading ??= throughLibrary().catch(() => throughProgram));
  const descriptor = await promisify(open)(directory, constants.O_RDONLY | constants.O_DIRECTORY);
  let isLocked = false;
  try {
    isLocked = tryLock(descriptor);
  } catch (cause) {
    const message = `Cannot lock "${directory}": ${(cause as Error).message}`;
    throw new WeirError("NotSupported", message, { cause });
  } finally {
    if (!isLocked) closeSync(descriptor);
  }
  const release = () => {
    if (isLocked) closeSync(descriptor);
    isLocked = false;
  };
  return isLocked ? { release } : undefined;
}

/** Returns whether a running process has locked an existing directory. */
export async function isDirectoryLocked(directory: string): Promise<boolean> {
  const lock = await tryLockDirectory(directory);
  lock?.release();
  return lock === undefined;
}

async function throughLibrary(): Promise<TryLock> {
  const library = await loadCLibrary();
  const flock = library.declare("int flock(int fd, int operation)");
  return (descriptor) => {
    if (flock(descriptor, exclusiveNow) === 0) return true;
    const errno = library.errno();
    if (errno === osConstants.errno.EWOULDBLOCK) return false;
    throw new Error(`flock failed with errno ${errno}. Hint: use a local file system`);
  };
}

/** Without the optional koffi. The lock belongs to the file description, so it outlives flock(1). */
function throughProgram(descriptor: number): boolean {
  const { status, stderr, error } = spawnSync("flock", ["-n", "0"], {
    stdio: [descriptor, "ignore", "pipe"],
    encoding: "utf8",
  });
  if (status === 0 || (status === 1 && stderr === "")) return status === 0;
  throw new Error(`${error?.message ?? stderr.trim()}. Hint: install util-linux`);
}
