/**
 * Mounts a tree of files that never changes, such as a job's inputs. The kernel may therefore cache
 * everything, and needs no handles: a file costs one LOOKUP and its READs.
 *
 * Invariant: the serving process never accesses the mount. If it were killed meanwhile, that call would
 * wait for its own reply forever.
 */
import { errnoOf, WeirError } from "../../lib/errors.ts";
import { type InodeId, rootInodeId, rootMountId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { mountTable, pathInTable } from "../../lib/os/mount-table.ts";
import { unmount } from "../../lib/os/unmount.ts";
import { timestampAt } from "../../rpc/inode-rules/relatime.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { diskBlockBytes } from "../attributes.ts";
import { errnoFor } from "../failures.ts";
import { checkMachine } from "../mount-point.ts";
import { mountDescriptor } from "./attach.ts";
import { Device, maxBytes } from "./device.ts";
import { needsFusermount } from "./fusermount.ts";
import { negotiate } from "./protocol/negotiation.ts";
import {
  absenceReply,
  attrReply,
  bytesReply,
  DirectoryReply,
  emptyReply,
  entryReply,
  initReply,
  seal,
  statfsReply,
} from "./protocol/replies.ts";
import { type Body, decodeBody, decodeHeader, type ReadBody } from "./protocol/requests.ts";
import { initFlag, outHeader, output, protocol } from "./protocol/structures.ts";

export interface TreeEntry {
  /** At least 2. Entries are never forgotten, so an id stays valid. */
  readonly id: number;
  /** In latin1. */
  readonly name: string;
  readonly kind: "file" | "directory";
}

export interface TreeStatus extends TreeEntry {
  readonly size: number;
  readonly mode: number;
}

export interface ReadOnlyTree {
  status(id: number): Promise<TreeStatus>;
  lookUp(directory: number, name: string): Promise<TreeStatus | undefined>;
  /** Returns up to `limit` entries that follow the entry `after`, and none only at the end. */
  list(directory: number, after: number | undefined, limit: number): Promise<readonly TreeEntry[]>;
  /** Returns bytes of a file, fewer only at its end. */
  read(file: number, range: { offset: number; length: number }): Promise<Uint8Array>;
}

export interface ReadOnlyOptions {
  /** The entry to show. A file is mounted on an existing file. */
  readonly root: TreeEntry;
  readonly mountPoint: string;
  /** The owner and the time of all entries. */
  readonly owner: { readonly uid: number; readonly gid: number };
  readonly time: Date;
  readonly logger: Logger;
}

const subtype = "weir-tree";
const yearMs = 365 * 86_400_000;
const lifetimes = { nameMs: yearMs, attributesMs: yearMs, fileMsOf: () => yearMs };
/** Without READDIRPLUS, a walk of a million names creates no inodes in the kernel. */
const features = initFlag.asyncRead | initFlag.parallelDirectories | initFlag.maxPages;
/** ENOSYS. After that reply to an OPEN or OPENDIR, the kernel opens files by itself. */
const notServed = -38;
/** The positions after "." and "..". That after any other entry is its id plus this. */
const dots = 2;

/**
 * Mounts an entry of `tree`, and serves it until the returned function is called.
 * @throws WeirError with the reason if this process cannot mount
 */
export async function mountReadOnly(
  tree: ReadOnlyTree,
  options: ReadOnlyOptions,
): Promise<() => void> {
  const { root, mountPoint, logger } = options;
  await checkMachine();
  const device = new Device(undefined);
  const send = (unique: number, result: Buffer | number) => {
    const reply = typeof result === "number" ? emptyReply : result;
    seal(reply, unique, typeof result === "number" ? result : 0);
    device.send(reply);
  };
  const onRequest = async (message: Buffer) => {
    const { unique, node } = decodeHeader(message);
    try {
      const body = decodeBody(message);
      if (body.kind === "forget" || body.kind === "interrupt") return;
      send(unique, await replyTo(body, node === rootInodeId ? root.id : node, tree, options));
    } catch (error) {
      send(unique, errnoFor(error, "serve a read-only mount", logger));
    }
  };
  try {
    const others = needsFusermount() ? [] : ["allow_other"];
    const settings = ["ro", "nosuid", "nodev", "default_permissions", `subtype=${subtype}`];
    const isFile = root.kind === "file";
    await mountDescriptor(device, [...settings, ...others], { mountPoint, source: "weir", isFile });
    device.listen({ onRequest: (message) => void onRequest(message), onGone: () => undefined });
  } catch (error) {
    device.close();
    throw error;
  }
  return () => device.close();
}

/**
 * Detaches all such mounts below a directory, including those of a killed process. They are found in the
 * mount table, because a program may have renamed their parents and left symbolic links in their place.
 * @throws WeirError `Busy`
 */
export async function unmountReadOnlyBelow(directory: string): Promise<void> {
  // The last component is never resolved, so this resolves all of `directory`.
  const prefix = (await pathInTable(directory, "-")).slice(0, -1);
  for (const { mountPoint, type } of mountTable()) {
    if (type === `fuse.${subtype}` && mountPoint.startsWith(prefix))
      await unmount(mountPoint, { lazy: true });
  }
}

/** Returns a reply, or a negative errno. */
async function replyTo(
  body: Body,
  id: number,
  tree: ReadOnlyTree,
  options: ReadOnlyOptions,
): Promise<Buffer | number> {
  if (body.kind === "read")
    return bytesReply(await tree.read(id, { offset: body.offset, length: body.size }));
  if (body.kind === "lookup") {
    const found = await tree.lookUp(id, body.name);
    return found ? entryReply(statusOf(found, options), lifetimes) : absenceReply(yearMs);
  }
  if (body.kind === "getattr")
    return attrReply(statusOf(await tree.status(id), options), lifetimes);
  if (body.kind === "readdir") return listing(tree, id, body);
  if (body.kind === "statfs") {
    const counts = { blocks: 0, freeBlocks: 0, inodes: 0, freeInodes: 0 };
    return statfsReply({ blockBytes: diskBlockBytes, ...counts });
  }
  if (body.kind !== "init") return notServed;
  const agreed = negotiate(body, { maxBytes, areLocksShared: false, usesPassthrough: false });
  if (agreed === undefined) return errnoOf.ProtocolError;
  return initReply(protocol.major, { ...agreed, flags: agreed.flags & features, flags2: 0 });
}

async function listing(tree: ReadOnlyTree, id: number, body: ReadBody): Promise<Buffer> {
  const { offset, size } = body;
  if (size > maxBytes) throw new WeirError("InvalidArgument", `Cannot list ${size} bytes at once`);
  const reply = new DirectoryReply(Buffer.allocUnsafe(outHeader.bytes + size), size, undefined);
  for (let at = offset; at < dots; at++)
    reply.add(".".repeat(at + 1), { inode: id as InodeId, kind: "directory" }, at + 1);
  const after = offset > dots ? offset - dots : undefined;
  for (const entry of await tree.list(id, after, Math.ceil(size / (output.dirent.bytes + 8)))) {
    const { name, kind } = entry;
    if (!reply.add(name, { inode: entry.id as InodeId, kind }, entry.id + dots)) break;
  }
  return reply.bytes;
}

function statusOf({ id, kind, size, mode }: TreeStatus, options: ReadOnlyOptions): FileStatus {
  const [{ uid, gid }, time] = [options.owner, timestampAt(options.time.getTime())];
  return {
    ...{ inode: id as InodeId, kind, size, mode, uid, gid, nlink: 1 },
    ...{ atime: time, mtime: time, ctime: time },
    ...{ version: 0, mountId: rootMountId, loaded: true, mountPoint: false },
    ...{ target: undefined, lineageId: undefined, writeType: undefined },
    persistence: "persisted",
  };
}
