/**
 * Reads the user's `./weir.yaml`, which overrides the configuration that `weir start` generates.
 */
import { join } from "node:path";
import { stringify } from "yaml";
import {
  type Config,
  loadConfig,
  parseConfigFile,
  type TierConfig,
} from "../../lib/config/config.ts";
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

/**
 * Removes the credential settings, which `weir start` chooses itself. Security is turned off only
 * if `insecure` (the --insecure flag) is set.
 * @throws WeirError `ConfigInvalid` if weir.yaml turns security off but the flag was not passed
 */
export function withSecurity(settings: Settings, insecure: boolean): Settings {
  if (!insecure && settings.security?.insecure === true && settings.masters === undefined) {
    throw new WeirError(
      "ConfigInvalid",
      'Cannot start: weir.yaml sets "security.insecure". Hint: remove it, or pass --insecure',
    );
  }
  const kept = Object.entries(settings.security ?? {}).filter(([key]) => !(key in managedKeys));
  return { ...settings, security: { ...Object.fromEntries(kept), insecure } };
}

/**
 * Reads and validates the settings; empty if there is no file.
 * @throws WeirError `ConfigInvalid`
 */
export function readSettings(layout: Layout): Settings {
  const path = join(layout.home, "weir.yaml");
  if (!existsTrusted(path)) return {};
  const settings = parseConfigFile({ path, text: readTextFile(path) }) as Settings;
  const tiers = settings.worker?.tiers;
  const flags = Array.isArray(tiers)
    ? { "worker.tiers": tiers.map((tier: object) => ({ directories: ["/"], ...tier })) }
    : {};
  const valid = loadConfig({ file: { path, text: stringify(settings) }, flags });

  // Ignore the file's root UFS and tier directories if they belong to another cluster. That is the
  // case if the file lists its own masters, or if the cluster being started is ephemeral.
  const ownsPaths = settings.masters === undefined && !layout.ephemeral;
  const master = { ...settings.master };
  if (!ownsPaths) {
    delete master.rootUri;
    delete master.rootOptions;
  }
  if (tiers === undefined) return { ...settings, master };
  const own = valid.worker.tiers.map(({ directories, ...size }, index) =>
    ownsPaths && settings.worker?.tiers?.[index]?.directories ? { ...size, directories } : size,
  );
  return { ...settings, master, worker: { ...settings.worker, tiers: own } };
}
