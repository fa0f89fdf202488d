/** Proxy support for Node's HTTP client, which the cloud SDKs use. */
import { Agent, type ClientRequest, type ClientRequestArgs } from "node:http";
import { Agent as SecureAgent } from "node:https";
import { isIPv6 } from "node:net";
import { connectThrough, forwardingError, forwardingHeaders } from "./connection.ts";
import { proxyChooserOf } from "./settings.ts";

type RequestListener = (request: ClientRequest, options: ClientRequestArgs) => void;

/** Returns an agent without keep-alive, for occasional requests such as those for tokens. */
export function agentFor({ protocol }: { readonly protocol: string }, ca?: string[]): Agent {
  return withProxy(protocol === "https:" ? new SecureAgent({ ca }) : new Agent(), ca);
}

/**
 * Makes `agent` use the environment's proxy, if any. It keeps its own pool and TLS settings. A plain
 * HTTP request must have no `Expect` header, with which Node writes it before the agent sees it.
 */
export function withProxy<Kind extends Agent>(agent: Kind, ca?: string[]): Kind {
  const proxyFor = proxyChooserOf();
  if (proxyFor === undefined) return agent;
  const isSecure = agent instanceof SecureAgent;
  const targetOf = ({ host, port }: ClientRequestArgs) =>
    new URL(`${isSecure ? "https" : "http"}://${isIPv6(host!) ? `[${host}]` : host}:${port}`);

  const connect = agent.createConnection.bind(agent);
  agent.createConnection = (options, callback) => {
    const target = targetOf(options);
    const proxy = proxyFor(target);
    if (proxy === undefined) return connect(options, callback);
    connectThrough(proxy, target, ca)
      .then((socket) => (isSecure ? connect({ ...options, ...{ socket } })! : socket))
      .then((socket) => callback!(null, socket), callback as (error: unknown) => void);
    return undefined;
  };
  if (isSecure) return agent;

  onEachRequest(agent, (request, options) => {
    const target = targetOf(options);
    const proxy = proxyFor(target);
    if (proxy === undefined) return;
    // A URL parser would normalize the path, and so change the key and break the signature.
    request.path = target.origin + request.path;
    for (const [name, value] of Object.entries(forwardingHeaders(proxy, request.method))) {
      request.setHeader(name, value);
    }
    request.prependListener("response", ({ statusCode, headers }) => {
      const error = forwardingError(proxy, target, statusCode!, headers);
      if (error === undefined) return;
      // `destroy(error)` would report the error only after the caller has taken the response.
      request.on("error", () => undefined).emit("error", error);
      request.destroy();
    });
  });
  return agent;
}

/** Calls `listener` for each request of `agent`, before the request gets its connection. */
export function onEachRequest(agent: Agent, listener: RequestListener): void {
  const hooked = agent as Agent & { addRequest: RequestListener };
  const addRequest = hooked.addRequest.bind(agent);
  hooked.addRequest = (request, options) => {
    listener(request, options);
    addRequest(request, options);
  };
}
