/** The HTTP listener for the metrics and health checks of a master, worker or mount. */
import { once } from "node:events";
import { createServer } from "node:http";
import { type AddressInfo, isIPv6, type Server } from "node:net";
import { hostname } from "node:os";
import { TLSSocket } from "node:tls";
import { WeirError } from "../lib/errors.ts";
import { loadCredentials } from "../security/credentials.ts";
import { Listener } from "../security/listener.ts";
import { Monitor, type MonitorOptions } from "./monitor.ts";
import { isLoopback } from "./scrape-access.ts";

const maxPlainConnections = 256;
const requestTimeoutMs = 10_000;

/**
 * Creates the monitor of this process and serves it until the process exits. If the configured port
 * is taken, uses a free one, so that several processes of one role can share a configuration.
 * @throws WeirError `ConfigInvalid` for an unusable address or token file; `Unauthenticated`
 */
export async function serveMonitor(
  options: Pick<MonitorOptions, "config" | "logger"> & { role: "master" | "worker" | "mount" },
): Promise<Monitor> {
  const { role, config, logger } = options;
  const credentials = loadCredentials(config, role);
  const monitor = new Monitor({ ...options, credentials });
  let { host } = config.metrics;
  if (credentials !== undefined && credentials.role === undefined && !isLoopback(host)) {
    logger.warn({}, "serving metrics on loopback only: TLS needs a certificate, not a token");
    host = "127.0.0.1";
  }
  const http = createServer({ requestTimeout: requestTimeoutMs }, (request, response) => {
    response.setHeader("connection", "close");
    void monitor.handle(request, response);
  });
  http.setTimeout(requestTimeoutMs).maxConnections = maxPlainConnections;
  const usesTls = credentials !== undefined && !isLoopback(host);
  // No connection is ever admitted, so the listener limits the number and age of all of them.
  const server: Server = !usesTls
    ? http
    : new Listener(credentials, (socket) => {
        const isPrivate = socket instanceof TLSSocket || isLoopback(socket.remoteAddress);
        if (isPrivate) http.emit("connection", socket);
        else socket.end("HTTP/1.0 400 Bad Request\r\n\r\nThis port requires HTTPS\n");
      });
  const wantedPort = config.metrics[`${role}Port`];
  const port = await listen(server.unref(), host, wantedPort);
  server.on("error", (err) => logger.error({ err }, "metrics server"));
  const url = `${usesTls ? "https" : "http"}://${urlHost(host)}:${port}`;
  if (wantedPort === 0 || port === wantedPort) logger.info({ url }, "serving metrics");
  else logger.warn({ url }, `metrics.${role}Port ${wantedPort} is taken; using a free port`);
  monitor.url = url;
  return monitor;
}

async function listen(server: Server, host: string, port: number): Promise<number> {
  try {
    await once(server.listen({ host, port }), "listening");
    return (server.address() as AddressInfo).port;
  } catch (cause) {
    const { code, message } = cause as NodeJS.ErrnoException;
    if (code === "EADDRINUSE" && port !== 0) return listen(server, host, 0);
    const text = `Cannot serve metrics: ${message}. Hint: check metrics.host and the port`;
    throw new WeirError("ConfigInvalid", text, { cause });
  }
}

function urlHost(host: string): string {
  if (host === "0.0.0.0" || host === "::") return hostname();
  return isIPv6(host) ? `[${host}]` : host;
}
