/**
 * The `put` request stores several small block files on a worker in one round trip, without opening
 * a stream. For flow control, a client has only one `put` in flight per worker, and an overloaded
 * worker responds with `Busy`.
 *
 * A co-located client sends the same request over its control connection (`workerApi.put`). That saves
 * a close two passes through NATS, and works while NATS is down.
 *
 * The client and each worker checksum a file once. The worker stores the checksums that it has verified.
 *
 * A `put` uses no credit, so over about 100 busy clients can overflow the NATS buffer of a stalled
 * worker. They then fall back to streams.
 */
import { bufferChecksumOf, checksummed } from "../../lib/codec/chunk-checksums.ts";
import { endWait, startWait } from "../../lib/waits.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { Overloaded } from "../../lib/fair-queue.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { notConnected } from "../absent-worker.ts";
import type { ConnectionPool } from "../nats-connection/pool.ts";
import {
  decodeMessage,
  encodeMessage,
  errorHeader,
  errorOf,
  type Header,
  inboxRoot,
  type PutHeader,
  streamOfInbox,
  workerSubject,
} from "../messages.ts";
import { type BlockPut, type BlockService, fileCostBytes, type Turn } from "../types.ts";

/** Maximum payload size and number of block files in one `put` request. */
export const maxPutBytes = 256 * 1024;
export const maxPutFiles = 128;

/** Maximum number of concurrent `put` requests on a worker, in total and per user. */
const maxRunning = 256;
const maxRunningPerUser = 64;
/** The timeout of a `put` is short, because the caller can fall back to streaming the data. */
export const putTimeoutMs = 2000;

/** Returns the header of a request. Its payload is the content of the files. */
export function headerOfPut({ files, token, toDisk = false, sync = toDisk }: BlockPut): PutHeader {
  const parts = files.map(({ blockFile, bytes }) => {
    return { blockFile, length: bytes.length, crc: bufferChecksumOf(bytes) };
  });
  return { parts, sync, toDisk, token };
}

/**
 * Sends small block files to a worker and waits until it has stored them. Returns whether it has
 * synced them all in a disk tier.
 * @throws WeirError `Unavailable`, or the worker's error. Some files may be stored even then.
 */
export async function sendPut(
  pool: ConnectionPool,
  { clusterName, worker }: { readonly clusterName: string; readonly worker: WorkerId },
  put: BlockPut,
): Promise<boolean> {
  const start = startWait();
  const connection = await pool.connect(worker, putTimeoutMs);
  const { files } = put;
  const operation = `Cannot store ${files.length} block files at worker ${worker}`;
  const contents = files.map(({ bytes }) => bytes);
  const body = encodeMessage({ kind: "put", ...headerOfPut(put) }, ...contents);
  let end: (() => void) | undefined;
  const response = new Promise<Uint8Array>((resolve, reject) => {
    const fail = (reason: string) =>
      reject(new WeirError("Unavailable", `${operation}: ${reason}`));
    const inbox = connection.openInbox(inboxRoot(clusterName), {
      message: resolve,
      noResponders: () => fail(notConnected),
      disconnected: reject,
    });
    const timer = setTimeout(fail, putTimeoutMs, "it does not answer");
    end = () => {
      clearTimeout(timer);
      inbox.close();
      endWait(start, { cause: "worker" });
    };
    const subject = `${workerSubject(clusterName, worker)}.put.${streamOfInbox(inbox.subject)}`;
    connection.send(subject, body, inbox.subject);
  });
  const { header } = decodeMessage(await response.finally(end));
  if (header.kind === "stored") return header.isOnDisk;
  throw header.kind === "error"
    ? errorOf(header, operation)
    : new WeirError("ProtocolError", `${operation}: it answered with "${header.kind}"`);
}

/** The worker's side of `put`. */
export class PutServer {
  readonly #service: BlockService;
  readonly #onRefused: (() => void) | undefined;
  /**
   * Maps each running request to its user, or to undefined if the per-user limit does not apply.
   */
  readonly #running = new Map<Promise<unknown>, string | undefined>();

  constructor(service: BlockService, onRefused?: () => void) {
    this.#onRefused = onRefused;
    this.#service = service;
  }

  /** Stores the request's block files and returns a `stored` or `error` response. Never rejects. */
  async serve(
    header: PutHeader,
    payload: Uint8Array,
    user: string | undefined,
    turn?: Turn,
  ): Promise<Header> {
    try {
      this.#requireCapacity(user);
      const storing = this.#store(header, payload, turn);
      this.#running.set(storing, user);
      const isOnDisk = await storing.finally(() => this.#running.delete(storing));
      return { kind: "stored", isOnDisk };
    } catch (error) {
      return errorHeader(toWeirError(error, "Cannot store the block files"));
    }
  }

  /** Waits for the running `put` requests to finish. */
  async close(): Promise<void> {
    await Promise.allSettled(this.#running.keys());
  }

  async #store(header: PutHeader, payload: Uint8Array, turn: Turn | undefined): Promise<boolean> {
    if (this.#service.putWhole === undefined) throw new WeirError("NotSupported", "use a stream");
    const put = verifiedPut(header, payload);
    const leave = turn && (await turn(payload.length + put.files.length * fileCostBytes));
    try {
      return await this.#service.putWhole(put);
    } finally {
      leave?.();
    }
  }

  #requireCapacity(user: string | undefined): void {
    const own =
      user === undefined ? [] : [...this.#running.values()].filter((each) => each === user);
    if (this.#running.size < maxRunning && own.length < maxRunningPerUser) return;
    this.#onRefused?.();
    throw new Overloaded("too many small writes are in progress");
  }
}

/** Returns a received request. @throws WeirError `InvalidArgument`, `ProtocolError` or `Corrupt` */
export function verifiedPut({ parts, ...fields }: PutHeader, payload: Uint8Array): BlockPut {
  if (parts.length > maxPutFiles || payload.length > maxPutBytes) {
    throw new WeirError(
      "InvalidArgument",
      `expected at most ${maxPutFiles} block files and ${maxPutBytes} bytes`,
    );
  }
  let end = 0;
  const files = parts.map(({ blockFile, length }) => {
    end += length;
    return { blockFile, bytes: checksummed(payload.subarray(end - length, end)) };
  });
  if (end !== payload.length || parts.some(({ length }) => length === 0)) {
    throw new WeirError("ProtocolError", "the lengths do not match the data, or one is zero");
  }
  if (files.some(({ bytes }, i) => bufferChecksumOf(bytes) !== parts[i]!.crc))
    throw new WeirError("Corrupt", "the data does not match its checksum");
  return { ...fields, files };
}
