/**
 * Serves the diagnostic RPCs (process info, configuration, logs, metrics) in every Weir process.
 * The RPC server that receives or relays a call must authorize and audit it.
 */
import { X509Certificate } from "node:crypto";
import type { Config } from "../lib/config/config.ts";
import { processLog } from "../lib/logger.ts";
import { packageVersion } from "../lib/package.ts";
import type { Monitor } from "../metrics/monitor.ts";
import {
  processApi,
  type ProcessEntry,
  type NatsCredentials,
} from "../rpc/protocol/process-api.ts";
import type { Method } from "../rpc/tcp/method.ts";
import type { AuditLog } from "../security/audit-log.ts";
import { disksOf } from "./disks.ts";
import { settingsOf } from "./settings.ts";
import type { Keyring } from "../security/keyring.ts";
import { type Credentials, secretFingerprint } from "../security/tls/credentials.ts";

export interface DiagnosticsOptions {
  readonly kind: ProcessEntry["kind"];
  readonly config: Config;
  readonly credentials: Credentials | undefined;
  readonly monitor: Monitor | undefined;
  /** Returns the memory of the child processes that count as part of this one. */
  readonly childResidentBytes?: () => number;
  readonly mountPointProblem?: () => Promise<string | undefined>;
  readonly audit?: AuditLog;
  readonly keyring?: Keyring | undefined;
  readonly nats?: { probe(): Promise<NatsCredentials | undefined> };
}

/**
 * Where the handlers are registered: an `RpcServer`, or the relay through which masters forward
 * diagnostic calls to gateways and FUSE mounts.
 */
export interface DiagnosticsServer {
  handle<Q extends { readonly process?: string | undefined }, S extends object>(
    method: Method<Q, S>,
    handler: (request: Q) => Promise<S>,
  ): void;
}

export function serveDiagnostics(server: DiagnosticsServer, options: DiagnosticsOptions): void {
  const { kind, config, credentials, monitor, audit, keyring, nats } = options;
  // Read the version at start-up. An upgrade may later replace package.json while this process
  // still runs the old code.
  const version = packageVersion();

  server.handle(processApi.processInfo, async () => {
    const pem = credentials?.tls().options.cert;
    return {
      version,
      nodeVersion: process.versions.node,
      pid: process.pid,
      uptimeMs: Math.round(process.uptime() * 1000),
      residentBytes: process.memoryUsage.rss() + (options.childResidentBytes?.() ?? 0),
      logLevel: processLog.level,
      wallClockMs: Date.now(),
      certificateExpiresAtMs: pem ? Date.parse(new X509Certificate(pem).validTo) : undefined,
      disks: await disksOf(kind, config),
      mountPointProblem: await options.mountPointProblem?.(),
    };
  });

  server.handle(processApi.processCredentials, async () => ({
    certificateId: credentials?.certificateId,
    stored: keyring?.reload() ?? [],
    accepted: keyring?.accepted.map(secretFingerprint) ?? [],
    nats: await nats?.probe(),
  }));

  server.handle(processApi.processConfig, async () => ({
    settings: settingsOf({ ...config, logLevel: processLog.level }),
  }));

  server.handle(processApi.processLogs, async ({ after, limit }) => ({
    ...processLog.recent.read(after, limit),
    level: processLog.level,
  }));

  server.handle(processApi.setLogLevel, async ({ level }) => {
    processLog.setLevel(level);
    return {};
  });

  server.handle(processApi.auditTail, async ({ category, limit }) => ({
    lines: (await audit?.tail(category, limit)) ?? [],
  }));

  server.handle(processApi.processMetrics, async () => ({
    text: (await monitor?.metrics?.render()) ?? "",
  }));
}
