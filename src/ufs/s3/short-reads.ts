/**
 * Sends requests that have no body and a short response through undici's dispatcher. Node's client
 * creates two streams for each request, which costs more than transferring a small object. It stays
 * in use for large downloads, which undici reads in small pieces.
 *
 * Invariant: a failure has the name and code by which the SDK's own handler would report it.
 */
import type { IncomingHttpHeaders } from "node:http";
import type { Agent } from "node:https";
import type { S3Client } from "@aws-sdk/client-s3";
import type { Dispatcher } from "undici";
import { linkAbort } from "../../lib/abort.ts";
import { WeirError } from "../../lib/errors.ts";
import { createDispatcher } from "../../lib/proxy/dispatcher.ts";
import { maxSockets } from "../http/bulk-agents.ts";

/** There is no flow control, so this bounds the memory if a server ignores a range. */
const maxBodyBytes = 64 * 1024 ** 2;
/** How long an idle connection stays open, unless the server asks for less. */
const keepAliveMs = 60_000;
/** Proxies sometimes repeat these headers. Node's client keeps only the first value too. */
const singleValued = /^(age|content-(length|type)|etag|expires|last-modified|retry-after|server)$/;
const timeoutCodes = /^(ETIMEDOUT|UND_ERR_\w+_TIMEOUT)$/;
const resetCodes = /^UND_ERR_(SOCKET|RES_CONTENT_LENGTH_MISMATCH)$/;

interface SdkHandler {
  httpHandlerConfigs(): { connectionTimeout: number; socketTimeout: number; httpsAgent: Agent };
}

export interface Body extends AsyncIterable<Buffer> {
  /** Ends the download. */
  destroy(): void;
}

export interface Response {
  readonly statusCode: number;
  readonly headers: Readonly<Record<string, string>>;
  readonly body: Body;
}

/** Creates a pool with the timeouts and CA certificates of a client that has sent a request. */
export function dispatcherLike({ config }: S3Client): Promise<Dispatcher> {
  const settings = (config.requestHandler as unknown as SdkHandler).httpHandlerConfigs();
  const { connectionTimeout, socketTimeout, httpsAgent } = settings;
  const timeouts = { headersTimeout: socketTimeout, bodyTimeout: socketTimeout };
  return createDispatcher(
    { connections: maxSockets, keepAliveTimeout: keepAliveMs, ...timeouts },
    { ca: httpsAgent.options.ca as string[] | undefined, timeout: connectionTimeout },
  );
}

/**
 * Resolves when the headers have arrived. The body is one chunk. If it is cut off, that chunk is
 * followed by the error.
 */
export function sendShortRead(
  dispatcher: Dispatcher,
  request: Pick<Dispatcher.DispatchOptions, "origin" | "method" | "path" | "headers">,
  signal: AbortSignal | undefined,
): Promise<Response> {
  return new Promise((resolve, reject) => {
    // By default, undici closes the connection after a HEAD request.
    dispatcher.dispatch({ reset: false, ...request }, new Exchange(resolve, reject, signal));
  });
}

class Exchange implements Dispatcher.DispatchHandler, Body {
  readonly #resolve: (response: Response) => void;
  readonly #reject: (error: Error) => void;
  readonly #unlink: (() => void) | undefined;
  readonly #chunks: Buffer[] = [];
  #bytes = 0;
  /** Undefined while the request waits for a connection. */
  #controller: Dispatcher.DispatchController | undefined;
  #outcome: "complete" | Error | undefined;
  #wake: (() => void) | undefined;

  constructor(
    resolve: (response: Response) => void,
    reject: (error: Error) => void,
    signal: AbortSignal | undefined,
  ) {
    this.#resolve = resolve;
    this.#reject = reject;
    if (signal?.aborted === true) this.destroy();
    else this.#unlink = linkAbort(signal, { abort: () => this.destroy() });
  }

  onRequestStart(controller: Dispatcher.DispatchController): void {
    this.#controller = controller;
    if (this.#outcome instanceof Error) controller.abort(this.#outcome);
  }

  onResponseStart(_: unknown, statusCode: number, headers: IncomingHttpHeaders): void {
    if (statusCode < 200) return;
    for (const name in headers) {
      const value = headers[name];
      if (Array.isArray(value))
        headers[name] = singleValued.test(name) ? value[0] : value.join(", ");
    }
    this.#resolve({ statusCode, headers: headers as Response["headers"], body: this });
  }

  onResponseData(controller: Dispatcher.DispatchController, chunk: Buffer): void {
    this.#chunks.push(chunk);
    this.#bytes += chunk.length;
    if (this.#bytes <= maxBodyBytes) return;
    this.#chunks.length = 0;
    const text = `Cannot read the server's response: it exceeds ${maxBodyBytes} bytes`;
    controller.abort(new WeirError("UfsRejected", text));
  }

  onResponseEnd(): void {
    this.#end("complete");
  }

  onResponseError(_: unknown, error: NodeJS.ErrnoException): void {
    const { code = "" } = error;
    // After `Connection: close`, it is the parser that notices missing chunks.
    if (resetCodes.test(code) || error.name === "HTTPParserError") error.code = "ECONNRESET";
    if (timeoutCodes.test(code)) error.name = "TimeoutError";
    this.#end(error);
  }

  destroy(): void {
    if (this.#outcome !== undefined) return;
    const error = Object.assign(new Error("Request aborted"), { name: "AbortError" });
    this.#chunks.length = 0;
    this.#end(error);
    this.#controller?.abort(error);
  }

  async *[Symbol.asyncIterator](): AsyncIterator<Buffer> {
    if (this.#outcome === undefined) await new Promise<void>((wake) => (this.#wake = wake));
    const chunks = this.#chunks.splice(0);
    if (chunks.length > 0) yield chunks.length === 1 ? chunks[0]! : Buffer.concat(chunks);
    if (this.#outcome instanceof Error) throw this.#outcome;
  }

  #end(outcome: "complete" | Error): void {
    this.#outcome ??= outcome;
    this.#unlink?.();
    if (outcome !== "complete") this.#reject(outcome);
    this.#wake?.();
  }
}
