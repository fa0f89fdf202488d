/**
 * Requests of the kernel as values. Pure. Names are latin1 strings, one character per byte. The bytes of `write` are a view
 * of the message, all else is copied.
 */
import type { Loan } from "../../../client/file-system.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { InodeId } from "../../../lib/ids.ts";
import type { Timestamp } from "../../../rpc/protocol/namespace.ts";
import { readNode } from "../nodes.ts";
import {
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

/** Who asks, by which number, about which inode. */
export interface Header {
  /** Negated if the kernel has resent the request: a number has no room for its flag, bit 63. */
  readonly unique: number;
  readonly opcode: number;
  readonly node: InodeId;
  /** By which of its nodes the inode goes there. */
  readonly generation: number;
  readonly uid: number;
  readonly gid: number;
  /** Of the thread; 0: one that this process cannot see. */
  readonly pid: number;
}

export interface SetattrBody {
  readonly kind: "setattr";
  /** The open file by which it was asked. */
  readonly handle: number | undefined;
  readonly size: number | undefined;
  /** Permission bits: 0 … 0o7777. */
  readonly mode: number | undefined;
  readonly uid: number | undefined;
  readonly gid: number | undefined;
  readonly atime: Timestamp | "now" | undefined;
  readonly mtime: Timestamp | "now" | undefined;
  /** Setuid and setgid are to go first. */
  readonly killsSetId: boolean;
}

/** `offset`: bytes of a file, or how many names of a directory came before. */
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
  /** It belongs to the end of the file, wherever that is by now; `offset` is where the kernel believes that to be. */
  readonly isAppended: boolean;
  /** It is to be on disk before the call returns. */
  readonly isSynchronous: boolean;
  readonly data: Buffer;
  readonly killsSetId: boolean;
  /** Of the message. */
  readonly loan?: Loan;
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

/** With a size of 0 it asks for how much room the value takes. */
export interface GetxattrBody {
  readonly kind: "getxattr";
  readonly name: string;
  readonly size: number;
}

/** Bytes `start` to `end`, that one too. */
export interface LockBody {
  readonly kind: "getlk" | "setlk";
  readonly handle: number;
  readonly family: "flock" | "fcntl";
  /** 8 characters. */
  readonly owner: string;
  readonly start: number;
  readonly end: number;
  readonly type: LockType;
  readonly process: number;
  readonly waits: boolean;
}

export type Body =
  | { readonly kind: "lookup" | "unlink" | "rmdir" | "removexattr"; readonly name: string }
  /** The kernel gives lookups back, of one inode or many. */
  | { readonly kind: "forget" }
  | { readonly kind: "getattr"; readonly handle: number | undefined }
  | SetattrBody
  | { readonly kind: "readlink" | "statfs" | "opendir" | "fsyncdir" | "access" }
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
  /** `owner`: of locks on bytes, which are over with it. */
  | { readonly kind: "flush"; readonly handle: number; readonly owner: string }
  /** `flockOwner`: of a lock by flock(2), if there is one. */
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
  /** One that is not served: the kernel then does without. */
  | { readonly kind: "unknown" };

export function decodeHeader(message: Buffer): Header {
  const { inode: node, generation } = readNode(message, inHeader.node);
  return {
    unique: readUnique(message, inHeader.unique),
    opcode: message.readUInt32LE(inHeader.opcode),
    ...{ node, generation },
    uid: message.readUInt32LE(inHeader.uid),
    gid: message.readUInt32LE(inHeader.gid),
    pid: message.readUInt32LE(inHeader.pid),
  };
}

/**
 * What a message asks for.
 * @throws WeirError `ProtocolError` for one that is shorter than its structure
 */
export function decodeBody(message: Buffer): Body {
  const length = message.readUInt32LE(inHeader.length);
  if (length !== message.length) throw malformed(message, "its length is not what it says");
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
      if (start + size !== message.length) throw malformed(message, "its data is not all there");
      return {
        kind: "write",
        handle: u64(input.write.handle),
        offset: u64(input.write.offset),
        // Pages that were changed through a memory map belong where they are, however the file was opened.
        isAppended: (u32(input.write.flags) & appends) !== 0 && !isOfPages,
        isSynchronous: (u32(input.write.flags) & syncsData) !== 0,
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
      return { kind: "access" };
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
        // Linux before 5.17 sends a shorter one.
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
    newParent: readU64(message, inHeader.bytes + input.rename.newParent) as InodeId,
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
  const wanted = lockTypes[message.readUInt32LE(at + type)];
  if (wanted === undefined) throw malformed(message, "its lock is of no kind that there is");
  return {
    kind: operation === opcode.getlk ? "getlk" : "setlk",
    handle: readU64(message, at + handle),
    family: (message.readUInt32LE(at + lockFlags) & isFlock) === 0 ? "fcntl" : "flock",
    owner: ownerAt(message, at + owner),
    start: readU64(message, at + start),
    end: readU64(message, at + end),
    type: wanted,
    process: message.readUInt32LE(at + process),
    waits: operation === opcode.setlkw,
  };
}

/** All 64 bits count, so it is no number here. */
function ownerAt(message: Buffer, start: number): string {
  if (start + 8 > message.length) throw new RangeError("no owner");
  return message.toString("latin1", start, start + 8);
}

/** A name that ends with a NUL. */
function nameAt(message: Buffer, start: number): string {
  const end = message.indexOf(0, start);
  if (end < 0) throw malformed(message, "a name in it has no end");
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

function malformed(message: Buffer, why: string, cause?: unknown): WeirError {
  const operation = String(message.readUInt32LE(inHeader.opcode));
  const text = `Cannot read a request of the kernel (operation ${operation}): ${why}`;
  return new WeirError("ProtocolError", text, { cause });
}
