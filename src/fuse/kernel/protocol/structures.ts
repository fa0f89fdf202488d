/**
 * Structures and constants of the FUSE protocol, versions 7.31 to 7.45. Integers use native byte
 * order, assumed to be little-endian. Each structure lists its field offsets, and its size as
 * `bytes`.
 *
 * Source: include/uapi/linux/fuse.h of Linux.
 */

/** FUSE_KERNEL_VERSION, with the oldest (Linux 5.4) and newest supported minor versions. */
export const protocol = { major: 7, minMinor: 31, minor: 45 } as const;

/** enum fuse_opcode. */
export const opcode = {
  lookup: 1,
  forget: 2,
  getattr: 3,
  setattr: 4,
  readlink: 5,
  symlink: 6,
  mknod: 8,
  mkdir: 9,
  unlink: 10,
  rmdir: 11,
  rename: 12,
  link: 13,
  open: 14,
  read: 15,
  write: 16,
  statfs: 17,
  release: 18,
  fsync: 20,
  setxattr: 21,
  getxattr: 22,
  listxattr: 23,
  removexattr: 24,
  flush: 25,
  init: 26,
  opendir: 27,
  readdir: 28,
  releasedir: 29,
  fsyncdir: 30,
  getlk: 31,
  setlk: 32,
  setlkw: 33,
  access: 34,
  create: 35,
  interrupt: 36,
  destroy: 38,
  ioctl: 39,
  batchForget: 42,
  fallocate: 43,
  readdirplus: 44,
  rename2: 45,
  lseek: 46,
  copyFileRange: 47,
} as const;

/** Weir's only ioctl, `_IOW(0xE7, 1, char[16383])`; see `FileSystem.announce`. */
export const announceCommand = 0x7fff_e701;

/** struct fuse_in_header, which starts every request. */
export const inHeader = {
  length: 0,
  opcode: 4,
  unique: 8,
  node: 16,
  uid: 24,
  gid: 28,
  pid: 32,
  bytes: 40,
} as const;
/** struct fuse_out_header, which starts every reply. */
export const outHeader = { length: 0, error: 4, unique: 8, bytes: 16 } as const;

/** Request bodies by opcode. */
export const input = {
  getattr: { flags: 0, handle: 8, bytes: 16 },
  setattr: {
    valid: 0,
    handle: 8,
    size: 16,
    atime: 32,
    mtime: 40,
    atimeNs: 56,
    mtimeNs: 60,
    mode: 68,
    uid: 76,
    gid: 80,
    bytes: 88,
  },
  mknod: { mode: 0, device: 4, umask: 8, bytes: 16 },
  mkdir: { mode: 0, umask: 4, bytes: 8 },
  rename: { newParent: 0, bytes: 8 },
  rename2: { newParent: 0, flags: 8, bytes: 16 },
  link: { oldNode: 0, bytes: 8 },
  open: { flags: 0, openFlags: 4, bytes: 8 },
  create: { flags: 0, mode: 4, umask: 8, openFlags: 12, bytes: 16 },
  /** struct fuse_read_in, the body of READ, READDIR and READDIRPLUS. */
  read: { handle: 0, offset: 8, size: 16, bytes: 40 },
  write: { handle: 0, offset: 8, size: 16, writeFlags: 20, flags: 32, bytes: 40 },
  /** Common prefix of release, releasedir, flush, fsync and fsyncdir. */
  handle: { handle: 0, bytes: 8 },
  flush: { handle: 0, owner: 16, bytes: 24 },
  release: { handle: 0, releaseFlags: 12, owner: 16, bytes: 24 },
  /** Used by getlk, setlk and setlkw. */
  lock: {
    handle: 0,
    owner: 8,
    start: 16,
    end: 24,
    type: 32,
    process: 36,
    lockFlags: 40,
    bytes: 48,
  },
  /** struct fuse_setxattr_in in its short form, since FUSE_SETXATTR_EXT is not negotiated. */
  setxattr: { size: 0, flags: 4, bytes: 8 },
  getxattr: { size: 0, bytes: 8 },
  access: { mask: 0, bytes: 8 },
  init: { major: 0, minor: 4, maxReadahead: 8, flags: 12, flags2: 16, bytes: 64 },
  interrupt: { unique: 0, bytes: 8 },
  fallocate: { handle: 0, offset: 8, length: 16, mode: 24, bytes: 32 },
  ioctl: { command: 12, bytes: 32 },
  lseek: { handle: 0, offset: 8, whence: 16, bytes: 24 },
  copyFileRange: { from: 0, fromOffset: 8, to: 24, toOffset: 32, length: 40, flags: 48, bytes: 56 },
} as const;

/** struct fuse_attr. */
export const attributes = {
  inode: 0,
  size: 8,
  blocks: 16,
  atime: 24,
  mtime: 32,
  ctime: 40,
  atimeNs: 48,
  mtimeNs: 52,
  ctimeNs: 56,
  mode: 60,
  nlink: 64,
  uid: 68,
  gid: 72,
  rdev: 76,
  blockBytes: 80,
  bytes: 88,
} as const;

/** Reply bodies. */
export const output = {
  entry: {
    node: 0,
    /** The inode's generation, as the kernel calls it. It is not that of nodes.ts. */
    tag: 8,
    entryValid: 16,
    attrValid: 24,
    entryValidNs: 32,
    attrValidNs: 36,
    attributes: 40,
    bytes: 40 + attributes.bytes,
  },
  attr: { valid: 0, validNs: 8, attributes: 16, bytes: 16 + attributes.bytes },
  open: { handle: 0, flags: 8, backing: 12, bytes: 16 },
  write: { size: 0, bytes: 8 },
  getxattr: { size: 0, bytes: 8 },
  ioctl: { bytes: 16 },
  lseek: { offset: 0, bytes: 8 },
  lock: { start: 0, end: 8, type: 16, process: 20, bytes: 24 },
  statfs: {
    blocks: 0,
    freeBlocks: 8,
    availableBlocks: 16,
    files: 24,
    freeFiles: 32,
    blockBytes: 40,
    nameBytes: 44,
    fragmentBytes: 48,
    bytes: 80,
  },
  init: {
    major: 0,
    minor: 4,
    maxReadahead: 8,
    flags: 12,
    maxBackground: 16,
    congestion: 18,
    maxWrite: 20,
    timeGranularityNs: 24,
    maxPages: 28,
    flags2: 32,
    stackDepth: 36,
    bytes: 64,
  },
  /** struct fuse_notify_inval_inode_out. An offset and length of 0 select all pages. */
  invalidation: { node: 0, offset: 8, bytes: 24 },
  /** struct fuse_dirent. The entry's name follows, padded to a multiple of 8 bytes. */
  dirent: { inode: 0, next: 8, nameBytes: 16, type: 20, bytes: 24 },
} as const;

/** Feature flags negotiated by INIT. Bits 32 and above are listed in `initFlag2`. */
export const initFlag = {
  asyncRead: 1 << 0,
  /** Makes the kernel forward fcntl(2) locks. flock(2) locks have their own flag, `flockLocks`. */
  posixLocks: 1 << 1,
  atomicTruncate: 1 << 3,
  exportSupport: 1 << 4,
  bigWrites: 1 << 5,
  dontMask: 1 << 6,
  flockLocks: 1 << 10,
  readdirplus: 1 << 13,
  asyncDirect: 1 << 15,
  parallelDirectories: 1 << 18,
  posixAcl: 1 << 20,
  abortError: 1 << 21,
  maxPages: 1 << 22,
  cacheSymlinks: 1 << 23,
  handleKillPrivileges: 1 << 28,
  initExtended: 1 << 30,
} as const;
export const initFlag2 = { directMmap: 1 << 4, passthrough: 1 << 5, allowIdmap: 1 << 8 } as const;

/** FATTR_… flags, which select the fields that a setattr changes. */
export const setattrFlag = {
  mode: 1 << 0,
  uid: 1 << 1,
  gid: 1 << 2,
  size: 1 << 3,
  atime: 1 << 4,
  mtime: 1 << 5,
  handle: 1 << 6,
  atimeNow: 1 << 7,
  mtimeNow: 1 << 8,
  killSetId: 1 << 11,
} as const;

/**
 * Request flags. The kernel calls them FUSE_GETATTR_FH, FUSE_WRITE_CACHE, FUSE_WRITE_KILL_SUIDGID
 * and FUSE_OPEN_KILL_SUIDGID, in this order.
 */
export const getattrByHandle = 1 << 0;
export const writeIsOfPages = 1 << 0;
export const writeKillsSetId = 1 << 2;
export const openKillsSetId = 1 << 0;

/**
 * Request flags. FUSE_RELEASE_FLOCK_UNLOCK: this RELEASE also drops a flock(2) lock. FUSE_LK_FLOCK:
 * this lock request comes from flock(2), not fcntl(2).
 */
export const releaseUnlocks = 1 << 1;
export const isFlock = 1 << 0;

/** Lock types, indexed by the values of F_RDLCK, F_WRLCK and F_UNLCK in fcntl(2). */
export const lockTypes = ["read", "write", "unlock"] as const;
export type LockType = (typeof lockTypes)[number];

/** O_APPEND of open(2) and fcntl(2). */
export const appends = 0o2000;
/** The O_DSYNC flag. It is also set for O_SYNC, and for pwritev2(2) with RWF_DSYNC. */
export const syncsData = 0o10000;

/** SEEK_HOLE of lseek(2). The only other value that the kernel sends is SEEK_DATA. */
export const seekHole = 4;

/** FUSE_NOTIFY_INVAL_INODE. */
export const notifyInvalidation = 2;

/** FOPEN_…: how the kernel treats an open file. */
export const openFlag = {
  directIo: 1 << 0,
  keepCache: 1 << 1,
  cacheDirectory: 1 << 3,
  noFlush: 1 << 5,
  passthrough: 1 << 7,
} as const;
