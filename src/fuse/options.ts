/**
 * Decides a serving process's settings, from those of the mount and those of later remounts.
 *
 * The kernel does not tell a FUSE server of a remount. The command sets the kernel's flags, and
 * then asks the supervisor for a restart with the new settings.
 */
import type { Config } from "../lib/config/config.ts";
import { type Remount, type Settings, settingOf } from "../lib/config/mount-options.ts";
import { WeirError } from "../lib/errors.ts";
import { configOfProcess } from "../lib/os/process.ts";
import type { SavedState } from "./saved-state.ts";

/** The `fuse` settings that remounts have changed. */
export type Remounted = Partial<Config["fuse"]>;

/**
 * Loads the configuration. `remount` is a `Remount` as JSON.
 * @throws WeirError `ConfigInvalid`; `InvalidArgument` if a remount would change a fixed setting
 */
export async function configOfMount(
  path: string | undefined,
  flags: Settings,
  remount: string | undefined,
): Promise<{ config: Config; remounted: Remounted }> {
  if (remount === undefined) return { config: await configOfProcess(path, flags), remounted: {} };
  const { changed, fixed } = JSON.parse(remount) as Remount;
  const config = await configOfProcess(path, { ...flags, ...changed });
  const wanted = await configOfProcess(path, { ...flags, ...changed, ...fixed });
  for (const key of Object.keys(fixed)) {
    // The mount table shows `all_squash` as `allow_other`.
    if (key === "fuse.allowOther" && config.fuse.allSquash) continue;
    if (settingOf(wanted, key) === settingOf(config, key)) continue;
    const text = `Cannot change "${key}" by a remount. Hint: unmount and mount again`;
    throw new WeirError("InvalidArgument", text);
  }
  const entries = Object.entries(config.fuse).filter(([name]) => `fuse.${name}` in changed);
  return { config, remounted: Object.fromEntries(entries) };
}

/** Returns the `fuse` settings. A restart keeps them, even if the configuration file has changed. */
export function optionsInForce(
  { fuse }: Config,
  { state, remounted }: { readonly state: SavedState; readonly remounted?: Remounted | undefined },
): Config["fuse"] {
  return { ...fuse, ...state.value<Config["fuse"]>("options").inherited, ...remounted };
}
