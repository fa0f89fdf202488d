/**
 * Uploads an object, in one request or in the chunks of a resumable session.
 *
 * A new attempt starts over, because sessions cannot be listed and their addresses are credentials.
 *
 * Invariant: the request that creates the object carries the CRC32C of all content, so the service
 * keeps the previous object if the content was damaged on the way.
 */
import { randomUUID } from "node:crypto";
import { hasCode, undefinedOn, WeirError } from "../../lib/errors.ts";
import { timeoutSignal } from "../../lib/clock.ts";
import type { RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { discard } from "../http/client.ts";
import { type PartOptions, sendParts, smallestPartBytes } from "../object-store/parts.ts";
import type { ObjectProperties } from "../object-store/properties.ts";
import { assertLength } from "../paths.ts";
import { crc32cOf } from "../transfers/movers.ts";
import type { AclKeeper } from "./acls.ts";
import { type Call, type JsonApi, jsonBody, jsonOf, type Query } from "./api.ts";
import { encodeChecksum, type Resource, resourceOf } from "./resources.ts";

/** A failed upload starts over, so a chunk gets many rounds of the usual retries. */
const chunkRounds: RetryPolicy = { firstMs: 0, maxMs: 0, attempts: 20 };
const cancelTimeoutMs = 2000;
const resumeIncomplete = 308;

export interface NewObject {
  readonly key: string;
  readonly properties: ObjectProperties;
  readonly acls: AclKeeper;
  /** 0 requires that no object exists. */
  readonly ifGenerationMatch: string | number;
}

function insertion(api: JsonApi, object: NewObject, uploadType: string, predefinedAcl?: string) {
  const { key: name, ifGenerationMatch, properties } = object;
  const query = {
    uploadType,
    name,
    ifGenerationMatch,
    predefinedAcl,
    kmsKeyName: properties.SSEKMSKeyId,
  };
  return { method: "POST", path: `/upload${api.objectsPath}`, query } as const;
}

/** @throws WeirError `Stale` if the precondition fails */
export async function uploadWhole(
  api: JsonApi,
  object: NewObject,
  content: Buffer,
  call: Call,
): Promise<Resource> {
  const boundary = randomUUID();
  const headers = { "content-type": `multipart/related; boundary=${boundary}` };
  const start = (type?: string) => `--${boundary}\r\nContent-Type: ${type}\r\n\r\n`;
  const checked = {
    ...resourceOf(object.properties),
    crc32c: encodeChecksum(await crc32cOf(content)),
  };
  return object.acls.create(checked, call.operation, async (resource, predefinedAcl) => {
    const description = start("application/json; charset=UTF-8") + JSON.stringify(resource);
    const body = [
      Buffer.from(`${description}\r\n${start(resource.contentType)}`),
      content,
      Buffer.from(`\r\n--${boundary}--`),
    ];
    const send = () =>
      api.json({ ...insertion(api, object, "multipart", predefinedAcl), headers, body }, call);
    // A wrong checksum has the same status and reason as an invalid request, but does not recur.
    return (await send().catch(undefinedOn("UfsRejected"))) ?? send();
  });
}

/**
 * Uploads with at most two chunks in memory, whatever the size.
 * @throws WeirError `Stale` if the precondition fails, which the service checks again at the end
 */
export async function uploadInChunks(
  api: JsonApi,
  object: NewObject,
  source: AsyncIterable<Uint8Array>,
  call: Call & PartOptions,
): Promise<Resource> {
  const { operation } = call;
  const start = (predefinedAcl?: string) => insertion(api, object, "resumable", predefinedAcl);
  const started = await object.acls.create(
    resourceOf(object.properties),
    operation,
    (resource, predefinedAcl) => api.send({ ...start(predefinedAcl), ...jsonBody(resource) }, call),
  );
  discard(started);
  // Use only the query of the session's address, so that no other host can receive the token.
  const query = Object.fromEntries(new URLSearchParams(started.headers.location?.split("?")[1]));
  const session = { path: start().path, query };
  let [offset, crc] = [0, 0];
  let created: Resource | undefined;
  try {
    const parts = { ...call, partBytes: smallestPartBytes, concurrency: 1 };
    await sendParts(withLastByteDelayed(source, call), parts, async (bytes) => {
      crc = await crc32cOf(bytes, crc);
      created = await sendChunk(api, session, { bytes, offset, crc }, call);
      offset += bytes.length;
    });
    if (created?.crc32c === encodeChecksum(crc)) return created;
    throw new WeirError("ProtocolError", `${operation}: the server did not confirm the checksum`, {
      outcome: "unknown",
    });
  } catch (thrown) {
    // Cancel the session, so that a late chunk cannot create the object. Success is the status 499.
    await api
      .send(
        { ...session, method: "DELETE", body: [] },
        { operation, signal: timeoutSignal(cancelTimeoutMs) },
      )
      .then(discard, () => undefined);
    throw thrown;
  }
}

/**
 * Sends a chunk until the service has all of it. The service ignores bytes that it already has.
 * Returns the object after the last chunk. Source: "Perform resumable uploads".
 */
async function sendChunk(
  api: JsonApi,
  session: { readonly path: string; readonly query: Query },
  { bytes, offset, crc }: { bytes: Buffer; offset: number; crc: number },
  call: Call & PartOptions,
): Promise<Resource | undefined> {
  const end = offset + bytes.length;
  const hash = end === call.size && { "x-goog-hash": `crc32c=${encodeChecksum(crc)}` };
  const retry = new Retry(chunkRounds);
  let from = offset;
  do {
    const headers = { "content-range": `bytes ${from}-${end - 1}/${call.size}`, ...hash };
    const chunk = {
      headers,
      body: [bytes.subarray(from - offset)],
      acceptedStatus: resumeIncomplete,
    };
    try {
      const response = await api.send({ ...session, ...chunk, method: "PUT" }, call);
      if (response.status !== resumeIncomplete) return await jsonOf(response, call);
      discard(response);
      from = Number(/-(\d+)$/.exec(response.headers.range ?? "")?.[1] ?? -1) + 1;
      if (from >= end) return undefined;
    } catch (thrown) {
      // The session has expired, or the checksum is wrong. Neither says anything about the file.
      if (hasCode(thrown, "NotFound", "UfsRejected")) {
        throw new WeirError("Busy", thrown.message, { outcome: "unknown" });
      }
      if (!hasCode(thrown, "Unavailable", "Busy") || retry.isLast) throw thrown;
    }
  } while (from >= offset && (await retry.again()));
  throw new WeirError("Busy", `${call.operation}: the server does not keep the uploaded bytes`);
}

/** The last byte creates the object, so it must wait until the source has ended without an error. */
async function* withLastByteDelayed(
  source: AsyncIterable<Uint8Array>,
  { size, operation }: PartOptions,
) {
  let total = 0;
  let delayed: Uint8Array | undefined;
  for await (const chunk of source) {
    total += chunk.length;
    if (total >= size) {
      assertLength(total, size, operation);
      delayed ??= Uint8Array.from(chunk.subarray(-1));
    }
    yield delayed === undefined ? chunk : chunk.subarray(0, -1);
  }
  if (delayed !== undefined) yield delayed;
}
