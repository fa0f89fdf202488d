/**
 * Converts UFS failures to WeirErrors by error code and HTTP status, never by message text. The
 * resulting errors contain no credentials.
 */
import { type ErrorCode, toWeirError, WeirError } from "../lib/errors.ts";
import { proxyFailureIn, proxyRefusalCode } from "../lib/proxy/connection.ts";
import { failureClassOf } from "../lib/ufs-failures.ts";
import { clockHint } from "./object-store/clock.ts";
import type { OperationControl } from "./types.ts";

const codeOfS3Name: Readonly<Record<string, ErrorCode>> = {
  NoSuchKey: "NotFound",
  NotFound: "NotFound",
  NoSuchBucket: "NotFound",
  NoSuchUpload: "NotFound",
  NoSuchVersion: "NotFound",
  AccessDenied: "PermissionDenied",
  AllAccessDisabled: "PermissionDenied",
  InvalidAccessKeyId: "PermissionDenied",
  SignatureDoesNotMatch: "PermissionDenied",
  ExpiredToken: "PermissionDenied",
  InvalidToken: "PermissionDenied",
  TokenRefreshRequired: "PermissionDenied",
  // The object is archived.
  InvalidObjectState: "PermissionDenied",
  "KMS.DisabledException": "PermissionDenied",
  "KMS.KMSInvalidStateException": "PermissionDenied",
  InvalidStorageClass: "InvalidArgument",
  CredentialsProviderError: "PermissionDenied",
  PreconditionFailed: "Stale",
  ConditionalRequestConflict: "Busy",
  OperationAborted: "Busy",
  SlowDown: "Busy",
  ThrottlingException: "Busy",
  "KMS.ThrottlingException": "Busy",
  TooManyRequests: "Busy",
  RequestLimitExceeded: "Busy",
  QuotaExceeded: "NoSpace",
  XMinioAdminBucketQuotaExceeded: "NoSpace",
  EntityTooLarge: "NoSpace",
  KeyTooLongError: "NameTooLong",
  XMinioInvalidObjectName: "InvalidArgument",
  XMinioInvalidResourceName: "InvalidArgument",
  InvalidBucketName: "InvalidArgument",
  MethodNotAllowed: "NotSupported",
  NotImplemented: "NotSupported",
  // It has the status 403, but the credentials are fine, and work resumes once the clock is set.
  RequestTimeTooSkewed: "Unavailable",
  RequestTimeout: "Unavailable",
  TimeoutError: "Unavailable",
  InternalError: "Unavailable",
  ServiceUnavailable: "Unavailable",
  // These have the status 400, but concern one transfer, so another attempt can succeed.
  BadDigest: "ProtocolError",
  IncompleteBody: "ProtocolError",
  InvalidPart: "ProtocolError",
  XAmzContentSHA256Mismatch: "ProtocolError",
};

/**
 * A response to HEAD has no body, and so no error code. S3's usual 503 is SlowDown. A 400 that a
 * listing does not explain (s3/middleware.ts) means that the object needs a customer's key.
 */
const codeOfBareStatus: Readonly<Record<number, ErrorCode>> = {
  400: "PermissionDenied",
  503: "Busy",
};

export const connectionErrorCodes: ReadonlySet<unknown> = new Set([
  "ECONNREFUSED",
  "ECONNRESET",
  "ENOTFOUND",
  "EAI_AGAIN",
  "EHOSTUNREACH",
  "ENETUNREACH",
  "ETIMEDOUT",
  "EPIPE",
  "ERR_STREAM_PREMATURE_CLOSE",
  "UND_ERR_SOCKET",
  "UND_ERR_DESTROYED",
  "UND_ERR_CONNECT_TIMEOUT",
  "UND_ERR_HEADERS_TIMEOUT",
  "UND_ERR_BODY_TIMEOUT",
  "UND_ERR_RES_CONTENT_LENGTH_MISMATCH",
  proxyRefusalCode,
]);

/** Returns whether a failed connection is worth another attempt at once. */
export function isTransient({ code, cause }: WeirError): boolean {
  return code === "Unavailable" && (cause as ServiceFailure | undefined)?.code !== proxyRefusalCode;
}

/** Explanations of TLS certificate errors, by code. */
const certificateErrorCodes: Readonly<Record<string, string>> = {
  SELF_SIGNED_CERT_IN_CHAIN: "its certificate authority is unknown",
  DEPTH_ZERO_SELF_SIGNED_CERT: "it is self-signed",
  UNABLE_TO_VERIFY_LEAF_SIGNATURE: "its certificate authority is unknown",
  UNABLE_TO_GET_ISSUER_CERT: "its certificate authority is unknown",
  UNABLE_TO_GET_ISSUER_CERT_LOCALLY: "its certificate authority is unknown",
  CERT_HAS_EXPIRED: "it has expired",
  CERT_NOT_YET_VALID: "it is not valid yet",
  ERR_TLS_CERT_ALTNAME_INVALID: "it is for another host",
};
const fixableByCaFile = /authority|self-signed/;

/** Converts a TLS certificate failure. Returns undefined for any other failure. */
export function certificateError(thrown: unknown, operation: string): WeirError | undefined {
  const code = (thrown as { readonly code?: unknown } | null)?.code;
  const problem = typeof code === "string" ? certificateErrorCodes[code] : undefined;
  if (problem === undefined) return undefined;
  const hint = fixableByCaFile.test(problem)
    ? "; set the option caFile to a file with the CA certificate"
    : "";
  const reason = `the server's certificate was rejected: ${problem}${hint}`;
  return new WeirError("Unavailable", `${operation}: ${reason}`, { cause: thrown });
}

interface ServiceFailure {
  readonly name?: unknown;
  readonly code?: unknown;
  readonly message?: unknown;
  readonly $response?: { readonly headers?: { readonly date?: string } };
  readonly $metadata?: { readonly httpStatusCode?: number };
}

/** Converts an S3 client error. `operation` prefixes the message, as in `Cannot read "a/b"`. */
export function s3Error(thrown: unknown, operation: string, signal?: AbortSignal): WeirError {
  if (thrown instanceof WeirError) return thrown;
  if (signal?.aborted === true) return cancellation(signal, operation);
  const certificate = certificateError(thrown, operation);
  if (certificate !== undefined) return certificate;
  const { name, code, message, $metadata, $response } = (thrown ?? {}) as ServiceFailure;
  const status = $metadata?.httpStatusCode;
  // A credential provider reports a failed proxy as missing credentials.
  const proxyFailure = status === undefined ? proxyFailureIn(thrown) : undefined;
  if (proxyFailure !== undefined) {
    const details = { cause: thrown, outcome: "unknown" } as const;
    return new WeirError("Unavailable", `${operation}: ${proxyFailure}`, details);
  }
  const isBare = status !== undefined && (name === "Unknown" || name === String(status));
  const meaning =
    (isBare ? codeOfBareStatus[status] : undefined) ??
    (typeof name === "string" ? codeOfS3Name[name] : undefined) ??
    (connectionErrorCodes.has(code) ? "Unavailable" : undefined) ??
    (status === undefined ? undefined : codeOfStatus(status));
  if (meaning === undefined) return toWeirError(thrown, operation);
  if (name === "CredentialsProviderError") {
    const reason =
      "no credentials were found; set the options accessKey and secretKey, set AWS_ACCESS_KEY_ID " +
      "and AWS_SECRET_ACCESS_KEY on the workers, give their machines an IAM role, " +
      "or use anonymous=true for a public bucket";
    return new WeirError(meaning, `${operation}: ${reason}`, { cause: thrown });
  }
  // Some servers omit the message, and the SDK then reports only "UnknownError".
  const silent = typeof message !== "string" || message === "" || message === "UnknownError";
  const detail = silent ? `the server returned ${meaning}` : message;
  const shownName = typeof name === "string" && !detail.includes(name) ? ` (${name})` : "";
  const hint = clockHint(status, $response?.headers?.date);
  return new WeirError(meaning, `${operation}: ${detail}${shownName}${hint}`, {
    cause: thrown,
    outcome: "unknown",
  });
}

/** Returns the HTTP status of an error of the S3 client, if the server answered. */
export function httpStatusOf(thrown: unknown): number | undefined {
  return (thrown as ServiceFailure | undefined)?.$metadata?.httpStatusCode;
}

/** Returns whether the server reported that the object does not exist. */
export function isNoSuchObject(thrown: unknown): boolean {
  return (
    s3Error(thrown, "").code === "NotFound" && (thrown as ServiceFailure).name !== "NoSuchBucket"
  );
}

/** Returns whether the server cannot hold such a key, as MinIO cannot hold `a//b`. */
export function isImpossibleKey(thrown: unknown): boolean {
  const { name } = thrown as ServiceFailure;
  return /^(KeyTooLongError|XMinioInvalid(Object|Resource)Name)$/.test(String(name));
}

/** Returns an aborted signal's reason if it is a WeirError, else a timeout or cancellation. */
export function cancellation(signal: AbortSignal, operation: string): WeirError {
  const cause: unknown = signal.reason;
  if (cause instanceof WeirError) return cause;
  const late = cause instanceof Error && cause.name === "TimeoutError";
  return late
    ? new WeirError("DeadlineExceeded", `${operation}: the UFS timed out`, { cause })
    : new WeirError("Cancelled", `${operation}: it was cancelled`, { cause });
}

const obsoleteCause = new Error("the operation will not be retried");

/** Returns the reason for cancelling an operation whose partial results nobody will need. */
export function obsolete(message: string): WeirError {
  return new WeirError("Cancelled", message, { cause: obsoleteCause });
}

export function isObsolete(signal: AbortSignal): boolean {
  return signal.reason instanceof WeirError && signal.reason.cause === obsoleteCause;
}

/** @throws WeirError `Cancelled` or `DeadlineExceeded` when the signal is aborted */
export function refuseIfAborted(signal: AbortSignal | undefined, operation: string): void {
  if (signal?.aborted === true) throw cancellation(signal, operation);
}

/**
 * Throws if the operation was cancelled or may no longer modify the UFS. Call right before each
 * change to the UFS.
 */
export function requirePermit({ signal, permit }: OperationControl, operation: string): void {
  refuseIfAborted(signal, operation);
  permit?.();
}

/** Converts a failed connection to an HTTP or WebHDFS server. */
export function connectionError(
  thrown: unknown,
  operation: string,
  signal?: AbortSignal,
): WeirError {
  if (thrown instanceof WeirError) return thrown;
  if (signal?.aborted === true) return cancellation(signal, operation);
  const certificate = certificateError(thrown, operation);
  if (certificate !== undefined) return certificate;
  const { code, message } = (thrown ?? {}) as ServiceFailure;
  const meaning = connectionErrorCodes.has(code) ? "Unavailable" : undefined;
  if (meaning === undefined) return toWeirError(thrown, operation);
  const detail = typeof message === "string" && message !== "" ? message : String(code);
  return new WeirError(meaning, `${operation}: ${detail}`, { cause: thrown, outcome: "unknown" });
}

/** Converts an HTTP error status. `detail` is appended to the message. */
export function statusError(status: number, operation: string, detail?: string): WeirError {
  const code = codeOfStatus(status) ?? "ProtocolError";
  const more = detail === undefined ? "" : `: ${detail}`;
  return new WeirError(code, `${operation}: the server returned ${status}${more}`, {
    outcome: status >= 500 ? "unknown" : "notApplied",
  });
}

const statusCodes: Readonly<Record<number, ErrorCode>> = {
  401: "PermissionDenied",
  403: "PermissionDenied",
  404: "NotFound",
  405: "NotSupported",
  408: "Unavailable",
  409: "Busy",
  410: "NotFound",
  412: "Stale",
  421: "Unavailable",
  423: "Busy",
  425: "Busy",
  429: "Busy",
  501: "NotSupported",
  507: "NoSpace",
};

export function codeOfStatus(status: number): ErrorCode | undefined {
  if (status < 400) return undefined;
  // Not `InvalidArgument`, which write-back takes for a refused name or a missing object. MinIO and
  // nginx use 499 for an interrupted request.
  return statusCodes[status] ?? (status >= 499 ? "Unavailable" : "UfsRejected");
}

/** Returns a factory of errors for invalid settings of the mount `uri`. */
export function mountRefusal(uri: string): (reason: string) => WeirError {
  return (reason) => new WeirError("InvalidArgument", `Cannot use ${uri}: ${reason}`);
}

/** Throws `Unavailable` if a download ended before all expected bytes arrived. */
export function requireComplete(missingBytes: number, operation: string): void {
  if (missingBytes <= 0) return;
  throw new WeirError(
    "Unavailable",
    `${operation}: the response ended ${missingBytes} bytes early`,
  );
}

export function isUnreachable(thrown: unknown): boolean {
  return failureClassOf(thrown) === "outage";
}

const announcedCause = new Error("the UFS has said when its rate limit ends");

/** Returns a `Busy` error for a rate limit with a known end, which a read waits for (guarded.ts). */
export function announcedLimit(message: string): WeirError {
  return new WeirError("Busy", message, { cause: announcedCause });
}

export function isAnnouncedLimit(thrown: unknown): boolean {
  return thrown instanceof WeirError && thrown.cause === announcedCause;
}

const partialCause = new Error("the rest of the UFS is available");

/** Returns an `Unavailable` error for a part of a UFS. It does not trip the circuit breaker. */
export function partialOutage(message: string): WeirError {
  return new WeirError("Unavailable", message, { cause: partialCause });
}

export function isPartialOutage({ cause }: WeirError): boolean {
  return cause === partialCause;
}
