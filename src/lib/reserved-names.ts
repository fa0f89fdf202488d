/** UFS names reserved for Weir. They are hidden from listings and rejected as file names. */
import type { InodeId, LineageId, MountId, WritebackOpId } from "./ids.ts";

/** Prefix of uploads in progress and other internal objects. */
export const temporaryPrefix = ".weir-tmp-";

/** Directory in a mount's root for objects that are unlinked but may still be open. */
export const unlinkedDirectory = `${temporaryPrefix}unlinked`;

/** Returns the UFS path of an unlinked file's object. Clusters may share a UFS and inode ids. */
export function unlinkedPath(inode: InodeId, clusterId: string): string {
  return `${unlinkedDirectory}/${inode}.${clusterId}`;
}

/** Matches the end of a hidden name, which says whose file it is. */
const owner = "(\\.[\\w-]+)?$";

/** Returns whether the name of a staged or unlinked file has this cluster id. */
export function isOwnedBy(name: string, clusterId: string): boolean {
  return name.endsWith(`.${clusterId}`);
}

const unlinked = new RegExp(
  `^${unlinkedDirectory.replaceAll(".", "\\.")}/[1-9][0-9]{0,15}${owner}`,
);

/** Returns whether a mount-relative UFS path is where an unlinked but open file is kept. */
export function isUnlinkedPath(path: string): boolean {
  return unlinked.test(path);
}

/** Name prefix of job outputs that are not published yet. Such names never reach the UFS. */
export const hiddenOutputPrefix = `${temporaryPrefix}output-`;

const keptPrefix = `${temporaryPrefix}kept-`;

/** Returns the directory in a mount's root for the trash and for earlier outputs of jobs. */
export function keptPath(directory: InodeId, clusterId: string): string {
  return `${keptPrefix}${directory}.${clusterId}`;
}

/** Returns whether a mount-relative UFS path is a `keptPath` or below one. */
export function isKeptPath(path: string): boolean {
  return path.startsWith(keptPrefix);
}

/** Returns whether a mount-relative UFS path is a directory that only the workers may enter. */
export function isPrivateDirectory(path: string): boolean {
  return privateDirectories.includes(path) || (isKeptPath(path) && !path.includes("/"));
}

/**
 * Returns whether a mount-relative UFS path holds content away from the directories that protected
 * it. Such objects are encrypted in a bucket.
 */
export function isDisplacedPath(path: string): boolean {
  if (!path.startsWith(temporaryPrefix)) return false;
  const [top, below] = path.split("/", 2) as [string, string?];
  return below !== undefined && (isPrivateDirectory(top) || isExchangePath(top));
}

/** The mount option that turns this encryption off. It is fixed once the UFS is mounted. */
export const encryptHiddenOption = "encryptHidden";

const exchangePrefix = `${temporaryPrefix}exchange-`;

/** Returns the temporary path, next to `path`, that operation `op` uses to swap two objects. */
export function exchangePath(path: string, op: WritebackOpId): string {
  return `${path.slice(0, path.lastIndexOf("/") + 1)}${exchangePrefix}${op}`;
}

const parkedSuffix = "-held";

/** Returns the `exchangePath` at which a commit marker waits for its data. Uploads may write it. */
export function parkedPath(path: string, op: WritebackOpId): string {
  return exchangePath(path, op) + parkedSuffix;
}

export function isParkedPath(path: string): boolean {
  return isExchangePath(path) && path.endsWith(parkedSuffix);
}

const exchanged = new RegExp(
  `(^|/)${exchangePrefix.replaceAll(".", "\\.")}[1-9][0-9]{0,15}(${parkedSuffix})?$`,
);

/** Returns whether a path ends in a temporary name used while swapping two UFS objects. */
export function isExchangePath(path: string): boolean {
  return exchanged.test(path);
}

/** Directory in a mount's UFS root where workers temporarily put dirty data when tiers are full. */
export const stagingDirectory = `${temporaryPrefix}staging`;

/** Returns the UFS path of a staging object, which holds dirty data moved out of a full tier. */
export function stagingPath(uuid: string, clusterId: string): string {
  return `${stagingDirectory}/${uuid}.${clusterId}`;
}

/** Stands for the cluster id in the name of a staging object that only tests the UFS. */
export const probeOwner = "probe";

const staged = new RegExp(`^${stagingDirectory.replaceAll(".", "\\.")}/[0-9a-f-]{36}${owner}`);

/** Returns whether a mount-relative UFS path names an object in `stagingDirectory`. */
export function isStagingPath(path: string): boolean {
  return staged.test(path);
}

/** Directory in the root mount's UFS for the logs and the saved files of jobs. */
export const logsDirectory = `${temporaryPrefix}logs`;

/** Returns the UFS path of the log of one attempt. */
export function logPath(lineage: LineageId, uuid: string, clusterId: string): string {
  return `${logsDirectory}/${lineage}-${uuid}.${clusterId}`;
}

export type SavedSet = "checkpoint" | "failure";

/** Returns the UFS path of the index of an attempt's saved files, or of one of their objects. */
export function savedPath(log: string, set: SavedSet, object?: number): string {
  const index = log.replace(/-[0-9a-f-]{36}/, `$&-${set}`);
  return object === undefined ? index : savedObjectPath(index, object);
}

export function savedObjectPath(index: string, object: number): string {
  return index.replace(/-(checkpoint|failure)/, `$&-${object}`);
}

/** Given the path of a saved object, returns that of its index. Returns other paths unchanged. */
export function savedIndexPath(path: string): string {
  return path.replace(/(-(?:checkpoint|failure))-\d+/, "$1");
}

export function isSavedPath(path: string): boolean {
  return logged.exec(path)?.[1] !== undefined;
}

const logged = new RegExp(
  `^${logsDirectory.replaceAll(".", "\\.")}/\\d+-[0-9a-f-]{36}(-(?:checkpoint|failure)(?:-\\d+)?)?${owner}`,
);

/** Returns whether a mount-relative UFS path names a log or a saved file in `logsDirectory`. */
export function isLogPath(path: string): boolean {
  return logged.test(path);
}

/** Directory in the root mount's UFS for the parts of data sets' indexes. */
export const indexesDirectory = `${temporaryPrefix}indexes`;

export function indexPath(dataSet: MountId, uuid: string, clusterId: string): string {
  return `${indexesDirectory}/${dataSet}-${uuid}.${clusterId}`;
}

const indexed = new RegExp(
  `^${indexesDirectory.replaceAll(".", "\\.")}/\\d+-[0-9a-f-]{36}${owner}`,
);

export function isIndexPath(path: string): boolean {
  return indexed.test(path);
}

/** Directories in a mount's UFS root that only the workers' user may enter. */
export const privateDirectories = [
  unlinkedDirectory,
  stagingDirectory,
  logsDirectory,
  indexesDirectory,
];

/**
 * Key of the marker that stores the rights of a bucket's root, whose own key would be empty. As a
 * marker of a hidden directory, it is left alone by listings and sweeps.
 */
export const rootMarkerKey = `${temporaryPrefix}root/`;

/** Directory in a bucket's root for the records of directory renames and removals. */
export const renamesDirectory = `${temporaryPrefix}renames`;

/** Directory in a bucket's root for the records of objects' previous fingerprints. */
export const notesDirectory = `${temporaryPrefix}former`;

/** Directory in an S3 bucket's root for the records of unfinished multipart uploads. */
export const uploadsDirectory = `${temporaryPrefix}uploads`;

/** Returns the cluster id in the name of a record in `uploadsDirectory`, if it has one. */
export function uploaderOf(name: string): string | undefined {
  return name.split(".")[2];
}

export const longestExchangeName = exchangePath("", Number.MAX_SAFE_INTEGER as WritebackOpId);

/**
 * Name prefix of the marker objects, such as whiteouts for deleted files, that a union UFS stores;
 * see ufs/union/whiteouts.ts.
 */
export const markPrefix = ".weir-layer-";
export const whiteoutPrefix = `${markPrefix}mask-`;
/** Length of the name of a union UFS marker object, such as a whiteout: prefix, type and hash. */
export const markNameBytes = markPrefix.length + "mask-".length + 32;
