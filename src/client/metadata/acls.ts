/** Access control lists of inodes, which are extended attributes in the kernel's form. */
import { hasCode, WeirError } from "../../lib/errors.ts";
import {
  accessAclName,
  type Acl,
  aclOfMode,
  decodeAcl,
  defaultAclName,
  encodeAcl,
} from "../../rpc/posix/acl.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { InodeClient } from "../inode-client.ts";

/** The access control lists of one inode. */
export interface AccessLists {
  readonly access: Acl;
  readonly defaults: Acl | undefined;
}

/** A plain access list is what the mode says, most directories have no default one. */
export async function readAcls(inodes: InodeClient, status: FileStatus): Promise<AccessLists> {
  const access = await readAcl(inodes, status, accessAclName);
  const defaults = await readAcl(inodes, status, defaultAclName);
  return { access: access ?? aclOfMode(status.mode), defaults };
}

/** Sets the lists that are given; an empty one takes it away. */
export async function writeAcls(
  inodes: InodeClient,
  before: FileStatus,
  { access, defaults }: Partial<AccessLists>,
): Promise<FileStatus> {
  const { inode } = before;
  let status = before;
  if (access !== undefined) {
    status = await inodes.setXattr(inode, accessAclName, encodeAcl(access));
  }
  if (defaults !== undefined) {
    status = await inodes.setXattr(inode, defaultAclName, encodeAcl(defaults));
  }
  return status;
}

async function readAcl(
  inodes: InodeClient,
  { inode, hasXattrs }: FileStatus,
  name: string,
): Promise<Acl | undefined> {
  if (hasXattrs !== true) return undefined;
  try {
    const decoded = decodeAcl(await inodes.getXattr(inode, name));
    if ("acl" in decoded) return decoded.acl;
    throw new WeirError("ProtocolError", `Cannot read "${name}": ${decoded.fault}`);
  } catch (error) {
    if (hasCode(error, "NoData")) return undefined;
    throw error;
  }
}
