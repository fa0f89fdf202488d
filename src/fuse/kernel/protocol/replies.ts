/**
 * Encodes FUSE replies. Pure. Each reply reserves space for a header that `seal` fills in, so file
 * data can be read directly into place.
 */
import { endless, type FileLock } from "../../../rpc/inode-rules/locks.ts";
import { type InodeId, rootInodeId } from "../../../lib/ids.ts";
import type { FileStatus, Timestamp } from "../../../rpc/protocol/namespace.ts";
import {
  blocksOf,
  linkCountOf,
  sizeOf,
  deviceNumber,
  modeOf,
  preferredBytes,
  type BlockCapacity,
} from "../../attributes.ts";
import { type Node, writeNode } from "../nodes.ts";
import {
  attributes,
  type LockType,
  lockTypes,
  notifyInvalidation,
  outHeader,
  output,
} from "./structures.ts";
import { timestampAt } from "../../../rpc/inode-rules/relatime.ts";

/** A reply whose header is not yet filled in. */
export interface KernelResponse {
  readonly reply: Buffer;
  /** Set for a READ whose reply, with this many bytes, has been sent already. */
  readonly sentBytes?: number;
  /** A negative errno, for failures that are not thrown as a `WeirError`. */
  readonly errno?: number;
  /** Called if the reply could not be delivered. */
  readonly onLost?: () => void;
  /** Called once the reply buffer can be reused, whether or not it was delivered. */
  readonly onDone?: () => void;
}

/** TTLs of the kernel's name and attribute caches. */
export interface Lifetimes {
  readonly nameMs: number;
  readonly attributesMs: number;
  /** Returns how long the kernel may cache these attributes of a regular file. Default: 0. */
  readonly fileMsOf?: ((status: FileStatus) => number) | undefined;
  /** Returns how long the kernel may cache a name of this inode. Default: `nameMs`. */
  readonly nameMsOf?: ((status: FileStatus) => number) | undefined;
  /** Returns the generation number that goes into the inode's FUSE node id. Default: 0. */
  readonly generationOf?: ((inode: InodeId) => number) | undefined;
  /** 32 bits that the kernel puts in file handles, and that must match when it decodes one. */
  readonly clusterTag?: number | undefined;
}

/** Maximum name length in bytes. */
const longestName = 255;

/** Fills in a reply's header. `errno` is negative, or 0 for success. */
export function seal(reply: Buffer, unique: number, errno = 0): void {
  reply.writeUInt32LE(reply.length, outHeader.length);
  reply.writeInt32LE(errno, outHeader.error);
  writeU64(reply, outHeader.unique, Math.abs(unique));
  // A negative id denotes a resent request, whose reply must set the FUSE_UNIQUE_RESEND bit.
  if (unique < 0) reply[outHeader.unique + 7] = 0x80;
}

/** Returns the header for a payload of `length` bytes. The next call overwrites it. */
export function headerFor(unique: number, length: number): Buffer {
  seal(header, unique);
  header.writeUInt32LE(outHeader.bytes + length, outHeader.length);
  return header;
}

const header = Buffer.alloc(outHeader.bytes);

/** A reply without payload. */
export const emptyReply = Buffer.alloc(outHeader.bytes);

export function bytesReply(bytes: Uint8Array): Buffer {
  const reply = allocateReply(bytes.length);
  reply.set(bytes, outHeader.bytes);
  return reply;
}

/**
 * Returns how long the kernel may cache attributes. For a regular file this is 0 unless a lease
 * keeps other clients from changing it: an OPEN reply cannot update the cached size, and a stale
 * size would cut reads short.
 */
function attributesMsOf(status: FileStatus, { attributesMs, fileMsOf }: Lifetimes): number {
  return status.kind === "file" ? (fileMsOf?.(status) ?? 0) : attributesMs;
}

export function attrReply(status: FileStatus, lifetimes: Lifetimes): Buffer {
  const reply = allocateReply(output.attr.bytes);
  writeLifetime(
    reply,
    outHeader.bytes + output.attr.valid,
    outHeader.bytes + output.attr.validNs,
    attributesMsOf(status, lifetimes),
  );
  writeAttributes(reply, outHeader.bytes + output.attr.attributes, status);
  return reply;
}

/** Encodes the result of a lookup. */
export function entryReply(status: FileStatus, lifetimes: Lifetimes): Buffer {
  const reply = allocateReply(output.entry.bytes);
  writeEntry(reply, outHeader.bytes, status, lifetimes);
  return reply;
}

/** Encodes a failed lookup that the kernel may cache for `forMs`: an entry with node id 0. */
export function absenceReply(forMs: number): Buffer {
  const { bytes, entryValid, entryValidNs } = output.entry;
  const reply = allocateReply(bytes).fill(0);
  writeLifetime(reply, outHeader.bytes + entryValid, outHeader.bytes + entryValidNs, forMs);
  return reply;
}

/** `backing` is the id of the backing file when `openFlag.passthrough` is set. */
export function openReply(handle: number, flags: number, backing = 0): Buffer {
  const reply = allocateReply(output.open.bytes);
  writeOpen(reply, outHeader.bytes, handle, flags);
  reply.writeInt32LE(backing, outHeader.bytes + output.open.backing);
  return reply;
}

export function createReply(
  status: FileStatus,
  lifetimes: Lifetimes,
  opened: { readonly handle: number; readonly flags: number },
): Buffer {
  const reply = allocateReply(output.entry.bytes + output.open.bytes);
  writeEntry(reply, outHeader.bytes, status, lifetimes);
  writeOpen(reply, outHeader.bytes + output.entry.bytes, opened.handle, opened.flags);
  return reply;
}

/** Encodes a complete notification that drops a directory's cached listing and attributes. */
export function listingInvalidation(node: Node): Buffer {
  const message = allocateReply(output.invalidation.bytes);
  writeNode(message, outHeader.bytes + output.invalidation.node, node);
  seal(message, 0, notifyInvalidation);
  return message;
}

/** Encodes a notification that drops an inode's attributes and ACLs. A negative offset spares its pages. */
export function attributesInvalidation(node: Node): Buffer {
  const message = listingInvalidation(node);
  message.writeBigInt64LE(-1n, outHeader.bytes + output.invalidation.offset);
  return message;
}

/** Encodes the result of LSEEK. */
export function offsetReply(offset: number): Buffer {
  const reply = allocateReply(output.lseek.bytes);
  writeU64(reply, outHeader.bytes + output.lseek.offset, offset);
  return reply;
}

/** Encodes the number of bytes written, or the size of an extended attribute. */
export function sizeReply(size: number): Buffer {
  const reply = allocateReply(output.write.bytes);
  reply.writeUInt32LE(size, outHeader.bytes + output.write.size);
  return reply;
}

/** Encodes the result of GETLK: the conflicting lock, if any. */
export function lockReply(lock: FileLock | undefined): Buffer {
  const reply = allocateReply(output.lock.bytes);
  const at = (offset: number) => outHeader.bytes + offset;
  const type: LockType = lock === undefined ? "unlock" : lock.isExclusive ? "write" : "read";
  reply.writeUInt32LE(lockTypes.indexOf(type), at(output.lock.type));
  if (lock === undefined) return reply;
  writeU64(reply, at(output.lock.start), lock.from);
  // The kernel represents "to the end of the file" as the offset 2^63 - 1, which needs a BigInt.
  if (lock.to === endless) reply.writeBigInt64LE(2n ** 63n - 1n, at(output.lock.end));
  else writeU64(reply, at(output.lock.end), lock.to - 1);
  reply.writeUInt32LE(lock.process, at(output.lock.process));
  return reply;
}

export function statfsReply(capacity: BlockCapacity): Buffer {
  const { blockBytes, blocks, freeBlocks, inodes, freeInodes } = capacity;
  const reply = allocateReply(output.statfs.bytes);
  const at = (offset: number) => outHeader.bytes + offset;
  writeU64(reply, at(output.statfs.blocks), blocks);
  writeU64(reply, at(output.statfs.freeBlocks), freeBlocks);
  writeU64(reply, at(output.statfs.availableBlocks), freeBlocks);
  writeU64(reply, at(output.statfs.files), inodes);
  writeU64(reply, at(output.statfs.freeFiles), freeInodes);
  reply.writeUInt32LE(blockBytes, at(output.statfs.blockBytes));
  reply.writeUInt32LE(longestName, at(output.statfs.nameBytes));
  reply.writeUInt32LE(blockBytes, at(output.statfs.fragmentBytes));
  return reply;
}

/** Builds one READDIR or READDIRPLUS reply. */
export class DirectoryReply {
  readonly #reply: Buffer;
  readonly #lifetimes: Lifetimes | undefined;
  #length: number = outHeader.bytes;

  /**
   * Puts a header and up to `size` bytes into `buffer`, which need not be zeroed. Passing `lifetimes`
   * selects READDIRPLUS, which includes attributes.
   */
  constructor(buffer: Buffer, size: number, lifetimes: Lifetimes | undefined) {
    this.#reply = buffer.subarray(0, outHeader.bytes + size);
    this.#lifetimes = lifetimes;
  }

  get bytes(): Buffer {
    return this.#reply.subarray(0, this.#length);
  }

  /**
   * Adds an entry, or returns false if it does not fit. `next` is the position of the following
   * entry. Without `status`, the kernel lists the name but does not cache it.
   */
  add(
    name: string,
    { inode, kind }: Pick<FileStatus, "inode" | "kind">,
    next: number,
    status?: FileStatus,
  ): boolean {
    const plusBytes = this.#lifetimes === undefined ? 0 : output.entry.bytes;
    const size = Math.ceil((plusBytes + output.dirent.bytes + name.length) / 8) * 8;
    if (this.#length + size > this.#reply.length) return false;
    this.#reply.fill(0, this.#length, this.#length + size);
    if (this.#lifetimes !== undefined && status !== undefined) {
      writeEntry(this.#reply, this.#length, status, this.#lifetimes);
    }
    const at = this.#length + plusBytes;
    writeU64(this.#reply, at + output.dirent.inode, inode);
    writeU64(this.#reply, at + output.dirent.next, next);
    this.#reply.writeUInt32LE(name.length, at + output.dirent.nameBytes);
    this.#reply.writeUInt32LE(modeOf({ kind, mode: 0 }) >>> 12, at + output.dirent.type);
    this.#reply.write(name, at + output.dirent.bytes, "latin1");
    this.#length += size;
    return true;
  }
}

export interface InitResponse {
  readonly minor: number;
  readonly maxReadahead: number;
  readonly flags: number;
  readonly flags2: number;
  readonly maxBackground: number;
  readonly congestion: number;
  readonly maxWrite: number;
  readonly maxPages: number;
  /** Maximum file system stacking depth for passthrough. */
  readonly stackDepth: number;
}

export function initReply(major: number, response: InitResponse): Buffer {
  const reply = allocateReply(output.init.bytes);
  const at = (offset: number) => outHeader.bytes + offset;
  reply.writeUInt32LE(major, at(output.init.major));
  reply.writeUInt32LE(response.minor, at(output.init.minor));
  reply.writeUInt32LE(response.maxReadahead, at(output.init.maxReadahead));
  reply.writeUInt32LE(response.flags >>> 0, at(output.init.flags));
  reply.writeUInt16LE(response.maxBackground, at(output.init.maxBackground));
  reply.writeUInt16LE(response.congestion, at(output.init.congestion));
  reply.writeUInt32LE(response.maxWrite, at(output.init.maxWrite));
  reply.writeUInt32LE(1, at(output.init.timeGranularityNs));
  reply.writeUInt16LE(response.maxPages, at(output.init.maxPages));
  reply.writeUInt32LE(response.flags2 >>> 0, at(output.init.flags2));
  reply.writeUInt32LE(response.stackDepth, at(output.init.stackDepth));
  return reply;
}

/** Allocates a zero-filled reply with `size` bytes of payload. */
function allocateReply(size: number): Buffer {
  // `Buffer.allocUnsafe` is faster than `Buffer.alloc`, because it takes small buffers from a pool.
  return Buffer.allocUnsafe(outHeader.bytes + size).fill(0);
}

function writeEntry(reply: Buffer, at: number, status: FileStatus, lifetimes: Lifetimes): void {
  const { entry } = output;
  const { inode } = status;
  writeNode(reply, at + entry.node, { inode, generation: lifetimes.generationOf?.(inode) ?? 0 });
  // The kernel makes the root's inode by itself, with a tag of 0.
  if (inode !== rootInodeId) reply.writeUInt32LE(lifetimes.clusterTag ?? 0, at + entry.tag);
  const nameMs = lifetimes.nameMsOf?.(status) ?? lifetimes.nameMs;
  writeLifetime(reply, at + entry.entryValid, at + entry.entryValidNs, nameMs);
  const attributesMs = attributesMsOf(status, lifetimes);
  writeLifetime(reply, at + entry.attrValid, at + entry.attrValidNs, attributesMs);
  writeAttributes(reply, at + entry.attributes, status);
}

function writeOpen(reply: Buffer, at: number, handle: number, flags: number): void {
  writeU64(reply, at + output.open.handle, handle);
  reply.writeUInt32LE(flags, at + output.open.flags);
}

function writeAttributes(reply: Buffer, at: number, status: FileStatus): void {
  writeU64(reply, at + attributes.inode, status.inode);
  writeU64(reply, at + attributes.size, sizeOf(status));
  writeU64(reply, at + attributes.blocks, blocksOf(status));
  writeTime(reply, at + attributes.atime, at + attributes.atimeNs, status.atime);
  writeTime(reply, at + attributes.mtime, at + attributes.mtimeNs, status.mtime);
  writeTime(reply, at + attributes.ctime, at + attributes.ctimeNs, status.ctime);
  reply.writeUInt32LE(modeOf(status), at + attributes.mode);
  reply.writeUInt32LE(linkCountOf(status), at + attributes.nlink);
  reply.writeUInt32LE(status.uid, at + attributes.uid);
  reply.writeUInt32LE(status.gid, at + attributes.gid);
  reply.writeUInt32LE(deviceNumber(status), at + attributes.rdev);
  reply.writeUInt32LE(preferredBytes, at + attributes.blockBytes);
}

function writeTime(reply: Buffer, secAt: number, nsecAt: number, { sec, nsec }: Timestamp): void {
  reply.writeUInt32LE(sec >>> 0, secAt);
  reply.writeInt32LE(Math.floor(sec / 2 ** 32), secAt + 4);
  reply.writeUInt32LE(nsec, nsecAt);
}

function writeLifetime(reply: Buffer, secAt: number, nsecAt: number, ms: number): void {
  writeTime(reply, secAt, nsecAt, timestampAt(ms));
}

function writeU64(bytes: Buffer, offset: number, value: number): void {
  bytes.writeUInt32LE(value % 2 ** 32, offset);
  bytes.writeUInt32LE(Math.floor(value / 2 ** 32), offset + 4);
}
