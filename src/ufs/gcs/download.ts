/** Reads a range of one generation of an object, as it is stored. */
import { WeirError } from "../../lib/errors.ts";
import { connectionError } from "../errors.ts";
import { discard } from "../http/client.ts";
import type { Download } from "../object-store/store.ts";
import { type CheckedRange, checkedRange } from "../ranged-reads.ts";
import { crc32cOf } from "../transfers/movers.ts";
import type { ReadOptions } from "../types.ts";
import type { Call, JsonApi } from "./api.ts";
import { encodeChecksum, fingerprintAt } from "./resources.ts";

const rangeNotSatisfiable = 416;

interface ObjectRange
  extends Pick<ReadOptions, "offset" | "length" | "size" | "buffered" | "into"> {
  readonly key: string;
  readonly generation: string;
}

/** Returns undefined past the end. @throws WeirError as `checkedRange` */
export async function download(
  api: JsonApi,
  wanted: ObjectRange,
  call: Call,
): Promise<Download | undefined> {
  const { key, generation, offset, length } = wanted;
  const response = await api.send(
    {
      method: "GET",
      path: api.pathOf(key, call),
      query: { alt: "media", ifGenerationMatch: generation },
      // Unless gzip is accepted, the service decompresses a gzip-encoded object and ignores the range.
      headers: { range: `bytes=${offset}-${offset + length - 1}`, "accept-encoding": "gzip" },
      isBulk: !wanted.buffered,
      acceptedStatus: rangeNotSatisfiable,
    },
    call,
  );
  const { status, headers, body } = response;
  // This comes first, because a range may lie past the end of the other generation.
  if ((headers["x-goog-generation"] ?? generation) !== generation) {
    discard(response);
    throw new WeirError("Stale", `${call.operation}: the object has changed`);
  }
  const { "content-encoding": encoding, "x-goog-stored-content-encoding": stored } = headers;
  const sent = {
    status,
    contentRange: headers["content-range"],
    contentLength: headers["content-length"],
    storedSize: headers["x-goog-stored-content-length"] as string | undefined,
    isConverted: (encoding === "gzip") !== ((stored ?? encoding) === "gzip"),
    // The service may ignore a range. Source: "Object downloads".
    mayIgnoreRange: true,
    body,
    discard: () => discard(response),
  };
  const range = checkedRange(wanted, sent, call.operation);
  if (range === undefined) return undefined;
  // The checksum covers the whole object, also in the response for a range.
  const hashes = range.length === range.size ? String(headers["x-goog-hash"]) : "";
  const checksum = /crc32c=([^,\s]+)/.exec(hashes)?.[1];
  const chunks = verified(range, checksum, call);
  return { chunks, length: range.length, fingerprint: fingerprintAt(key, generation) };
}

/** Verifies the checksum before the last chunk, after which a reader may stop. */
async function* verified(
  { chunks, length }: CheckedRange,
  checksum: string | undefined,
  { operation, signal }: Call,
): AsyncIterable<Uint8Array> {
  let [missing, crc] = [length, 0];
  try {
    for await (const chunk of chunks) {
      missing -= chunk.length;
      if (checksum !== undefined) {
        crc = await crc32cOf(chunk, crc);
        if (missing === 0 && encodeChecksum(crc) !== checksum) {
          throw new WeirError("ProtocolError", `${operation}: the content has a wrong checksum`);
        }
      }
      yield chunk;
    }
  } catch (thrown) {
    throw connectionError(thrown, operation, signal);
  }
}
