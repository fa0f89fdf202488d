/**
 * The /metrics, /livez and /readyz endpoints of a process.
 *
 * Invariants
 * 1. Liveness depends on nothing but this process's event loop. Restarting a process cannot repair
 *    a lost quorum or shorten a long recovery.
 * 2. No response contains a path, a user name or an error message from another component.
 */
import type { X509Certificate } from "node:crypto";
import type { IncomingMessage, ServerResponse } from "node:http";
import { Registry } from "prom-client";
import type { Config } from "../lib/config/config.ts";
import type { Logger } from "../lib/logger.ts";
import { memoryLimitBytes } from "../lib/memory/limit.ts";
import { anonymousBytes } from "../lib/memory/reclaim.ts";
import { cpuUse, isStarved } from "../lib/os/cpu-starvation.ts";
import { packageVersion } from "../lib/package.ts";
import { readTextFile } from "../lib/user-text.ts";
import { certificatesIn, isExpiring } from "../security/tls/certificates.ts";
import type { Credentials } from "../security/tls/credentials.ts";
import { Metrics } from "./registry.ts";
import { mayScrape, readScrapeToken } from "./scrape-access.ts";

export const monitorPaths = ["/metrics", "/livez", "/readyz"] as const;

export interface MonitorOptions {
  readonly role: "master" | "worker" | "mount" | "gateway";
  readonly config: Config;
  readonly logger: Logger;
  /** The certificates whose expiry is exported. */
  readonly credentials?: Credentials | undefined;
}

type Answer = readonly [status: number, body: string, headers?: Readonly<Record<string, string>>];

export class Monitor {
  /** Undefined if `metrics.enabled` is false. */
  readonly metrics: Metrics | undefined;
  /** Base URL of the metrics and health endpoints, if they are served on a separate port. */
  url: string | undefined;
  /** Returns why the process cannot serve requests, or undefined if it can. Must return quickly. */
  whyNotReady: () => string | undefined | Promise<string | undefined> = () => "starting";
  /** Makes /readyz fail from now on. */
  isStopping = false;
  readonly #config: Config;
  readonly #logger: Logger;
  #checking: Promise<string | undefined> | undefined;

  /** @throws WeirError `ConfigInvalid` for an unusable `metrics.tokenFile` */
  constructor({ role, config, logger, credentials }: MonitorOptions) {
    this.#config = config;
    this.#logger = logger;
    if (!config.metrics.enabled) return;
    readScrapeToken(config);
    const metrics = new Metrics(logger);
    this.metrics = metrics;
    metrics.addRuntimeMetrics();
    metrics.gauge("weir_build_info").set({ role, version: packageVersion() }, 1);
    metrics.collect("weir_ready", async () => (await this.#readiness()) === undefined);
    metrics.collect(
      "weir_event_loop_busy_seconds_total",
      () => performance.eventLoopUtilization().active / 1000,
    );
    metrics.collect("weir_memory_limit_bytes", memoryLimitBytes);
    metrics.collect("weir_memory_anonymous_bytes", anonymousBytes);
    metrics.collect("weir_cpu_wait_ratio", () => cpuUse().waitPercent / 100);
    metrics.collect("weir_cpu_throttled_ratio", () => cpuUse().throttledPercent / 100);
    metrics.collect("weir_cpu_starved", () => isStarved(cpuUse()));
    collectCertificates(
      metrics,
      credentials,
      role === "gateway" ? config.gateway.certFile : undefined,
    );
  }

  /** Answers a request for one of `monitorPaths`, and any other with 404. Never rejects. */
  async handle(request: IncomingMessage, response: ServerResponse): Promise<void> {
    const [status, body, headers] = await this.#answer(request).catch((err: unknown): Answer => {
      this.#logger.error({ err }, "cannot answer a monitoring request");
      return [500, "Cannot answer: see the log of this process\n"];
    });
    response.writeHead(status, {
      "content-type": "text/plain; charset=utf-8",
      "content-length": Buffer.byteLength(body),
      "cache-control": "no-store",
      "x-content-type-options": "nosniff",
      ...headers,
    });
    response.end(body);
  }

  /** Concurrent probes share one check, which limits the load that anonymous peers can cause. */
  async #readiness(): Promise<string | undefined> {
    if (this.isStopping) return "stopping";
    return (this.#checking ??= Promise.resolve(this.whyNotReady()).finally(() => {
      this.#checking = undefined;
    }));
  }

  async #answer(request: IncomingMessage): Promise<Answer> {
    if (request.method !== "GET" && request.method !== "HEAD") {
      return [405, "Use GET\n", { allow: "GET, HEAD" }];
    }
    const path = request.url?.split("?")[0];
    if (path === "/livez") return [200, "ok\n"];
    if (path === "/readyz") {
      const reason = await this.#readiness();
      return reason === undefined ? [200, "ok\n"] : [503, `not ready: ${reason}\n`];
    }
    if (path !== "/metrics") return [404, `This port serves ${monitorPaths.join(", ")}\n`];
    if (this.metrics === undefined) return [404, "Metrics are off: see metrics.enabled\n"];
    if (!mayScrape(this.#config, request)) {
      const hint = "Set metrics.tokenFile, and send its content as a bearer token\n";
      return [401, hint, { "www-authenticate": "Bearer" }];
    }
    return [200, await this.metrics.render(), { "content-type": Registry.PROMETHEUS_CONTENT_TYPE }];
  }
}

function collectCertificates(
  metrics: Metrics,
  credentials: Credentials | undefined,
  httpsFile: string | undefined,
): void {
  const byFile = (valueOf: (certificates: X509Certificate[]) => number | boolean) => () => {
    const { ca, cert: own } = credentials?.tls().options ?? {};
    const https = httpsFile && readTextFile(httpsFile);
    const files = Object.entries({ ca, own, https }).filter(([, pem]) => pem !== undefined);
    return Object.fromEntries(files.map(([label, pem]) => [label, valueOf(certificatesIn(pem!))]));
  };
  metrics.collect(
    "weir_certificate_expiry_timestamp_seconds",
    byFile((all) => Math.min(...all.map(({ validTo }) => Date.parse(validTo) / 1000))),
  );
  metrics.collect(
    "weir_certificate_expiring",
    byFile((all) => all.some(isExpiring)),
  );
}
