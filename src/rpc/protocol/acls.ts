/** POSIX ACLs as they travel between the masters and a UFS. */
import { appended, bytes, struct } from "../../lib/codec/schema.ts";

/** The schema of `EncodedAcls` (rpc/inode-rules/acl.ts). */
export const encodedAcls = struct({ access: appended(bytes), defaults: appended(bytes) });
