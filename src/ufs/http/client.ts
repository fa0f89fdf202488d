/**
 * HTTP client for web server, WebHDFS, Hub and Google Cloud Storage mounts. It uses undici, and
 * retries failed requests with the same policy as the S3 client. Large transfers use `BulkClient`.
 */
import type { IncomingHttpHeaders } from "node:http";
import { Readable } from "node:stream";
import type { Dispatcher } from "undici";
import { WeirError } from "../../lib/errors.ts";
import { createDispatcher } from "../../lib/proxy/dispatcher.ts";
import { connectionError, isTransient } from "../errors.ts";
import { isRetryableStatus } from "../../lib/ufs-failures.ts";
import { sleep } from "../../lib/clock.ts";
import { Retries } from "../resilience/retries.ts";
import { BulkClient } from "../transfers/bulk-client.ts";
import { slicesOf } from "../transfers/exchange.ts";
import { isForThread } from "../transfers/movers.ts";
import { kindOfRequest, type OnRequest } from "../request-kinds.ts";

export interface HttpRequest {
  readonly method: "GET" | "HEAD" | "PUT" | "POST" | "PATCH" | "DELETE";
  readonly url: URL;
  readonly headers?: Readonly<Record<string, string>>;
  readonly signal?: AbortSignal | undefined;
  /** The pieces of the content, which must not change until the request has ended. */
  readonly body?: readonly Uint8Array[];
  /** Receive a body of up to this size before returning, so that one that breaks off is retried. */
  readonly bufferedBytes?: number | undefined;
  /** The response is a large download. */
  readonly isBulk?: boolean;
  /** Called by `sendWithRetries` before each attempt. Throws to forbid it. */
  readonly beforeAttempt?: (url: URL) => void;
  /** Called by `sendWithRetries` for each response, also one that leads to a retry. */
  readonly onResponse?: (url: URL, response: HttpResponse) => void;
}

/** The caller must consume the body or call `discard` to release the connection. */
export interface HttpResponse {
  readonly status: number;
  readonly headers: IncomingHttpHeaders;
  readonly body: Dispatcher.ResponseData["body"] | Readable;
}

/** An Authorization header, and the only origin that may receive it. */
interface Credentials {
  readonly origin: string;
  readonly authorization: string;
}

const idleTimeoutMs = 30_000;
const maxRedirects = 5;
/** undici restarts its timeout with each slice, so a slow upload is not taken for a stalled one. */
const sliceBytes = 128 * 1024;

export class HttpClient {
  /** Called for each request, including retries and redirects. */
  onRequest: OnRequest | undefined;
  readonly #agent: Dispatcher;
  readonly #bulk: BulkClient;
  readonly #credentials: Credentials | undefined;
  readonly #retries = new Retries();

  private constructor(
    agent: Dispatcher,
    credentials: Credentials | undefined,
    ca: string[] | undefined,
    maxSockets: number,
  ) {
    this.#bulk = new BulkClient({ ca, maxSockets, connectTimeoutMs: idleTimeoutMs, idleTimeoutMs });
    this.#agent = agent;
    this.#credentials = credentials;
  }

  /** Creates a client that trusts `ca`. Loads undici only now, to keep process start-up fast. */
  static async create(
    ca: string[] | undefined,
    credentials?: Credentials,
    connections = 64,
  ): Promise<HttpClient> {
    const timeouts = { headersTimeout: idleTimeoutMs, bodyTimeout: idleTimeoutMs };
    const connect = { ca, timeout: idleTimeoutMs };
    const agent = await createDispatcher({ connections, ...timeouts }, connect);
    return new HttpClient(agent, credentials, ca, connections);
  }

  close(): void {
    void this.#agent.destroy();
    this.#bulk.close();
  }

  /**
   * Sends a request once, and returns the response even if it has an error status.
   * @throws WeirError if the connection fails
   */
  async send(request: HttpRequest, operation: string): Promise<HttpResponse> {
    const { signal } = request;
    try {
      signal?.throwIfAborted();
      this.onRequest?.(kindOfRequest(request.method, request.url.search.slice(1)));
      const { statusCode: status, headers, body } = await this.#dispatch(request);
      const response = { status, headers, body };
      if (request.bufferedBytes === undefined) return response;
      const content = await readBody(response, request.bufferedBytes, operation, signal);
      return { ...response, body: Readable.from([content]) };
    } catch (thrown) {
      throw connectionError(thrown, operation, signal);
    }
  }

  async #dispatch({ method, url, signal, body: pieces = [], ...request }: HttpRequest) {
    const credentials = url.origin === this.#credentials?.origin ? this.#credentials : undefined;
    const size = pieces.reduce((sum, piece) => sum + piece.length, 0);
    const head = {
      method,
      origin: url.origin,
      path: url.pathname + url.search,
      headers: {
        ...(credentials && { authorization: credentials.authorization }),
        ...(size > 0 && { "content-length": String(size) }),
        ...request.headers,
      },
    };
    if (request.isBulk === true || pieces.some(isForThread))
      return await this.#bulk.send({ ...head, body: pieces }, signal);
    const response = await this.#agent.request({
      ...head,
      signal: signal ?? null,
      body: size > 0 ? Readable.from(slicesOf(pieces, sliceBytes)) : null,
      // Keep the connection open. By default undici closes it after a HEAD request, and a listing
      // sends one such request per file.
      reset: false,
    });
    const { headers, body } = response;
    // Prevent an unhandled error event if the body fails before anyone reads it. A later reader
    // still gets the error.
    body.on("error", () => undefined);
    // Keep only the first value of each header, because proxies sometimes repeat single-valued
    // headers such as ETag.
    for (const [name, value] of Object.entries(headers)) headers[name] = [value].flat()[0];
    return response;
  }

  /**
   * Sends a PUT once, without credentials, and is done with each chunk before it asks for the next.
   * It never uses undici, which rejects the `100 Continue` that HDFS datanodes send unasked.
   * @throws WeirError if the connection or the source fails
   */
  async upload(
    { url, headers = {}, signal }: Omit<HttpRequest, "method">,
    source: AsyncIterable<Uint8Array>,
    operation: string,
  ): Promise<HttpResponse> {
    this.onRequest?.("put");
    const request = { method: "PUT", origin: url.origin, path: url.pathname + url.search, headers };
    try {
      const { statusCode: status, ...response } = await this.#bulk.stream(request, source, signal);
      return { status, ...response };
    } catch (thrown) {
      throw connectionError(thrown, operation, signal);
    }
  }

  /** Retries transient failures. The request must be idempotent. */
  async sendWithRetries(request: HttpRequest, operation: string): Promise<HttpResponse> {
    let token = await this.#retries.acquireInitialRetryToken();
    for (;;) {
      request.beforeAttempt?.(request.url);
      const result = await this.send(request, operation).catch(
        (error: unknown) => error as WeirError,
      );
      if (!(result instanceof WeirError)) request.onResponse?.(request.url, result);
      const failure = retryableFailureOf(result);
      const next =
        failure &&
        (await this.#retries.refreshRetryTokenForRetry(token, failure).catch(() => undefined));
      if (next === undefined) {
        if (result instanceof WeirError) throw result;
        return result;
      }
      if (!(result instanceof WeirError)) discard(result);
      token = next;
      await sleep(token.getRetryDelay(), request.signal).catch(() => undefined);
    }
  }

  /** Like `sendWithRetries`, but follows redirects unless `stopAt` accepts their target. */
  async follow(
    request: HttpRequest,
    operation: string,
    stopAt: (target: URL, redirect: HttpResponse) => boolean = () => false,
  ): Promise<HttpResponse> {
    let { url } = request;
    for (let count = 0; count <= maxRedirects; count++) {
      const response = await this.sendWithRetries({ ...request, url }, operation);
      const target = redirectOf(response, url);
      if (target === undefined || stopAt(target, response)) return response;
      discard(response);
      url = target;
    }
    throw new WeirError("Unavailable", `${operation}: too many redirects`);
  }
}

/** Returns the target of a redirect, or undefined for any other response. */
export function redirectOf({ status, headers }: HttpResponse, from: URL): URL | undefined {
  if (![301, 302, 303, 307, 308].includes(status) || headers.location === undefined) return;
  return URL.canParse(headers.location, from.href) ? new URL(headers.location, from) : undefined;
}

/** Drains a short body in the background, or closes the connection of a long one. */
export function discard({ body }: HttpResponse): void {
  if ("dump" in body) body.dump().catch(() => undefined);
  else body.destroy();
}

/** Reads a whole body. @throws WeirError `TooLarge`, or `Unavailable` if it is truncated */
export async function readBody(
  { body }: HttpResponse,
  limitBytes: number,
  operation: string,
  signal?: AbortSignal,
): Promise<Buffer> {
  const chunks: Buffer[] = [];
  let size = 0;
  try {
    for await (const chunk of body as AsyncIterable<Buffer>) {
      chunks.push(chunk);
      if ((size += chunk.length) > limitBytes) {
        const limit = `${limitBytes / 1024 ** 2} MiB`;
        throw new WeirError("TooLarge", `${operation}: the response is longer than ${limit}`);
      }
    }
  } catch (thrown) {
    throw connectionError(thrown, operation, signal);
  }
  return Buffer.concat(chunks);
}

/** Classifies a failure for `Retries`. Returns undefined if a retry would not help. */
function retryableFailureOf(result: HttpResponse | WeirError) {
  if (result instanceof WeirError) {
    if (!isTransient(result)) return undefined;
    const isTimeout = /TIMED?OUT$/.test(
      (result.cause as { code?: string } | undefined)?.code ?? "",
    );
    return { errorType: "TRANSIENT", ...(isTimeout ? { error: { name: "TimeoutError" } } : {}) };
  }
  const { status, headers } = result;
  if (!isRetryableStatus(status)) return undefined;
  const seconds = Number(headers["retry-after"]);
  if (!(seconds > 0)) return { errorType: "THROTTLING" };
  return { errorType: "THROTTLING", retryAfterHint: new Date(Date.now() + seconds * 1000) };
}
