/** Rights and POSIX ACLs as they travel between the masters and a UFS. */
import { appended, boolean, bytes, struct, text, unsigned } from "../../lib/codec/schema.ts";

/** The schema of `EncodedAcls` (rpc/inode-rules/acl.ts). */
export const encodedAcls = struct({ access: appended(bytes), defaults: appended(bytes) });

/** The schema of `Rights` (rpc/inode-rules/rights.ts). */
export const rights = struct({
  mode: unsigned(),
  uid: unsigned(),
  gid: unsigned(),
  acls: appended(encodedAcls),
  directoryId: appended(text),
  hasGuessedRights: appended(boolean),
});

/** The schema of `RightsPatch` (rpc/inode-rules/rights.ts). */
export const rightsPatch = struct({
  mode: appended(unsigned()),
  uid: appended(unsigned()),
  gid: appended(unsigned()),
  acls: appended(encodedAcls),
});
