/** Serves WRITE and COPY_FILE_RANGE. */
import { recycle, retain } from "../../../lib/memory/buffer-pool.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { pageBytes } from "../protocol/negotiation.ts";
import { sizeReply, type KernelResponse } from "../protocol/replies.ts";
import type { Header, WriteBody } from "../protocol/requests.ts";
import type { ServedMount, BodyOf } from "./served-mount.ts";

export async function write(
  mount: ServedMount,
  node: InodeId,
  body: WriteBody,
): Promise<KernelResponse> {
  const { handle, offset, data } = body;
  const range = { file: node, from: offset, to: offset + data.length };
  mount.pages.used(node, handle);
  const isLonger = mount.ends.extend(node, range.to);
  await mount.order.write(range, () => store(mount, node, body));
  // A reply with the size from before this write may have undone the first call.
  mount.ends.extend(node, range.to);
  const reply = sizeReply(data.length);
  // If another client appended first, the kernel has cached this data at the wrong offset, so the
  // cached pages must be dropped. Unless a reader could see them, that is done after the reply,
  // because the last one may be locked until then.
  const isMisplaced = body.isAppended && mount.own.sizeOf(handle) !== range.to;
  // The kernel drops the pages of a direct write before it sends it, and some never do so again.
  if (body.isDirect || mount.direct.has(handle)) mount.ends.disturb(node);
  const repair = isLonger ? mount.ends.repair(node, { isMisplaced }) : undefined;
  if (repair === undefined)
    return isMisplaced ? { reply, onDone: () => mount.dropPages(node) } : { reply };
  mount.pages.forget(node);
  await repair;
  return { reply };
}

async function store(mount: ServedMount, node: InodeId, body: WriteBody): Promise<void> {
  const { handle, offset, isAppended, data, killsSetId } = body;
  const loan = { take: () => recycle.bind(undefined, retain(data)) };
  await mount.privileges.beforeWrite(handle, killsSetId);
  // A program appends "occasional\n" 8 bytes before the end of a page that is not cached. The kernel
  // sends "occasion" and "al\n" as two requests, and another mount's lines must not come between.
  const mayContinue =
    isAppended && (offset % pageBytes) + data.length === pageBytes && data.length < pageBytes;
  await mount.own.write(handle, data, isAppended ? undefined : offset, loan, mayContinue);
  // The kernel drops the pages of an O_DIRECT write before it sends the write, and for asynchronous
  // I/O may not do so again. A reader can have cached the old bytes in between.
  if (body.isDirect) mount.pages.forget(node);
  // Sync an O_SYNC write here only if it used direct I/O. After a write through the page cache,
  // the kernel sends a separate FSYNC.
  if (body.isSynchronous && mount.direct.has(handle)) await mount.own.sync(handle);
}

/**
 * Serves COPY_FILE_RANGE. Unlike WRITE, the request does not say whether to clear setuid or to
 * sync, so the caller's uid and the handle's open flags decide.
 */
export async function copyRange(
  mount: ServedMount,
  header: Header,
  body: BodyOf<"copyFileRange">,
): Promise<KernelResponse> {
  await mount.privileges.beforeWrite(body.to.handle, header.uid !== 0);
  const count = await mount.own.copyRange(body.from, body.to, body.length);
  mount.ends.extend(mount.own.opened(body.to.handle).inode, body.to.offset + count);
  if (mount.synchronous.has(body.to.handle)) await mount.own.sync(body.to.handle);
  return { reply: sizeReply(count) };
}
