/**
 * Proxy support for undici and `fetch`. undici's `EnvHttpProxyAgent` knows no CIDR, and forwards all
 * plain HTTP requests to a server over one connection.
 */
import type { Agent, Dispatcher, RequestInit } from "undici";
import { connectThrough, forwardingError, forwardingHeaders } from "./connection.ts";
import { type ProxyChooser, proxyChooserOf } from "./settings.ts";

export type Fetch = (url: string, init: object) => Promise<Response>;

/** Creates a pool that uses the environment's proxy, if any. Loads undici, which is slow. */
export async function createDispatcher(
  pool: Pick<
    Agent.Options,
    "connections" | "keepAliveTimeout" | "headersTimeout" | "bodyTimeout"
  > = {},
  connection: { readonly ca?: string[] | undefined; readonly timeout?: number } = {},
): Promise<Dispatcher> {
  const { Agent, buildConnector } = await import("undici");
  const proxyFor = proxyChooserOf();
  const connect = buildConnector(connection);
  if (proxyFor === undefined) return new Agent({ ...pool, connect });
  return new Agent({
    ...pool,
    connect: (options, callback) => {
      const target = new URL(`${options.protocol}//${options.host}`);
      const proxy = proxyFor(target);
      if (proxy === undefined) {
        connect(options, callback);
        return;
      }
      connectThrough(proxy, target, connection.ca)
        .then((httpSocket) => {
          if (target.protocol === "http:") callback(null, httpSocket);
          else connect({ ...options, httpSocket }, callback);
        })
        .catch((error: unknown) => callback(error as Error, null));
    },
  }).compose(forwardPlainRequests(proxyFor));
}

/** Returns a `fetch` with its own pool. Node's `fetch` fits only the pools of its own undici. */
export function createFetch(): Fetch {
  let dispatcher: Promise<Dispatcher> | undefined;
  return async (url, init) => {
    const { fetch } = await import("undici");
    const options: RequestInit = { ...init, dispatcher: await (dispatcher ??= createDispatcher()) };
    return fetch(url, options);
  };
}

function forwardPlainRequests(proxyFor: ProxyChooser): Dispatcher.DispatcherComposeInterceptor {
  return (dispatch) => (request, handler) => {
    const target = new URL(request.origin!);
    const proxy = target.protocol === "http:" ? proxyFor(target) : undefined;
    if (proxy === undefined) return dispatch(request, handler);
    const start = handler.onResponseStart!.bind(handler);
    handler.onResponseStart = (controller, status, headers, statusText) => {
      const error = forwardingError(proxy, target, status, headers);
      if (error === undefined) start(controller, status, headers, statusText);
      else controller.abort(error);
    };
    const own = request.headers as Record<string, string>;
    const headers = { ...own, ...forwardingHeaders(proxy, request.method) };
    return dispatch({ ...request, path: target.origin + request.path, headers }, handler);
  };
}
