/** Wire types of restores: the data jobs that copy a versioned bucket's old versions back. */
import {
  boolean,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
} from "../../../lib/codec/schema.ts";
import { rights } from "../acls.ts";
import { ufsEntry } from "../commands/leader-ufs.ts";
import { inodeId } from "../ids.ts";
import { timestamp } from "../namespace.ts";

/** What a client asks for. The restored path need not exist any more. */
export const restoreRequestFields = {
  /** The deepest existing directory above the path, or the path itself if it is a mount point. */
  from: inodeId,
  /** The rest of the path, relative to `from`. */
  below: name,
  /** Unix time, by the store's clock. */
  asOfMs: unsigned(),
  isDryRun: boolean,
} as const;

/** The work of a restore. Its root is `from`, or the directory that gets the name `to`. */
export const restoreJob = struct({
  ...restoreRequestFields,
  to: optional(name),
  /** The mount point, and the restored path relative to it, when the job started. */
  mountPath: name,
  source: name,
  /** Directories with a lower id are older than the job. */
  firstInode: inodeId,
});
export type RestoreJob = Infer<typeof restoreJob>;

/** Returns the absolute form of a path that is relative to a restore's mount. */
export function pathInMount({ mountPath }: RestoreJob, path: string): string {
  return path === "" ? mountPath : `${mountPath === "/" ? "" : mountPath}/${path}`;
}

/** Returns the number of components in a relative path. */
export function levelOf(path: string): number {
  return path === "" ? 0 : path.split("/").length;
}

/** What a restore reports besides the copied and the failed files. */
export const restoreReport = struct({
  /** Files that already equal their old version. */
  unchanged: unsigned(),
  /** Directories that were created, or got their old rights. */
  directories: unsigned(),
  /** Those of them that got mode 0700, because their own rights were not available. */
  privateDirectories: unsigned(),
  /** Files and whole directories that were left as they are, and the first of them. */
  skipped: unsigned(),
  skips: list(struct({ path: name, reason: text })),
});
export type RestoreReport = Infer<typeof restoreReport>;

export const emptyReport: RestoreReport = {
  unchanged: 0,
  directories: 0,
  privateDirectories: 0,
  skipped: 0,
  skips: [],
};

/** Selects the commit markers whose trees have `level` path components. */
export const markerPass = struct({ level: unsigned(), patterns: list(text) });
export type MarkerPass = Infer<typeof markerPass>;

/** A directory as it was. Without `rights`, the store has no record of them. */
export const pastDirectory = struct({
  name,
  rights: optional(rights),
  mtime: optional(timestamp),
});
export type PastDirectory = Infer<typeof pastDirectory>;

/**
 * A file or symbolic link as it was. `key` is relative to the mount's root, and the entry's fingerprint
 * is pinned. With `hasGuessedRights`, the version cannot be read.
 */
export const pastFile = struct({ key: name, entry: ufsEntry });
export type PastFile = Infer<typeof pastFile>;

/** Consecutive files of one directory or, without any, the directory's marker. */
export const pastRun = struct({
  /** From the mount's root, whose name is empty, down to that directory. */
  directories: list(pastDirectory),
  files: list(pastFile),
  /** The last key of the run. */
  upTo: name,
});
export type PastRun = Infer<typeof pastRun>;
