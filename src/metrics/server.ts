/** The HTTP listener for the metrics and health checks of a master, worker or mount. */
import { once } from "node:events";
import { createServer } from "node:http";
import { type AddressInfo, type Server } from "node:net";
import { TLSSocket } from "node:tls";
import { WeirError } from "../lib/errors.ts";
import { hostsIn, isWildcard, urlHostOf } from "../lib/os/url-host.ts";
import { certificatesIn } from "../security/tls/certificates.ts";
import { loadCredentials } from "../security/tls/credentials.ts";
import { Listener } from "../security/tls/listener.ts";
import { Monitor, type MonitorOptions } from "./monitor.ts";
import { isLoopback } from "./scrape-access.ts";

const maxPlainConnections = 256;
const requestTimeoutMs = 10_000;

type ServerOptions = MonitorOptions & { readonly role: "master" | "worker" | "mount" };

/**
 * Serves this process's metrics and health checks over HTTP until it exits. If the configured port
 * is taken, uses a free one, so that several processes on one host can share a configuration.
 * @throws WeirError `ConfigInvalid` for an unusable address or token file; `Unauthenticated`
 */
export async function serveMonitor(
  options: Omit<ServerOptions, "credentials">,
): Promise<ServedMonitor> {
  const credentials = loadCredentials(options.config, options.role);
  const monitor = new ServedMonitor({ ...options, credentials });
  await monitor.listen();
  return monitor;
}

export class ServedMonitor extends Monitor {
  readonly #options: ServerOptions;
  readonly #host: string;
  #server: Server | undefined;
  #hasWantedPort = false;

  constructor(options: ServerOptions) {
    super(options);
    const { config, credentials, logger } = options;
    this.#options = options;
    this.#host = config.metrics.host;
    if (this.#usesTls && credentials?.role === undefined) {
      logger.warn({}, "serving metrics on loopback only: TLS needs a certificate, not a token");
      this.#host = "127.0.0.1";
    }
  }

  /** Starts listening. Call it again to move to the configured port once that is free. */
  async listen(): Promise<void> {
    if (this.#hasWantedPort) return;
    const { role, config, credentials, logger } = this.#options;
    const wantedPort = config.metrics[`${role}Port`];
    const server = this.#createServer().unref();
    const port = await listenOn(server, this.#host, wantedPort);
    server.on("error", (err) => logger.error({ err }, "metrics server"));
    this.close();
    this.#server = server;
    this.#hasWantedPort = wantedPort === 0 || port === wantedPort;
    const [certificate] = this.#usesTls ? certificatesIn(credentials!.tls().options.cert!) : [];
    // A joined host that has just begun to serve other hosts is about to get a certificate for its address.
    const isUnnamed = certificate !== undefined && hostsIn(certificate).length === 0;
    const { host: address } = config.worker;
    const isJoined = isUnnamed && isWildcard(this.#host) && !isLoopback(address);
    const host = await urlHostOf(isJoined ? address : this.#host, certificate);
    this.url = `${this.#usesTls ? "https" : "http"}://${host}:${port}`;
  }

  /** Logs a warning with the actual URL if the configured port was taken. */
  warnIfMoved(): void {
    const { role, logger } = this.#options;
    if (this.#hasWantedPort) return;
    logger.warn({ url: this.url }, `metrics.${role}Port is taken; serving metrics on a free port`);
  }

  close(): void {
    this.#server?.close();
  }

  get #usesTls(): boolean {
    return this.#options.credentials !== undefined && !isLoopback(this.#host);
  }

  #createServer(): Server {
    const http = createServer({ requestTimeout: requestTimeoutMs }, (request, response) => {
      response.setHeader("connection", "close");
      void this.handle(request, response);
    });
    http.setTimeout(requestTimeoutMs);
    http.maxConnections = maxPlainConnections;
    if (!this.#usesTls) return http;
    // `Listener` limits the number and lifetime of connections that have not authenticated. None is
    // ever marked as authenticated here, so those limits apply to all of them.
    return new Listener(this.#options.credentials, (socket) => {
      const isPrivate = socket instanceof TLSSocket || isLoopback(socket.remoteAddress);
      if (isPrivate) http.emit("connection", socket);
      else socket.end("HTTP/1.0 400 Bad Request\r\n\r\nThis port requires HTTPS\n");
    });
  }
}

async function listenOn(server: Server, host: string, port: number): Promise<number> {
  try {
    await once(server.listen({ host, port }), "listening");
    return (server.address() as AddressInfo).port;
  } catch (cause) {
    const { code, message } = cause as NodeJS.ErrnoException;
    if (code === "EADDRINUSE" && port !== 0) return listenOn(server, host, 0);
    const text = `Cannot serve metrics: ${message}. Hint: check metrics.host and the port`;
    throw new WeirError("ConfigInvalid", text, { cause });
  }
}
