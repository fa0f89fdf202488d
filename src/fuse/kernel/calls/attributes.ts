/** Changes attributes, and reads extended attributes. */
import { maxPromiseMs, promiseSlackMs } from "../../../client/directory-leases/table.ts";
import type { AttributeChanges } from "../../../client/file-system.ts";
import { sleep } from "../../../lib/clock.ts";
import { errnoOf, WeirError, undefinedOn } from "../../../lib/errors.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { accessAclName } from "../../../rpc/inode-rules/acl.ts";
import { timestampAt } from "../../../rpc/inode-rules/relatime.ts";
import { capabilitiesXattr } from "../../../rpc/inode-rules/xattr.ts";
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { bytesReply, sizeReply, type KernelResponse } from "../protocol/replies.ts";
import type { GetxattrBody, Header, SetattrBody } from "../protocol/requests.ts";
import { missedMoveOf } from "./open.ts";
import { type ServedMount, type BodyOf, done } from "./served-mount.ts";

const ownerSearches = 0o100;
const accessLists = "system.posix_acl_";
/** ERANGE: the buffer for an extended attribute is too small. */
const notEnoughSpace = -34;

export async function setAttributes(
  mount: ServedMount,
  header: Header,
  body: SetattrBody,
): Promise<KernelResponse> {
  const { node, pid } = header;
  const { handle, size } = body;
  const by = mount.asCaller(header);
  let status: FileStatus | undefined;
  if (size !== undefined) {
    if (handle === undefined)
      status = await mount.openRetries.track(pid, node, truncateNamed(mount, header, size));
    else await mount.own.truncateOpen(handle, size);
    mount.ends.resized(node, size);
  }
  const changes = changesOf(mount, body);
  if (Object.values(changes).some((each) => each !== undefined)) {
    const change = by.setAttributes(node, changes);
    status = await (changes.mode === undefined ? change : mount.acls.changing(change));
    if (changes.mode !== undefined) await waitIfUnsearchable(mount, node);
  }
  if (body.killsSetId && (await mount.privileges.drop(node))) status = undefined;
  // `cp -a` sets a directory's times and then its ACL, without opening it. If another user's
  // `stat` came between the two, the kernel would store that user as the owner and deny the ACL.
  // So setting the times claims the inode, as an open for writing does.
  if (changes.mtime !== undefined) mount.owners?.claim(header, node);
  return mount.attributes(header, status ?? (await mount.statusOf(node, handle)));
}

/**
 * Under `all_squash`, delays the reply to a change of rights that has made a directory
 * unsearchable. After `chmod 0 d`, a program expects `d/sub` to fail. But the kernel checks no
 * permissions on such a mount, and would still resolve the names that it has cached in `d`.
 * Another client's chmod waits for them to expire, through the lease recall. This mount's own
 * chmod recalls nothing, so it waits here.
 */
async function waitIfUnsearchable(mount: ServedMount, node: InodeId): Promise<void> {
  if (mount.squashed === undefined) return;
  const status = await mount.own.files.getStatus(node).catch(undefinedOn("NotFound"));
  if (status?.kind === "directory" && (status.mode & ownerSearches) === 0)
    await sleep(Math.min(mount.leasedNameMs, maxPromiseMs) + promiseSlackMs);
}

function changesOf(
  mount: ServedMount,
  { mode, uid, gid, atime, mtime }: SetattrBody,
): AttributeChanges {
  // Setting both times to now needs only write permission. Other values need ownership.
  if (atime === "now" && mtime === "now") return { mode, uid, gid, touch: true };
  const now = timestampAt(mount.clock.wallMs());
  return {
    mode,
    uid,
    gid,
    atime: atime === "now" ? now : atime,
    mtime: mtime === "now" ? now : mtime,
  };
}

/** See invariant 3 of squash.ts. */
function hidesXattr(mount: ServedMount, name: string): boolean {
  return mount.squashed !== undefined && name === capabilitiesXattr;
}

export async function getXattr(
  mount: ServedMount,
  header: Header,
  { name, size }: GetxattrBody,
): Promise<KernelResponse> {
  if (hidesXattr(mount, name)) return { ...done, errno: errnoOf.NoData };
  // The kernel itself reads capabilities and ACLs during writes and permission checks. Few files
  // have them, so use the cached status to answer without a request where possible.
  const isForKernel = name === capabilitiesXattr || name.startsWith(accessLists);
  if (!isForKernel)
    return sized(await mount.asCaller(header).files.getXattr(header.node, name), size);
  const copied = name === accessAclName ? mount.copiedModes.aclFor(header) : undefined;
  const value =
    copied ?? (await mount.acls.xattr(await mount.own.files.getStatus(header.node), name));
  return value === undefined ? { ...done, errno: errnoOf.NoData } : sized(value, size);
}

/** Implements truncate(2), which the kernel retries after ESTALE as it does an open. */
async function truncateNamed(
  mount: ServedMount,
  header: Header,
  size: number,
): Promise<FileStatus> {
  const { node } = header;
  const status = await mount
    .asCaller(header)
    .truncate(node, size, missedMoveOf(mount, header))
    .catch(undefinedOn("NotFound"));
  if (status !== undefined) return status;
  throw new WeirError("Stale", `Cannot truncate inode ${node}: it was removed or moved`);
}

export async function setXattr(
  mount: ServedMount,
  header: Header,
  body: BodyOf<"setxattr">,
): Promise<KernelResponse> {
  const { node } = header;
  await mount.acls.changing(
    mount.asCaller(header).setXattr(node, body.name, body.value, body.flags),
  );
  mount.privileges.onSet(body.name);
  if (body.name.startsWith(accessLists)) await waitIfUnsearchable(mount, node);
  return done;
}

export async function listXattrs(
  mount: ServedMount,
  header: Header,
  body: BodyOf<"listxattr">,
): Promise<KernelResponse> {
  const { node } = header;
  const { files } = mount.asCaller(header);
  const names = (await files.listXattrs(node)).filter((name) => !hidesXattr(mount, name));
  if (await mount.copiedModes.onList(header, files)) names.push(accessAclName);
  return sized(Buffer.from(names.map((name) => `${name}\0`).join(""), "latin1"), body.size);
}

/** Builds an xattr reply for a buffer of `size` bytes. A size of 0 asks for the length. */
function sized(bytes: Uint8Array, size: number): KernelResponse {
  if (size === 0) return { reply: sizeReply(bytes.length) };
  if (bytes.length > size) return { ...done, errno: notEnoughSpace };
  return { reply: bytesReply(bytes) };
}
