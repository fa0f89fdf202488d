/** The format of a mount's `.weir/accesslog`, which `weir fuse profile` reads. */
import type { InodeId } from "./ids.ts";

/** Tells the log from a real file of the same name. */
export const accessLogInode = Number.MAX_SAFE_INTEGER as InodeId;

export interface WaitTimes {
  masterMs: number;
  workerMs: number;
  ufsMs: number;
  /** The wait for a lock or a write lease that somebody else holds. */
  lockMs: number;
}

export const noWaits: Readonly<WaitTimes> = { masterMs: 0, workerMs: 0, ufsMs: 0, lockMs: 0 };

/** The fields of a request that the access log shows. */
export interface AccessDetails {
  readonly uid?: number;
  /** Id of the calling thread. */
  readonly pid?: number;
  readonly inode?: InodeId;
  /** Entry name in the directory `inode`. */
  readonly name?: string | undefined;
  /** The inode that the call found or created under `name`. */
  readonly child?: InodeId | undefined;
  readonly xattr?: string | undefined;
  readonly offset?: number | undefined;
  /** The kernel will read the opened file by itself, so the log will have none of its reads. */
  readonly isPassthrough?: true | undefined;
}

export interface Trace {
  /** Such as `cp[4711]`. Absent for the kernel's own requests, and in another pid namespace. */
  readonly process?: string | undefined;
  /** From the root of the mount. Absent if it is unknown, as for a file that was unlinked. */
  readonly path?: string | undefined;
  /** It has waited for the UFS while its mount's rate limits were delaying requests. */
  readonly isThrottled?: true | undefined;
}

/** The access log's line for one call. */
export interface AccessLine extends AccessDetails, Trace, WaitTimes {
  /** When the call ended, in ISO 8601. */
  readonly time: string;
  readonly operation: string;
  readonly size: number;
  /** `ok`, or the name of an errno. */
  readonly result: string;
  readonly ms: number;
}

/** A replacer for `JSON.stringify` that rounds milliseconds to microseconds. */
export function roundTimes(_key: string, value: unknown): unknown {
  return typeof value === "number" && !Number.isInteger(value) ? Number(value.toFixed(3)) : value;
}
