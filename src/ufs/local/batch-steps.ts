/**
 * Entry point of the threads in batch-threads.ts: the blocking system calls for batches of small
 * files.
 *
 * Invariant: no step changes a name that users can see. Right before such a change, the worker must
 * check that it may still write to the UFS, and only the main thread can do that.
 */
import * as fs from "node:fs";
import { parentPort, workerData } from "node:worker_threads";
import { assertRelease } from "../../lib/os/threads.ts";
import { intendedOwnerName } from "../intended-owner.ts";
import type { NewFile } from "../types.ts";
import { storedMode } from "./attributes.ts";
import { fingerprintOf, secondsOf, statMatchesFingerprint } from "./stat.ts";
import { trySetXattrSync } from "./xattr-calls.ts";
import { modeForOtherGroup } from "../permissions.ts";

// A temporary file to write. Its path is a host path in latin1.
interface HiddenFile {
  readonly hidden: string;
  readonly attributes: NewFile["attributes"];
  /** The bytes, or the size of a file that is all zeros. */
  readonly content: Uint8Array | number;
}

interface WrittenFile {
  readonly hidden: string;
  readonly target: string;
  /**
   * The fingerprint that `writeHidden` returned, or undefined if the file was not linked to
   * `target`.
   */
  readonly fingerprint: string | undefined;
}

const steps = {
  /** Writes and syncs temporary files. Returns their fingerprints, or undefined for a failure. */
  writeHidden(files: readonly HiddenFile[]): (string | undefined)[] {
    const fds = files.map(({ hidden }) =>
      orUndefined(() => fs.openSync(host(hidden), "wx", 0o600)),
    );
    // Write all files before syncing any. They share file system metadata blocks, which then have
    // to be flushed only once.
    const written = fds.map((fd, i) =>
      fd === undefined ? undefined : orUndefined(() => fill(fd, files[i]!)),
    );
    return fds.map((fd, i) =>
      fd !== undefined && orUndefined(() => syncAndClose(fd)) ? written[i] : undefined,
    );
  },

  /** Removes the temporary names, and returns the final fingerprints of the linked files. */
  unlinkHidden(files: readonly WrittenFile[]): (string | undefined)[] {
    return files.map(({ hidden, target, fingerprint }) =>
      orUndefined(() => {
        fs.unlinkSync(host(hidden));
        if (fingerprint === undefined) return undefined;
        // Linking changed the ctime. If another program has already modified or removed the file,
        // return the earlier fingerprint, so that the change is detected.
        const now = fs.lstatSync(host(target), { bigint: true, throwIfNoEntry: false });
        return now && statMatchesFingerprint(fingerprint, now) ? fingerprintOf(now) : fingerprint;
      }),
    );
  },

  /** Returns true for each path that certainly does not exist. */
  areAbsent(paths: readonly string[]): (boolean | undefined)[] {
    return paths.map((path) =>
      orUndefined(() => fs.lstatSync(host(path), { throwIfNoEntry: false }) === undefined),
    );
  },
};

export type BatchSteps = typeof steps;

function fill(fd: number, { content, attributes: { mode, uid, gid, mtime } }: HiddenFile): string {
  if (typeof content === "number") fs.ftruncateSync(fd, content);
  else fs.writeFileSync(fd, content);
  fs.futimesSync(fd, Date.now() / 1000, secondsOf(mtime));
  const stat = fs.fstatSync(fd, { bigint: true });
  try {
    // The group comes first, because a worker that is not root may set only that.
    if (gid !== Number(stat.gid)) fs.fchownSync(fd, -1, gid);
    if (uid !== Number(stat.uid)) fs.fchownSync(fd, uid, -1);
  } catch (thrown) {
    if ((thrown as NodeJS.ErrnoException).code !== "EPERM") throw thrown;
    if (fs.fstatSync(fd).gid !== gid) mode = modeForOtherGroup({ mode });
    if (uid !== Number(stat.uid)) trySetXattrSync(fd, intendedOwnerName, Buffer.from(String(uid)));
  }
  fs.fchmodSync(fd, storedMode(mode, { isDirectory: false }));
  return fingerprintOf(stat);
}

function syncAndClose(fd: number): true {
  try {
    fs.fsyncSync(fd);
    return true;
  } finally {
    fs.closeSync(fd);
  }
}

function host(path: string): Buffer {
  return Buffer.from(path, "latin1");
}

/**
 * Returns undefined if `call` throws. The file is then retried outside the batch, where any error
 * is reported.
 */
function orUndefined<T>(call: () => T): T | undefined {
  try {
    return call();
  } catch {
    return undefined;
  }
}

const port = parentPort!;
assertRelease(workerData as string, "Cannot start a thread for a local UFS");
port.on("message", ({ step, items }: { step: keyof BatchSteps; items: never }) => {
  port.postMessage(steps[step](items));
});
