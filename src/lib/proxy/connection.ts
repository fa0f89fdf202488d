/**
 * Connects through a forward proxy with undici, for all HTTP clients. HTTPS uses a tunnel (RFC 9110,
 * section 9.3.6). Plain HTTP is forwarded by request, because most proxies tunnel only to port 443.
 *
 * Invariant: a proxy's refusal is a connection error. As a response, it would pass for the server's
 * own denial, or for a missing object.
 */
import { type IncomingHttpHeaders, STATUS_CODES } from "node:http";
import type { Socket } from "node:net";
import { bareHostOf, type ForwardProxy, portOf } from "./settings.ts";

/** The code of a proxy failure that an immediate retry would not fix. */
export const proxyRefusalCode = "ERR_PROXY_REFUSED";
/** Below the timeouts of UFS calls, whose errors would not name the proxy. */
export const proxyTimeoutMs = 4500;

/**
 * Returns a tunnel to an HTTPS `target`, on which the caller starts TLS, or else a connection to the
 * proxy itself. `ca` replaces the default CA certificates for a proxy that has TLS.
 * @throws Error with `proxyRefusalCode`, or `ECONNREFUSED` if a retry may help
 */
export async function connectThrough(
  proxy: ForwardProxy,
  target: URL,
  ca: string[] | undefined,
): Promise<Socket> {
  const { url } = proxy;
  if (url === undefined) {
    const expected = "an http or https URL such as http://proxy.example.com:3128";
    throw failure(proxy, `is invalid, expected ${expected}; percent-encode a user and password`);
  }
  const { buildConnector, Client } = await import("undici");
  const connector = buildConnector({ ca, timeout: proxyTimeoutMs });
  const { protocol, host, port } = url;
  const unreachable = (thrown: unknown): never => {
    const { code = "", message } = thrown as NodeJS.ErrnoException;
    throw code.endsWith("_TIMEOUT")
      ? failure(proxy, `did not connect to ${target.host} in time; ${bypassHint}`)
      : failure(proxy, `cannot be reached: ${message.trim() || code}`, "ECONNREFUSED");
  };
  const socket = await new Promise<Socket>((resolve, reject) =>
    connector({ protocol, host, port, hostname: bareHostOf(url.hostname) }, (error, connected) =>
      error === null ? resolve(connected) : reject(error),
    ),
  ).catch(unreachable);
  if (target.protocol === "http:") return socket;

  const client = new Client(url, {
    connect: (_, callback) => queueMicrotask(() => callback(null, socket)),
    headersTimeout: proxyTimeoutMs,
  });
  try {
    const path = `${target.hostname}:${portOf(target)}`;
    const headers = { ...proxy.headers, host: path };
    const { statusCode } = await client.connect({ path, headers }).catch(unreachable);
    if (statusCode < 300) return socket;
    socket.destroy();
    throw refusal(proxy, target, statusCode);
  } finally {
    void client.destroy();
  }
}

/** Returns the headers to add to a plain HTTP request that `proxy` forwards. */
export function forwardingHeaders(proxy: ForwardProxy, method: string): Record<string, string> {
  // A cached response would hide a change in the UFS. An upload would store this header.
  const isRead = method === "GET" || method === "HEAD";
  return { ...proxy.headers, ...(isRead && { "cache-control": "no-cache" }) };
}

/** Returns an error if the proxy has answered a forwarded request itself. Source: RFC 9209. */
export function forwardingError(
  proxy: ForwardProxy,
  target: URL,
  status: number,
  headers: IncomingHttpHeaders,
): Error | undefined {
  const isMarked = "x-squid-error" in headers || /;\s*error=/.test(String(headers["proxy-status"]));
  // A cache may evaluate a precondition in the server's place.
  const isOwn = status === 407 || (isMarked && status !== 412);
  return isOwn ? refusal(proxy, target, status) : undefined;
}

/**
 * Returns the description of a proxy failure that caused `thrown`, without the surrounding text,
 * which may contain secrets. It searches the messages, because the SDKs keep nothing else.
 */
export function proxyFailureIn(thrown: unknown): string | undefined {
  if (!(thrown instanceof Error)) return undefined;
  const found = /the proxy (\S+ )?in https?_proxy .*/i.exec(thrown.message);
  return found?.[0] ?? proxyFailureIn(thrown.cause);
}

const bypassHint = "check that it allows and reaches that host, or add the host to NO_PROXY";

function refusal(proxy: ForwardProxy, target: URL, status: number): Error {
  const hint = status === 407 ? "put a valid user and password in its URL" : bypassHint;
  const answer = `${status} ${STATUS_CODES[status] ?? ""}`.trim();
  const code = status >= 500 || status === 429 ? "ECONNREFUSED" : proxyRefusalCode;
  return failure(proxy, `answered ${answer} for ${target.host}; ${hint}`, code);
}

function failure({ url, variable }: ForwardProxy, reason: string, code = proxyRefusalCode): Error {
  const message = `the proxy ${url === undefined ? "" : `${url.origin} `}in ${variable} ${reason}`;
  return Object.assign(new Error(message), { code });
}
