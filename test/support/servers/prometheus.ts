/** A real Prometheus that scrapes a test cluster and evaluates the shipped alert rules. */
import { mkdtemp, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { stringify } from "yaml";
import { eventually } from "../eventually.ts";
import { freePorts } from "../free-ports.ts";
import { ControlledProcess, type LocalCluster } from "../local-cluster.ts";

export const monitoringDirectory = fileURLToPath(
  new URL("../../../deploy/monitoring", import.meta.url),
);

type Labels = Readonly<Record<string, string>>;

export interface Alert {
  readonly name: string;
  /** `pending` while the condition has held for less than the rule's `for`. */
  readonly state: "pending" | "firing";
  /** `instance` is the name of a process, such as `master-1`. */
  readonly labels: Labels;
  readonly annotations: Labels;
}

export interface PrometheusOptions {
  readonly mounts?: readonly ControlledProcess[];
  readonly gatewayUrls?: readonly string[];
  /** More keys for the scrape configuration of masters, workers and mounts, such as TLS. */
  readonly scrapeConfig?: object;
}

export interface Prometheus {
  /** Returns the pending and the firing alerts. */
  alerts(): Promise<Alert[]>;
  /** Evaluates an instant query. Throws if Prometheus rejects it. */
  query(expression: string): Promise<{ labels: Labels; value: number }[]>;
  /** Returns the `data` of a response below /api/v1/. */
  api<T>(path: string): Promise<T>;
  stop(): Promise<void>;
}

/** Returns the base URL of /metrics, /livez and /readyz of a master, worker or mount. */
export async function metricsUrlOf(server: ControlledProcess): Promise<string> {
  return (await server.ready())["metricsUrl"] as string;
}

/**
 * Starts Prometheus and waits until it has scraped every process, which all must be running. It
 * scrapes once a second, and follows restarted processes. Tag the tests `[needs: prometheus]`.
 */
export async function startPrometheus(
  cluster: LocalCluster,
  { mounts = [], gatewayUrls = [], scrapeConfig = {} }: PrometheusOptions = {},
): Promise<Prometheus> {
  const directory = await mkdtemp(join(cluster.directory, "prometheus-"));
  const pathOf = (name: string) => join(directory, name);
  const roles = Object.entries({ master: cluster.masters, worker: cluster.workers, mount: mounts });
  const urls = new Map<ControlledProcess, string>();
  /** A restarted process has a new port. */
  const updateTargets = async () => {
    for (const [role, servers] of roles) {
      const before = servers.map((each) => urls.get(each)).join();
      for (const each of servers) {
        const [, url] = /^READY .*"metricsUrl":"([^"]+)"/m.exec(await each.log()) ?? [];
        if (url !== undefined) urls.set(each, url);
      }
      if (servers.map((each) => urls.get(each)).join() === before) continue;
      const targets = servers.map((each) => targetOf(urls.get(each)!, each.name));
      await writeFile(pathOf(`${role}.json`), JSON.stringify(targets));
    }
  };
  await updateTargets();
  const config = {
    global: { scrape_interval: "1s", evaluation_interval: "1s" },
    rule_files: [join(monitoringDirectory, "alerts.yml")],
    scrape_configs: [
      ...roles.map(([role]) => ({
        job_name: `weir-${role}`,
        file_sd_configs: [{ files: [pathOf(`${role}.json`)], refresh_interval: "1s" }],
        ...scrapeConfig,
      })),
      {
        job_name: "weir-gateway",
        static_configs: gatewayUrls.map((url, i) => targetOf(url, `gateway-${i + 1}`)),
      },
    ],
  };
  await writeFile(pathOf("prometheus.yml"), stringify(config));
  const address = `127.0.0.1:${(await freePorts(1))[0]!}`;
  const server = new ControlledProcess({
    name: "prometheus",
    command: "prometheus",
    args: [
      `--config.file=${pathOf("prometheus.yml")}`,
      `--storage.tsdb.path=${pathOf("data")}`,
      `--web.listen-address=${address}`,
    ],
    logPath: pathOf("prometheus.log"),
    environment: {},
  });
  const api = async <T>(path: string): Promise<T> => {
    await updateTargets();
    const response = await fetch(`http://${address}/api/v1/${path}`);
    const text = await response.text();
    if (!response.ok) throw new Error(`Cannot get ${decodeURIComponent(path)}: ${text}`);
    return (JSON.parse(text) as { data: T }).data;
  };
  const query = async (expression: string) => {
    const { result } = await api<{ result: { metric: Labels; value: [number, string] }[] }>(
      `query?query=${encodeURIComponent(expression)}`,
    );
    return result.map(({ metric, value }) => ({ labels: metric, value: Number(value[1]) }));
  };
  const alerts = async () =>
    (await api<{ alerts: Omit<Alert, "name">[] }>("alerts")).alerts.map((alert) => ({
      ...alert,
      name: alert.labels["alertname"]!,
    }));
  server.start();
  try {
    const isScraped = async () =>
      (await query("up == 1")).length === urls.size + gatewayUrls.length;
    await eventually(`Prometheus to scrape all processes (see ${directory})`, isScraped, 60_000);
  } catch (error) {
    await server.kill();
    throw error;
  }
  return { alerts, query, api, stop: () => server.kill() };
}

function targetOf(url: string, instance: string) {
  return { targets: [`127.0.0.1:${new URL(url).port}`], labels: { cluster: "weir", instance } };
}
