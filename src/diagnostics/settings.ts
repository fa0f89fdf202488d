/** Lists the effective configuration of a process without its secrets. */
import { type Config, configSchema } from "../lib/config/config.ts";
import { redactUri } from "../lib/redact-uri.ts";
import { withoutCredentials } from "../rpc/protocol/credentials.ts";

const redacted = "[redacted]";
/**
 * Matches the settings to redact. This includes `engine.options`, because Slurm job options can set
 * environment variables that contain secrets.
 */
const secretKey = /(token|password|secret|secretKey|engine\.options)$/i;

export function settingsOf(config: Config): { key: string; json: string; isDefault: boolean }[] {
  const defaults = new Map(flattened(configSchema.parse({})));
  const given = config.master.rootOptions;
  const hidden = Object.fromEntries(Object.keys(given).map((key) => [key, redacted]));
  const rootOptions = { ...hidden, ...withoutCredentials(given) };
  const shown = flattened({ ...config, master: { ...config.master, rootOptions } });
  return shown.map(([key, json]) => ({ key, json, isDefault: defaults.get(key) === json }));
}

/**
 * Flattens nested settings into pairs of dotted key and JSON value, with secrets redacted. Arrays
 * are not flattened.
 */
function flattened(section: object, prefix = ""): [key: string, json: string][] {
  return Object.entries(section).flatMap(([name, value]: [string, unknown]) => {
    const key = prefix + name;
    if (value === undefined) return [];
    if (secretKey.test(key)) return [[key, JSON.stringify(redacted)]];
    const isSection = typeof value === "object" && value !== null && !Array.isArray(value);
    return isSection ? flattened(value, `${key}.`) : [[key, JSON.stringify(value, redactText)]];
  });
}

function redactText(_key: string, value: unknown): unknown {
  return typeof value === "string" ? redactUri(value) : value;
}
