/**
 * The `put` request stores several small block files on a worker in one round trip, without opening
 * a stream. For flow control, a client has only one `put` in flight per worker, and an overloaded
 * worker responds with `Busy`.
 */
import { crc32 } from "../../lib/codec/crc32.ts";
import { endWait, startWait } from "../../lib/waits.ts";
import { knownCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { Overloaded } from "../../lib/fair-queue.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { ConnectionPool } from "../nats-connection/pool.ts";
import {
  decodeMessage,
  encodeMessage,
  type Header,
  inboxRoot,
  streamOfInbox,
  workerSubject,
} from "../messages.ts";
import {
  type BlockPut,
  type BlockService,
  fileCostBytes,
  type Turn,
  type WholeBlockFile,
} from "../types.ts";

type PutHeader = Extract<Header, { kind: "put" }>;

/** Maximum payload size and number of block files in one `put` request. */
export const maxPutBytes = 256 * 1024;
export const maxPutFiles = 128;

/** Maximum number of concurrent `put` requests on a worker, in total and per user. */
const maxRunning = 256;
const maxRunningPerUser = 64;
/** The timeout of a `put` is short, because the caller can fall back to streaming the data. */
export const putTimeoutMs = 2000;

/**
 * Sends small block files to a worker and waits until it has stored them. Returns whether it has
 * synced them all in a disk tier.
 * @throws WeirError `Unavailable`, or the worker's error. Some files may be stored even then.
 */
export async function sendPut(
  pool: ConnectionPool,
  { clusterName, worker }: { readonly clusterName: string; readonly worker: WorkerId },
  { files, token, toDisk }: BlockPut,
): Promise<boolean> {
  const startMs = startWait();
  const connection = await pool.connect(worker, putTimeoutMs);
  const operation = `Cannot store ${files.length} block files at worker ${worker}`;
  const payload =
    files.length === 1 ? files[0]!.bytes : Buffer.concat(files.map(({ bytes }) => bytes));
  const parts = files.map(({ blockFile, bytes }) => ({ blockFile, length: bytes.length }));
  const body = encodeMessage({ kind: "put", parts, crc: crc32(payload), token, toDisk }, payload);
  let end: (() => void) | undefined;
  const response = new Promise<Uint8Array>((resolve, reject) => {
    const fail = (reason: string) =>
      reject(new WeirError("Unavailable", `${operation}: ${reason}`));
    const inbox = connection.openInbox(inboxRoot(clusterName), {
      message: resolve,
      noResponders: () => fail("it is not connected to NATS"),
      disconnected: reject,
    });
    const timer = setTimeout(fail, putTimeoutMs, "it does not answer");
    end = () => {
      clearTimeout(timer);
      inbox.close();
      endWait(startMs, { server: "worker", ufsMs: 0 });
    };
    const subject = `${workerSubject(clusterName, worker)}.put.${streamOfInbox(inbox.subject)}`;
    connection.send(subject, body, inbox.subject);
  });
  const { header } = decodeMessage(await response.finally(end));
  if (header.kind === "stored") return header.isOnDisk === true;
  throw header.kind === "error"
    ? new WeirError(knownCode(header.code), `${operation}: ${header.message}`)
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
      return { kind: "stored", ...(isOnDisk && { isOnDisk }) };
    } catch (error) {
      const { code, message } = toWeirError(error, "Cannot store the block files");
      return { kind: "error", code, message };
    }
  }

  /** Waits for the running `put` requests to finish. */
  async close(): Promise<void> {
    await Promise.allSettled(this.#running.keys());
  }

  async #store(header: PutHeader, payload: Uint8Array, turn: Turn | undefined): Promise<boolean> {
    if (this.#service.putWhole === undefined) throw new WeirError("NotSupported", "use a stream");
    const files = split(header, payload);
    const leave = turn && (await turn(payload.length + files.length * fileCostBytes));
    try {
      return await this.#service.putWhole({ files, token: header.token, toDisk: header.toDisk });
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

function split({ parts, crc }: PutHeader, payload: Uint8Array): WholeBlockFile[] {
  if (parts.length > maxPutFiles || payload.length > maxPutBytes) {
    throw new WeirError(
      "InvalidArgument",
      `expected at most ${maxPutFiles} block files and ${maxPutBytes} bytes`,
    );
  }
  let end = 0;
  const files = parts.map(({ blockFile, length }) => {
    end += length;
    return { blockFile, bytes: payload.subarray(end - length, end) };
  });
  if (end !== payload.length || parts.some(({ length }) => length === 0)) {
    throw new WeirError("ProtocolError", "the lengths do not match the data, or one is zero");
  }
  if (crc32(payload) !== crc)
    throw new WeirError("Corrupt", "the data does not match its checksum");
  return files;
}
