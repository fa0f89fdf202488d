/** Base versions of UFS names, and conflicts with changes made outside Weir. */
import {
  appended,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
  word,
} from "../../lib/codec/schema.ts";
import { timestamp } from "./namespace.ts";

/** One version of an object in a UFS. `size` is in bytes. */
export const objectVersion = struct({
  fingerprint: text,
  size: unsigned(),
  mtime: timestamp,
  /** The mode that Weir expects. Permissions that the object lacks were removed from outside. */
  mode: appended(unsigned()),
});
export type ObjectVersion = Infer<typeof objectVersion>;

/** The version that Weir last saw or wrote at a name, and may replace. Empty if it was absent. */
export const baseVersion = struct({
  object: optional(objectVersion),
  /** A symbolic link is identified by its target. */
  target: optional(name),
  /** Uploads that were started since and never acknowledged, oldest first. Any may have landed. */
  uploads: list(struct({ size: unsigned(), mtime: timestamp })),
  /** If the object was written for an additional hard link: the file version that it holds. */
  copyOf: appended(unsigned()),
});
export type BaseVersion = Infer<typeof baseVersion>;

/** Errors by which a UFS may refuse a name. */
export const refusedNameCodes = ["NameTooLong", "InvalidArgument"] as const;
/** Prefix of the numbered name that replaces a rejected one. Simple enough for any UFS. */
export const substitutePrefix = "weir-renamed-";

/** Why a worker did not carry out an operation. */
export const ufsObstacle = struct({
  /**
   * `occupied`: an outside version is at `path`, which is the target or a directory above it.
   * `baseLost`: the file needs bytes of an object that is gone, and no worker has them cached.
   * `refused`: the UFS does not accept the last name of `path`, in the target of a rename.
   */
  reason: word("occupied", "baseLost", "refused"),
  path: name,
});
export type UfsObstacle = Infer<typeof ufsObstacle>;

export const conflictKind = word(
  "copy",
  "partialCopy",
  "interrupted",
  "notDeleted",
  "notRenamed",
  "notLinked",
  "refused",
);
export type ConflictKind = Infer<typeof conflictKind>;

/** A conflict as it is listed. `path` is absolute; `detail` is a sentence for people. */
export const conflictInfo = struct({
  id: name,
  kind: conflictKind,
  path: name,
  detail: text,
  at: timestamp,
});
export type ConflictInfo = Infer<typeof conflictInfo>;
