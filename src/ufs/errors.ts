/**
 * What stores throw, as a WeirError. Codes and HTTP status decide, never the text of a message; the keys of the account
 * appear in neither.
 */
import { type ErrorCode, toWeirError, WeirError } from "../lib/errors.ts";
import type { Going } from "./types.ts";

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
  InvalidStorageClass: "InvalidArgument",
  CredentialsProviderError: "PermissionDenied",
  PreconditionFailed: "Stale",
  ConditionalRequestConflict: "Busy",
  OperationAborted: "Busy",
  SlowDown: "Busy",
  ThrottlingException: "Busy",
  TooManyRequests: "Busy",
  RequestLimitExceeded: "Busy",
  QuotaExceeded: "NoSpace",
  EntityTooLarge: "NoSpace",
  KeyTooLongError: "NameTooLong",
  InvalidBucketName: "InvalidArgument",
  MethodNotAllowed: "NotSupported",
  NotImplemented: "NotSupported",
  RequestTimeout: "Unavailable",
  TimeoutError: "Unavailable",
  InternalError: "Unavailable",
  ServiceUnavailable: "Unavailable",
};

const codeOfSystemError: Readonly<Record<string, ErrorCode>> = {
  ECONNREFUSED: "Unavailable",
  ECONNRESET: "Unavailable",
  ENOTFOUND: "Unavailable",
  EAI_AGAIN: "Unavailable",
  EHOSTUNREACH: "Unavailable",
  ENETUNREACH: "Unavailable",
  ETIMEDOUT: "Unavailable",
  EPIPE: "Unavailable",
  ERR_STREAM_PREMATURE_CLOSE: "Unavailable",
};

/** What TLS says of the certificate of a store, with what it takes to be understood. */
const certificateErrorCodes: Readonly<Record<string, string>> = {
  SELF_SIGNED_CERT_IN_CHAIN: "its authority is not known here",
  DEPTH_ZERO_SELF_SIGNED_CERT: "it is signed by itself",
  UNABLE_TO_VERIFY_LEAF_SIGNATURE: "its authority is not known here",
  UNABLE_TO_GET_ISSUER_CERT: "its authority is not known here",
  UNABLE_TO_GET_ISSUER_CERT_LOCALLY: "its authority is not known here",
  CERT_HAS_EXPIRED: "it has expired",
  CERT_NOT_YET_VALID: "it is not valid yet",
  ERR_TLS_CERT_ALTNAME_INVALID: "it is for another host",
};
const curableByAuthority = /authority|itself/;

/** The failure of a connection for the certificate of the store; undefined for any other failure. */
export function certificateError(thrown: unknown, operation: string): WeirError | undefined {
  const code = (thrown as { readonly code?: unknown } | null)?.code;
  const validationError = typeof code === "string" ? certificateErrorCodes[code] : undefined;
  if (validationError === undefined) return undefined;
  const hint = curableByAuthority.test(validationError)
    ? ", wanted the certificate of the authority in a file that the option caFile names"
    : "";
  const why = `the certificate of the store is refused: ${validationError}${hint}`;
  return new WeirError("Unavailable", `${operation}: ${why}`, { cause: thrown });
}

interface ServiceFailure {
  readonly name?: unknown;
  readonly code?: unknown;
  readonly message?: unknown;
  readonly $metadata?: { readonly httpStatusCode?: number };
}

/** `operation` opens the message, as in `Cannot read "a/b" of s3://bucket`. */
export function s3Error(thrown: unknown, operation: string, signal?: AbortSignal): WeirError {
  if (thrown instanceof WeirError) return thrown;
  if (signal?.aborted === true) return cancellation(signal, operation);
  const certificate = certificateError(thrown, operation);
  if (certificate !== undefined) return certificate;
  const { name, code, message, $metadata } = (thrown ?? {}) as ServiceFailure;
  const status = $metadata?.httpStatusCode;
  const meaning =
    (typeof name === "string" ? codeOfS3Name[name] : undefined) ??
    (typeof code === "string" ? codeOfSystemError[code] : undefined) ??
    (status === undefined ? undefined : codeOfStatus(status));
  if (meaning === undefined) return toWeirError(thrown, operation);
  if (name === "CredentialsProviderError") {
    const why =
      "it has no credentials; wanted the options accessKey and secretKey, or AWS_ACCESS_KEY_ID and " +
      "AWS_SECRET_ACCESS_KEY in the environment of the workers, or a role of their machines, " +
      "or anonymous=true for a public bucket";
    return new WeirError(meaning, `${operation}: ${why}`, { cause: thrown });
  }
  // Some stores leave the message out; the client then says only that it is unknown.
  const silent = typeof message !== "string" || message === "" || message === "UnknownError";
  const detail = silent ? `the store says ${meaning}` : message;
  const shownName = typeof name === "string" && !detail.includes(name) ? ` (${name})` : "";
  return new WeirError(meaning, `${operation}: ${detail}${shownName}`, {
    cause: thrown,
    outcome: "unknown",
  });
}

/** Returns the HTTP status of an error of the S3 client, if the server answered. */
export function httpStatusOf(thrown: unknown): number | undefined {
  return (thrown as ServiceFailure | undefined)?.$metadata?.httpStatusCode;
}

/** True when the store answered that there is no such object. */
export function isNoSuchObject(thrown: unknown): boolean {
  return (
    s3Error(thrown, "").code === "NotFound" && (thrown as ServiceFailure).name !== "NoSuchBucket"
  );
}

/** What an aborted signal means: its reason if that is one of ours, else that the caller gave up or the time was over. */
export function cancellation(signal: AbortSignal, operation: string): WeirError {
  const cause: unknown = signal.reason;
  if (cause instanceof WeirError) return cause;
  const late = cause instanceof Error && cause.name === "TimeoutError";
  return late
    ? new WeirError("DeadlineExceeded", `${operation}: the store took too long`, { cause })
    : new WeirError("Cancelled", `${operation}: it was cancelled`, { cause });
}

/** @throws WeirError `Cancelled` or `DeadlineExceeded` when the signal is aborted */
export function refuseIfAborted(signal: AbortSignal | undefined, operation: string): void {
  if (signal?.aborted === true) throw cancellation(signal, operation);
}

/** To be called right before a step that others see. */
export function needPermit({ signal, permit }: Going, operation: string): void {
  refuseIfAborted(signal, operation);
  permit?.();
}

/** The failure of a connection to a server that is no S3 store. */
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
  const meaning = typeof code === "string" ? codeOfSystemError[code] : undefined;
  if (meaning === undefined) return toWeirError(thrown, operation);
  const detail = typeof message === "string" && message !== "" ? message : String(code);
  return new WeirError(meaning, `${operation}: ${detail}`, { cause: thrown, outcome: "unknown" });
}

/** What a server refuses with a status, of which `detail` says more. */
export function statusError(status: number, operation: string, detail?: string): WeirError {
  const code = codeOfStatus(status) ?? "ProtocolError";
  const more = detail === undefined ? "" : `: ${detail}`;
  return new WeirError(code, `${operation}: the server says ${String(status)}${more}`, {
    outcome: status >= 500 ? "unknown" : "notApplied",
  });
}

export function codeOfStatus(status: number): ErrorCode | undefined {
  switch (status) {
    case 401:
    case 403:
      return "PermissionDenied";
    case 404:
    case 410:
      return "NotFound";
    case 409:
    case 429:
      return "Busy";
    case 412:
      return "Stale";
    case 501:
      return "NotSupported";
    case 507:
      return "NoSpace";
    default:
      return status >= 500 ? "Unavailable" : undefined;
  }
}
