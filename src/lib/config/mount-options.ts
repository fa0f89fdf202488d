/** Translates mount(8) options (`-o ro,uid=1000`) to configuration values, unvalidated. Pure. */
import { WeirError } from "../errors.ts";
import type { Config } from "./config.ts";

/** Configuration values by dotted key, such as `fuse.readOnly`. */
export type Settings = Readonly<Record<string, unknown>>;

const flags: Readonly<Record<string, Settings>> = {
  ro: { "fuse.readOnly": true },
  rw: { "fuse.readOnly": false },
  allow_other: { "fuse.allowOther": true },
  root_squash: { "fuse.rootSquash": true },
  all_squash: { "fuse.allSquash": true },
  idmap: { "fuse.idmap": true },
  keep_generation: { "fuse.keepGeneration": true },
  defer_commits: { "fuse.deferCommits": true },
  risk_power_loss: { "client.riskPowerLoss": true },
  noleases: { "fuse.leases": false },
  noexec: { "fuse.noExec": true },
  exec: { "fuse.noExec": false },
  sync: { "fuse.sync": true },
  async: { "fuse.sync": false },
  dirsync: { "fuse.dirSync": true },
  nosymfollow: { "fuse.noSymfollow": true },
  symfollow: { "fuse.noSymfollow": false },
  noatime: { "client.atime": "noatime" },
  relatime: { "client.atime": "relatime" },
  atime: { "client.atime": "relatime" },
  nodiratime: { "client.directoryAtime": false },
  diratime: { "client.directoryAtime": true },
  insecure: { "security.insecure": true },
};

const values: Readonly<Record<string, (text: string) => Settings>> = {
  subdir: (text) => ({ "fuse.subdirectory": text }),
  uid: (text) => ({ "fuse.uid": numberIn(text) }),
  gid: (text) => ({ "fuse.gid": numberIn(text) }),
  cache: (text) => ({ "fuse.kernelCacheMs": text }),
  outage_timeout: (text) => ({ "client.outageTimeoutMs": text }),
  cache_entries: (text) => ({ "client.cacheEntries": numberIn(text) }),
  memory: (text) => ({ memoryLimitBytes: text }),
  read_ahead: (text) => ({ "client.readAheadBytes": text }),
  transport: (text) => ({ "fuse.transport": text }),
  passthrough: (text) => ({ "fuse.passthrough": text }),
  locks: (text) => ({ "fuse.locks": text }),
  write_type: (text) => ({ "client.writeType": text }),
  read_type: (text) => ({ "client.readType": text }),
  cluster: (text) => ({ clusterName: text }),
  certs: (text) => ({ "security.certsDir": text }),
  token_file: (text) => ({ "security.tokenFile": text }),
};

/**
 * Options that are accepted but have no effect. They either name behaviour that cannot be changed,
 * or appear in /etc/fstab only for mount(8) or systemd.
 */
const ignored = new Set([
  ...["defaults", "nosuid", "nodev", "auto", "noauto", "nofail", "_netdev", "remount"],
  ...["user", "users", "nouser", "owner", "group", "silent", "loud", "nomand", "noiversion"],
  ...["nostrictatime", "norelatime", "lazytime", "nolazytime"],
  ...["acl", "user_xattr", "default_permissions"],
]);
/** For a remount, mount(8) copies the last three from the mount table. */
const ignoredPrefix = /^(x-|X-|comment=|user=|user_id=|group_id=|max_read=)/;

/** Standard options that cannot take effect, and why. */
const refused: Readonly<Record<string, string>> = {
  suid: "root on any other mount could plant a setuid program for this machine",
  dev: "root on any other mount could plant a device node for this machine",
  strictatime: "the mount does not see reads from the kernel's cache; use relatime",
};

/** The flags that the kernel enforces or shows, other than its defaults. */
const kernelFlags = ["ro", "noexec", "sync", "dirsync", "nosymfollow", "noatime", "nodiratime"];

/** Returns the flags for mount(2). `valueOf` returns the setting with a dotted key. */
export function kernelFlagsOf(valueOf: (key: string) => unknown): string[] {
  const isSet = ([key, value]: [string, unknown]) => valueOf(key) === value;
  return kernelFlags.filter((name) => Object.entries(flags[name]!).every(isSet));
}

/** Returns the configuration value with a dotted key of one or two parts. */
export function settingOf(config: Config, key: string): unknown {
  return key.split(".").reduce<unknown>((at, name) => (at as Settings)[name], config);
}

/** The settings of `mount -o remount`. */
export interface Remount {
  readonly changed: Settings;
  /** Those that are fixed at mount time. They may be repeated, as mount(8) does from /etc/fstab. */
  readonly fixed: Settings;
}

export function isRemount(options: string): boolean {
  return optionsIn(options).includes("remount");
}

export function remountOf(settings: Settings): Remount {
  const keys = new Set(kernelFlags.flatMap((name) => Object.keys(flags[name]!)));
  const mayChange = (key: string) =>
    keys.has(key) || key.startsWith("client.") || key === "memoryLimitBytes";
  const entries = Object.entries(settings);
  return {
    changed: Object.fromEntries(entries.filter(([key]) => mayChange(key))),
    fixed: Object.fromEntries(entries.filter(([key]) => !mayChange(key))),
  };
}

/**
 * Parses comma-separated mount options. Later options win, and values with commas need double
 * quotes. With `isSloppy`, unknown options are ignored.
 * @throws WeirError `InvalidArgument` for an unknown option
 */
export function settingsOfOptions(text: string, isSloppy = false): Settings {
  const settings: Record<string, unknown> = {};
  for (const option of optionsIn(text)) {
    const [, name, value] = /^([^=]*)(?:=([^]*))?$/.exec(option.replaceAll('"', ""))!;
    if (name === "token") {
      const reason = "all users would see it; use token_file=FILE";
      throw new WeirError("InvalidArgument", `Cannot mount with token=…: ${reason}`);
    }
    const known = value === undefined ? ownOf(flags, name!) : ownOf(values, name!)?.(value);
    if (known !== undefined) Object.assign(settings, known);
    else if (!isSloppy && !ignored.has(option) && !ignoredPrefix.test(option)) {
      const supported = [...Object.keys(flags), ...Object.keys(values).map((each) => `${each}=…`)];
      const reason = ownOf(refused, option) ?? `expected one of ${supported.join(", ")}`;
      throw new WeirError("InvalidArgument", `Cannot mount with the option "${option}": ${reason}`);
    }
  }
  return settings;
}

function optionsIn(text: string): string[] {
  return text.match(/(?:"[^"]*"|[^,"])+/g) ?? [];
}

function ownOf<T>(table: Readonly<Record<string, T>>, name: string): T | undefined {
  return Object.hasOwn(table, name) ? table[name] : undefined;
}

/** Parses a number. Other text is returned as is, for validation to reject later. */
function numberIn(text: string): number | string {
  return /^\d+$/.test(text) ? Number(text) : text;
}

/**
 * Converts a master list (`HOST[:PORT],…`) to settings.
 * @throws WeirError `InvalidArgument`
 */
export function settingsOfMasters(text: string): Settings {
  const masters = text.split(",").map((address, index) => {
    const [, host, port] = /^([\w.-]+|\[[0-9a-f:.]+\])(?::(\d{1,5}))?$/i.exec(address) ?? [];
    if (host === undefined) {
      throw new WeirError(
        "InvalidArgument",
        `Cannot mount from "${text}": expected a configuration file or masters, as in host-1:19998,host-2`,
      );
    }
    const rpcPort = port === undefined ? {} : { rpcPort: Number(port) };
    return { name: `master-${index + 1}`, host, ...rpcPort };
  });
  return {
    masters: masters.map((master) => ({ ...master, host: master.host.replace(/^\[|\]$/g, "") })),
  };
}
