/** The statuses of the rows of an index, and of the entries that only stable paths have (lib/stable-paths.ts). Pure. */
import { posix } from "node:path";
import type { Entry } from "../../data-sets/index-reader.ts";
import { generationsIdOf, linkIdOf, topIdOf } from "../../lib/stable-paths.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Generation } from "../../rpc/protocol/data-sets.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";

/** A generation's top directory. It precedes all rows, and its key is a prefix of theirs. */
export function topEntryOf({ sealedAtMs }: Generation): Entry {
  return { key: "", position: -1, mtimeSec: Math.floor(sealedAtMs / 1000), object: undefined };
}

/** The symbolic link to a generation. */
export function linkEntryOf(generation: Generation): Entry {
  const fingerprint = `${generation.number}`;
  const object = { kind: "symlink", fingerprint, size: fingerprint.length, id: "" } as const;
  return { ...topEntryOf(generation), object };
}

/** Returns the status of `topEntryOf` or `linkEntryOf`. */
export function generationStatusOf(
  root: FileStatus,
  generation: Generation,
  entry: Entry,
): FileStatus {
  if (entry.object !== undefined) return rowStatusOf(root, linkIdOf(generation), entry, undefined);
  const status = rowStatusOf(root, topIdOf(generation), entry, generationsIdOf(root.inode));
  return { ...status, mode: modeBelow(root) };
}

/** Returns the status of the directory that has all generations. */
export function generationsStatusOf(root: FileStatus): FileStatus {
  const entry = { key: "", position: -1, mtimeSec: root.mtime.sec, object: undefined };
  const status = rowStatusOf(root, generationsIdOf(root.inode), entry, root.inode);
  return { ...status, mode: modeBelow(root) };
}

/**
 * A copy of a private data set gets the mode of its top directory, and must be private too. Without
 * the root's ACL, that mode would refuse users whom the root has admitted.
 */
function modeBelow({ mode, hasAcl }: FileStatus): number {
  return hasAcl === true ? 0o555 : mode & 0o777;
}

/**
 * Returns the target of a link below a stable path. That path is two levels deeper than the ordinary
 * one, so a target outside the data set needs two more steps up.
 */
export function stableTargetOf({ key, object }: Entry): string {
  const target = object!.fingerprint;
  const fromRoot = posix.join(posix.dirname(key), target);
  if (target.startsWith("/") || !`${fromRoot}/`.startsWith("../")) return target;
  return "../".repeat(key.split("/").length + 1) + fromRoot;
}

/** Returns the status that an entry has by its row alone. `parent` matters only for a directory. */
export function rowStatusOf(
  { uid, gid, mountId }: FileStatus,
  inode: InodeId,
  { mtimeSec, object }: Entry,
  parent: InodeId | undefined,
): FileStatus {
  const isLink = object?.kind === "symlink";
  const time = { sec: mtimeSec, nsec: 0 };
  return {
    inode,
    kind: isLink ? "symlink" : object ? "file" : "directory",
    mode: isLink ? 0o777 : object?.kind === "file" ? 0o444 : 0o555,
    uid,
    gid,
    size: object?.size ?? 0,
    // For a directory, 2 would say that it has no subdirectories.
    nlink: 1,
    atime: time,
    mtime: time,
    ctime: time,
    version: 1,
    mountId,
    persistence: "persisted",
    loaded: true,
    target: isLink ? object.fingerprint : undefined,
    lineageId: undefined,
    writeType: undefined,
    mountPoint: false,
    parent: object ? undefined : parent,
    isDiscovered: object ? undefined : true,
    isImmutable: object && true,
  };
}
