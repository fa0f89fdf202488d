/**
 * Reads the user's `./weir.yaml` and `WEIR_*` variables, which override the configuration that
 * `weir start` generates.
 *
 * Invariant: each setting takes effect or is refused. Only those that belong to another cluster are
 * left out, and then named.
 */
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { stringify } from "yaml";
import {
  applyVariables,
  type Config,
  loadConfig,
  misspelledVariables,
  parseConfigFile,
} from "../../lib/config/config.ts";
import type { TierConfig } from "../../lib/config/worker-config.ts";
import { settingOf } from "../../lib/config/mount-options.ts";
import { WeirError } from "../../lib/errors.ts";
import { existsTrusted } from "../../lib/config/find-config.ts";
import type { Layout } from "../../lib/config/local-layout.ts";
import { readTextFile } from "../../lib/user-text.ts";

/** A tier setting. Each worker uses a subdirectory of `directories`, or a default location. */
export type TierSetting = Omit<TierConfig, "directories"> & { directories?: readonly string[] };

/** The contents of weir.yaml as the user wrote them, with no defaults filled in. */
export type Settings = {
  readonly [Key in Exclude<keyof Config, "worker">]?: Partial<Config[Key]>;
} & {
  readonly worker?: Partial<Omit<Config["worker"], "tiers">> & { tiers?: readonly TierSetting[] };
};

/** Security settings that `weir start` chooses itself, with their environment variables. */
const managedKeys = {
  insecure: ["WEIR_SECURITY_INSECURE"],
  certsDir: ["WEIR_SECURITY_CERTS_DIR"],
  caFile: ["WEIR_SECURITY_CA_FILE"],
  certFile: ["WEIR_SECURITY_CERT_FILE"],
  keyFile: ["WEIR_SECURITY_KEY_FILE"],
  secretFile: ["WEIR_SECURITY_SECRET_FILE"],
  token: ["WEIR_SECURITY_TOKEN", "WEIR_TOKEN"],
  tokenFile: ["WEIR_SECURITY_TOKEN_FILE"],
};

/** Returns this process's environment without the credentials, which may be another cluster's. */
export function inheritedEnvironment(): NodeJS.ProcessEnv {
  const managed = new Set(Object.values(managedKeys).flat());
  return Object.fromEntries(Object.entries(process.env).filter(([name]) => !managed.has(name)));
}

/** The settings that `weir start` chooses itself, with the hint for someone who sets one. */
const chosenKeys: Readonly<Record<string, string>> = {
  "master.dataDir": "the state is in .weir, so start on the disk that should hold it",
  "worker.dataDir":
    "the state is in .weir; only worker.tiers and worker.scratchDir can be elsewhere",
  "worker.port": "each of the two workers chooses a free port",
  "worker.nats": "each of the two workers starts a NATS server on a free port",
  "fuse.mountPoint": "the mount is at ./mnt; add another with weir fuse mount DIR",
  ...Object.fromEntries(
    Object.keys(managedKeys)
      .filter((key) => key !== "insecure")
      .map((key) => [`security.${key}`, "weir start generates the credentials"]),
  ),
};
const rootKeys = ["master.rootUri", "master.rootOptions"];

/**
 * Turns security off only if `insecure` (the --insecure flag) is set.
 * @throws WeirError `ConfigInvalid` if weir.yaml turns security off but the flag was not passed
 */
export function withSecurity(settings: Settings, insecure: boolean): Settings {
  if (!insecure && settings.security?.insecure === true && settings.masters === undefined) {
    throw new WeirError(
      "ConfigInvalid",
      'Cannot start: weir.yaml sets "security.insecure". Hint: remove it, or pass --insecure',
    );
  }
  return { ...settings, security: { ...settings.security, insecure } };
}

/**
 * Reads and validates the settings. `onUnused` receives a line about those that are left out.
 * @throws WeirError `ConfigInvalid`
 */
export function readSettings(
  layout: Layout,
  onUnused: (line: string) => void = () => undefined,
  environment = inheritedEnvironment(),
): Settings {
  const path = join(layout.home, "weir.yaml");
  const raw = existsTrusted(path) ? parseConfigFile({ path, text: readTextFile(path) }) : {};
  applyVariables(raw, environment);
  for (const name of misspelledVariables(Object.keys(environment)))
    onUnused(`$${name} is ignored, because it matches no setting`);
  const settings = raw as Settings;
  const tiers = settings.worker?.tiers;
  const flags = Array.isArray(tiers)
    ? { "worker.tiers": tiers.map((tier: object) => ({ directories: ["/"], ...tier })) }
    : {};
  const name = existsTrusted(path) ? `"${path}"` : "the WEIR_* variables";
  const valid = loadConfig({ file: { path, text: stringify(settings) }, name, flags });

  // Settings that list masters describe another cluster, whose places must stay untouched. An
  // ephemeral cluster must likewise not touch the data of the saved one.
  const isForeign = settings.masters !== undefined;
  const ownsData = !isForeign && !layout.ephemeral;
  const unused = [
    ...(ownsData ? [] : rootKeys),
    ...(isForeign ? [...Object.keys(chosenKeys), "worker.scratchDir"] : []),
  ].filter((key) => remove(raw, key));
  if (!ownsData && tiers?.some(({ directories }) => directories !== undefined))
    unused.push("the directories of worker.tiers");
  if (isForeign) unused.unshift("masters");
  if (unused.length > 0) {
    const owner = isForeign ? "another cluster" : "the saved cluster";
    onUnused(`not using the settings that belong to ${owner}: ${unused.join(", ")}`);
  }
  requireUnchosen(raw, valid, layout);
  if (tiers === undefined) return settings;
  const own = valid.worker.tiers.map(({ directories, ...size }, index) =>
    ownsData && tiers[index]?.directories ? { ...size, directories } : size,
  );
  return { ...settings, worker: { ...settings.worker, tiers: own } };
}

/** Removes the `chosenKeys`. @throws WeirError `ConfigInvalid` unless they agree with the choice */
function requireUnchosen(raw: Record<string, unknown>, valid: Config, layout: Layout): void {
  const choices: Record<string, unknown> = {
    "worker.port": 0,
    "worker.nats": { port: 0 },
    "fuse.mountPoint": layout.mountPoint,
    "security.certsDir": layout.certs,
  };
  for (const [key, hint] of Object.entries(chosenKeys)) {
    if (!remove(raw, key) || isDeepStrictEqual(settingOf(valid, key), choices[key])) continue;
    throw new WeirError("ConfigInvalid", `Cannot use "${key}" with weir start. Hint: ${hint}`);
  }
}

/** Removes a key of two parts, and returns whether it was set. */
function remove(raw: Record<string, unknown>, key: string): boolean {
  const [section, name] = key.split(".") as [string, string];
  const values = (raw[section] ?? {}) as Record<string, unknown>;
  return name in values && Reflect.deleteProperty(values, name);
}
