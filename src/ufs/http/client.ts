/** Requests to a server of files, which are repeated where that is safe and may help. */
import {
  Agent,
  type IncomingHttpHeaders,
  type IncomingMessage,
  type OutgoingHttpHeaders,
  request,
} from "node:http";
import { Agent as SecureAgent, request as requestSecurely } from "node:https";
import { Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
import { setTimeout as pause } from "node:timers/promises";
import { WeirError } from "../../lib/errors.ts";
import { connectionError, refuseIfAborted } from "../errors.ts";
import { Retries } from "../retries.ts";

export interface HttpRequest {
  readonly method: "GET" | "HEAD" | "PUT" | "POST" | "DELETE";
  readonly url: URL;
  readonly headers?: OutgoingHttpHeaders;
  readonly body?: AsyncIterable<Uint8Array> | undefined;
  readonly signal?: AbortSignal | undefined;
}

/** Its body is to be read to the end, or given up with `discard`: else it keeps its connection. */
export interface HttpAnswer {
  readonly status: number;
  readonly headers: IncomingHttpHeaders;
  readonly body: IncomingMessage;
}

/** Silence after which a request is given up. */
const silenceMs = 30_000;
const maxSockets = 64;
const maxRedirects = 5;

export class HttpClient {
  readonly #headers: OutgoingHttpHeaders;
  readonly #agent: Agent;
  readonly #secureAgent: SecureAgent;
  readonly #retries = new Retries();

  /** `headers` go with every request to the first server, not to others that it names. */
  constructor(options: {
    readonly ca: string[] | undefined;
    readonly headers: OutgoingHttpHeaders;
  }) {
    this.#headers = options.headers;
    this.#agent = new Agent({ keepAlive: true, maxSockets });
    this.#secureAgent = new SecureAgent({
      ...{ keepAlive: true, maxSockets },
      ...(options.ca === undefined ? {} : { ca: options.ca }),
    });
  }

  close(): void {
    this.#agent.destroy();
    this.#secureAgent.destroy();
  }

  /** One attempt, whatever is answered. @throws WeirError for a connection that fails */
  async send(sentRequest: HttpRequest, operation: string): Promise<HttpAnswer> {
    const { method, url, body, signal } = sentRequest;
    refuseIfAborted(signal, operation);
    const isSecure = url.protocol === "https:";
    const sent = (isSecure ? requestSecurely : request)(url, {
      method,
      agent: isSecure ? this.#secureAgent : this.#agent,
      headers: withoutNone({ ...this.#headers, ...sentRequest.headers }),
      ...(signal === undefined ? {} : { signal }),
    });
    sent.setTimeout(silenceMs, () => {
      sent.destroy(Object.assign(new Error("it keeps silent"), { code: "ETIMEDOUT" }));
    });
    const answered = new Promise<HttpAnswer>((resolve, reject) => {
      sent.on("response", (answer) => {
        resolve({ status: answer.statusCode ?? 0, headers: answer.headers, body: answer });
      });
      sent.on("error", reject);
    });
    try {
      if (body === undefined) sent.end();
      else {
        const sending = pipeline(Readable.from(body, { objectMode: false }), sent);
        // A server that refuses does not read on: what it says counts, not that the connection
        // broke.
        const first = await Promise.race([answered, sending]);
        if (first !== undefined) {
          sending.catch(() => undefined);
          return first;
        }
      }
      return await answered;
    } catch (thrown) {
      answered.catch(() => undefined);
      throw connectionError(thrown, operation, signal);
    }
  }

  /**
   * Repeats what a server refuses for a while, or does not answer: only for requests that may be
   * made twice, without a body.
   */
  async ask(request: HttpRequest, operation: string): Promise<HttpAnswer> {
    let token = await this.#retries.acquireInitialRetryToken();
    for (;;) {
      const answer = await this.send(request, operation).catch(
        (thrown: unknown) => thrown as WeirError,
      );
      const failure = failureOf(answer);
      const next =
        failure === undefined
          ? undefined
          : await this.#retries.refreshRetryTokenForRetry(token, failure).catch(() => undefined);
      if (next === undefined) {
        if (answer instanceof WeirError) throw answer;
        return answer;
      }
      if (!(answer instanceof WeirError)) discard(answer);
      token = next;
      await pause(
        token.getRetryDelay(),
        undefined,
        request.signal && { signal: request.signal },
      ).catch(() => undefined);
      refuseIfAborted(request.signal, operation);
    }
  }

  /**
   * As `ask`, and goes where the server says that the answer is, unless `stay` says that it is one.
   */
  async follow(
    request: HttpRequest,
    operation: string,
    stay: (target: URL) => boolean = () => false,
  ): Promise<HttpAnswer> {
    let { url, headers = {} } = request;
    for (let count = 0; count <= maxRedirects; count++) {
      const answer = await this.ask({ ...request, url, headers }, operation);
      const target = redirectOf(answer, url);
      if (target === undefined || stay(target)) return answer;
      discard(answer);
      // Credentials are for the server that they were given for.
      if (target.origin !== request.url.origin) {
        const none = Object.fromEntries(Object.keys(this.#headers).map((key) => [key, undefined]));
        headers = { ...none, ...request.headers };
      } else headers = request.headers ?? {};
      url = target;
    }
    throw new WeirError(
      "Unavailable",
      `${operation}: the server sends us from one place to another`,
    );
  }
}

function withoutNone(headers: OutgoingHttpHeaders): OutgoingHttpHeaders {
  return Object.fromEntries(Object.entries(headers).filter(([, value]) => value !== undefined));
}

/** Where an answer sends us. */
export function redirectOf({ status, headers }: HttpAnswer, from: URL): URL | undefined {
  if (![301, 302, 303, 307, 308].includes(status) || headers.location === undefined) return;
  return URL.canParse(headers.location, from.href) ? new URL(headers.location, from) : undefined;
}

/** Gives up the rest of an answer: reads on if that is little, else closes the connection. */
export function discard({ headers, body }: HttpAnswer): void {
  body.on("error", () => undefined);
  if (Number(headers["content-length"] ?? Infinity) <= 65_536) body.resume();
  else body.destroy();
}

/**
 * The body, of at most `limitBytes`. @throws WeirError `TooLarge`, `Unavailable` when it breaks off
 */
export async function readBody(
  { body }: HttpAnswer,
  limitBytes: number,
  operation: string,
): Promise<Buffer> {
  const pieces: Buffer[] = [];
  let size = 0;
  try {
    for await (const piece of body as AsyncIterable<Buffer>) {
      pieces.push(piece);
      if ((size += piece.length) > limitBytes) {
        const limit = `${String(limitBytes / 1024 ** 2)} MiB`;
        throw new WeirError("TooLarge", `${operation}: the answer is longer than ${limit}`);
      }
    }
  } catch (thrown) {
    throw connectionError(thrown, operation);
  }
  return Buffer.concat(pieces);
}

/** What is worth another attempt, in the words of `Retries`. */
function failureOf(
  answer: HttpAnswer | WeirError,
): { errorType: string; retryAfterHint?: Date; error?: { name: string } } | undefined {
  if (answer instanceof WeirError) {
    if (answer.code !== "Unavailable") return undefined;
    const isSilent = (answer.cause as { code?: unknown } | undefined)?.code === "ETIMEDOUT";
    return { errorType: "TRANSIENT", ...(isSilent ? { error: { name: "TimeoutError" } } : {}) };
  }
  const { status, headers } = answer;
  if (![429, 500, 502, 503, 504].includes(status)) return undefined;
  const errorType = status === 429 ? "THROTTLING" : "TRANSIENT";
  const seconds = Number(headers["retry-after"]);
  if (!(seconds > 0)) return { errorType };
  return { errorType: "THROTTLING", retryAfterHint: new Date(Date.now() + seconds * 1000) };
}
