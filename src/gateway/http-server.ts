/** Serves one port's connections: plain HTTP on loopback, and TLS on every other address. */
import { X509Certificate } from "node:crypto";
import * as http from "node:http";
import * as https from "node:https";
import { isIPv4, type Socket } from "node:net";
import { createSecureContext, type SecureContextOptions } from "node:tls";
import type { Config } from "../lib/config/config.ts";
import { toWeirError, WeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";
import { policies } from "../lib/retry/policies.ts";
import { pollUntil } from "../lib/retry/retry.ts";
import { readTextFile } from "../lib/user-text.ts";
import type { Credentials } from "../security/tls/credentials.ts";

type Settings = Config["gateway"];

const certificateReloadMs = 5000;
export const maxConnections = 16_384;
const serverOptions: http.ServerOptions = {
  // An upload may take any time, as long as it makes progress.
  requestTimeout: 0,
  headersTimeout: 30_000,
  // Longer than the 60 s after which common load balancers close an idle connection.
  keepAliveTimeout: 75_000,
  // Room for a percent-encoded path of 4,096 bytes, and a token with 256 groups.
  maxHeaderSize: 64 * 1024,
};

export class HttpServer {
  readonly server: http.Server;
  readonly scheme: "http" | "https";
  /** The certificate at the start, if the server uses TLS. */
  readonly certificate: X509Certificate | undefined;
  readonly #settings: Settings;
  readonly #sockets = new Set<Socket>();

  /** @throws WeirError `ConfigInvalid` if `gateway.certFile` is unusable */
  constructor(settings: Settings, credentials: Credentials | undefined, logger: Logger) {
    const load = certificateLoader(settings, credentials);
    this.#settings = settings;
    this.server = load ? createTlsServer(load, logger) : http.createServer(serverOptions);
    this.scheme = load ? "https" : "http";
    this.certificate = load && new X509Certificate(load().cert as string);
    this.server.timeout = settings.idleTimeoutMs;
    // The server never listens, but Node enforces `headersTimeout` and knows which connections are
    // idle only after this event.
    this.server.emit("listening");
  }

  get connectionCount(): number {
    return this.#sockets.size;
  }

  /** Serves a TCP connection from which nothing has been read. */
  accept(socket: Socket): void {
    if (this.#sockets.size >= maxConnections) {
      socket.destroy();
      return;
    }
    this.#sockets.add(socket.once("close", () => this.#sockets.delete(socket)));
    // Node's servers choose the same for the sockets that they accept themselves.
    socket.allowHalfOpen = this.scheme === "http";
    this.server.emit("connection", socket);
    if (this.scheme === "http") socket.resume();
  }

  /** Waits for running requests, and aborts those that outlast `shutdownTimeoutMs`. */
  async close(): Promise<void> {
    await pollUntil(policies.localPoll, { timeoutMs: this.#settings.shutdownTimeoutMs }, () => {
      this.server.closeIdleConnections();
      return this.#sockets.size === 0;
    });
    this.server.close().closeAllConnections();
  }
}

function isLoopback(host: string): boolean {
  return host === "localhost" || host === "::1" || (isIPv4(host) && host.startsWith("127."));
}

/** Returns a function that reads the current certificate, or undefined for plain HTTP. */
function certificateLoader(
  { host, certFile, keyFile }: Settings,
  credentials: Credentials | undefined,
): (() => SecureContextOptions) | undefined {
  if (certFile !== undefined) return () => readCertificate(certFile, keyFile ?? certFile);
  if (credentials === undefined || isLoopback(host)) return undefined;
  return () => {
    const { cert, key } = credentials.tls().options;
    return { cert, key };
  };
}

function readCertificate(certFile: string, keyFile: string): SecureContextOptions {
  try {
    const files = { cert: readTextFile(certFile), key: readTextFile(keyFile) };
    if (files.cert === "" || files.key === "") throw new Error("a file is empty");
    createSecureContext(files);
    return files;
  } catch (cause) {
    const { message } = toWeirError(cause, `Cannot use the certificate "${certFile}"`);
    const hint = "Hint: set gateway.certFile and gateway.keyFile to a PEM certificate and its key";
    throw new WeirError("ConfigInvalid", `${message}. ${hint}`, { cause });
  }
}

/** Creates a server that picks up a renewed certificate without a restart. */
function createTlsServer(load: () => SecureContextOptions, logger: Logger): https.Server {
  let current = load();
  const server = https.createServer({ ...serverOptions, ...current, handshakeTimeout: 10_000 });
  const timer = setInterval(() => {
    try {
      const next = load();
      if (next.cert !== current.cert) server.setSecureContext(next);
      current = next;
    } catch (error) {
      logger.warn({ err: error }, "keeping the previous certificate");
    }
  }, certificateReloadMs).unref();
  return server.once("close", () => clearInterval(timer));
}
