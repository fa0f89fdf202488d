/**
 * Creates many small local files, opening and syncing each directory only once.
 *
 * Invariants
 * 1. A file gets its name only after it has been synced, and by link(2), which replaces nothing.
 * 2. A fingerprint is returned only after the file's directory has been synced.
 */
import * as fs from "node:fs";
import { link, unlink } from "node:fs/promises";
import { promisify } from "node:util";
import pMap from "p-map";
import { ignoring, syncPath } from "../../lib/os/file-io.ts";
import { requirePermit } from "../errors.ts";
import { splitPath } from "../paths.ts";
import type { CreateOptions, NewFile } from "../types.ts";
import { fileBits } from "./attributes.ts";
import { isHole, temporaryName } from "./content.ts";
import type { LocalChanges } from "./removal.ts";
import { fingerprintOf, secondsOf, statMatchesFingerprint } from "./stat.ts";

// Plain descriptors take less CPU time than the file handles of node:fs/promises.
const open = promisify(fs.open);
const write = promisify(fs.write);
const ftruncate = promisify(fs.ftruncate);
const fchown = promisify(fs.fchown);
const fchmod = promisify(fs.fchmod);
const futimes = promisify(fs.futimes);
const fsync = promisify(fs.fsync);
const fstat = promisify(fs.fstat);
const close = promisify(fs.close);

/** See `UnderFileSystem.createFiles`. `nameOf` validates a path and returns its last component. */
export async function createFiles(
  changes: LocalChanges,
  files: readonly NewFile[],
  options: CreateOptions,
  nameOf: (path: string) => string,
): Promise<(string | undefined)[]> {
  const directories = new Map<string, NewFile[]>();
  for (const file of files) {
    const { parent } = splitPath(file.path);
    const others = directories.get(parent);
    if (others === undefined) directories.set(parent, [file]);
    else others.push(file);
  }
  const permit = () => requirePermit(options, changes.operation);
  const created = new Map<NewFile, string | undefined>();
  // If every directory has fewer files than the concurrency limit, fill several at a time.
  const largest = Math.max(1, ...[...directories.values()].map(({ length }) => length));
  const concurrency = Math.min(largest, options.concurrency);
  const fill = ([directory, group]: [string, NewFile[]]) =>
    changes.changing(directory, async (anchor) => {
      const create = async (file: NewFile) => {
        options.onProgress?.();
        permit();
        const target = anchor.child(nameOf(file.path));
        return createFile(file, { hidden: anchor.child(temporaryName()), target }, permit);
      };
      const made = await pMap(group, (file) => create(file).catch(() => undefined), {
        concurrency,
      });
      await syncPath(anchor.self);
      for (const [i, file] of group.entries()) created.set(file, made[i]);
    });
  await pMap(directories, (each) => fill(each).catch(() => undefined), {
    concurrency: Math.floor(options.concurrency / concurrency),
  });
  return files.map((file) => created.get(file));
}

async function createFile(
  { bytes, attributes: { mode, uid, gid, mtime } }: NewFile,
  { hidden, target }: { readonly hidden: Buffer; readonly target: Buffer },
  permit: () => void,
): Promise<string | undefined> {
  const fd = await open(hidden, "wx", 0o600);
  try {
    let written: string;
    try {
      if (isHole(bytes)) await ftruncate(fd, bytes.length);
      else if ((await write(fd, bytes)).bytesWritten < bytes.length) return undefined;
      await futimes(fd, Date.now() / 1000, secondsOf(mtime));
      const stat = await fstat(fd, { bigint: true });
      written = fingerprintOf(stat);
      if (uid !== Number(stat.uid) || gid !== Number(stat.gid)) {
        await ignoring(fchown(fd, uid, gid), "EPERM");
      }
      await fchmod(fd, mode & fileBits);
      await fsync(fd);
      permit();
      await link(hidden, target);
    } finally {
      await unlink(hidden);
    }
    // link(2) changed the file's ctime, so recompute its fingerprint. But if another program has
    // already modified the file, return the old fingerprint, so that the change is detected later.
    const now = await fstat(fd, { bigint: true });
    return statMatchesFingerprint(written, now) ? fingerprintOf(now) : written;
  } finally {
    await close(fd);
  }
}
