/** Negotiates the protocol version and features (FUSE_INIT). Pure. */
import type { InitResponse } from "./replies.ts";
import { initFlag, initFlag2, protocol } from "./structures.ts";

/** Features to enable if the kernel offers them. */
const wanted =
  initFlag.asyncRead |
  initFlag.atomicTruncate |
  initFlag.bigWrites |
  // The umask does not apply in a directory with a default ACL.
  initFlag.dontMask |
  initFlag.readdirplus |
  initFlag.readdirplusAuto |
  initFlag.asyncDirect |
  initFlag.parallelDirectories |
  // The kernel enforces ACLs as the masters do.
  initFlag.posixAcl |
  initFlag.abortError |
  initFlag.maxPages |
  // The target of a link never changes.
  initFlag.cacheSymlinks |
  // Without this flag, the kernel sends GETXATTR before every write.
  initFlag.handleKillPrivileges |
  initFlag.initExtended;

/*
 * Deliberately off: FUSE_WRITEBACK_CACHE hides other clients' appends, FUSE_AUTO_INVAL_DATA drops
 * pages after our own writes, and FUSE_EXPORT_SUPPORT needs lookups of "..".
 */

/** Without these flags, the kernel handles locks locally. */
const locks = initFlag.posixLocks | initFlag.flockLocks;

/** Limit and congestion threshold for background requests such as read-ahead. */
const maxBackground = 64;
const congestion = 48;
const pageBytes = 4096;

/**
 * Returns the INIT response, or undefined if the kernel's protocol is too old. `areLocksShared`
 * enables cluster-wide locks, and `usesPassthrough` enables passthrough.
 */
export function negotiate(
  offered: {
    readonly major: number;
    readonly minor: number;
    readonly maxReadahead: number;
    readonly flags: number;
    readonly flags2: number;
  },
  {
    maxBytes,
    areLocksShared,
    usesPassthrough,
  }: {
    readonly maxBytes: number;
    readonly areLocksShared: boolean;
    readonly usesPassthrough: boolean;
  },
): InitResponse | undefined {
  const { major, minor } = offered;
  if (major !== protocol.major || minor < protocol.minMinor) return undefined;
  return {
    minor: Math.min(minor, protocol.minor),
    maxReadahead: offered.maxReadahead,
    flags: offered.flags & (areLocksShared ? wanted | locks : wanted),
    flags2: offered.flags2 & (initFlag2.directMmap | (usesPassthrough ? initFlag2.passthrough : 0)),
    maxBackground,
    congestion,
    maxWrite: maxBytes,
    maxPages: maxBytes / pageBytes,
    stackDepth: usesPassthrough ? 1 : 0,
  };
}
