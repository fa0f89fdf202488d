/**
 * Opens, creates and closes files. An open checks the kernel's names, attributes and pages, which
 * another client can make outdated, and which this process cannot safely invalidate (device.ts):
 *
 * 1. Another client runs `mv f f.bak` and creates a new `f`.
 * 2. A program here opens `f` for writing. The kernel still has the old name, so it sends OPEN for
 *    the node of `f.bak`, without a LOOKUP.
 * 3. The masters' response shows that the file has moved, and the open fails with ESTALE.
 * 4. The kernel looks `f` up again and repeats the open in the same thread. It does so only once,
 *    so this retry must not get ESTALE too. open-retries.ts recognizes it.
 *
 * An outdated size and a conflict over passthrough take the same path.
 *
 * Invariant: a handle is closed again if the reply that opened it cannot be delivered.
 */
import type { FileHandle, OpenOptions } from "../../../client/file-system.ts";
import { hasCode, WeirError } from "../../../lib/errors.ts";
import type { InodeId } from "../../../lib/ids.ts";
import { isControlFile } from "../../control-files.ts";
import type { Use } from "../caching/page-cache.ts";
import { isLastClose } from "../last-close.ts";
import { createReply, openReply, type KernelResponse } from "../protocol/replies.ts";
import type { CreateBody, Header, OpenBody } from "../protocol/requests.ts";
import { appends, openFlag, syncsData } from "../protocol/structures.ts";
import type { SavedHandle } from "../saved-handles.ts";
import { type ServedMount, type BodyOf, done } from "./served-mount.ts";

/** Flags of open(2). */
const accessMode = 0o3;
const writeOnly = 1;
const truncates = 0o1000;

/** Dummy handle returned when `PageDropper` opens a file only to invalidate its cached pages. */
const dropperHandle = 0;

export async function open(
  mount: ServedMount,
  header: Header,
  { flags, killsSetId }: OpenBody,
): Promise<KernelResponse> {
  if (mount.dropper.isShell(header.pid)) {
    return { reply: openReply(dropperHandle, openFlag.directIo | openFlag.noFlush) };
  }
  const { node, pid } = header;
  // Suppose that another client has appended to the file, and the kernel still has the old size.
  // An open does not refresh attributes, so the program would not see the new end of the file.
  // ESTALE makes the kernel look the file up, which brings the current size.
  const isOutdated = (version: number) => mount.cachedAttributes.isOutdated(node, version);
  const refuses = mount.openRetries.refusal(pid, node, "version", isOutdated);
  const handle = await openNamed(mount, header, flags);
  let reply: Buffer;
  try {
    if ((flags & truncates) === 0 && refuses(mount.own.opened(handle).version))
      throw new WeirError("Stale", `Cannot open inode ${node}: its cached size may be outdated`);
    if (killsSetId) await mount.privileges.drop(header.node);
    reply = await opened(mount, header, handle, flags);
    save(mount, header, handle, flags);
  } catch (error) {
    abandon(mount, handle);
    throw error;
  }
  return { reply, onLost: () => abandon(mount, handle) };
}

/** Chooses passthrough, page cache or direct I/O for a new handle, and builds the reply. */
async function opened(
  mount: ServedMount,
  { node, generation, pid }: Header,
  handle: number,
  flags: number,
): Promise<Buffer> {
  if (isControlFile(node)) return openReply(handle, openFlag.directIo | openFlag.noFlush);
  const isReader = (flags & (accessMode | truncates)) === 0;
  const passthrough = mount.passthrough;
  const isFirstReader = isReader && !mount.pages.isOpen(node);
  const isCandidate = isFirstReader && passthrough?.suits(mount.own.opened(handle)) === true;
  // On failure, open the file without passthrough.
  const local = isCandidate ? await mount.own.localFile(handle).catch(() => undefined) : undefined;
  // Another thread may be about to retry an open of this node, perhaps to write. If this open
  // gave the node a backing file first, that retry would conflict with it and get a second
  // ESTALE.
  const isCached = mount.pages.isOpen(node) || mount.openRetries.isAwaited(node, { by: pid });
  const backing =
    passthrough?.enter(handle, {
      node: { inode: node, generation },
      version: mount.own.opened(handle).version,
      isReader,
      isCached,
      isReopen: mount.openRetries.isReopen(pid, node),
      local,
    }) ?? "cached";
  if (typeof backing !== "number") {
    const open = openFlags(mount, handle, flags);
    if (backing === "cached") return openReply(handle, open);
    // The kernel keeps a page cache per node id, and this open used an old node id of the inode.
    // The pages under the current id were therefore not refreshed, so make the next open drop
    // them.
    mount.pages.forget(node);
    mount.direct.add(handle);
    return openReply(handle, open | openFlag.directIo);
  }
  mount.activity.passedFiles++;
  return openReply(handle, flushFlag(mount, handle, flags) | openFlag.passthrough, backing);
}

/**
 * Opens a file by node id. The kernel may have taken the id from a stale dentry. If the file has
 * been unlinked, or is to be written and has been moved, fails with ESTALE. The kernel then looks
 * the path up again, and finds any file that another client has put in its place.
 */
async function openNamed(mount: ServedMount, header: Header, flags: number): Promise<number> {
  const { node, pid } = header;
  // If the file is already open on this mount, allow the open even if the file is unlinked, as
  // when a program opens /proc/PID/fd/N.
  const isOpen = mount.isOpen(node);
  // If the kernel is retrying this open after ESTALE, it has just looked the name up again. Allow
  // the open even if the file has been unlinked since.
  const wasNamed = mount.openRetries.isRetry(pid, node);
  try {
    // Open without O_APPEND and let each WRITE request say whether it appends. fcntl(2) can
    // change the flag later, and mmap writes through the same handle must never append.
    let small: FileHandle | undefined;
    const handle = await mount.asCaller(header).open(node, flags & ~appends, {
      onSmallFile: (file) => (small = file),
      named: !isOpen && !wasNamed,
      missedMove: missedMoveOf(mount, header),
    });
    if (small !== undefined) mount.fastPath?.onOpened(header, handle, small);
    return handle;
  } catch (error) {
    if (!hasCode(error, "NotFound")) throw error;
  }
  throw new WeirError("Stale", `Cannot open inode ${node}: it was removed or replaced`);
}

export function missedMoveOf(mount: ServedMount, { node, pid }: Header): OpenOptions["missedMove"] {
  return mount.openRetries.refusal(pid, node, "movedIndex", mount.cachedNames.testFor(node));
}

export async function create(
  mount: ServedMount,
  header: Header,
  body: CreateBody,
): Promise<KernelResponse> {
  const location = { parent: header.node, name: body.name };
  const flags = body.flags & ~appends;
  const handle = await mount.asCaller(header).createOrOpen(location, { ...body, flags });
  // The file may already exist and be open with passthrough. The kernel does not allow a writer
  // on the same node, so give the inode a new node id in that case.
  mount.passthrough?.retireBackedNode(mount.own.opened(handle).inode);
  mount.keptNodes?.found(mount.own.opened(handle).inode);
  const opened = { handle, flags: openFlags(mount, handle, body.flags) };
  save(mount, header, handle, body.flags);
  return {
    reply: createReply(mount.shown(header, mount.own.opened(handle)), mount.lifetimes, opened),
    onLost: () => abandon(mount, handle),
  };
}

function save(mount: ServedMount, header: Header, handle: number, flags: number): void {
  const request = Math.abs(header.unique);
  // If the kernel resent this request after a crash, the previous process may already have opened
  // a handle for it. The kernel never learned of that handle, so it is closed below.
  const orphan = header.unique < 0 ? mount.saved.openedBy(request) : undefined;
  const { inode, version } = mount.own.opened(handle);
  if ((flags & accessMode) !== 0) mount.owners?.claim(header, inode, handle);
  mount.saved.opened(handle, {
    request,
    flags,
    version,
    node: { inode, generation: header.generation },
    caller: mount.asCaller(header).caller,
    isDirect: mount.direct.has(handle),
    backing: mount.passthrough?.backingOf(handle),
  });
  if (orphan !== undefined) abandon(mount, orphan);
}

function useOf(mount: ServedMount, handle: number, flags: number): Use {
  const version = () => mount.own.opened(handle).version;
  return {
    reads: (flags & accessMode) === writeOnly ? undefined : version,
    writes: (flags & accessMode) !== 0,
  };
}

function openFlags(mount: ServedMount, handle: number, flags: number): number {
  const status = mount.own.opened(handle);
  const cache = mount.pages.open(handle, status, useOf(mount, handle, flags));
  const reads = (flags & accessMode) !== writeOnly;
  mount.ends.opened(status, { reads, keepsPages: (cache & openFlag.keepCache) !== 0 });
  if ((flags & truncates) !== 0) mount.ends.resized(status.inode, status.size);
  if ((cache & openFlag.directIo) !== 0) mount.direct.add(handle);
  if ((flags & syncsData) !== 0) mount.synchronous.add(handle);
  return cache | flushFlag(mount, handle, flags);
}

/**
 * Returns FOPEN_NOFLUSH, which makes the kernel skip FLUSH on close, if the handle is read-only
 * and the file has no locks to release.
 */
function flushFlag(mount: ServedMount, handle: number, flags: number): number {
  const writes = (flags & accessMode) !== 0;
  const skipsFlush = !writes && !mount.locks.areOn(mount.own.opened(handle).inode);
  return skipsFlush ? openFlag.noFlush : 0;
}

/** Closes a handle that the kernel never received. */
function abandon(mount: ServedMount, handle: number): void {
  const inode = mount.pages.inodeOf(handle);
  mount.pages.close(handle, { isUndelivered: true });
  if (inode !== undefined && !mount.pages.isOpen(inode)) mount.ends.closed(inode);
  mount.direct.delete(handle);
  mount.synchronous.delete(handle);
  mount.passthrough?.closed(handle);
  mount.saved.closed(handle);
  mount.own.release(handle).catch(() => undefined);
}

/**
 * Registers a handle that was opened before the mount's process restarted. Returns whether the
 * file's cached pages are still valid.
 */
export function restored(mount: ServedMount, handle: number, saved: SavedHandle): boolean {
  const { node, flags, version, isDirect, backing: id } = saved;
  if (id !== undefined) mount.passthrough?.restore(handle, { id, node, version });
  if (id !== undefined || isControlFile(node.inode)) return true;
  mount.pages.restore(handle, node.inode, { ...useOf(mount, handle, flags), isDirect });
  const reads = (flags & accessMode) !== writeOnly;
  mount.ends.opened(mount.own.opened(handle), { reads, keepsPages: true });
  if (isDirect) mount.direct.add(handle);
  if ((flags & syncsData) !== 0) mount.synchronous.add(handle);
  return !saved.state.isDirty && mount.own.opened(handle).version === version;
}

export async function flush(
  mount: ServedMount,
  { node, pid }: Header,
  { handle, owner }: BodyOf<"flush">,
): Promise<void> {
  try {
    await mount.own.flush(handle, () => isLastClose(pid, node));
  } finally {
    await mount.locks.closed(node, owner);
  }
}

/**
 * Awaits a call that commits a file's writes. If it fails, the kernel's pages may hold bytes that
 * were never stored, under an unchanged version. The next open must then drop them.
 */
export async function replyToCommit(
  mount: ServedMount,
  node: InodeId,
  work: Promise<void>,
): Promise<KernelResponse> {
  try {
    await work;
    return done;
  } catch (error) {
    mount.pages.forget(node);
    throw error;
  }
}

export async function release(
  mount: ServedMount,
  node: InodeId,
  body: BodyOf<"release">,
): Promise<KernelResponse> {
  if (body.handle === dropperHandle) return done;
  if (mount.pages.close(body.handle)) mount.dropPages(node);
  if (!mount.pages.isOpen(node)) mount.ends.closed(node);
  mount.passthrough?.closed(body.handle);
  mount.privileges.closed(body.handle);
  mount.direct.delete(body.handle);
  mount.synchronous.delete(body.handle);
  return replyToCommit(
    mount,
    node,
    mount.locks.release(node, body, mount.own.release(body.handle)),
  );
}
