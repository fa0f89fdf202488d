/**
 * Assembles a gateway, which serves the REST API, the S3 API and the dashboard. It stores nothing,
 * so several can run behind a load balancer, and it starts even while the cluster is down.
 */
import { machineMemoryBytes } from "../lib/memory/limit.ts";
import { registerProcess } from "../diagnostics/registration.ts";
import type { Config } from "../lib/config/config.ts";
import type { Logger } from "../lib/logger.ts";
import { cpuLimit } from "../lib/os/cpu-limit.ts";
import { isValidFor, urlHostOf } from "../lib/os/url-host.ts";
import { loadCredentials } from "../security/tls/credentials.ts";
import { listen } from "./listener.ts";
import type { Port } from "./pool/messages.ts";
import { ProcessPool } from "./pool/primary.ts";
import { poolLimits } from "./pool/scaling.ts";
import { startService } from "./service.ts";

export interface RunningGateway {
  /** The base URL, such as `http://127.0.0.1:19999`. */
  readonly url: string;
  readonly port: number;
  /** The endpoint of the S3 API. */
  readonly s3Url: string;
  /** Refuses new connections, and waits up to `gateway.shutdownTimeoutMs` for running requests. */
  readonly drain: () => Promise<void>;
  /** Closes all clients. Call it after `drain`. */
  readonly stop: () => Promise<void>;
}

/**
 * Starts a gateway and returns once it is listening.
 * @throws WeirError `Unauthenticated` for an unusable certificate; `ConfigInvalid` for bad settings
 */
export async function startGateway(config: Config, logger: Logger): Promise<RunningGateway> {
  const credentials = loadCredentials(config, "gateway");
  const service = await startService(config, logger, credentials);
  const { monitor } = service.gateway;
  const memoryBytes = machineMemoryBytes();
  const limits = poolLimits(config, { cores: cpuLimit(), memoryBytes });
  const pool = limits.max > 1 ? new ProcessPool(service, limits) : undefined;
  monitor.metrics?.collect("weir_gateway_processes", () => pool?.size ?? 1);
  monitor.metrics?.collect("weir_gateway_process_failures_total", () => pool?.failures ?? 0);
  const { certificate, scheme } = service.servers.rest;
  const host = await urlHostOf(config.gateway.host, certificate);
  if (certificate !== undefined && !isValidFor(certificate, host.replace(/^\[|\]$/g, ""))) {
    const hint = "issue one with weir cert issue gateway --host NAME, or set gateway.publicUrl";
    const level = config.gateway.publicUrl === undefined ? "warn" : "info";
    logger[level]({ host, hint }, "the certificate has no name by which to reach this gateway");
  }
  const open = async (name: Port, port: number, portFlag: string) => {
    const server = service.servers[name];
    const address = { host: config.gateway.host, port, portFlag };
    const listener = await listen(address, (socket) =>
      pool ? pool.accept(name, socket) : server.accept(socket),
    );
    return { ...listener, url: `${scheme}://${host}:${listener.port}` };
  };
  const rest = await open("rest", config.gateway.port, "--port");
  const s3 = await open("s3", config.gateway.s3Port, "--s3-port");
  logger.info({ url: rest.url, s3Url: s3.url, maxProcesses: limits.max }, "gateway is listening");
  const unregister = registerProcess({
    kind: "gateway",
    address: rest.url,
    s3Url: s3.url,
    config,
    credentials,
    monitor,
    childResidentBytes: () => pool?.childResidentBytes ?? 0,
  });
  const drain = async () => {
    rest.close();
    s3.close();
    await Promise.all([service.drain(), pool?.drain(config.gateway.shutdownTimeoutMs)]);
  };
  const stop = async () => {
    unregister();
    await Promise.all([service.stop(), pool?.stop()]);
  };
  return { url: rest.url, port: rest.port, s3Url: s3.url, drain, stop };
}
