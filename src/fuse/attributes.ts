/** Converts inode attributes to the stat(2) representation. Pure. */
import type { FileKind, FileStatus, Timestamp } from "../rpc/protocol/namespace.ts";

/** stat(2), with times in milliseconds since 1970. */
export interface Attributes {
  readonly ino: number;
  readonly mode: number;
  readonly nlink: number;
  readonly uid: number;
  readonly gid: number;
  /** Device number in the kernel's encoding. */
  readonly rdev: number;
  readonly size: number;
  /** In units of 512 bytes. */
  readonly blocks: number;
  readonly blksize: number;
  readonly atime: number;
  readonly mtime: number;
  readonly ctime: number;
}

/** The result of statfs(2). `inodes` counts both used and free ones. */
export interface BlockCapacity {
  readonly blockBytes: number;
  readonly blocks: number;
  readonly freeBlocks: number;
  readonly inodes: number;
  readonly freeInodes: number;
}

const typeBits: Readonly<Record<FileKind, number>> = {
  file: 0o100000,
  directory: 0o040000,
  symlink: 0o120000,
  fifo: 0o010000,
  socket: 0o140000,
  charDevice: 0o020000,
  blockDevice: 0o060000,
};
/** File types that mknod(2) can create. */
const nodeKinds = ["file", "fifo", "socket", "charDevice", "blockDevice"] as const;
const typeMask = 0o170000;
/** The unit in which programs see space and holes. */
export const diskBlockBytes = 4096;
/** Symlink targets shorter than this occupy no blocks, as on ext4. */
const inlineTargetBytes = 60;
/** Preferred I/O size (`st_blksize`): the largest request of libfuse 2. */
export const preferredBytes = 128 * 1024;

export function attributesOf(status: FileStatus): Attributes {
  const { inode, uid, gid } = status;
  return {
    ino: inode,
    mode: modeOf(status),
    nlink: Math.max(linkCountOf(status), 1),
    uid,
    gid,
    rdev: deviceNumber(status),
    size: sizeOf(status),
    blocks: blocksOf(status),
    blksize: preferredBytes,
    atime: milliseconds(status.atime),
    mtime: milliseconds(status.mtime),
    ctime: milliseconds(status.ctime),
  };
}

/**
 * Returns `st_size`. That of a directory is constant. Its number of entries would grow at its first
 * listing, and tar would report that it has changed while it was being read.
 */
export function sizeOf({ kind, size }: Pick<FileStatus, "kind" | "size">): number {
  return kind === "directory" ? diskBlockBytes : size;
}

/**
 * Returns `st_nlink`. Only a listing shows the subdirectories of a directory from a UFS, so it has the
 * count 1, before and after. As on btrfs, that tells find(1) and others that the number is unknown.
 */
export function linkCountOf({ nlink, isDiscovered }: FileStatus): number {
  return isDiscovered === true ? Math.min(nlink, 1) : nlink;
}

/** Returns `st_blocks`, in units of 512 bytes, as ext4 with blocks of 4 KiB would report it. */
export function blocksOf({
  kind,
  size,
  holes = 0,
}: Pick<FileStatus, "kind" | "size" | "holes">): number {
  if (kind === "symlink" && size < inlineTargetBytes) return 0;
  const bytes = Math.max(0, sizeOf({ kind, size }) - holes);
  return Math.ceil(bytes / diskBlockBytes) * (diskBlockBytes / 512);
}

/** Returns `st_mode`: the file type bits combined with the permission bits. */
export function modeOf({ kind, mode }: Pick<FileStatus, "kind" | "mode">): number {
  return typeBits[kind] | mode;
}

/** Returns the file type in a mknod(2) mode, or undefined if mknod cannot create it. */
export function nodeKindOf(mode: number): (typeof nodeKinds)[number] | undefined {
  const type = mode & typeMask;
  return type === 0 ? "file" : nodeKinds.find((each) => typeBits[each] === type);
}

/** Converts a device (major · 2^32 + minor) to the kernel's 32-bit encoding. */
export function deviceNumber({ rdev = 0 }: Pick<FileStatus, "rdev">): number {
  const major = Math.floor(rdev / 2 ** 32);
  const minor = rdev % 2 ** 32;
  return ((minor & 0xff) | ((major & 0xfff) << 8) | ((minor & 0xfff00) << 12)) >>> 0;
}

/** The reverse of `deviceNumber`. */
export function deviceOf(kernel: number): number {
  const major = (kernel >>> 8) & 0xfff;
  const minor = (kernel & 0xff) | ((kernel >>> 12) & 0xfff00);
  return major * 2 ** 32 + minor;
}

function milliseconds({ sec, nsec }: Timestamp): number {
  // fuse-native passes times as unsigned numbers, so a time before 1970 is reported as 1970.
  return Math.max(0, sec * 1000 + Math.floor(nsec / 1_000_000));
}
