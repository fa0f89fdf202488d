/** The connection settings of all AWS clients. */
import http from "node:http";
import https from "node:https";
import { withProxy } from "../../lib/proxy/agents.ts";
import { proxyTimeoutMs } from "../../lib/proxy/connection.ts";
import { proxyChooserOf } from "../../lib/proxy/settings.ts";
import { BulkClient, maxSockets } from "../transfers/bulk-client.ts";

export const connectionTimeoutMs = 5000;
/** A request is aborted after its connection has been idle for this long. */
export const idleTimeoutMs = 30_000;

/** Returns the client for downloads and for the parts of uploads. */
export function bulkClientOf(ca: string[] | undefined): BulkClient {
  return new BulkClient({ ca, maxSockets, connectTimeoutMs: connectionTimeoutMs, idleTimeoutMs });
}

/** Returns the client settings for its connections and those of its credential providers. */
export function connectionsOf(ca: string[] | undefined) {
  const hasProxy = proxyChooserOf() !== undefined;
  // The SDK reads instance metadata with the global agent, which NODE_USE_ENV_PROXY would divert.
  if (hasProxy) http.globalAgent = new http.Agent();
  const pool = { keepAlive: true, maxSockets };
  const requestHandler = {
    connectionTimeout: connectionTimeoutMs + (hasProxy ? proxyTimeoutMs : 0),
    socketTimeout: idleTimeoutMs,
    httpAgent: withProxy(new http.Agent(pool), ca),
    httpsAgent: withProxy(new https.Agent({ ...pool, ca }), ca),
  };
  // The providers for single sign-on do not inherit the client's handler.
  return { requestHandler, clientConfig: { requestHandler } };
}
