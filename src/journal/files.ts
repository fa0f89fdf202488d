/**
 * The journal's file system interface and its real implementation. Tests use a simulated disk.
 *
 * Invariants of every implementation
 * 1. A resolved `write`, `create` or `syncDirectory` is durable. A pending or failed one may have
 *    persisted any subset of its 512-byte sectors. `rename` and `remove` are durable at the latest
 *    when a later `syncDirectory` resolves. Renames are atomic.
 * 2. `read`, `list` and `rename` see all earlier writes, durable or not.
 * 3. A buffer may be reused once `write` resolves. Only one write per directory is in flight.
 */
import { constants, mkdir, open, readdir, readFile, rename, rm, statfs } from "node:fs/promises";
import { join, resolve } from "node:path";
import { WeirError } from "../lib/errors.ts";
import { tryLockDirectory } from "../lib/os/directory-lock.ts";
import { syncPath, syncParents, writeAll } from "../lib/os/file-io.ts";
import { WriteThread } from "./write-thread.ts";

/** Writes frames to a segment file. `write` resolves when the bytes are durable. */
export interface SegmentWriter {
  write(bytes: Uint8Array, position: number): Promise<void>;
  close(): Promise<void>;
}

/** The read-only operations needed to inspect a journal. */
export interface ReadableFiles {
  /** The directory that file names are relative to. */
  readonly directory: string;
  /** Lists the directory's file names in any order. */
  list(): Promise<readonly string[]>;
  read(name: string): Promise<Buffer>;
}

export interface JournalFiles extends ReadableFiles {
  /** Creates or replaces a file with `head`, zero-filled to `sizeBytes`. Removes it on failure. */
  create(name: string, sizeBytes: number, head: Uint8Array): Promise<void>;
  /** Opens a file from `create` for durable writes within its preallocated size. */
  openWriter(name: string): Promise<SegmentWriter>;
  rename(from: string, to: string): Promise<void>;
  remove(name: string): Promise<void>;
  /** Makes the directory's entries durable. */
  syncDirectory(): Promise<void>;
  /** Returns the disk space available to this process. */
  freeBytes(): Promise<number>;
  /** Releases the directory lock. */
  close(): Promise<void>;
}

/**
 * Creates the directory and its parents if needed, and locks it.
 * @throws WeirError `Busy`: another process has it open
 */
export async function openJournalFiles(path: string): Promise<JournalFiles> {
  const directory = resolve(path);
  const firstCreated = await mkdir(directory, { recursive: true });
  if (firstCreated !== undefined) await syncParents(directory, firstCreated);
  const lock = await tryLockDirectory(directory);
  if (lock === undefined) {
    const message = `Cannot open "${directory}": another process has it open. Hint: stop that master, or give each its own master.dataDir`;
    throw new WeirError("Busy", message);
  }
  const at = (name: string) => join(directory, name);
  return {
    ...readJournalFiles(directory),
    create: (name, sizeBytes, head) => createFile(at(name), sizeBytes, head),
    openWriter: async (name) => {
      const file = await open(at(name), constants.O_RDWR | constants.O_DSYNC);
      return {
        write: (bytes, position) => writeAll(file, bytes, position),
        close: () => file.close(),
      };
    },
    rename: (from, to) => rename(at(from), at(to)),
    remove: (name) => rm(at(name), { force: true }),
    syncDirectory: () => syncPath(directory),
    freeBytes: async () => {
      const { bavail, bsize } = await statfs(directory);
      return bavail * bsize;
    },
    close: async () => lock.release(),
  };
}

/** Like `openJournalFiles`, but writes frames on a dedicated thread instead of libuv's pool. */
export async function openThreadedFiles(path: string): Promise<JournalFiles> {
  const files = await openJournalFiles(path);
  const thread = await WriteThread.start();
  return {
    ...files,
    openWriter: async (name) => {
      const file = await open(join(files.directory, name), constants.O_RDWR | constants.O_DSYNC);
      return {
        write: (bytes, position) => thread.write(file.fd, bytes, position),
        close: () => file.close(),
      };
    },
    close: async () => {
      await thread.stop();
      await files.close();
    },
  };
}

/** Opens a directory read-only, without locking it. */
export function readJournalFiles(directory: string): ReadableFiles {
  return {
    directory,
    list: () => readdir(directory),
    read: (name) => readFile(join(directory, name)),
  };
}

const zeros = Buffer.alloc(1024 * 1024);

async function createFile(path: string, sizeBytes: number, head: Uint8Array): Promise<void> {
  const file = await open(path, "w");
  try {
    await writeAll(file, head, 0);
    for (let at = head.length; at < sizeBytes; at += zeros.length) {
      await writeAll(file, zeros.subarray(0, Math.min(zeros.length, sizeBytes - at)), at);
    }
    await file.sync();
  } catch (thrown) {
    await file.close();
    await rm(path, { force: true });
    throw thrown;
  }
  await file.close();
}
