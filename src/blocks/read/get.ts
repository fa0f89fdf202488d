/**
 * Reads a few cached bytes with one message in each direction. Setting up a stream costs several
 * times as much as serving such a read. A `get` never loads data and is never retried: after any
 * failure the client uses a stream, which also finds the error.
 *
 * The payload of the request is the encoded token, which each side converts only once.
 */
import { LRUCache } from "lru-cache";
import { crc32 } from "../../lib/codec/crc32.ts";
import { decode, encode } from "../../lib/codec/schema.ts";
import { addCount } from "../../lib/collections/counts.ts";
import type { Leave } from "../../lib/fair-queue.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { endWait, startWait } from "../../lib/waits.ts";
import { type BlockToken, blockToken } from "../../security/block-tokens.ts";
import { decodeMessage, encodeMessage, type Header } from "../messages.ts";
import { inboxRoot, streamOfInbox, workerSubject } from "../messages.ts";
import type { BlockConnection } from "../nats-connection/connection.ts";
import type { ConnectionPool } from "../nats-connection/pool.ts";
import type { BlockClient, BlockGet, BlockService, Turn } from "../types.ts";

export const maxGetBytes = 32 * 1024;
/** These limits on concurrent requests take the place of credit. */
const maxRunning = { client: 128, user: 512, worker: 1024 };
const miss: Header = { kind: "error", code: "NotFound", message: "use a stream" };

const encodedTokens = new WeakMap<BlockToken, Uint8Array>();

/** Implements `BlockClient.get`. */
export function getClient(pool: ConnectionPool, clusterName: string): BlockClient["get"] {
  const root = inboxRoot(clusterName);
  let running = 0;
  return (worker: WorkerId, { blockFile, blockIndex, offset, length, token }, whenLate) =>
    new Promise((resolve) => {
      const connection = pool.connected(worker);
      if (connection === undefined || running >= maxRunning.client) {
        resolve(undefined);
        return;
      }
      running++;
      const startMs = startWait();
      const end = (bytes?: Uint8Array): void => {
        running--;
        inbox.close();
        cancelTimer();
        endWait(startMs, { server: "worker", ufsMs: 0 });
        resolve(bytes);
      };
      const fail = () => end();
      const message = (body: Uint8Array) => end(contentOf(body, offset, length));
      const inbox = connection.openInbox(root, { message, noResponders: fail, disconnected: fail });
      const cancelTimer = whenLate(fail);
      const subject = `${workerSubject(clusterName, worker)}.read.${streamOfInbox(inbox.subject)}`;
      try {
        if (token && !encodedTokens.has(token)) encodedTokens.set(token, encode(blockToken, token));
        const header = { kind: "get", blockFile, blockIndex, offset, length } as const;
        const body = encodeMessage(header, token && encodedTokens.get(token));
        connection.sendSoon(subject, body, inbox.subject);
      } catch {
        fail();
      }
    });
}

function contentOf(body: Uint8Array, offset: number, length: number): Uint8Array | undefined {
  try {
    const { header, payload } = decodeMessage(body);
    const isRange =
      header.kind === "chunk" && header.offset === offset && payload.length === length;
    return isRange && crc32(payload) === header.crc ? payload : undefined;
  } catch {
    return undefined;
  }
}

/** The worker's side of `get`. */
export class GetServer {
  readonly #service: BlockService;
  readonly #connection: BlockConnection;
  readonly #tokens = new LRUCache<string, BlockToken>({
    maxSize: 1024 * 1024,
    sizeCalculation: (_, key) => key.length,
  });
  readonly #byUser = new Map<string | undefined, number>();
  #running = 0;

  constructor(service: BlockService, connection: BlockConnection) {
    this.#service = service;
    this.#connection = connection;
  }

  /** Decodes a request's token without verifying it. @throws WeirError `ProtocolError` */
  tokenOf(payload: Uint8Array): BlockToken | undefined {
    if (payload.length === 0) return undefined;
    const key = Buffer.from(payload.buffer, payload.byteOffset, payload.length).toString("latin1");
    let token = this.#tokens.get(key);
    if (token === undefined) this.#tokens.set(key, (token = decode(blockToken, payload, "token")));
    return token;
  }

  /** Responds to `inbox`. @throws WeirError `Unavailable` if NATS is unreachable */
  async serve(request: BlockGet, inbox: string, user: string | undefined, turn: Turn) {
    const { offset, length } = request;
    const isFull = this.#running >= maxRunning.worker || this.#byUser.get(user) === maxRunning.user;
    if (isFull || length > maxGetBytes) {
      this.#connection.send(inbox, encodeMessage(miss));
      return;
    }
    this.#count(user, 1);
    let leave: Leave | undefined;
    try {
      leave = await turn(length);
      const bytes = await this.#service.get?.(request);
      if (bytes === undefined) {
        this.#connection.send(inbox, encodeMessage(miss));
        return;
      }
      const header = { kind: "chunk", offset, crc: crc32(bytes), last: true } as const;
      // A reply that waits keeps its slot, so that the limits bound the memory.
      if (this.#connection.isBacklogged) await this.#connection.sendChunk(inbox, header, bytes);
      else this.#connection.sendSoon(inbox, encodeMessage(header, bytes));
    } finally {
      leave?.();
      this.#count(user, -1);
    }
  }

  #count(user: string | undefined, change: 1 | -1): void {
    this.#running += change;
    addCount(this.#byUser, user, change);
  }
}
