/** What the kernel and this transport agree on before the first request (FUSE_INIT). Pure. */
import type { InitAnswer } from "./replies.ts";
import { initFlag, initFlag2, protocol } from "./structures.ts";

/** What is asked for, where the kernel has it. */
const wanted =
  initFlag.asyncRead |
  initFlag.atomicTruncate |
  initFlag.bigWrites |
  // The umask does not count below a directory with a default access control list.
  initFlag.dontMask |
  initFlag.readdirplus |
  initFlag.readdirplusAuto |
  initFlag.asyncDirect |
  initFlag.parallelDirectories |
  // The kernel judges by the lists as the masters do.
  initFlag.posixAcl |
  initFlag.abortError |
  initFlag.maxPages |
  // The target of a link never changes.
  initFlag.cacheSymlinks |
  // Without it the kernel asks for an attribute before every write.
  initFlag.handleKillPrivileges |
  initFlag.initExtended;

/*
 * Not asked for: FUSE_WRITEBACK_CACHE, which hides what others append; FUSE_AUTO_INVAL_DATA, which drops the pages of a file
 * after each write of our own; FUSE_EXPORT_SUPPORT, as directories do not know their parents here.
 */

/** Without them the kernel keeps locks among the programs of the mount. */
const locks = initFlag.posixLocks | initFlag.flockLocks;

/** Requests that the kernel may have in flight by itself, such as read-ahead, and where it holds back. */
const maxBackground = 64;
const congestion = 48;
const pageBytes = 4096;

/**
 * The answer to INIT; `areLocksShared`: with the programs of other mounts; `isPassing`: the kernel is to read local files by itself.
 * Undefined when the kernel speaks a protocol that is too old.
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
    isPassing,
  }: {
    readonly maxBytes: number;
    readonly areLocksShared: boolean;
    readonly isPassing: boolean;
  },
): InitAnswer | undefined {
  const { major, minor } = offered;
  if (major !== protocol.major || minor < protocol.minMinor) return undefined;
  return {
    minor: Math.min(minor, protocol.minor),
    maxReadahead: offered.maxReadahead,
    flags: offered.flags & (areLocksShared ? wanted | locks : wanted),
    flags2: offered.flags2 & (initFlag2.directMmap | (isPassing ? initFlag2.passthrough : 0)),
    maxBackground,
    congestion,
    maxWrite: maxBytes,
    maxPages: maxBytes / pageBytes,
    stackDepth: isPassing ? 1 : 0,
  };
}
