/** Helpers for waits that an AbortSignal can cancel. */
import { raced } from "../../lib/abort.ts";
import { WeirError } from "../../lib/errors.ts";

/** Converts a signal's abort reason to a WeirError. `operation` prefixes the message. */
export function abortError(signal: AbortSignal, operation: string): WeirError {
  const reason: unknown = signal.reason;
  if (reason instanceof WeirError) return reason;
  const late = reason instanceof Error && reason.name === "TimeoutError";
  return new WeirError(
    late ? "DeadlineExceeded" : "Cancelled",
    `${operation}: ${late ? "it took too long" : "it was cancelled"}`,
    { cause: reason, outcome: "unknown" },
  );
}

/**
 * Waits for `promise` unless `signal` is aborted first. The underlying work is not cancelled.
 * @throws WeirError as `abortError`
 */
export function abortable<T>(
  promise: Promise<T>,
  signal: AbortSignal,
  operation: string,
): Promise<T> {
  return raced(promise, signal, () => abortError(signal, operation));
}
