/**
 * `WeirError` and its codes. Exhaustive tables map each code to an errno, an HTTP status and an
 * exit code, so a new code does not compile until it is in all three.
 *
 * Invariant: errors are identified by `code` and `outcome`, never by their message.
 */
import type { InodeId, Position, WorkerId } from "./ids.ts";

/** Error codes: first the state machine's results, then operational failures. */
export type ErrorCode =
  | "NotFound"
  | "AlreadyExists"
  | "NotDirectory"
  | "IsDirectory"
  | "NotEmpty"
  | "PermissionDenied"
  | "NotPermitted"
  | "ReadOnly"
  | "InvalidArgument"
  | "NameTooLong"
  | "TooManyLinks"
  | "CrossMount"
  | "NoSpace"
  | "NoData"
  | "TooLarge"
  | "FileTooLarge"
  | "QuotaExceeded"
  | "LeaseConflict"
  /** The UFS file is no longer the version that Weir expected to modify or replace. */
  | "Conflict"
  | "LeaseLost"
  | "Locked"
  | "Deadlock"
  | "TooManyLocks"
  | "VersionConflict"
  | "SessionExpired"
  | "SequenceForgotten"
  | "Stale"
  | "Lost"
  | "NotSupported"
  /** The UFS has refused a request for good, and not for lack of permission. */
  | "UfsRejected"
  | "NotLeader"
  | "Busy"
  | "DiskFull"
  | "Unavailable"
  | "DeadlineExceeded"
  | "Cancelled"
  | "Corrupt"
  | "ProtocolError"
  | "ConfigInvalid"
  | "JobFailed"
  /** A certificate or token is missing, expired, revoked or not trusted. */
  | "Unauthenticated"
  /** The masters are of another cluster than before, or were restored or rolled back. */
  | "WrongCluster"
  | "Internal";

/**
 * Whether a failed operation may have taken effect. `notApplied` is always safe to retry. `unknown`
 * may only be retried with the same session and sequence number.
 */
export type Outcome = "notApplied" | "unknown";

/** A session's place in the queue for a file's write lease. The change feed reports `wait`. */
export interface LeaseWait {
  readonly inode: InodeId;
  readonly wait: Position;
}

/** An operational failure. `message` has the form `Cannot VERB "OBJECT": REASON`. */
export class WeirError extends Error {
  readonly code: ErrorCode;
  readonly outcome: Outcome;
  /** The worker to ask instead, if a block read was refused as `Busy` because its stripe is hot. */
  declare readonly redirectTo?: WorkerId;
  /** Set on a `LeaseConflict` if the masters have queued the session. */
  declare readonly queued?: LeaseWait;
  /** Set on a lookup's `NotFound`: the time until the name is due for a sync with the UFS. */
  declare readonly freshForMs?: number;

  constructor(
    code: ErrorCode,
    message: string,
    options: {
      cause?: unknown;
      outcome?: Outcome;
      redirectTo?: WorkerId | undefined;
      queued?: LeaseWait | undefined;
      freshForMs?: number | undefined;
    } = {},
  ) {
    super(message, options.cause === undefined ? undefined : { cause: options.cause });
    this.name = "WeirError";
    this.code = code;
    this.outcome = options.outcome ?? "notApplied";
    if (options.redirectTo !== undefined) this.redirectTo = options.redirectTo;
    if (options.queued !== undefined) this.queued = options.queued;
    if (options.freshForMs !== undefined) this.freshForMs = options.freshForMs;
  }
}

/**
 * Converts any thrown value to a WeirError. A known errno maps to the matching error code, and
 * anything else to `Internal`.
 */
export function toWeirError(thrown: unknown, operation: string): WeirError {
  if (thrown instanceof WeirError) return thrown;
  const errno = (thrown as { code?: unknown } | null)?.code;
  const code = (typeof errno === "string" ? codeOfErrno[errno] : undefined) ?? "Internal";
  const detail = thrown instanceof Error ? plainText(thrown.message, operation) : String(thrown);
  return new WeirError(code, `${operation}: ${detail}`, { cause: thrown, outcome: "unknown" });
}

/**
 * Shortens a Node error message by removing the errno and system call names. Also removes the path
 * if the text `operation` already mentions it.
 */
function plainText(message: string, operation: string): string {
  const [, words, path] = /^E[A-Z0-9]+: (.+?), [a-z_]+(?: '(.*?)'.*)?$/.exec(message) ?? [];
  if (words === undefined) return message;
  // Omit a /proc/self/fd path too: it means nothing to users, and `operation` names the real file.
  const isNamed =
    path === undefined || operation.includes(path) || path.startsWith("/proc/self/fd/");
  return isNamed ? words : `${words} ("${path}")`;
}

/** Matches `Cannot OPERATION: REASON`, ignoring colons inside quotes. */
const head = /^Cannot ((?:"[^"]*"|[^":]|:(?! ))*): ([^]+)$/;

/** Splits `Cannot OPERATION: REASON`. Any other message is returned whole as the reason. */
export function partsOf(message: string): { readonly operation?: string; readonly reason: string } {
  const [, operation, reason] = head.exec(message) ?? [];
  return operation === undefined || reason === undefined
    ? { reason: message }
    : { operation, reason };
}

/** Returns the REASON of a message that several layers have each prefixed with their operation. */
export function innermostReason(message: string): string {
  const { operation, reason } = partsOf(message);
  return operation === undefined ? reason : innermostReason(reason);
}

/** Returns a copy of the error that says the operation may have taken effect. */
export function withOutcomeUnknown(error: WeirError): WeirError {
  return new WeirError(error.code, error.message, { cause: error, outcome: "unknown" });
}

/** True when `thrown` is a WeirError of one of `codes`. */
export function hasCode(thrown: unknown, ...codes: ErrorCode[]): thrown is WeirError {
  return thrown instanceof WeirError && codes.includes(thrown.code);
}

/** Returns the worker to which a block read was redirected, if that is what `thrown` says. */
export function redirectOf(thrown: unknown): WorkerId | undefined {
  return thrown instanceof WeirError ? thrown.redirectTo : undefined;
}

/** Returns a rejection handler that yields undefined for `codes` and rethrows other errors. */
export function undefinedOn(...codes: ErrorCode[]): (thrown: unknown) => undefined {
  return (thrown) => {
    if (!hasCode(thrown, ...codes)) throw thrown;
  };
}

/** Returns a rejection handler that converts any error with `toWeirError`, and throws it. */
export function rethrowAs(operation: string): (thrown: unknown) => never {
  return (thrown) => {
    throw toWeirError(thrown, operation);
  };
}

const codeOfErrno: Readonly<Record<string, ErrorCode>> = {
  ENOENT: "NotFound",
  EEXIST: "AlreadyExists",
  ENOTDIR: "NotDirectory",
  EISDIR: "IsDirectory",
  ENOTEMPTY: "NotEmpty",
  EACCES: "PermissionDenied",
  EPERM: "NotPermitted",
  EROFS: "ReadOnly",
  EINVAL: "InvalidArgument",
  ENAMETOOLONG: "NameTooLong",
  EXDEV: "CrossMount",
  ENOSPC: "NoSpace",
  ENODATA: "NoData",
  E2BIG: "TooLarge",
  EFBIG: "TooLarge",
  // Report an exceeded quota on the host's file system as a full disk. `QuotaExceeded` is reserved
  // for Weir's own quotas.
  EDQUOT: "NoSpace",
  EBUSY: "Busy",
  ETIMEDOUT: "DeadlineExceeded",
  ECONNREFUSED: "Unavailable",
  ECONNRESET: "Unavailable",
  EPIPE: "Unavailable",
};

/** Negative errno for FUSE (errno(3), the same on x86-64 and arm64 Linux). */
export const errnoOf: Readonly<Record<ErrorCode, number>> = {
  NotFound: -2,
  AlreadyExists: -17,
  NotDirectory: -20,
  IsDirectory: -21,
  NotEmpty: -39,
  PermissionDenied: -13,
  NotPermitted: -1,
  Unauthenticated: -13,
  ReadOnly: -30,
  InvalidArgument: -22,
  NameTooLong: -36,
  TooManyLinks: -31,
  CrossMount: -18,
  NoSpace: -28,
  NoData: -61,
  TooLarge: -7,
  FileTooLarge: -27,
  QuotaExceeded: -122,
  LeaseConflict: -16,
  Conflict: -116,
  LeaseLost: -5,
  Locked: -11,
  Deadlock: -35,
  TooManyLocks: -37,
  VersionConflict: -116,
  SessionExpired: -5,
  SequenceForgotten: -5,
  Stale: -116,
  WrongCluster: -5,
  Lost: -5,
  NotSupported: -95,
  UfsRejected: -5,
  NotLeader: -11,
  Busy: -16,
  DiskFull: -28,
  Unavailable: -5,
  DeadlineExceeded: -110,
  // Use EIO rather than EINTR. Programs treat EINTR from close(2) as success and would miss the
  // failure.
  Cancelled: -5,
  Corrupt: -5,
  ProtocolError: -71,
  ConfigInvalid: -22,
  JobFailed: -5,
  Internal: -5,
};

/**
 * CLI exit status, following sysexits(3) where possible. 1 is reserved for checks that fail, such
 * as `weir fs test`.
 */
export const exitCodeOf: Readonly<Record<ErrorCode, number>> = {
  NotFound: 2,
  AlreadyExists: 3,
  NotDirectory: 4,
  IsDirectory: 5,
  NotEmpty: 6,
  PermissionDenied: 77,
  NotPermitted: 77,
  Unauthenticated: 77,
  ReadOnly: 7,
  InvalidArgument: 64,
  NameTooLong: 64,
  TooManyLinks: 8,
  CrossMount: 9,
  NoSpace: 10,
  NoData: 16,
  TooLarge: 64,
  FileTooLarge: 64,
  QuotaExceeded: 17,
  LeaseConflict: 11,
  Conflict: 11,
  LeaseLost: 11,
  Locked: 11,
  Deadlock: 11,
  TooManyLocks: 11,
  VersionConflict: 12,
  SessionExpired: 13,
  SequenceForgotten: 13,
  Stale: 12,
  WrongCluster: 78,
  Lost: 14,
  NotSupported: 64,
  UfsRejected: 74,
  NotLeader: 69,
  Busy: 75,
  DiskFull: 10,
  Unavailable: 69,
  DeadlineExceeded: 75,
  Cancelled: 130,
  Corrupt: 65,
  ProtocolError: 76,
  ConfigInvalid: 78,
  JobFailed: 15,
  Internal: 70,
};

/** HTTP status in the REST API. 5xx is reserved for failures of the cluster itself. */
export const httpStatusOf: Readonly<Record<ErrorCode, number>> = {
  NotFound: 404,
  AlreadyExists: 409,
  NotDirectory: 409,
  IsDirectory: 409,
  NotEmpty: 409,
  PermissionDenied: 403,
  NotPermitted: 403,
  Unauthenticated: 401,
  ReadOnly: 403,
  InvalidArgument: 400,
  NameTooLong: 400,
  TooManyLinks: 409,
  CrossMount: 409,
  NoSpace: 507,
  NoData: 404,
  TooLarge: 413,
  FileTooLarge: 413,
  QuotaExceeded: 507,
  LeaseConflict: 409,
  Conflict: 409,
  LeaseLost: 409,
  Locked: 409,
  Deadlock: 409,
  TooManyLocks: 409,
  VersionConflict: 412,
  // Not 401: the expired session is between the gateway and the masters. The HTTP caller's login is
  // still valid, so it should just retry.
  SessionExpired: 503,
  SequenceForgotten: 409,
  Stale: 409,
  WrongCluster: 503,
  Lost: 410,
  NotSupported: 422,
  UfsRejected: 422,
  NotLeader: 503,
  Busy: 409,
  DiskFull: 507,
  Unavailable: 503,
  DeadlineExceeded: 504,
  Cancelled: 409,
  Corrupt: 500,
  ProtocolError: 400,
  ConfigInvalid: 400,
  JobFailed: 422,
  Internal: 500,
};

const errorCodes: ReadonlySet<string> = new Set(Object.keys(errnoOf));

/** Parses a received error code. Unknown codes become `Internal`. */
export function knownCode(code: string): ErrorCode {
  return errorCodes.has(code) ? (code as ErrorCode) : "Internal";
}
