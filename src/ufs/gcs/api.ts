/**
 * Sends requests to the JSON API of Google Cloud Storage. The SDK's `File` methods are unfit for
 * that, because they take no signal: a cancelled write could still be sent later.
 *
 * Invariant: every request goes to the mount's endpoint. Redirects are not followed.
 */
import { WeirError } from "../../lib/errors.ts";
import { maxKeyBytes } from "../../lib/s3-limits.ts";
import { codeOfStatus, requirePermit } from "../errors.ts";
import { type HttpClient, type HttpRequest, type HttpResponse, readBody } from "../http/client.ts";
import { clockHint, type StoreClock } from "../object-store/clock.ts";
import { withGrace } from "../object-store/parts.ts";
import type { OperationControl } from "../types.ts";
import type { Authorizer } from "./credentials.ts";
import type { Resource } from "./resources.ts";

const maxResponseBytes = 16 * 1024 ** 2;

interface ErrorBody {
  readonly error?: { readonly message?: string; readonly errors?: { readonly reason?: string }[] };
}

export type Query = Readonly<Record<string, string | number | undefined>>;

interface ApiRequest
  extends Pick<HttpRequest, "method" | "headers" | "body" | "bufferedBytes" | "isBulk"> {
  readonly path: string;
  readonly query: Query;
  /** A status of 300 or more that is not an error. */
  readonly acceptedStatus?: number;
}

/** The operation to which a request belongs. `operation` is the prefix of error messages. */
export type Call = OperationControl & { readonly operation: string };

interface Connection {
  readonly http: HttpClient;
  readonly origin: string;
  readonly bucket: string;
  readonly authorize: Authorizer;
  readonly storeClock?: StoreClock | undefined;
}

export class JsonApi {
  readonly bucket: string;
  readonly bucketPath: string;
  /** The path of the bucket's collection of objects. */
  readonly objectsPath: string;
  readonly #connection: Connection;

  constructor(connection: Connection) {
    this.#connection = connection;
    this.bucket = connection.bucket;
    this.bucketPath = `/storage/v1/b/${this.bucket}`;
    this.objectsPath = `${this.bucketPath}/o`;
  }

  close(): void {
    this.#connection.http.close();
  }

  /** @throws WeirError `InvalidArgument` unless an object can have this key */
  pathOf(key: string, { operation }: Call): string {
    if (isValidKey(key)) return `${this.objectsPath}/${encodeURIComponent(key)}`;
    throw new WeirError("InvalidArgument", `${operation}: Google Cloud Storage forbids this name`);
  }

  /**
   * Sends an idempotent request, and retries transient failures. The caller must consume the body.
   * @throws WeirError by the HTTP status, such as `Stale` for a failed precondition
   */
  async send(request: ApiRequest, call: Call): Promise<HttpResponse> {
    const { http, origin, authorize, storeClock } = this.#connection;
    const { operation, signal } = call;
    const url = new URL(origin + request.path);
    url.search = Object.entries(request.query)
      .flatMap(([name, value]) =>
        value === undefined ? [] : `${name}=${encodeURIComponent(value)}`,
      )
      .join("&");
    const headers = { ...request.headers, ...(await authorize(operation, signal)) };
    const send = (more: Partial<HttpRequest>) =>
      http.sendWithRetries({ ...request, url, headers, ...more }, operation);
    const beforeAttempt = () => requirePermit(call, operation);
    const onResponse = storeClock?.measure();
    const response = await (request.method === "GET"
      ? send({ signal })
      : withGrace(signal, ({ abortSignal }) => send({ signal: abortSignal, beforeAttempt })));
    onResponse?.(response.headers);
    const { status } = response;
    if (status < 300 || status === request.acceptedStatus) return response;
    const body: ErrorBody | null = await parse(response, call).catch(() => null);
    const detail = body?.error?.message ?? "the request failed";
    // Some rate limits have the status 403.
    const isLimited = /(rateLimit|quota)Exceeded$/i.test(body?.error?.errors?.[0]?.reason ?? "");
    const code = isLimited || status === 503 ? "Busy" : codeOfStatus(status);
    const hint = clockHint(status, response.headers.date);
    // An earlier attempt may have been applied, whatever the status of the last one.
    throw new WeirError(code ?? "ProtocolError", `${operation}: ${detail} (${status})${hint}`, {
      outcome: "unknown",
    });
  }

  /** Like `send`, but returns the parsed body. */
  async json<T = Resource>(request: ApiRequest, call: Call): Promise<T> {
    // A change whose response breaks off has been applied, and its precondition would now fail.
    const bufferedBytes = request.method === "GET" ? maxResponseBytes : undefined;
    return jsonOf(await this.send({ ...request, bufferedBytes }, call), call);
  }
}

/** In a URL, the keys "", "." and ".." would name the bucket or its listing. */
export function isValidKey(key: string): boolean {
  return !/^\.{0,2}$|[\r\n]/.test(key) && Buffer.byteLength(key) <= maxKeyBytes;
}

export function jsonBody(value: object): Pick<HttpRequest, "headers" | "body"> {
  const headers = { "content-type": "application/json; charset=UTF-8" };
  return { headers, body: [Buffer.from(JSON.stringify(value))] };
}

/** Returns the body of a success. @throws WeirError `ProtocolError` if it reports a failure instead */
export async function jsonOf<T = Resource>(response: HttpResponse, call: Call): Promise<T> {
  const body = await parse(response, call);
  // Anything else would pass for an empty listing, which is just `{}`.
  if (body?.constructor === Object && !("error" in body)) return body as T;
  throw unexpectedResponse(call);
}

export function unexpectedResponse({ operation }: Call): WeirError {
  return new WeirError("ProtocolError", `${operation}: the response does not match the request`, {
    outcome: "unknown",
  });
}

async function parse(response: HttpResponse, { operation, signal }: Call): Promise<object | null> {
  const body = await readBody(response, maxResponseBytes, operation, signal);
  try {
    return JSON.parse(body.toString()) as object | null;
  } catch {
    throw new WeirError("ProtocolError", `${operation}: the response is not JSON`, {
      outcome: "unknown",
    });
  }
}
