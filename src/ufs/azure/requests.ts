/** Addressing, timeouts, retries and error conversion for calls to the Azure SDK. */
import type { BlobRequestConditions, BlockBlobClient, ContainerClient } from "@azure/storage-blob";
import { sleep } from "../../lib/clock.ts";
import { type ErrorCode, WeirError } from "../../lib/errors.ts";
import { codeOfStatus, connectionError, isTransient, refuseIfAborted } from "../errors.ts";
import { isRetryableStatus } from "../../lib/ufs-failures.ts";
import { clockHint } from "../object-store/clock.ts";
import { Retries } from "../resilience/retries.ts";

/** Limits the wait for a response. The SDK has no timeout of its own. */
const responseTimeoutMs = 60_000;
/** A request also gets the time that its body takes at this rate. */
const slowBytesPerMs = 64;
const retries = new Retries();

/** The error codes of the Blob service whose HTTP status would be misleading. */
const serviceCodes: Readonly<Record<string, ErrorCode>> = {
  BlobAlreadyExists: "Stale",
  BlobArchived: "PermissionDenied",
  BlobBeingRehydrated: "PermissionDenied",
  BlobImmutableDueToLegalHold: "PermissionDenied",
  BlobImmutableDueToPolicy: "PermissionDenied",
  BlobUsesCustomerSpecifiedEncryption: "PermissionDenied",
  InvalidAuthenticationInfo: "PermissionDenied",
  // Another client has staged blocks whose ids have another length. The next attempt adopts it.
  InvalidBlobOrBlock: "Busy",
  InvalidBlobType: "NotSupported",
  // Another client has written the blob, which discards the blocks that were staged for it.
  InvalidBlockList: "Busy",
  InvalidResourceName: "InvalidArgument",
  InvalidUri: "InvalidArgument",
  LeaseIdMissing: "Busy",
  MetadataTooLarge: "TooLarge",
  PublicAccessNotPermitted: "PermissionDenied",
  ServerBusy: "Busy",
  SnapshotsPresent: "NotSupported",
};

interface SdkFailure {
  readonly name?: string;
  readonly message?: string;
  readonly code?: string;
  readonly statusCode?: number;
  readonly response?: { readonly headers?: { get(name: string): string | undefined } };
  readonly details?: { readonly errorCode?: string };
}

/**
 * Returns the client of one blob. Rejects a key with a backslash or a component that ends in a dot.
 * URL parsers and the service resolve `..`, drop trailing dots and read backslashes as slashes, so
 * such a key could reach a blob outside the mount.
 * @throws WeirError `InvalidArgument` for such a key
 */
export function blobAt(client: ContainerClient, key: string, operation: string): BlockBlobClient {
  if (!/\\|\.(\/|$)/.test(key)) return client.getBlockBlobClient(key);
  throw new WeirError("InvalidArgument", `${operation}: Azure cannot address a blob of this name`);
}

export function ifMatch(fingerprint: string | undefined): BlobRequestConditions {
  return fingerprint === undefined ? {} : { ifMatch: `"${fingerprint}"` };
}

/**
 * Sends an idempotent request, and retries transient failures.
 * @param bodyBytes Infinite leaves the timeout to `BulkClient`, which measures silence
 * @throws WeirError
 */
export async function request<T>(
  operation: string,
  signal: AbortSignal | undefined,
  send: (options: { abortSignal: AbortSignal }) => Promise<T>,
  bodyBytes = 0,
): Promise<T> {
  let token = await retries.acquireInitialRetryToken();
  for (;;) {
    refuseIfAborted(signal, operation);
    const timeout = new AbortController();
    const expire = () => timeout.abort(new DOMException("No response", "TimeoutError"));
    const timeoutMs = responseTimeoutMs + bodyBytes / slowBytesPerMs;
    const timer = timeoutMs === Infinity ? undefined : setTimeout(expire, timeoutMs);
    const abortSignal = signal ? AbortSignal.any([signal, timeout.signal]) : timeout.signal;
    try {
      return await send({ abortSignal });
    } catch (thrown) {
      const error = isMalformed(thrown)
        ? new WeirError(
            "ProtocolError",
            `${operation}: the response is not from the Blob service`,
            { outcome: "unknown" },
          )
        : azureError(thrown, operation, abortSignal);
      // The SDK leaves the body of a download open if it rejects the headers.
      timeout.abort();
      const isThrottled = isRetryableStatus((thrown as SdkFailure).statusCode);
      if (!isThrottled && !isTransient(error)) throw error;
      const errorType = isThrottled ? "THROTTLING" : "TRANSIENT";
      token = await retries.refreshRetryTokenForRetry(token, { errorType }).catch(() => {
        throw error;
      });
    } finally {
      clearTimeout(timer);
    }
    await sleep(token.getRetryDelay(), signal).catch(() => undefined);
  }
}

/** Recognizes the SDK's errors for a success with another status, or without its usual content. */
function isMalformed(thrown: unknown): boolean {
  const { code, statusCode } = thrown as SdkFailure;
  const isUnexpected = statusCode !== undefined && statusCode < 300;
  return (
    code === undefined &&
    (isUnexpected || thrown instanceof RangeError || thrown instanceof TypeError)
  );
}

/** Returns a handler that turns the SDK's errors with these service codes into undefined. */
export function ignoreServiceCodes(...codes: string[]): (thrown: unknown) => undefined {
  return (thrown) => {
    if (!codes.includes(serviceCodeOf(thrown as SdkFailure))) throw thrown;
  };
}

/**
 * Converts an Azure SDK error to a WeirError. The original is not attached as `cause`, because it
 * contains the signed URL, which is a secret.
 */
export function azureError(thrown: unknown, operation: string, signal?: AbortSignal): WeirError {
  if (thrown instanceof WeirError) return thrown;
  const { name = "", message = "", code, statusCode, response } = thrown as SdkFailure;
  const [summary] = message.split("\n");
  if (/Authentication|CredentialUnavailable/.test(name) && signal?.aborted !== true) {
    const hint =
      "set the option accountKey or sasToken, give the workers an Entra ID identity, " +
      "or use anonymous=true for a public container";
    return new WeirError("PermissionDenied", `${operation}: cannot sign in (${summary}); ${hint}`);
  }
  // The SDK failed without an HTTP error status, so the response was missing or incomplete.
  if (statusCode === undefined || statusCode < 300) {
    const cause = { code: code === "PARSE_ERROR" ? "ECONNRESET" : code };
    return connectionError(Object.assign(new Error(summary), cause), operation, signal);
  }
  const serviceCode = serviceCodeOf(thrown as SdkFailure);
  const meaning = serviceCodes[serviceCode] ?? codeOfStatus(statusCode) ?? "ProtocolError";
  const detail = summary || `the server returned ${statusCode}`;
  const hint = clockHint(statusCode, response?.headers?.get("date"));
  return new WeirError(meaning, `${operation}: ${detail} (${serviceCode})${hint}`, {
    outcome: "unknown",
  });
}

function serviceCodeOf({ details, code }: SdkFailure): string {
  return details?.errorCode ?? code ?? "no error code";
}
