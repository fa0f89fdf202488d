/** Translates mount(8) options (`-o ro,uid=1000`) to configuration values, unvalidated. Pure. */
import { WeirError } from "../errors.ts";

/** Configuration values by dotted key, such as `fuse.readOnly`. */
type Settings = Readonly<Record<string, unknown>>;

const flags: Readonly<Record<string, Settings>> = {
  ro: { "fuse.readOnly": true },
  rw: { "fuse.readOnly": false },
  allow_other: { "fuse.allowOther": true },
  root_squash: { "fuse.rootSquash": true },
  all_squash: { "fuse.allSquash": true },
  defer_commits: { "fuse.deferCommits": true },
  noleases: { "fuse.leases": false },
  noexec: { "fuse.noExec": true },
  exec: { "fuse.noExec": false },
  insecure: { "security.insecure": true },
};

const values: Readonly<Record<string, (text: string) => Settings>> = {
  subdir: (text) => ({ "fuse.subdirectory": text }),
  uid: (text) => ({ "fuse.uid": numberIn(text) }),
  gid: (text) => ({ "fuse.gid": numberIn(text) }),
  cache: (text) => ({ "fuse.kernelCacheMs": text }),
  outage_timeout: (text) => ({ "client.outageTimeoutMs": text }),
  cache_entries: (text) => ({ "client.cacheEntries": numberIn(text) }),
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
  ...["defaults", "nosuid", "nodev", "async", "auto", "noauto", "nofail", "_netdev"],
  ...["user", "users", "nouser", "owner", "group", "noatime", "relatime"],
]);
const ignoredPrefix = /^(x-|comment=|user=)/;

/**
 * Parses comma-separated mount options. Later options win, and values with commas need double
 * quotes. With `isSloppy`, unknown options are ignored.
 * @throws WeirError `InvalidArgument` for an unknown option
 */
export function settingsOfOptions(text: string, isSloppy = false): Settings {
  const settings: Record<string, unknown> = {};
  for (const option of text.match(/(?:"[^"]*"|[^,"])+/g) ?? []) {
    const [, name, value] = /^([^=]*)(?:=([^]*))?$/.exec(option.replaceAll('"', ""))!;
    if (name === "token") {
      const reason = "all users would see it; use token_file=FILE";
      throw new WeirError("InvalidArgument", `Cannot mount with token=…: ${reason}`);
    }
    const known = value === undefined ? ownOf(flags, name!) : ownOf(values, name!)?.(value);
    if (known !== undefined) Object.assign(settings, known);
    else if (!isSloppy && !ignored.has(option) && !ignoredPrefix.test(option)) {
      const supported = [...Object.keys(flags), ...Object.keys(values).map((each) => `${each}=…`)];
      throw new WeirError(
        "InvalidArgument",
        `Cannot mount with the option "${option}": expected one of ${supported.join(", ")}`,
      );
    }
  }
  return settings;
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
