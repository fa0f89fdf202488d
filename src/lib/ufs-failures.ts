/**
 * Classifies UFS failures for every backend and operation. Backends convert their errors to codes
 * (ufs/errors.ts). Retries, the circuit breaker and write-back then act on the class alone. The code
 * is the only input, because nothing else survives the way from a worker to the leader.
 */
import { type ErrorCode, WeirError } from "./errors.ts";

/**
 * - `throttled`: the UFS responds, but wants fewer requests. Retry with less concurrency.
 * - `outage`: the UFS does not respond, or is failing. Retry, and count it in the circuit breaker.
 * - `refused`: the same request will fail until somebody changes the UFS. Tell the caller.
 */
export type FailureClass = "throttled" | "outage" | "refused";

const classOfCode: Readonly<Partial<Record<ErrorCode, FailureClass>>> = {
  Busy: "throttled",
  Unavailable: "outage",
  DeadlineExceeded: "outage",
  PermissionDenied: "refused",
  NotPermitted: "refused",
  ReadOnly: "refused",
  InvalidArgument: "refused",
  NotSupported: "refused",
  UfsRejected: "refused",
  NameTooLong: "refused",
  TooLarge: "refused",
};

/** Returns undefined for errors that each operation handles itself, such as `NotFound`. */
export function failureClassOf(thrown: unknown): FailureClass | undefined {
  return thrown instanceof WeirError ? classOfCode[thrown.code] : undefined;
}

export function isRefusal(thrown: unknown): boolean {
  return failureClassOf(thrown) === "refused";
}

/** Handles the failure of an optional request: yields undefined for a refusal, or rethrows. */
export function ignoreRefusal(thrown: unknown): undefined {
  if (!isRefusal(thrown)) throw thrown;
}

/** Returns whether an HTTP status reports throttling or an outage. */
export function isRetryableStatus(status: number | undefined): boolean {
  return status !== undefined && [408, 429, 500, 502, 503, 504].includes(status);
}
