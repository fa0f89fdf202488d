/**
 * Finds the configuration file. The order is: --config, $WEIR_CONFIG, the file of a running `weir
 * start`, ./weir.yaml, and the generated ./.weir/weir.yaml. If ./weir.yaml lists no masters, it is
 * only input for `weir start`, so the generated file takes precedence.
 */
import { existsSync, readFileSync, statSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { type Config, type ConfigSources, loadConfig, parseConfigFile } from "./config.ts";
import { toWeirError, WeirError } from "../errors.ts";
import { layoutOf } from "./local-layout.ts";
import { lockHolder } from "../os/pid-lock.ts";
import { isWeirMount, mountTable } from "../os/mount-table.ts";

export interface ConfigPlace {
  readonly cwd: string;
  readonly environment: Readonly<Record<string, string | undefined>>;
}

/** Returns the configuration file's path. @throws WeirError `ConfigInvalid` if there is none */
export function findConfig(place: ConfigPlace, flag: string | undefined): string {
  const named = flag ?? place.environment["WEIR_CONFIG"];
  if (named !== undefined && named !== "") return resolve(place.cwd, named);
  const home = homeOf(place.cwd);
  const own = join(home, "weir.yaml");
  const { config: saved, lock, state } = layoutOf(home);
  const running =
    lockHolder(lock) === undefined ? [] : [layoutOf(home, { ephemeral: true }).config, saved];
  const candidates = existsSync(saved) && !listsMasters(own) ? [saved] : [own, saved];
  const found = [...running, ...candidates].find((file) => existsSync(file));
  if (found !== undefined) return found;
  // Detect a state directory that exists but that this user cannot enter: "DIR/." resolves only
  // with search permission.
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

/**
 * Returns the directory in which to look for the configuration. That is `cwd`, unless `cwd` is
 * inside the FUSE mount of this user's local cluster; then it is where `weir start` was run.
 */
function homeOf(cwd: string): string {
  const mounts = process.platform === "linux" ? mountTable().filter(isWeirMount) : [];
  const mount = mounts.findLast(({ mountPoint }) => `${cwd}/`.startsWith(`${mountPoint}/`));
  if (mount === undefined) return cwd;
  const { home, mountPoint, state } = layoutOf(dirname(mount.mountPoint));
  const isOwn = existsSync(state) && statSync(state).uid === process.getuid?.();
  return isOwn && mountPoint === mount.mountPoint ? home : cwd;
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
