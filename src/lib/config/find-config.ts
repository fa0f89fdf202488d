/**
 * Finds the configuration file. The order is: --config, $WEIR_CONFIG, then in the nearest cluster
 * directory the file of a running `weir start`, weir.yaml, and the generated .weir/weir.yaml. If
 * weir.yaml lists no masters, it is only input for `weir start`, so the generated file comes first.
 * Then comes the user's own file, ~/.config/weir/weir.yaml, and last that of a joined host.
 *
 * A configuration decides where data and tokens go, so one that the user has not named must pass
 * git's ownership check. The Python and R clients follow the same rules.
 */
import { existsSync, lstatSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { pathToFileURL } from "node:url";
import { type Config, type ConfigSources, loadConfig, parseConfigFile } from "./config.ts";
import { WeirError } from "../errors.ts";
import { layoutOf } from "./local-layout.ts";
import { lockHolder } from "../os/pid-lock.ts";
import { isWeirMount, mountTable } from "../os/mount-table.ts";
import { readTextFile } from "../user-text.ts";

export interface ConfigSearch {
  readonly cwd: string;
  readonly environment: Readonly<Record<string, string | undefined>>;
}

const hint = "Hint: run as its owner, or ask them for a WEIR_CONFIG (weir cert issue client)";

/** The directory of a host that root has joined to a cluster. */
export const systemDirectory = "/etc/weir";

/**
 * Returns the configuration file's path.
 * @throws WeirError `ConfigInvalid` if there is none, or if it belongs to another user
 */
export function findConfig(search: ConfigSearch, flag: string | undefined): string {
  const named = flag ?? search.environment["WEIR_CONFIG"];
  if (named !== undefined && named !== "") return resolve(search.cwd, named);
  const home = findHome(search.cwd);
  const found = (home === undefined ? undefined : configIn(home)) ?? userConfig(search);
  if (found !== undefined) return found;
  if (existsTrusted(join(systemDirectory, "host.json"))) return join(systemDirectory, "weir.yaml");
  throw new WeirError(
    "ConfigInvalid",
    `Cannot find a cluster: no weir.yaml or .weir/weir.yaml applies to "${search.cwd}". ` +
      "Hint: start one here (weir start), save your administrator's file as " +
      "~/.config/weir/weir.yaml, or name it: $WEIR_CONFIG or --config FILE",
  );
}

function userConfig({ environment: { XDG_CONFIG_HOME, HOME } }: ConfigSearch): string | undefined {
  const base = [XDG_CONFIG_HOME, HOME && join(HOME, ".config")].find((each) => each?.[0] === "/");
  const path = base && join(base, "weir/weir.yaml");
  return path && existsTrusted(path) ? path : undefined;
}

function configIn(home: string): string | undefined {
  const { config: saved, lock, state } = layoutOf(home);
  const own = existsTrusted(join(home, "weir.yaml")) ? join(home, "weir.yaml") : undefined;
  if (!existsTrusted(state)) return own;
  // Root's state directory is trusted but closed. "DIR/." resolves only with search permission.
  if (own === undefined && !existsSync(`${state}/.`)) {
    throw new WeirError("ConfigInvalid", `Cannot use "${state}": it is private. ${hint}`);
  }
  const running =
    lockHolder(lock) === undefined ? [] : [layoutOf(home, { ephemeral: true }).config, saved];
  const stopped = own !== undefined && listsMasters(own) ? [] : [saved];
  return [...running, ...stopped].find((file) => existsSync(file)) ?? own;
}

/**
 * Returns the nearest directory at or above `cwd`, on the same mount, that has .weir or weir.yaml.
 * A Weir mount is never accessed, because it may hang and other users may write to it. Inside
 * DIR/mnt the result is DIR, and inside any other Weir mount there is none.
 * @throws WeirError `ConfigInvalid` for a directory of another user, who could swap its entries
 */
export function findHome(cwd: string): string | undefined {
  const table = process.platform === "linux" ? mountTable() : [];
  const above = table.filter(({ mountPoint }) => `${cwd}/`.startsWith(`${mountPoint}/`));
  const mount = above.find(isWeirMount);
  if (mount !== undefined) {
    const { home, mountPoint } = layoutOf(dirname(mount.mountPoint));
    return mountPoint === mount.mountPoint && isTrustedHome(home) ? home : undefined;
  }
  for (let home = cwd; ; home = dirname(home)) {
    const isHome = [".weir", "weir.yaml"].some((name) => ownerOf(join(home, name)) !== undefined);
    if (isHome && isTrustedHome(home)) return home;
    if (home === dirname(home) || above.some((each) => each.mountPoint === home)) return undefined;
  }
}

/** The owner of a directory that contains this program is trusted already. */
function isTrustedHome(home: string): boolean {
  return import.meta.url.startsWith(`${pathToFileURL(home).href}/`) || existsTrusted(home);
}

/**
 * Returns whether `path` exists. It must belong to this user, to root, or to the user who became
 * root through sudo. A symbolic link is judged by its own owner, who chose the target.
 * @throws WeirError `ConfigInvalid` if it belongs to anyone else
 */
export function existsTrusted(path: string): boolean {
  const owner = ownerOf(path);
  if (owner === undefined) return false;
  const uid = process.geteuid?.() ?? 0;
  if ([0, uid === 0 ? Number(process.env["SUDO_UID"]) : uid].includes(owner)) return true;
  const reason = `it belongs to another user (uid ${owner})`;
  throw new WeirError("ConfigInvalid", `Cannot use "${path}": ${reason}. ${hint}`);
}

function ownerOf(path: string): number | undefined {
  try {
    return lstatSync(path).uid;
  } catch {
    return undefined;
  }
}

function listsMasters(path: string): boolean {
  return "masters" in parseConfigFile({ path, text: readTextFile(path) });
}

/** Reads a configuration file and applies overrides from the environment, then `flags`. */
export function readConfig(
  search: ConfigSearch,
  path: string,
  flags?: ConfigSources["flags"],
): Config {
  const text = readTextFile(path, `Cannot read the configuration "${path}"`);
  return loadConfig({ file: { path, text }, environment: search.environment, flags });
}
