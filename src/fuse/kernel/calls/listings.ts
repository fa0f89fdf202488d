/** Opens and lists directories. */
import { needsNameLease } from "../../../client/directory-leases/path-leases.ts";
import { errnoOf, undefinedOn } from "../../../lib/errors.ts";
import { recycle, sharedBuffer } from "../../../lib/memory/buffer-pool.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import { maxBytes } from "../device.ts";
import { DirectoryReply, openReply, type KernelResponse } from "../protocol/replies.ts";
import type { Header, ReadBody } from "../protocol/requests.ts";
import { outHeader } from "../protocol/structures.ts";
import { type ServedMount, done } from "./served-mount.ts";

export async function openDirectory(mount: ServedMount, header: Header): Promise<KernelResponse> {
  // A root alias is first mounted in a temporary directory (attach.ts). If that mount could be
  // listed, a program that cleans /tmp would descend into it and delete the users' files.
  if (mount.isAboveAlias(header)) return { ...done, errno: errnoOf.NotFound };
  // Let the open succeed even if the directory has been removed. READDIR reports the error later.
  const status = await mount.own.files.getStatus(header.node).catch(undefinedOn("NotFound"));
  if (status !== undefined) await mount.checkAccess(header, permission.read);
  mount.copiedModes.onOpenDirectory(header);
  const { handle, flags } = mount.directories.open(header.node, mount.asCaller(header), status);
  const onLost = () => mount.directories.close(handle, { isUndelivered: true });
  return { reply: openReply(handle, flags), onLost };
}

export async function readDirectory(
  mount: ServedMount,
  header: Header,
  { kind, handle, offset, size }: ReadBody,
): Promise<KernelResponse> {
  const { node } = header;
  const stream = mount.directories.streamOf(handle);
  // `max_read` does not limit listings, so a kernel with large pages may ask for more.
  const buffer = sharedBuffer(outHeader.bytes + Math.min(size, maxBytes));
  const lifetimes = kind === "readdirplus" ? mount.lifetimes : undefined;
  const reply = new DirectoryReply(buffer, size, lifetimes);
  const own = { inode: node, kind: "directory" } as const;
  // Positions 0 and 1 are "." and "..".
  let position = offset;
  if (position === 0 && reply.add(".", own, 1)) position++;
  if (position === 1) {
    const { parent = node } = await mount.statusOf(node, undefined);
    if (reply.add("..", { ...own, inode: parent }, 2)) position++;
  }
  while (position >= 2) {
    const entry = await stream.at(position - 2);
    if (entry === undefined) break;
    // The kernel stores what READDIRPLUS returns, so three kinds of entry go without attributes.
    // 1. An entry may have been listed before a chmod or write whose result the kernel already
    //    has. Its attributes would replace the newer ones.
    // 2. Only LOOKUP grants a lifetime to the name of a directory or link. This reply would carry
    //    a lifetime of 0, and so end the one that the kernel has.
    // 3. A long walk of a data set may want only names.
    const isOmitted =
      entry.isDated === true ||
      needsNameLease(entry.status) ||
      mount.listedAttributes.omits(entry.status.inode);
    const attributes = isOmitted ? undefined : mount.shown(header, entry.status);
    if (!reply.add(entry.name, entry.status, position + 1, attributes)) break;
    mount.keptNodes?.found(entry.status.inode);
    position++;
  }
  mount.directories.listed(handle, Math.max(0, offset - 2), position - 2);
  if (position === offset) await mount.directories.ended(handle);
  return { reply: reply.bytes, onDone: () => recycle(buffer) };
}
