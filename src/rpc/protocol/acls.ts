/** Rights and POSIX ACLs as they travel between the masters and a UFS. */
import { fieldSince } from "../../lib/codec/additions.ts";
import {
  appended,
  boolean,
  bytes,
  list,
  name,
  optional,
  struct,
  text,
  unsigned,
} from "../../lib/codec/schema.ts";

/** The schema of `EncodedAcls` (rpc/inode-rules/acl.ts). */
export const encodedAcls = struct({ access: appended(bytes), defaults: appended(bytes) });

/** The schema of a list of `XattrChange` (lib/mirrored-xattrs.ts). */
export const xattrChanges = list(struct({ name, value: optional(bytes) }));

/** The schema of `Rights` (rpc/inode-rules/rights.ts). */
export const rights = struct({
  mode: unsigned(),
  uid: unsigned(),
  gid: unsigned(),
  acls: appended(encodedAcls),
  directoryId: appended(text),
  hasGuessedRights: appended(boolean),
  /** In a task, attributes to change along with the rights. In its result, those that were stored. */
  xattrs: fieldSince(18, xattrChanges),
});

/** The schema of `RightsPatch` (rpc/inode-rules/rights.ts). */
export const rightsPatch = struct({
  mode: appended(unsigned()),
  uid: appended(unsigned()),
  gid: appended(unsigned()),
  acls: appended(encodedAcls),
  /** As in `rights`. */
  xattrs: fieldSince(18, xattrChanges),
});
