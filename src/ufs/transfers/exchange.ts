/**
 * One HTTP request and its response, on the thread that owns the connection. It knows no backend: the
 * main thread has signed the request, and judges the response.
 */
import {
  type Agent,
  type ClientRequest,
  type IncomingMessage,
  request as plainRequest,
} from "node:http";
import { request as secureRequest } from "node:https";
import type { Socket } from "node:net";
import { Readable } from "node:stream";
import { urlToHttpOptions } from "node:url";
import { durationText } from "../../lib/units.ts";
import type { PoolSettings } from "./agents.ts";
import { type Failure, failureOf, Intake, type Received } from "./intake.ts";

export interface BulkRequest {
  readonly method: string;
  readonly origin: string;
  /** With the query. It is sent as it is, because normalizing it would break a signature. */
  readonly path: string;
  readonly headers: Readonly<Record<string, string>>;
  /** The pieces of the content, of which the large ones are in shared memory. The headers state its length. */
  readonly body?: readonly Uint8Array[] | undefined;
  /** The content follows through `Exchange.send`. */
  readonly isStreamed?: true;
}

export interface ResponseHead {
  readonly statusCode: number;
  /** Only the first value of each, because proxies sometimes repeat a header such as ETag. */
  readonly headers: Record<string, string>;
}

/** TLS encrypts a whole write into memory of its own, and takes less than 2 GiB. */
const sliceBytes = 1024 * 1024;

export class Exchange {
  readonly head: Promise<ResponseHead | Failure>;
  readonly #request: ClientRequest;
  readonly #settings: PoolSettings;
  #response: IncomingMessage | undefined;
  #intake: Intake | undefined;
  /** Whether a streamed request is waiting for its next piece, as opposed to the server. */
  #isStarved: boolean;
  #onSent: ((isSent: boolean) => void) | undefined;

  constructor(bulk: BulkRequest, agent: Agent, settings: PoolSettings) {
    const { origin, body = [], isStreamed = false, ...rest } = bulk;
    const { protocol, hostname, port } = urlToHttpOptions(new URL(origin));
    const send = protocol === "https:" ? secureRequest : plainRequest;
    const request = send({ hostname, port, agent, ...rest });
    this.#request = request;
    this.#settings = settings;
    this.head = new Promise((resolve) => {
      request.once("socket", (socket) => this.#watch(socket));
      request.on("error", (error) => {
        resolve(failureOf(error));
        if (this.#response?.complete === false) this.#intake!.stop(failureOf(error));
      });
      request.once("response", (response) => {
        this.#response = response;
        this.#intake = new Intake(response, Number(response.headers["content-length"] ?? Infinity));
        const headers: ResponseHead["headers"] = {};
        for (const [name, values] of Object.entries(response.headersDistinct))
          headers[name] = values![0]!;
        resolve({ statusCode: response.statusCode!, headers });
      });
    });
    this.#isStarved = isStreamed;
    if (isStreamed) request.once("close", () => this.#onSent?.(false));
    else if (body.length === 0) request.end();
    else Readable.from(slicesOf(body, sliceBytes)).pipe(request);
  }

  /**
   * Sends a piece of streamed content, or without one ends the content. Resolves when the piece is no
   * longer used, to false if the request has been closed.
   */
  send(piece: Uint8Array | undefined): Promise<boolean> {
    if (this.#request.destroyed) return Promise.resolve(false);
    return new Promise((resolve) => {
      [this.#isStarved, this.#onSent] = [false, resolve];
      if (piece === undefined) this.#request.end(() => resolve(true));
      else {
        this.#request.write(piece, (error) => {
          this.#isStarved = true;
          resolve(!error);
        });
      }
    });
  }

  /** See `Intake.receive`. */
  receive(target: Uint8Array): Promise<Received> {
    if (!this.#response!.complete) this.#request.socket?.setTimeout(this.#settings.idleTimeoutMs);
    return this.#intake!.receive(target);
  }

  /** Stops all access to the caller's memory. Only an exchange that is complete keeps its connection. */
  close(): void {
    this.#intake?.stop({ name: "AbortError", message: "the request was cancelled" });
    if (this.#response?.complete === true && this.#request.writableFinished) {
      this.#response.removeAllListeners("data").resume();
    } else this.#request.destroy();
  }

  #watch(socket: Socket): void {
    const { connectTimeoutMs, idleTimeoutMs } = this.#settings;
    const onTimeout = () => {
      // A slow reader has paused the response. Its next call starts the timeout again.
      if (this.#intake?.isAwaited === false) return;
      // A slow source is not the server's fault. The next write starts the timeout again.
      if (this.#isStarved && !socket.connecting && this.#intake === undefined) return;
      const message = socket.connecting
        ? `the connection was not established within ${durationText(connectTimeoutMs)}`
        : `the server was silent for ${durationText(idleTimeoutMs)}`;
      const timeout = { name: "TimeoutError", code: "ETIMEDOUT" };
      this.#request.destroy(Object.assign(new Error(message), timeout));
    };
    socket.setTimeout(socket.connecting ? connectTimeoutMs : idleTimeoutMs);
    if (socket.connecting) socket.once("connect", () => socket.setTimeout(idleTimeoutMs));
    socket.on("timeout", onTimeout);
    this.#request.once("close", () => socket.off("timeout", onTimeout));
  }
}

export function* slicesOf(pieces: readonly Uint8Array[], maxBytes: number): Iterable<Uint8Array> {
  for (const piece of pieces) {
    for (let at = 0; at < piece.length; at += maxBytes) yield piece.subarray(at, at + maxBytes);
  }
}
