/** Generates a joined host's weir.yaml from the cluster's settings and the host's own. */
import { existsSync } from "node:fs";
import { join } from "node:path";
import { stringify } from "yaml";
import {
  type Config,
  loadConfig,
  type MasterAddress,
  parseConfigFile,
} from "../../lib/config/config.ts";
import { WeirError } from "../../lib/errors.ts";
import { readTextFile } from "../../lib/user-text.ts";
import type { HostLayout, HostRecord } from "./layout.ts";

export type Values = Record<string, unknown>;

const header =
  "# Generated, and replaced whenever the cluster changes. Put this host's settings in local.yaml,\n" +
  "# and change those of all hosts with weir cluster configure.\n";

const securityFiles = ["certsDir", "caFile", "certFile", "keyFile", "secretFile"];
/** Settings that joining chooses, with the hint for someone who sets one. */
const managedKeys: Readonly<Record<string, string>> = {
  clusterName: "use --cluster-name",
  masters: "masters add themselves by joining",
  "master.rootUri": "use --root",
  "master.rootOptions": "use --root-option",
  "worker.host": "use --host",
  "fuse.mountPoint": "use --mount",
  ...Object.fromEntries(
    [...securityFiles, "insecure", "token", "tokenFile"].map((key) => [
      `security.${key}`,
      "joining provides the credentials",
    ]),
  ),
};

const isSection = (value: unknown): value is Values =>
  typeof value === "object" && value !== null && !Array.isArray(value);

/** Merges sections. Later values replace earlier ones, lists included. */
export function merged(...layers: readonly Values[]): Values {
  const result: Values = {};
  for (const [key, value] of layers.flatMap((layer) => Object.entries(layer))) {
    const before = result[key];
    if (isSection(value)) result[key] = merged(isSection(before) ? before : {}, value);
    else if (value !== undefined) result[key] = value;
  }
  return result;
}

/** @throws WeirError `ConfigInvalid` for a setting that joining chooses itself */
export function requireUnmanaged(values: Values, source: string): Values {
  for (const [key, hint] of Object.entries(managedKeys)) {
    const value = key.split(".").reduce<unknown>((at, part) => (at as Values)?.[part], values);
    if (value === undefined) continue;
    throw new WeirError("ConfigInvalid", `Cannot use "${key}" in ${source}. Hint: ${hint}`);
  }
  return values;
}

/** @throws WeirError `ConfigInvalid`, or the error of reading the file */
export function readSettingsFile(path: string): Values {
  const text = readTextFile(path, `Cannot read the settings "${path}"`);
  return requireUnmanaged(parseConfigFile({ path, text }), `"${path}"`);
}

export function readLocalSettings({ localSettings }: HostLayout): Values {
  return existsSync(localSettings) ? readSettingsFile(localSettings) : {};
}

export function parseSharedSettings(text: string): Values {
  return parseConfigFile({ path: "the cluster's settings", text });
}

export interface ConfigParts {
  readonly record: HostRecord;
  /** The cluster's settings, as YAML. */
  readonly settings: string;
  readonly local: Values;
  readonly masters: readonly MasterAddress[];
}

/**
 * Returns the text of weir.yaml, and its meaning.
 * @throws WeirError `ConfigInvalid`, which does not name weir.yaml, since nobody edits that file
 */
export function generateConfig(
  layout: HostLayout,
  { record, settings, local, masters }: ConfigParts,
): { text: string; config: Config } {
  const { name, address, rpcPort, raftPort, freePorts, memoryBytes } = record;
  const defaults = {
    master: { dataDir: join(layout.data, "master") },
    worker: {
      // Fixed ports suit firewalls. Debian's own nats-server.service takes 4222.
      port: 29999,
      nats: { port: 29998 },
      dataDir: join(layout.data, "worker"),
      scratchDir: layout.isSystem ? undefined : join(layout.data, "jobs"),
      tiers: [
        ...(memoryBytes === 0 ? [] : [{ medium: "MEM", quotaBytes: memoryBytes }]),
        { medium: "SSD", quotaBytes: "10GiB" },
      ],
    },
    gateway: { host: address },
  };
  const ports = freePorts && {
    worker: { port: 0, nats: { port: 0 } },
    gateway: freePorts,
    metrics: { masterPort: 0, workerPort: 0, mountPort: 0 },
  };
  const own = record.roles.includes("master") ? [{ name, host: address, rpcPort, raftPort }] : [];
  const others = masters.filter((each) => each.name !== own[0]?.name);
  const values = merged(defaults, parseSharedSettings(settings), ports ?? {}, local, {
    clusterName: record.clusterName,
    masters: [...own, ...others].slice(0, 8).sort((a, b) => a.name.localeCompare(b.name)),
    master: { rootOptions: record.rootOptions },
    worker: { host: address },
    fuse: record.roles.includes("mount") ? { mountPoint: record.mountPoint } : undefined,
    security: { certsDir: layout.certs },
  });
  const worker = values["worker"] as Values;
  if (Array.isArray(worker["tiers"])) {
    worker["tiers"] = worker["tiers"].map((tier: Values | null) => ({
      directories: [
        tier?.["medium"] === "MEM" ? record.memoryDir : diskOf(layout, tier?.["medium"]),
      ],
      ...tier,
    }));
  }
  const text = header + stringify(values);
  const sources = {
    file: { path: layout.config, text },
    name: "the given or this host's settings",
  };
  return { text, config: loadConfig(sources) };
}

function diskOf({ data }: HostLayout, medium: unknown): string {
  return join(data, medium === "HDD" ? "hdd-blocks" : "blocks");
}
