/** Converts lstat(2) results to UFS statuses and fingerprints. */
import type { BigIntStats } from "node:fs";
import { lstat, readlink } from "node:fs/promises";
import { ignoring } from "../../lib/os/file-io.ts";
import { splitPath } from "../paths.ts";
import { readPermissions } from "./acls.ts";
import { type Anchor, withEntry } from "./anchor.ts";
import { readUserXattrs } from "./user-xattrs.ts";
import type { UfsStat, UfsTimestamp } from "../entries.ts";

/** An entry of an open directory. `path` is its path in the UFS. */
export interface Place {
  readonly anchor: Anchor;
  readonly path: string;
}

export interface Found extends Place {
  readonly stat: BigIntStats;
}

export function hostOf({ anchor, path }: Place): Buffer {
  return anchor.child(splitPath(path).name);
}

/** Returns the entry with the result of lstat(2), or undefined if it is missing. */
export async function findEntry({ anchor, path }: Place): Promise<Found | undefined> {
  const stat = await ignoring(lstat(hostOf({ anchor, path }), { bigint: true }), "ENOENT");
  return stat && { anchor, path, stat };
}

export function hasLinks(stat: BigIntStats): boolean {
  return stat.isFile() && stat.nlink > 1n;
}

/** Identifies a file on this machine. */
function hostFileOf(stat: BigIntStats): string {
  return `${stat.dev}-${stat.ino}`;
}

/**
 * Returns the status of an entry in an open directory, or undefined if it is missing. Listings go without
 * the device, so that their digest is the same on every machine.
 */
export async function entryOf(
  anchor: Anchor,
  name: string,
  { withDevice = false } = {},
): Promise<UfsStat | undefined> {
  const host = anchor.child(name);
  try {
    // Hold the file open, or a rename could pair its status with another file's ACL.
    return await withEntry(host, async (entry) => {
      const stat = await entry.stat();
      if (stat.isSymbolicLink()) return toStat(stat, await readlink(host, { encoding: "latin1" }));
      const status = toStat(stat, undefined);
      const file = { path: entry.path, isDirectory: stat.isDirectory() };
      const [permissions, xattrs] = await Promise.all([
        readPermissions(file, status.mode),
        readUserXattrs(entry.path).catch(() => undefined),
      ]);
      const device = withDevice && stat.isFile() && { device: Number(stat.dev) };
      return { ...status, ...permissions, ...device, ...(xattrs && { xattrs }) };
    });
  } catch (thrown) {
    // The entry was deleted or replaced after the directory was read.
    const code = (thrown as NodeJS.ErrnoException).code;
    if (code === "ENOENT" || code === "EINVAL") return undefined;
    throw thrown;
  }
}

function toStat(stat: BigIntStats, target: string | undefined): UfsStat {
  const holes = stat.isFile() ? Number(stat.size - stat.blocks * 512n) : 0;
  return {
    kind: kindOf(stat),
    size: stat.isSymbolicLink() || stat.isFile() ? Number(stat.size) : 0,
    mode: Number(stat.mode & 0o7777n),
    uid: Number(stat.uid),
    gid: Number(stat.gid),
    mtime: timestampOf(stat.mtimeNs),
    fingerprint: fingerprintOf(stat),
    target,
    ...(stat.isDirectory() ? { directoryId: `${stat.ino}-${stat.birthtimeNs}` } : {}),
    ...(holes > 0 ? { holes } : {}),
    ...(hasLinks(stat) ? { hostFile: hostFileOf(stat), linkCount: Number(stat.nlink) } : {}),
  };
}

function kindOf(stat: BigIntStats): UfsStat["kind"] {
  if (stat.isFile()) return "file";
  if (stat.isDirectory()) return "directory";
  if (stat.isSymbolicLink()) return "symlink";
  if (stat.isFIFO()) return "fifo";
  if (stat.isSocket()) return "socket";
  return stat.isCharacterDevice() ? "charDevice" : "blockDevice";
}

/**
 * Returns a string that identifies a version of a local file, built from its size, mtime, inode
 * number, birth time and ctime. Birth time distinguishes files that reuse an inode number. The
 * ctime is the only sign of a write whose mtime was set back. A chmod, a rename or another hard link
 * changes it too, so reads and preconditions compare it only with `isExact`.
 */
export function fingerprintOf(
  stat: Pick<BigIntStats, "size" | "mtimeNs" | "ino" | "birthtimeNs" | "ctimeNs">,
): string {
  return `${stat.size}-${stat.mtimeNs}-${stat.ino}-${stat.birthtimeNs}-${stat.ctimeNs}`;
}

/** Returns whether a file matches a fingerprint, ignoring ctime. */
export function statMatchesFingerprint(fingerprint: string, stat: BigIntStats): boolean {
  const parts = fingerprint.split("-");
  const now = fingerprintOf(stat).split("-");
  return parts.slice(0, 4).every((part, i) => part === now[i]);
}

const withChangeTime = /^((?:[a-z0-9-]+:)?-?\d+(?:--?\d+){3})-(-?\d+)$/;

/** Returns the fingerprint without its ctime, if it has one. */
export function contentPart(fingerprint: string): string {
  return withChangeTime.exec(fingerprint)?.[1] ?? fingerprint;
}

/** Returns the size in a fingerprint of `fingerprintOf`. */
export function sizeOf(fingerprint: string): number {
  return Number.parseInt(fingerprint, 10);
}

/** Returns the inode number and the birth time in a fingerprint of `fingerprintOf`. */
export function identityOf(fingerprint: string): string {
  return contentPart(fingerprint).replace(/^\d+--?\d+-/, "");
}

/**
 * Returns whether two fingerprints are of one local file, whatever was written to it. Without a birth
 * time, as on NFS, the inode number may have been reused.
 */
export function areOfOneFile(known: string, now: string): boolean {
  if (changeSecondsOf(known) === undefined || changeSecondsOf(now) === undefined) return false;
  const [before, after] = [known, now].map((each) => identityOf(each.replace(/^[a-z0-9-]+:/, "")));
  return before === after && !before!.endsWith("-0");
}

/** Returns whether two fingerprints differ in their ctime alone, so that the bytes may differ or not. */
export function differInChangeTime(known: string, now: string): boolean {
  return known !== now && contentPart(known) === contentPart(now);
}

/**
 * Like `differInChangeTime`, but false for an earlier ctime. That is no change since `known`: an NFS client
 * shows it from its cache after another worker's chmod, and a power loss can bring it back.
 */
export function isTouchedSince(known: string, now: string): boolean {
  return differInChangeTime(known, now) && ctimeOf(now) > ctimeOf(known);
}

/** Returns the ctime in a local file's fingerprint, in nanoseconds. */
function ctimeOf(fingerprint: string): bigint {
  return BigInt(withChangeTime.exec(fingerprint)?.[2] ?? 0);
}

/**
 * Returns `fingerprint` with the ctime of `earlier`, or undefined if it has none. No file matches the
 * result, so reads for the cache fail, and the next sync makes the file a new version.
 */
export function withChangeTimeOf(earlier: string, fingerprint: string): string | undefined {
  const content = withChangeTime.exec(fingerprint)?.[1];
  return content && content + earlier.slice(contentPart(earlier).length);
}

/** Returns the ctime in a local file's fingerprint, in seconds, or undefined for another UFS's. */
export function changeSecondsOf(fingerprint: string): number | undefined {
  const nanoseconds = withChangeTime.exec(fingerprint)?.[2];
  return nanoseconds === undefined ? undefined : Number(nanoseconds) / 1e9;
}

export function timestampOf(nanoseconds: bigint): UfsTimestamp {
  const nsec = ((nanoseconds % 1_000_000_000n) + 1_000_000_000n) % 1_000_000_000n;
  return { sec: Number((nanoseconds - nsec) / 1_000_000_000n), nsec: Number(nsec) };
}

export function secondsOf(time: UfsTimestamp): number {
  return time.sec + time.nsec / 1e9;
}
