/**
 * Finds the configuration in this order: --config, $WEIR_CONFIG, that of a running `weir start`,
 * ./weir.yaml, ./.weir/weir.yaml. A ./weir.yaml that lists no masters comes last: it holds settings
 * for `weir start`, and the generated file includes them.
 */
import { existsSync, readFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { type Config, type ConfigSources, loadConfig, parseConfigFile } from "./config.ts";
import { toWeirError, WeirError } from "../errors.ts";
import { layoutOf } from "./local-layout.ts";
import { lockHolder } from "../os/pid-lock.ts";

export interface ConfigPlace {
  readonly cwd: string;
  readonly environment: Readonly<Record<string, string | undefined>>;
}

/** Returns the configuration file's path. @throws WeirError `ConfigInvalid` if there is none */
export function findConfig(place: ConfigPlace, flag: string | undefined): string {
  const named = flag ?? place.environment["WEIR_CONFIG"];
  if (named !== undefined && named !== "") return resolve(place.cwd, named);
  const own = join(place.cwd, "weir.yaml");
  const { config: saved, lock, state } = layoutOf(place.cwd);
  const running =
    lockHolder(lock) === undefined ? [] : [layoutOf(place.cwd, { ephemeral: true }).config, saved];
  const candidates = existsSync(saved) && !listsMasters(own) ? [saved] : [own, saved];
  const found = [...running, ...candidates].find((file) => existsSync(file));
  if (found !== undefined) return found;
  // The directory exists, but this user cannot enter it.
  if (existsSync(state) && !existsSync(`${state}/.`)) {
    throw new WeirError(
      "ConfigInvalid",
      `Cannot use "${state}": it belongs to another user. Hint: ask its owner for WEIR_CONFIG ` +
        "(weir cert issue client) and WEIR_TOKEN (weir token create)",
    );
  }
  throw new WeirError(
    "ConfigInvalid",
    `Cannot find a cluster: neither "${candidates.join('" nor "')}" exists. ` +
      "Hint: start one here (weir start), or name its file: $WEIR_CONFIG or --config FILE",
  );
}

function listsMasters(path: string): boolean {
  return (
    existsSync(path) && "masters" in parseConfigFile({ path, text: readFileSync(path, "utf8") })
  );
}

/** Reads a configuration file and applies overrides from the environment, then `flags`. */
export function readConfig(
  place: ConfigPlace,
  path: string,
  flags?: ConfigSources["flags"],
): Config {
  let text: string;
  try {
    text = readFileSync(path, "utf8");
  } catch (error) {
    throw toWeirError(error, `Cannot read the configuration "${path}"`);
  }
  return loadConfig({ file: { path, text }, environment: place.environment, flags });
}
