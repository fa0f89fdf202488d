/**
 * Answers to the kernel as bytes. Pure. Each begins with room for its header, which `seal` fills in: what is read
 * from a file can so be read into its place.
 */
import { endless, type FileLock } from "../../../rpc/posix/locks.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { FileStatus, Timestamp } from "../../../rpc/protocol/namespace.ts";
import { blocksOf, deviceNumber, modeOf, preferredBytes } from "../../attributes.ts";
import { writeNode } from "../nodes.ts";
import { attributes, type LockType, lockTypes, outHeader, output } from "./structures.ts";

/** For how long the kernel may believe what it was told, in milliseconds. */
export interface Lifetimes {
  readonly nameMs: number;
  readonly attributesMs: number;
  /** By which of its nodes an inode goes; by the first, where this is left out. */
  readonly generationOf?: ((inode: InodeId) => number) | undefined;
}

export interface Capacity {
  readonly blockBytes: number;
  readonly blocks: number;
  readonly freeBlocks: number;
  readonly inodes: number;
  readonly freeInodes: number;
}

/** Most bytes of a name. */
const longestName = 255;

/** Fills in the header of an answer; `errno`, a negative one, is its result, and 0 says that it went well. */
export function seal(reply: Buffer, unique: number, errno = 0): void {
  reply.writeUInt32LE(reply.length, outHeader.length);
  reply.writeInt32LE(errno, outHeader.error);
  writeU64(reply, outHeader.unique, Math.abs(unique));
  // FUSE_UNIQUE_RESEND; see `Header.unique`.
  if (unique < 0) reply[outHeader.unique + 7] = 0x80;
}

/** The header of an answer with so many bytes, which are sent behind it. Good until the next one is made. */
export function headerFor(unique: number, length: number): Buffer {
  seal(header, unique);
  header.writeUInt32LE(outHeader.bytes + length, outHeader.length);
  return header;
}

const header = Buffer.alloc(outHeader.bytes);

/** The answer that has a result and nothing else. */
export const emptyReply = Buffer.alloc(outHeader.bytes);

/** An answer whose content is `bytes`. */
export function bytesReply(bytes: Uint8Array): Buffer {
  const reply = space(bytes.length);
  reply.set(bytes, outHeader.bytes);
  return reply;
}

/** Of files none: who opens one reads as far as the kernel believes that it goes, and an open does not tell it. */
function attributesMsOf({ kind }: FileStatus, { attributesMs }: Lifetimes): number {
  return kind === "file" ? 0 : attributesMs;
}

/** The attributes of an inode. */
export function attrReply(status: FileStatus, lifetimes: Lifetimes): Buffer {
  const reply = space(output.attr.bytes);
  writeLifetime(
    reply,
    outHeader.bytes + output.attr.valid,
    outHeader.bytes + output.attr.validNs,
    attributesMsOf(status, lifetimes),
  );
  writeAttributes(reply, outHeader.bytes + output.attr.attributes, status);
  return reply;
}

/** What a name leads to. */
export function entryReply(status: FileStatus, lifetimes: Lifetimes): Buffer {
  const reply = space(output.entry.bytes);
  writeEntry(reply, outHeader.bytes, status, lifetimes);
  return reply;
}

/** `backing`: the id of the file that the kernel is to read, with `openFlag.passthrough`. */
export function openReply(handle: number, flags: number, backing = 0): Buffer {
  const reply = space(output.open.bytes);
  writeOpen(reply, outHeader.bytes, handle, flags);
  reply.writeInt32LE(backing, outHeader.bytes + output.open.backing);
  return reply;
}

/** A file that was made and opened at once. */
export function createReply(
  status: FileStatus,
  lifetimes: Lifetimes,
  opened: { readonly handle: number; readonly flags: number },
): Buffer {
  const reply = space(output.entry.bytes + output.open.bytes);
  writeEntry(reply, outHeader.bytes, status, lifetimes);
  writeOpen(reply, outHeader.bytes + output.entry.bytes, opened.handle, opened.flags);
  return reply;
}

/** Where something was found in a file. */
export function offsetReply(offset: number): Buffer {
  const reply = space(output.lseek.bytes);
  writeU64(reply, outHeader.bytes + output.lseek.offset, offset);
  return reply;
}

/** How many bytes were written, or how many an extended attribute has. */
export function sizeReply(size: number): Buffer {
  const reply = space(output.write.bytes);
  reply.writeUInt32LE(size, outHeader.bytes + output.write.size);
  return reply;
}

/** A lock that is in the way of another, or that there is none. */
export function lockReply(lock: FileLock | undefined): Buffer {
  const reply = space(output.lock.bytes);
  const at = (offset: number) => outHeader.bytes + offset;
  const type: LockType = lock === undefined ? "unlock" : lock.isExclusive ? "write" : "read";
  reply.writeUInt32LE(lockTypes.indexOf(type), at(output.lock.type));
  if (lock === undefined) return reply;
  writeU64(reply, at(output.lock.start), lock.from);
  // The kernel's last byte of all, 2^63 - 1, is no number here.
  if (lock.to === endless) reply.writeBigInt64LE(2n ** 63n - 1n, at(output.lock.end));
  else writeU64(reply, at(output.lock.end), lock.to - 1);
  reply.writeUInt32LE(lock.process, at(output.lock.process));
  return reply;
}

export function statfsReply({
  blockBytes,
  blocks,
  freeBlocks,
  inodes,
  freeInodes,
}: Capacity): Buffer {
  const reply = space(output.statfs.bytes);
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

/** The entries of a directory that fit into one answer, as readdir wants them, or with attributes as readdirplus does. */
export class DirectoryReply {
  readonly #reply: Buffer;
  readonly #lifetimes: Lifetimes | undefined;
  #length: number = outHeader.bytes;

  /** `lifetimes`: of the attributes, where they are wanted. */
  constructor(size: number, lifetimes: Lifetimes | undefined) {
    this.#reply = space(size);
    this.#lifetimes = lifetimes;
  }

  get bytes(): Buffer {
    return this.#reply.subarray(0, this.#length);
  }

  /**
   * Adds an entry, unless there is no room for it. `next` is where reading goes on behind it. Without `status` the kernel learns
   * nothing of the name but that it is listed.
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

export interface InitAnswer {
  readonly minor: number;
  readonly maxReadahead: number;
  readonly flags: number;
  readonly flags2: number;
  readonly maxBackground: number;
  readonly congestion: number;
  readonly maxWrite: number;
  readonly maxPages: number;
  /** How many file systems may lie over each other, where the kernel is to read files of others for this one. */
  readonly stackDepth: number;
}

export function initReply(major: number, answer: InitAnswer): Buffer {
  const reply = space(output.init.bytes);
  const at = (offset: number) => outHeader.bytes + offset;
  reply.writeUInt32LE(major, at(output.init.major));
  reply.writeUInt32LE(answer.minor, at(output.init.minor));
  reply.writeUInt32LE(answer.maxReadahead, at(output.init.maxReadahead));
  reply.writeUInt32LE(answer.flags >>> 0, at(output.init.flags));
  reply.writeUInt16LE(answer.maxBackground, at(output.init.maxBackground));
  reply.writeUInt16LE(answer.congestion, at(output.init.congestion));
  reply.writeUInt32LE(answer.maxWrite, at(output.init.maxWrite));
  reply.writeUInt32LE(1, at(output.init.timeGranularityNs));
  reply.writeUInt16LE(answer.maxPages, at(output.init.maxPages));
  reply.writeUInt32LE(answer.flags2 >>> 0, at(output.init.flags2));
  reply.writeUInt32LE(answer.stackDepth, at(output.init.stackDepth));
  return reply;
}

/** A message of the header and `size` bytes, which are 0. */
function space(size: number): Buffer {
  return Buffer.alloc(outHeader.bytes + size);
}

function writeEntry(reply: Buffer, at: number, status: FileStatus, lifetimes: Lifetimes): void {
  const { entry } = output;
  const { inode } = status;
  writeNode(reply, at + entry.node, { inode, generation: lifetimes.generationOf?.(inode) ?? 0 });
  writeLifetime(reply, at + entry.entryValid, at + entry.entryValidNs, lifetimes.nameMs);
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
  writeU64(reply, at + attributes.size, status.size);
  writeU64(reply, at + attributes.blocks, blocksOf(status));
  writeTime(reply, at + attributes.atime, at + attributes.atimeNs, status.atime);
  writeTime(reply, at + attributes.mtime, at + attributes.mtimeNs, status.mtime);
  writeTime(reply, at + attributes.ctime, at + attributes.ctimeNs, status.ctime);
  reply.writeUInt32LE(modeOf(status), at + attributes.mode);
  reply.writeUInt32LE(status.nlink, at + attributes.nlink);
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
  writeTime(reply, secAt, nsecAt, {
    sec: Math.floor(ms / 1000),
    nsec: (ms % 1000) * 1_000_000,
  });
}

function writeU64(bytes: Buffer, offset: number, value: number): void {
  bytes.writeUInt32LE(value % 2 ** 32, offset);
  bytes.writeUInt32LE(Math.floor(value / 2 ** 32), offset + 4);
}
