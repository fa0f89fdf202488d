/** A gateway's listening socket: plain HTTP on loopback, and TLS on every other address. */
import { once } from "node:events";
import { readFileSync } from "node:fs";
import * as http from "node:http";
import * as https from "node:https";
import { type AddressInfo, isIPv4, isIPv6 } from "node:net";
import { hostname } from "node:os";
import { createSecureContext, type SecureContextOptions } from "node:tls";
import { timeoutSignal } from "../lib/clock.ts";
import type { Config } from "../lib/config/config.ts";
import { toWeirError, WeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";
import type { Credentials } from "../security/tls/credentials.ts";

type Settings = Config["gateway"];

const certificateReloadMs = 5000;
const maxConnections = 16_384;
const serverOptions: http.ServerOptions = {
  // An upload may take any time, as long as it makes progress.
  requestTimeout: 0,
  headersTimeout: 30_000,
  // Longer than the 60 s after which common load balancers close an idle connection.
  keepAliveTimeout: 75_000,
  // Room for a percent-encoded path of 4,096 bytes, and a token with 256 groups.
  maxHeaderSize: 64 * 1024,
};

export class Listener {
  readonly server: http.Server;
  readonly #settings: Settings;

  /** @throws WeirError `ConfigInvalid` if `gateway.certFile` is unusable */
  constructor(settings: Settings, credentials: Credentials | undefined, logger: Logger) {
    const load = certificateLoader(settings, credentials);
    this.#settings = settings;
    this.server = load ? createTlsServer(load, logger) : http.createServer(serverOptions);
    this.server.maxConnections = maxConnections;
    this.server.timeout = settings.idleTimeoutMs;
  }

  /**
   * Starts listening. @throws WeirError `ConfigInvalid` if the address is in use or is not local
   */
  async listen(wantedPort: number, portFlag: string): Promise<{ url: string; port: number }> {
    const { host } = this.#settings;
    try {
      await once(this.server.listen(wantedPort, host), "listening");
    } catch (cause) {
      const { message } = toWeirError(cause, `Cannot listen on ${host}:${wantedPort}`);
      const hint = `Hint: choose another address with --host and ${portFlag}`;
      throw new WeirError("ConfigInvalid", `${message}. ${hint}`, { cause });
    }
    const { port } = this.server.address() as AddressInfo;
    const scheme = this.server instanceof https.Server ? "https" : "http";
    const name = host === "0.0.0.0" || host === "::" ? hostname() : host;
    return { url: `${scheme}://${isIPv6(name) ? `[${name}]` : name}:${port}`, port };
  }

  /** Waits for running requests, and aborts those that outlast `shutdownTimeoutMs`. */
  async close(): Promise<void> {
    const signal = timeoutSignal(this.#settings.shutdownTimeoutMs);
    // Keep closing idle connections. `server.close()` closes only those that are idle right now.
    const sweep = setInterval(() => this.server.closeIdleConnections(), 50);
    await once(this.server.close(), "close", { signal }).catch(() => undefined);
    clearInterval(sweep);
    this.server.closeAllConnections();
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
    const files = { cert: readFileSync(certFile, "utf8"), key: readFileSync(keyFile, "utf8") };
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
