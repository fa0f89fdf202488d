/** Reads a range of one version of a blob. */
import { Readable } from "node:stream";
import type { BlockBlobClient } from "@azure/storage-blob";
import { WeirError } from "../../lib/errors.ts";
import { refuseIfAborted } from "../errors.ts";
import { fingerprintOf, objectFingerprint } from "../object-store/responses.ts";
import type { Download } from "../object-store/store.ts";
import { checkedRange } from "../ranged-reads.ts";
import type { BulkBody } from "../transfers/bulk-body.ts";
import type { ReadOptions } from "../types.ts";
import { downloadInBulk } from "./bulk-policy.ts";
import { headOf } from "./properties.ts";
import { ifMatch, ignoreServiceCodes, request } from "./requests.ts";

const rangeNotSatisfiable = 416;

/** Returns undefined past the end. @throws WeirError as `checkedRange` */
export async function download(
  blob: BlockBlobClient,
  wanted: ReadOptions,
  operation: string,
): Promise<Required<Download> | undefined> {
  const { offset, length, fingerprint, signal } = wanted;
  // Disable the SDK's retries, because the caller resumes an interrupted download itself.
  const settings = { conditions: ifMatch(fingerprint), maxRetryRequests: 0 };
  let bulk: BulkBody | undefined;
  const response = await request(operation, signal, (options) => {
    if (wanted.buffered !== true) downloadInBulk(options.abortSignal, (taken) => (bulk = taken));
    return blob
      .download(offset, length, { ...options, ...settings })
      .catch(ignoreServiceCodes("InvalidRange"));
  });
  const body = bulk ?? ((response?.readableStreamBody ?? Readable.from([])) as Readable);
  // Cancelling a download that nobody reads yet would otherwise be an uncaught exception.
  body.on("error", () => undefined);
  const { contentRange, contentLength, etag = "" } = response ?? {};
  // Azurite sends an empty range in place of an error if the offset equals the size.
  const isPastEnd = !response || contentRange === `bytes ${offset}-${offset - 1}/${offset}`;
  const sent = {
    status: isPastEnd ? rangeNotSatisfiable : response._response.status,
    contentRange,
    contentLength,
    // The service never converts a blob. A gateway that does must weaken its ETag.
    isConverted: etag.startsWith("W/"),
    isOtherVersion: () => fingerprint !== undefined && fingerprintOf(etag) !== fingerprint,
    body,
    discard: () => void body.destroy(),
  };
  const range = checkedRange(wanted, sent, operation);
  if (range === undefined) return undefined;
  const head = { ...headOf(response!), ContentRange: contentRange };
  const chunks = chunksOf(range.chunks, operation, signal);
  return { chunks, length: range.length, fingerprint: objectFingerprint(head), head };
}

/** Yields a response body. The SDK reports a lost connection without an error code. */
async function* chunksOf(
  body: AsyncIterable<Uint8Array>,
  operation: string,
  signal: AbortSignal | undefined,
): AsyncIterable<Uint8Array> {
  try {
    yield* body;
  } catch (thrown) {
    if (thrown instanceof WeirError) throw thrown;
    refuseIfAborted(signal, operation);
    throw new WeirError("Unavailable", `${operation}: the download was interrupted`);
  }
}
