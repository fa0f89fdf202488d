/** Checks each key of the configuration's schema, so that a new key cannot be silently ignored. */
import assert from "node:assert/strict";
import { globSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import * as z from "zod";
import { type HostRecord, hostLayoutOf } from "../../../src/cli/host/layout.ts";
import { generateConfig, merged, requireUnmanaged } from "../../../src/cli/host/settings.ts";
import {
  absorbedEnvironment,
  localConfigText,
  masterEnvironment,
  sizesFor,
  workerEnvironment,
} from "../../../src/cli/start/local-config.ts";
import {
  defaultClusterPorts,
  gatewayPorts,
  metricsEnvironments,
} from "../../../src/cli/start/ports.ts";
import { readSettings, withSecurity } from "../../../src/cli/start/settings.ts";
import { type Config, configSchema, loadConfig } from "../../../src/lib/config/config.ts";
import { layoutOf } from "../../../src/lib/config/local-layout.ts";
import { settingOf } from "../../../src/lib/config/mount-options.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { withTempDir } from "../../support/temp-dir.ts";

type Values = Record<string, unknown>;
interface Schema {
  readonly properties?: Record<string, Schema>;
  readonly required?: string[];
  readonly enum?: string[];
}

function* keysOf({ properties = {} }: Schema, prefix = ""): Generator<[string, Schema]> {
  for (const [name, schema] of Object.entries(properties)) {
    const isSection = schema.properties !== undefined && schema.required === undefined;
    if (isSection) yield* keysOf(schema, `${prefix}${name}.`);
    else yield [prefix + name, schema];
  }
}

const keys = [...keysOf(z.toJSONSchema(configSchema, { io: "input" }) as Schema)];
const defaults = loadConfig({});
const nested = (key: string, value: unknown) =>
  key.split(".").reduceRight((inner, name) => ({ [name]: inner }), value) as Values;

/** The first of these that a key accepts, other than its default, is its sample. */
const candidates: unknown[] = [
  ...[
    true,
    false,
    7,
    23_456,
    2 ** 31,
    "/sample",
    "sample",
    "1:1",
    "https://example.com",
    "file:///sample",
  ],
  ...["nats://sample:1", ["/sample"], [7], { 7: "sample" }, { 7: [7] }, { kind: "slurm" }],
  ...[{ url: "https://example.com" }, [{ name: "sample" }], [{ claim: "groups", value: "sample" }]],
  ...[[{ id: "GPU-1", device: "/sample" }], [{ medium: "HDD", directories: ["/sample"] }]],
];
/** What a key needs besides itself. */
const companions: Record<string, Values> = {
  "worker.nats.externalName": nested("worker.nats.url", "nats://sample:1"),
  "gateway.keyFile": nested("gateway.certFile", "/sample"),
  "security.staticGroups": nested("security.groupMapping", "static"),
};

function sampleOf(key: string, schema: Schema): { values: Values; wanted: unknown } {
  const usual = settingOf(defaults, key);
  const near = typeof usual === "number" && usual > 0 ? [usual + 1, usual - 1] : [];
  for (const value of [...near, ...(schema.enum ?? candidates)]) {
    const values = merged(companions[key] ?? {}, nested(key, value));
    const parsed = configSchema.safeParse(values).data;
    const wanted = parsed && settingOf(parsed, key);
    if (parsed !== undefined && !isDeepStrictEqual(wanted, usual)) return { values, wanted };
  }
  assert.fail(`No candidate suits "${key}"`);
}

/** Returns the keys that `launch` neither applies nor refuses by name. */
async function ignoredBy(launch: (values: Values, key: string) => Promise<Config | "named">) {
  const ignored: string[] = [];
  for (const [key, schema] of keys) {
    const { values, wanted } = sampleOf(key, schema);
    try {
      const config = await launch(values, key);
      if (config !== "named" && !includes(settingOf(config, key), wanted)) ignored.push(key);
    } catch (error) {
      const named = /"([\w.]+)"/.exec(String(error))?.[1];
      if (!hasCode(error, "ConfigInvalid") || !`${key}.`.startsWith(`${named}.`)) throw error;
    }
  }
  return ignored;
}

/** A launcher may add to a list, and use a subdirectory of a path. */
function includes(actual: unknown, wanted: unknown): boolean {
  if (typeof wanted === "string") return `${String(actual)}/`.startsWith(`${wanted}/`);
  if (typeof wanted !== "object") return actual === wanted;
  return Object.entries(wanted!).every(([name, each]) =>
    includes((actual as Values)?.[name], each),
  );
}

/** Returns the configuration of the process of `weir start --ports auto` that reads `key`. */
async function started(home: string, key: string, inherited: Record<string, string>) {
  const layout = layoutOf(home);
  const lines: string[] = [];
  const settings = withSecurity(
    readSettings(layout, (line) => lines.push(line), inherited),
    false,
  );
  if (lines.some((line) => line.includes(key))) return "named";
  const gateway = key.startsWith("gateway.")
    ? await gatewayPorts("auto", settings.gateway)
    : undefined;
  const sizes = sizesFor({ memoryBytes: 2 ** 32, diskBytes: 2 ** 36 });
  const text = localConfigText(layout, { ...defaultClusterPorts, gateway }, sizes, settings);
  const file = { path: layout.config, text };
  const config = loadConfig({ file });
  const names = { master: ["master"], worker: ["worker"], mount: ["mount"] };
  const ports = key.startsWith("metrics.")
    ? await metricsEnvironments(config, names, "auto", settings.metrics)
    : [];
  const environment = Object.assign(
    { ...inherited, ...absorbedEnvironment(inherited) },
    ...ports.values(),
    masterEnvironment(layout, "master-1"),
    workerEnvironment(layout, "worker-1", config, settings),
  ) as Record<string, string>;
  return loadConfig({ file, environment });
}

describe("every setting", function () {
  this.timeout(60_000);

  it("is read by some code", () => {
    const sources = globSync("src/**/*.ts", { exclude: ["src/lib/config/*config.ts"] });
    const words = new Set(sources.flatMap((path) => readFileSync(path, "utf8").match(/\w+/g)));
    const unread = keys.map(([key]) => key).filter((key) => !words.has(key.split(".").at(-1)!));
    assert.deepEqual(unread, []);
  });

  it("in weir.yaml takes effect under weir start, or is refused", () =>
    withTempDir(async (home) => {
      const ignored = await ignoredBy((values, key) => {
        writeFileSync(join(home, "weir.yaml"), JSON.stringify(values));
        return started(home, key, {});
      });
      assert.deepEqual(ignored, []);
    }));

  it("in a variable takes effect under weir start, or is refused", () =>
    withTempDir(async (home) => {
      const ignored = await ignoredBy((values, key) => {
        const [[section, value]] = Object.entries(values) as [[string, unknown]];
        const name = `WEIR_${section.replace(/[A-Z]/g, "_$&").toUpperCase()}`;
        return started(home, key, {
          [name]: typeof value === "string" ? value : JSON.stringify(value),
        });
      });
      assert.deepEqual(ignored, []);
    }));

  for (const source of ["local", "shared"]) {
    it(`takes effect among the ${source} settings of a joined host, or is refused`, async () => {
      const record = {
        ...{ clusterName: "weir", name: "a", address: "10.0.0.5", rpcPort: 1, raftPort: 2 },
        ...{
          roles: ["master", "worker", "gateway", "mount"],
          mountPoint: "/mnt/a",
          memoryBytes: 0,
        },
      } as unknown as HostRecord;
      const ignored = await ignoredBy(async (values) => {
        requireUnmanaged(values, "the settings");
        const [local, shared] = source === "local" ? [values, {}] : [{}, values];
        const parts = { record, local, settings: JSON.stringify(shared), masters: [] };
        return generateConfig(hostLayoutOf("/host"), parts).config;
      });
      assert.deepEqual(ignored, []);
    });
  }

  it("that needs another one is refused without it", () => {
    const engine = { "worker.engine": { kind: "slurm" } };
    for (const [flags, message] of [
      [{ "gateway.keyFile": "/key" }, /gateway\.certFile too/],
      [{ "security.staticGroups": { 7: [7] } }, /groupMapping.*expected static/],
      [{ ...engine, "worker.jobGpus": [{ id: "GPU-1", device: "/dev/a" }] }, /jobGpus.*engine/],
    ] as const) {
      assert.throws(() => loadConfig({ flags }), { code: "ConfigInvalid", message });
    }
  });
});
