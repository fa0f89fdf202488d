/** Reads and writes POSIX ACLs, stored as extended attributes in the kernel's format. */
import { WeirError, undefinedOn } from "../../lib/errors.ts";
import { isDataSetId } from "../../lib/ids.ts";
import {
  accessAclName,
  type Acl,
  aclOfMode,
  decodeAcl,
  defaultAclName,
  encodeAcl,
  modeWithoutAcl,
} from "../../rpc/inode-rules/acl.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { InodeClient } from "../inode-client.ts";

/** An inode's access ACL and, for a directory, the default ACL that new entries inherit. */
export interface AccessLists {
  readonly access: Acl;
  readonly defaults: Acl | undefined;
}

/** Returns an inode's ACLs. Without an ACL, `access` reflects the mode. */
export async function readAcls(
  inodes: Pick<InodeClient, "getXattr">,
  status: FileStatus,
): Promise<AccessLists> {
  const access = await readAcl(inodes, status, accessAclName);
  const defaults = await readAcl(inodes, status, defaultAclName);
  return { access: access ?? aclOfMode(status.mode), defaults };
}

/**
 * Returns the mode with which to create a copy, before the umask. As with cp(1), that is the source's
 * mode without set-id bits. The group bits of a file with an ACL are its mask, which may grant far
 * more than the group has, so such a mode is narrowed. Only then, and for the stored mode of a data
 * set's entry, does this send a request.
 */
export async function modeOfCopy(
  inodes: Pick<InodeClient, "getXattr" | "storedOf">,
  shown: FileStatus,
): Promise<number> {
  const source = isDataSetId(shown.inode) ? (await inodes.storedOf(shown)).status : shown;
  const acl = source.hasAcl === true ? await readAcl(inodes, source, accessAclName) : undefined;
  return modeWithoutAcl(acl, source.mode) & (source.kind === "directory" ? 0o1777 : 0o777);
}

/** Sets the given ACLs. An empty list removes that ACL. */
export async function writeAcls(
  inodes: InodeClient,
  before: FileStatus,
  { access, defaults }: Partial<AccessLists>,
): Promise<FileStatus> {
  const set = (name: string, acl: Acl) =>
    inodes.update(before.inode, { kind: "setXattr", name, value: encodeAcl(acl), how: "set" });
  let status = before;
  if (access !== undefined) status = await set(accessAclName, access);
  if (defaults !== undefined) status = await set(defaultAclName, defaults);
  return status;
}

async function readAcl(
  inodes: Pick<InodeClient, "getXattr">,
  { inode, hasXattrs }: FileStatus,
  name: string,
): Promise<Acl | undefined> {
  if (hasXattrs !== true) return undefined;
  const value = await inodes.getXattr(inode, name).catch(undefinedOn("NoData"));
  if (value === undefined) return undefined;
  const decoded = decodeAcl(value);
  if ("acl" in decoded) return decoded.acl;
  throw new WeirError("ProtocolError", `Cannot read "${name}": ${decoded.fault}`);
}
