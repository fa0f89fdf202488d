/** Calls the REST API with the session's token. */
import type { ProblemDetails } from "../../src/api/schemas/common.ts";
import { type Query, withQuery } from "./router.ts";
import { session, signOut } from "./session.ts";

const readTimeoutMs = 20_000;
const maxRetries = 5;

export class ApiError extends Error {
  /** The HTTP status, or 0 if the gateway did not answer. */
  readonly status: number;
  /** Weir's error code, such as `NotFound`. */
  readonly code: string;

  constructor(message: string, status = 0, code = "Unavailable") {
    super(message);
    this.status = status;
    this.code = code;
  }

  static from(error: unknown): ApiError {
    return error instanceof ApiError ? error : new ApiError(String(error));
  }
}

export interface ApiRequest {
  readonly method?: "GET" | "POST" | "PUT" | "PATCH" | "DELETE";
  readonly query?: Query | undefined;
  readonly headers?: Readonly<Record<string, string>>;
  /** Sent as JSON. */
  readonly body?: unknown;
  readonly signal?: AbortSignal;
  /** Lifts the timeout of a GET, which also covers its body. */
  readonly isLong?: boolean;
}

/** The URL is relative, so that a reverse proxy can serve the dashboard under a prefix. */
export function apiUrl(path: string, query?: Query): string {
  return withQuery(`api/v1${path}`, query);
}

/**
 * Sends a request to a path such as `/cluster`, and returns the JSON body, if any.
 * The session ends when `/whoami` refuses the token.
 * @throws ApiError
 */
export async function api<T = void>(path: string, request: ApiRequest = {}): Promise<T> {
  const response = await send(path, request);
  return (response.status === 204 ? undefined : await response.json()) as T;
}

/** Like `api`, but leaves the body of a successful response unread. */
export async function send(path: string, request: ApiRequest, retries = 0): Promise<Response> {
  const { method = "GET", query, body, signal, isLong } = request;
  const { token } = session.value;
  const timeout = method === "GET" && !isLong ? AbortSignal.timeout(readTimeoutMs) : undefined;
  const response = await fetch(apiUrl(path, query), {
    method,
    headers: {
      ...request.headers,
      ...(token !== "" && { authorization: `Bearer ${token}` }),
      ...(body !== undefined && { "content-type": "application/json" }),
    },
    body: body === undefined ? null : JSON.stringify(body),
    signal: AbortSignal.any([signal, timeout].filter((each) => each !== undefined)),
  }).catch(() => {
    throw new ApiError(
      timeout?.aborted ? "The gateway did not answer in time" : "Cannot reach the gateway",
    );
  });
  if (response.ok) return response;
  // The user has too many requests open, probably in other programs. This one was not started.
  if (response.status === 429 && retries < maxRetries) {
    await new Promise((resolve) => setTimeout(resolve, 250 * 2 ** retries));
    return send(path, request, retries + 1);
  }

  const error = refusalOf(response.status, await response.json().catch(() => null));
  // Other routes may pass on the refusal of a single process that does not know the token yet.
  const isRefused = response.status === 401 && path === "/whoami";
  if (isRefused && token !== "" && token === session.value.token) signOut(error.message);
  throw error;
}

/**
 * Creates or replaces a file, which the browser streams from disk. This uses XMLHttpRequest,
 * because `fetch` does not report the progress of a request.
 * @throws ApiError, also when `signal` aborts the request
 */
export function putFile(
  content: Blob,
  request: Required<Pick<ApiRequest, "query" | "headers" | "signal">>,
  onProgress: (sentBytes: number) => void,
): Promise<void> {
  const { query, headers, signal } = request;
  const { token } = session.value;
  return new Promise((resolve, reject) => {
    signal.throwIfAborted();
    const xhr = new XMLHttpRequest();
    xhr.open("PUT", apiUrl("/files/content", query));
    xhr.responseType = "json";
    for (const [name, value] of Object.entries(headers)) xhr.setRequestHeader(name, value);
    if (token !== "") xhr.setRequestHeader("authorization", `Bearer ${token}`);
    xhr.upload.onprogress = ({ loaded }) => onProgress(loaded);
    xhr.onloadend = () => {
      if (xhr.status === 200 || xhr.status === 201) resolve();
      else if (xhr.status !== 0) reject(refusalOf(xhr.status, xhr.response));
      else reject(new ApiError("The connection ended, or the local file could not be read"));
    };
    signal.addEventListener("abort", () => xhr.abort());
    xhr.send(content);
  });
}

/** `body` is null if it is not JSON, like a proxy's error page. */
function refusalOf(status: number, body: unknown): ApiError {
  const { detail, code } = (body ?? {}) as Partial<ProblemDetails>;
  return new ApiError(detail ?? `The request failed with HTTP status ${status}`, status, code);
}
