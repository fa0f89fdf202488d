/**
 * Options of a mount as mount(8) has them (`-o ro,uid=1000`), as values of the configuration, which knows what is right for each.
 * Pure.
 */
import { WeirError } from "../errors.ts";

/** Key of the configuration → value. */
type Settings = Readonly<Record<string, unknown>>;

const flags: Readonly<Record<string, Settings>> = {
  ro: { "fuse.readOnly": true },
  rw: { "fuse.readOnly": false },
  allow_other: { "fuse.allowOther": true },
  root_squash: { "fuse.rootSquash": true },
  noexec: { "fuse.noExec": true },
  exec: { "fuse.noExec": false },
};

const values: Readonly<Record<string, (text: string) => Settings>> = {
  subdir: (text) => ({ "fuse.subdirectory": text }),
  uid: (text) => ({ "fuse.uid": numberIn(text) }),
  gid: (text) => ({ "fuse.gid": numberIn(text) }),
  cache: (text) => ({ "fuse.kernelCacheMs": numberIn(text, 1000) }),
  cache_entries: (text) => ({ "client.cacheEntries": numberIn(text) }),
  read_ahead: (text) => ({ "client.readAheadBytes": numberIn(text, 1024 ** 2) }),
  transport: (text) => ({ "fuse.transport": text }),
  passthrough: (text) => ({ "fuse.passthrough": text }),
  locks: (text) => ({ "fuse.locks": text }),
  write_type: (text) => ({ "client.writeType": text }),
  read_type: (text) => ({ "client.readType": text }),
  nats: (text) => ({ "nats.urls": [withoutPassword(text)] }),
};

/** What is so anyway, and what of /etc/fstab is for mount(8) and systemd alone. */
const passedOver = new Set([
  ...["defaults", "nosuid", "nodev", "async", "auto", "noauto", "nofail", "_netdev"],
  ...["user", "users", "nouser", "owner", "group", "noatime", "relatime"],
]);
const passedOverValue = /^(x-|comment=|user=)/;

/**
 * The settings that options stand for; of two that contradict each other the later one counts. A value with commas stands in double
 * quotes. `isSloppy`: what is not known is passed over.
 * @throws WeirError `InvalidArgument` naming the option, and those that there are
 */
export function settingsOfOptions(text: string, isSloppy = false): Settings {
  const settings: Record<string, unknown> = {};
  for (const option of text.match(/(?:"[^"]*"|[^,"])+/g) ?? []) {
    const [, name, value] = /^([^=]*)(?:=([^]*))?$/.exec(option.replaceAll('"', ""))!;
    const known = value === undefined ? ownOf(flags, name!) : ownOf(values, name!)?.(value);
    if (known !== undefined) Object.assign(settings, known);
    else if (!isSloppy && !passedOver.has(option) && !passedOverValue.test(option)) {
      const those = [...Object.keys(flags), ...Object.keys(values).map((each) => `${each}=…`)];
      throw new WeirError(
        "InvalidArgument",
        `Cannot mount with the option "${option}": there is none, but ${those.join(", ")}`,
      );
    }
  }
  return settings;
}

function ownOf<T>(of: Readonly<Record<string, T>>, name: string): T | undefined {
  return Object.hasOwn(of, name) ? of[name] : undefined;
}

/** Options are seen by all users of the machine. */
function withoutPassword(url: string): string {
  if (!url.includes("@")) return url;
  const text =
    "Cannot mount with a password in nats=…: all users would see it; put nats.urls in the configuration file";
  throw new WeirError("InvalidArgument", text);
}

/** Text that is no number stays as it is, for the configuration to refuse it. */
function numberIn(text: string, scale = 1): number | string {
  return /^\d+(\.\d+)?$/.test(text) ? Math.round(Number(text) * scale) : text;
}

/**
 * The settings that reach a cluster by the addresses of its masters alone, `HOST[:PORT],…`, with a nats-server beside each.
 * @throws WeirError `InvalidArgument`
 */
export function settingsOfMasters(text: string): Settings {
  const masters = text.split(",").map((address, place) => {
    const [, host, port] = /^([\w.-]+|\[[0-9a-f:.]+\])(?::(\d{1,5}))?$/i.exec(address) ?? [];
    if (host === undefined) {
      throw new WeirError(
        "InvalidArgument",
        `Cannot mount from "${text}": wanted a configuration file or masters, as in host-1:19998,host-2`,
      );
    }
    const rpcPort = port === undefined ? {} : { rpcPort: Number(port) };
    return { name: `master-${String(place + 1)}`, host, ...rpcPort };
  });
  return {
    masters: masters.map((master) => ({ ...master, host: master.host.replace(/^\[|\]$/g, "") })),
    "nats.urls": masters.map(({ host }) => `nats://${host}:4222`),
  };
}
