/**
 * Decodes FUSE requests. Pure. Names are latin1 strings, one character per byte. The data of a
 * write is a view of the message; everything else is copied.
 */
import { constants } from "node:fs";
import { WeirError } from "../../../lib/errors.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import { readNode } from "../nodes.ts";
import {
  announceCommand,
  appends,
  getattrByHandle,
  inHeader,
  input,
  isFlock,
  type LockType,
  lockTypes,
  opcode,
  openKillsSetId,
  releaseUnlocks,
  seekHole,
  setattrFlag,
  syncsData,
  writeIsOfPages,
  writeKillsSetId,
} from "./structures.ts";

/** The id, target inode and caller of a request. */
export interface Header {
  /**
   * Request id. The kernel marks a resent request with bit 63, represented here by a minus sign.
   */
  readonly unique: number;
  readonly opcode: number;
  readonly node: InodeId;
  /** The generation number from the high bits of the node id; see nodes.ts. */
  readonly generation: number;
  readonly uid: number;
  readonly gid: number;
  /** Id of the calling thread, or 0 if it is outside our PID namespace. */
  readonly pid: number;
}

export interface SetattrBody {
  readonly kind: "setattr";
  /** Set if the call was made on an open file. */
  readonly handle: number | undefined;
  readonly size: number | undefined;
  /** Permission bits: 0 … 0o7777. */
  readonly mode: number | undefined;
  readonly uid: number | undefined;
  readonly gid: number | undefined;
  readonly atime: Timestamp | "now" | undefined;
  readonly mtime: Timestamp | "now" | undefined;
  /** Whether to clear setuid and setgid. */
  readonly killsSetId: boolean;
}

/** A file or directory read. `offset` is in bytes for a file, and in entries for a directory. */
export interface ReadBody {
  readonly kind: "read" | "readdir" | "readdirplus";
  readonly handle: number;
  readonly offset: number;
  readonly size: number;
}

export interface WriteBody {
  readonly kind: "write";
  readonly handle: number;
  readonly offset: number;
  /**
   * True for an O_APPEND write. It goes to the real end of the file rather than to `offset`, which
   * the kernel takes from its cached and possibly stale file size.
   */
  readonly isAppended: boolean;
  /** The data must be durable before the call returns. */
  readonly isSynchronous: boolean;
  /** The program asked to bypass the page cache, with O_DIRECT. */
  readonly isDirect: boolean;
  readonly data: Buffer;
  readonly killsSetId: boolean;
}

export interface OpenBody {
  readonly kind: "open";
  readonly flags: number;
  readonly killsSetId: boolean;
}

export interface CreateBody {
  readonly kind: "create";
  readonly name: string;
  readonly flags: number;
  readonly mode: number;
  readonly umask: number;
}

/** A `size` of 0 asks for the length of the value. */
export interface GetxattrBody {
  readonly kind: "getxattr";
  readonly name: string;
  readonly size: number;
}

/** The byte range from `start` to `end` is inclusive. */
export interface LockBody {
  readonly kind: "getlk" | "setlk";
  readonly handle: number;
  readonly family: "flock" | "fcntl";
  /** The kernel's opaque 64-bit lock owner id, as a string with one character per byte. */
  readonly owner: string;
  readonly start: number;
  readonly end: number;
  readonly type: LockType;
  readonly process: number;
  readonly waits: boolean;
}

export type Body =
  | { readonly kind: "lookup" | "unlink" | "rmdir" | "removexattr"; readonly name: string }
  /** FORGET or BATCH_FORGET. */
  | { readonly kind: "forget" }
  | { readonly kind: "getattr"; readonly handle: number | undefined }
  | SetattrBody
  | { readonly kind: "readlink" | "statfs" | "opendir" | "fsyncdir" }
  | { readonly kind: "access"; readonly mask: number }
  | { readonly kind: "destroy" }
  | { readonly kind: "symlink"; readonly name: string; readonly target: string }
  | {
      readonly kind: "mknod" | "mkdir";
      readonly name: string;
      readonly mode: number;
      readonly umask: number;
      readonly device: number;
    }
  | {
      readonly kind: "rename";
      readonly name: string;
      readonly newParent: InodeId;
      readonly newName: string;
      readonly flags: number;
    }
  | { readonly kind: "link"; readonly name: string; readonly inode: InodeId }
  | OpenBody
  | CreateBody
  | ReadBody
  | WriteBody
  | LockBody
  | { readonly kind: "releasedir" | "fsync"; readonly handle: number }
  /** Sent on each close(2). Also releases the byte-range locks of `owner`. */
  | { readonly kind: "flush"; readonly handle: number; readonly owner: string }
  /** `flockOwner` is set if the handle holds a flock(2) lock. */
  | {
      readonly kind: "release";
      readonly handle: number;
      readonly flockOwner: string | undefined;
    }
  | {
      readonly kind: "setxattr";
      readonly name: string;
      readonly value: Uint8Array;
      readonly flags: number;
    }
  | GetxattrBody
  | { readonly kind: "listxattr"; readonly size: number }
  | {
      readonly kind: "init";
      readonly major: number;
      readonly minor: number;
      readonly maxReadahead: number;
      readonly flags: number;
      readonly flags2: number;
    }
  | { readonly kind: "interrupt"; readonly unique: number }
  | {
      readonly kind: "fallocate";
      readonly handle: number;
      readonly offset: number;
      readonly length: number;
      readonly mode: number;
    }
  | {
      readonly kind: "lseek";
      readonly handle: number;
      readonly offset: number;
      readonly wanted: "data" | "hole";
    }
  | {
      readonly kind: "copyFileRange";
      readonly from: { readonly handle: number; readonly offset: number };
      readonly to: { readonly handle: number; readonly offset: number };
      readonly length: number;
    }
  | { readonly kind: "announce"; readonly paths: readonly string[] }
  /** An unsupported opcode or ioctl, which gets ENOSYS. */
  | { readonly kind: "unknown" };

export function decodeHeader(message: Buffer): Header {
  const { inode: node, generation } = readNode(message, inHeader.node);
  return {
    unique: readUnique(message, inHeader.unique),
    opcode: message.readUInt32LE(inHeader.opcode),
    node,
    generation,
    uid: message.readUInt32LE(inHeader.uid),
    gid: message.readUInt32LE(inHeader.gid),
    pid: message.readUInt32LE(inHeader.pid),
  };
}

/** @throws WeirError `ProtocolError` if the message is truncated or malformed */
export function decodeBody(message: Buffer): Body {
  const length = message.readUInt32LE(inHeader.length);
  if (length !== message.length) throw malformed(message, "its length does not match its header");
  try {
    return bodyOf(message);
  } catch (cause) {
    if (cause instanceof RangeError) throw malformed(message, "it is too short", cause);
    throw cause;
  }
}

function bodyOf(message: Buffer): Body {
  const at = inHeader.bytes;
  const u32 = (offset: number) => message.readUInt32LE(at + offset);
  const u64 = (offset: number) => readU64(message, at + offset);
  switch (message.readUInt32LE(inHeader.opcode)) {
    case opcode.read:
      return reading("read", message);
    case opcode.write: {
      const size = u32(input.write.size);
      const start = at + input.write.bytes;
      const writeFlags = u32(input.write.writeFlags);
      const isOfPages = (writeFlags & writeIsOfPages) !== 0;
      if (start + size !== message.length) throw malformed(message, "its data is truncated");
      return {
        kind: "write",
        handle: u64(input.write.handle),
        offset: u64(input.write.offset),
        // Pages dirtied through mmap are written at their own offset, even with O_APPEND.
        isAppended: (u32(input.write.flags) & appends) !== 0 && !isOfPages,
        isSynchronous: (u32(input.write.flags) & syncsData) !== 0,
        isDirect: (u32(input.write.flags) & constants.O_DIRECT) !== 0,
        data: message.subarray(start, start + size),
        killsSetId: (writeFlags & writeKillsSetId) !== 0,
      };
    }
    case opcode.lookup:
      return { kind: "lookup", name: nameAt(message, at) };
    case opcode.getattr: {
      const byHandle = (u32(input.getattr.flags) & getattrByHandle) !== 0;
      return { kind: "getattr", handle: byHandle ? u64(input.getattr.handle) : undefined };
    }
    case opcode.forget:
    case opcode.batchForget:
      return { kind: "forget" };
    case opcode.setattr:
      return setattrOf(message);
    case opcode.readlink:
      return { kind: "readlink" };
    case opcode.statfs:
      return { kind: "statfs" };
    case opcode.opendir:
      return { kind: "opendir" };
    case opcode.fsyncdir:
      return { kind: "fsyncdir" };
    case opcode.destroy:
      return { kind: "destroy" };
    case opcode.access:
      return { kind: "access", mask: u32(input.access.mask) };
    case opcode.symlink: {
      const name = nameAt(message, at);
      return { kind: "symlink", name, target: nameAt(message, at + name.length + 1) };
    }
    case opcode.mknod:
      return {
        kind: "mknod",
        name: nameAt(message, at + input.mknod.bytes),
        mode: u32(input.mknod.mode),
        umask: u32(input.mknod.umask),
        device: u32(input.mknod.device),
      };
    case opcode.mkdir:
      return {
        kind: "mkdir",
        name: nameAt(message, at + input.mkdir.bytes),
        mode: u32(input.mkdir.mode),
        umask: u32(input.mkdir.umask),
        device: 0,
      };
    case opcode.unlink:
      return { kind: "unlink", name: nameAt(message, at) };
    case opcode.rmdir:
      return { kind: "rmdir", name: nameAt(message, at) };
    case opcode.rename:
      return renameOf(message, at + input.rename.bytes, 0);
    case opcode.rename2:
      return renameOf(message, at + input.rename2.bytes, u32(input.rename2.flags));
    case opcode.link:
      return {
        kind: "link",
        name: nameAt(message, at + input.link.bytes),
        inode: readNode(message, at + input.link.oldNode).inode,
      };
    case opcode.open: {
      const killsSetId = (u32(input.open.openFlags) & openKillsSetId) !== 0;
      return { kind: "open", flags: u32(input.open.flags), killsSetId };
    }
    case opcode.create:
      return {
        kind: "create",
        name: nameAt(message, at + input.create.bytes),
        flags: u32(input.create.flags),
        mode: u32(input.create.mode),
        umask: u32(input.create.umask),
      };
    case opcode.readdir:
      return reading("readdir", message);
    case opcode.readdirplus:
      return reading("readdirplus", message);
    case opcode.release:
      return {
        kind: "release",
        handle: u64(input.release.handle),
        flockOwner:
          (u32(input.release.releaseFlags) & releaseUnlocks) === 0
            ? undefined
            : ownerAt(message, at + input.release.owner),
      };
    case opcode.releasedir:
      return { kind: "releasedir", handle: u64(input.handle.handle) };
    case opcode.flush:
      return {
        kind: "flush",
        handle: u64(input.flush.handle),
        owner: ownerAt(message, at + input.flush.owner),
      };
    case opcode.fsync:
      return { kind: "fsync", handle: u64(input.handle.handle) };
    case opcode.getlk:
    case opcode.setlk:
    case opcode.setlkw:
      return lockOf(message);
    case opcode.setxattr: {
      const name = nameAt(message, at + input.setxattr.bytes);
      const start = at + input.setxattr.bytes + name.length + 1;
      const value = Uint8Array.from(message.subarray(start, start + u32(input.setxattr.size)));
      return { kind: "setxattr", name, value, flags: u32(input.setxattr.flags) };
    }
    case opcode.getxattr:
      return {
        kind: "getxattr",
        name: nameAt(message, at + input.getxattr.bytes),
        size: u32(input.getxattr.size),
      };
    case opcode.listxattr:
      return { kind: "listxattr", size: u32(input.getxattr.size) };
    case opcode.removexattr:
      return { kind: "removexattr", name: nameAt(message, at) };
    case opcode.init:
      return {
        kind: "init",
        major: u32(input.init.major),
        minor: u32(input.init.minor),
        maxReadahead: u32(input.init.maxReadahead),
        flags: u32(input.init.flags),
        // Linux before 5.17 does not send `flags2`.
        flags2: message.length >= at + input.init.flags2 + 4 ? u32(input.init.flags2) : 0,
      };
    case opcode.interrupt:
      return { kind: "interrupt", unique: readUnique(message, at + input.interrupt.unique) };
    case opcode.fallocate:
      return {
        kind: "fallocate",
        handle: u64(input.fallocate.handle),
        offset: u64(input.fallocate.offset),
        length: u64(input.fallocate.length),
        mode: u32(input.fallocate.mode),
      };
    case opcode.lseek:
      return {
        kind: "lseek",
        handle: u64(input.lseek.handle),
        offset: u64(input.lseek.offset),
        wanted: u32(input.lseek.whence) === seekHole ? "hole" : "data",
      };
    case opcode.ioctl: {
      if (u32(input.ioctl.command) !== announceCommand) return { kind: "unknown" };
      const paths = message.toString("latin1", at + input.ioctl.bytes).match(/[^\0]+/g);
      return { kind: "announce", paths: paths ?? [] };
    }
    case opcode.copyFileRange: {
      const { from, fromOffset, to, toOffset, length } = input.copyFileRange;
      return {
        kind: "copyFileRange",
        from: { handle: u64(from), offset: u64(fromOffset) },
        to: { handle: u64(to), offset: u64(toOffset) },
        length: u64(length),
      };
    }
    default:
      return { kind: "unknown" };
  }
}

function reading(kind: ReadBody["kind"], message: Buffer): Body {
  const at = inHeader.bytes;
  return {
    kind,
    handle: readU64(message, at + input.read.handle),
    offset: readU64(message, at + input.read.offset),
    size: message.readUInt32LE(at + input.read.size),
  };
}

function renameOf(message: Buffer, at: number, flags: number): Body {
  const name = nameAt(message, at);
  return {
    kind: "rename",
    name,
    newParent: readNode(message, inHeader.bytes + input.rename.newParent).inode,
    newName: nameAt(message, at + name.length + 1),
    flags,
  };
}

function setattrOf(message: Buffer): SetattrBody {
  const at = inHeader.bytes;
  const fields = input.setattr;
  const u32 = (offset: number) => message.readUInt32LE(at + offset);
  const valid = u32(fields.valid);
  const has = (flag: number) => (valid & flag) !== 0;
  const time = (given: number, now: number, sec: number, nsec: number) => {
    if (has(now)) return "now";
    return has(given) ? { sec: readI64(message, at + sec), nsec: u32(nsec) } : undefined;
  };
  return {
    kind: "setattr",
    handle: has(setattrFlag.handle) ? readU64(message, at + fields.handle) : undefined,
    size: has(setattrFlag.size) ? readU64(message, at + fields.size) : undefined,
    mode: has(setattrFlag.mode) ? u32(fields.mode) & 0o7777 : undefined,
    uid: has(setattrFlag.uid) ? u32(fields.uid) : undefined,
    gid: has(setattrFlag.gid) ? u32(fields.gid) : undefined,
    atime: time(setattrFlag.atime, setattrFlag.atimeNow, fields.atime, fields.atimeNs),
    mtime: time(setattrFlag.mtime, setattrFlag.mtimeNow, fields.mtime, fields.mtimeNs),
    killsSetId: has(setattrFlag.killSetId),
  };
}

function lockOf(message: Buffer): LockBody {
  const at = inHeader.bytes;
  const { handle, owner, start, end, type, process, lockFlags } = input.lock;
  const operation = message.readUInt32LE(inHeader.opcode);
  const lockType = lockTypes[message.readUInt32LE(at + type)];
  if (lockType === undefined) throw malformed(message, "its lock type is unknown");
  return {
    kind: operation === opcode.getlk ? "getlk" : "setlk",
    handle: readU64(message, at + handle),
    family: (message.readUInt32LE(at + lockFlags) & isFlock) === 0 ? "fcntl" : "flock",
    owner: ownerAt(message, at + owner),
    start: readU64(message, at + start),
    end: readU64(message, at + end),
    type: lockType,
    process: message.readUInt32LE(at + process),
    waits: operation === opcode.setlkw,
  };
}

/** Reads a lock owner as a string, because a number cannot hold all 64 bits. */
function ownerAt(message: Buffer, start: number): string {
  if (start + 8 > message.length) throw new RangeError("no owner");
  return message.toString("latin1", start, start + 8);
}

/** Reads a NUL-terminated name. */
function nameAt(message: Buffer, start: number): string {
  const end = message.indexOf(0, start);
  if (end < 0) throw malformed(message, "a name is not NUL-terminated");
  return message.toString("latin1", start, end);
}

function readUnique(bytes: Buffer, offset: number): number {
  const high = bytes.readInt32LE(offset + 4);
  const id = (high & 0x7fff_ffff) * 2 ** 32 + bytes.readUInt32LE(offset);
  return high < 0 ? -id : id;
}

function readU64(bytes: Buffer, offset: number): number {
  return bytes.readUInt32LE(offset + 4) * 2 ** 32 + bytes.readUInt32LE(offset);
}

function readI64(bytes: Buffer, offset: number): number {
  return bytes.readInt32LE(offset + 4) * 2 ** 32 + bytes.readUInt32LE(offset);
}

function malformed(message: Buffer, reason: string, cause?: unknown): WeirError {
  const operation = String(message.readUInt32LE(inHeader.opcode));
  const text = `Cannot decode a FUSE request (opcode ${operation}): ${reason}`;
  return new WeirError("ProtocolError", text, { cause });
}
