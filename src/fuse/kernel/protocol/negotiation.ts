/** Negotiates the protocol version and features (FUSE_INIT). Pure. */
import type { InitResponse } from "./replies.ts";
import { initFlag, initFlag2, protocol } from "./structures.ts";
import type { Body } from "./requests.ts";

/** Features to enable if the kernel offers them. */
const features =
  initFlag.asyncRead |
  initFlag.atomicTruncate |
  // Make the kernel look up "." and ".." for the file handles of nodes that it has forgotten.
  initFlag.exportSupport |
  initFlag.bigWrites |
  // Stop the kernel from applying the umask, which must be ignored in a directory with a default
  // ACL.
  initFlag.dontMask |
  initFlag.readdirplus |
  initFlag.asyncDirect |
  initFlag.parallelDirectories |
  // Make the kernel enforce POSIX ACLs, so that its permission checks agree with the masters'.
  initFlag.posixAcl |
  initFlag.abortError |
  initFlag.maxPages |
  // The kernel may cache symbolic links, because the target of a link never changes.
  initFlag.cacheSymlinks |
  // Weir clears setuid bits and file capabilities on write itself. Without this flag, the kernel
  // would send GETXATTR before every write to check for capabilities.
  initFlag.handleKillPrivileges |
  initFlag.initExtended;

/*
 * These features are deliberately left off:
 * - FUSE_WRITEBACK_CACHE would hide other clients' appends.
 * - FUSE_AUTO_INVAL_DATA would drop cached pages after this mount's own writes.
 * - FUSE_READDIRPLUS_AUTO would cost one LOOKUP per entry if a program lists a large directory
 *   before it stats the entries.
 */

/**
 * Flags that make the kernel send file locks to Weir instead of handling them on this host only.
 */
const locks = initFlag.posixLocks | initFlag.flockLocks;

/** The kernel's read-ahead and `O_DIRECT` reads are background requests, and each may need a buffer. */
const background = { min: 64, max: 1024, readMemoryShare: 1 / 2 };
export const pageBytes = 4096;

/** Returns whether OPENDIR can discard a cached listing. Linux 6.9 to 6.12 may keep it regardless. */
export function discardsListings({ minor }: InitResponse): boolean {
  return minor !== 40 && minor !== 41;
}

/**
 * Returns the INIT response, or undefined if the kernel's protocol is too old. `areLocksShared`
 * enables cluster-wide locks, and `usesPassthrough` enables passthrough.
 */
export function negotiate(
  offered: Omit<Extract<Body, { kind: "init" }>, "kind">,
  options: Readonly<{
    maxBytes: number;
    areLocksShared: boolean;
    usesPassthrough: boolean;
    skipsPermissions?: boolean;
    allowsIdmap?: boolean;
    readMemoryBytes?: number;
  }>,
): InitResponse | undefined {
  const { maxBytes, areLocksShared, usesPassthrough, readMemoryBytes = 0 } = options;
  const { major, minor } = offered;
  if (major !== protocol.major || minor < protocol.minMinor) return undefined;
  // To turn off the kernel's permission checks, FUSE_POSIX_ACL must be off too, because it implies
  // the mount option `default_permissions`.
  const unwanted = options.skipsPermissions === true ? initFlag.posixAcl : 0;
  const features2 =
    initFlag2.directMmap |
    (usesPassthrough ? initFlag2.passthrough : 0) |
    (options.allowsIdmap === true ? initFlag2.allowIdmap : 0);
  const affordable = Math.floor((background.readMemoryShare * readMemoryBytes) / maxBytes);
  const maxBackground = Math.max(background.min, Math.min(affordable, background.max));
  return {
    minor: Math.min(minor, protocol.minor),
    maxReadahead: offered.maxReadahead,
    flags: offered.flags & (areLocksShared ? features | locks : features) & ~unwanted,
    flags2: offered.flags2 & features2,
    maxBackground,
    congestion: Math.floor((3 * maxBackground) / 4),
    maxWrite: maxBytes,
    maxPages: maxBytes / pageBytes,
    stackDepth: usesPassthrough ? 1 : 0,
  };
}
