/** UFS names reserved for Weir. They are hidden from listings and rejected as file names. */
import type { InodeId, WritebackOpId } from "./ids.ts";

/** Prefix of uploads in progress and other internal objects. */
export const temporaryPrefix = ".weir-tmp-";

/** Directory in a mount's root for objects that are unlinked but may still be open. */
export const unlinkedDirectory = `${temporaryPrefix}unlinked`;

/** Returns the UFS path of an unlinked file's object. */
export function unlinkedPath(inode: InodeId): string {
  return `${unlinkedDirectory}/${inode}`;
}

const unlinked = new RegExp(`^${unlinkedDirectory.replaceAll(".", "\\.")}/[1-9][0-9]{0,15}$`);

/** Whether a path below the root of a mount is an `unlinkedPath`. */
export function isUnlinkedPath(path: string): boolean {
  return unlinked.test(path);
}

const exchangePrefix = `${temporaryPrefix}exchange-`;

/** Returns the temporary path, next to `path`, that operation `op` uses to swap two objects. */
export function exchangePath(path: string, op: WritebackOpId): string {
  return `${path.slice(0, path.lastIndexOf("/") + 1)}${exchangePrefix}${op}`;
}

const exchanged = new RegExp(`(^|/)${exchangePrefix.replaceAll(".", "\\.")}[1-9][0-9]{0,15}$`);

/** Whether a path, or a name, is an `exchangePath`. */
export function isExchangePath(path: string): boolean {
  return exchanged.test(path);
}

/** Directory in a mount's root for unpersisted data spilled from full tiers. */
export const stagingDirectory = `${temporaryPrefix}staging`;

/** Returns the path of the staging object with this UUID. */
export function stagingPath(uuid: string): string {
  return `${stagingDirectory}/${uuid}`;
}

const staged = new RegExp(`^${stagingDirectory.replaceAll(".", "\\.")}/[0-9a-f-]{36}$`);

/** Whether a path below the root of a mount is a `stagingPath`. */
export function isStagingPath(path: string): boolean {
  return staged.test(path);
}

export const longestExchangeName = exchangePath("", Number.MAX_SAFE_INTEGER as WritebackOpId);

/**
 * Name prefix of the marker objects, such as whiteouts for deleted files, that a union UFS stores;
 * see ufs/union/whiteouts.ts.
 */
export const markPrefix = ".weir-layer-";
/** Length of a marker's name: the prefix, a kind and a digest. */
export const markNameBytes = markPrefix.length + "mask-".length + 32;
