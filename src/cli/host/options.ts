/** The options that `weir cluster create` and `weir join` share, and the checks of a new host. */
import { randomBytes } from "node:crypto";
import { createSocket } from "node:dgram";
import { once } from "node:events";
import { existsSync } from "node:fs";
import { createServer } from "node:net";
import { hostname, networkInterfaces } from "node:os";
import { join, resolve } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { type Command, InvalidArgumentError, Option } from "commander";
import { stringify } from "yaml";
import { settingsOfOptions } from "../../lib/config/mount-options.ts";
import { parseSetting } from "../../lib/config/config.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { natsCommand } from "../../lib/os/nats-program.ts";
import { replaceFile } from "../../lib/os/private-files.ts";
import { hostNamePattern, type HostRole, hostRoles } from "../../security/joining/join-token.ts";
import { certsLayout } from "../../security/tls/credentials.ts";
import { collectPairs } from "../commands/mounts/ufs-options.ts";
import { integerUpTo } from "../format/units.ts";
import { safeList } from "../start/leftovers.ts";
import { freePorts } from "../start/ports.ts";
import { freeMemoryBytes } from "../start/preflight.ts";
import { type HostLayout, type HostRecord, writeRecord } from "./layout.ts";
import { merged, readLocalSettings, requireUnmanaged, type Values } from "./settings.ts";
import { requireSystemd } from "./systemd.ts";

export interface HostOptions {
  readonly roles?: readonly HostRole[];
  readonly name?: string;
  readonly host?: string;
  readonly dir?: string;
  readonly ports?: "default" | "auto";
  readonly rpcPort?: number;
  readonly raftPort?: number;
  readonly mount?: string;
  readonly mountOptions?: string;
  readonly san?: readonly string[];
  readonly set?: Readonly<Record<string, string>>;
  readonly systemd?: true;
  readonly foreground?: true;
  readonly json?: true;
}

const gibibyte = 1024 ** 3;
/** A memory tier that holds fewer than two default blocks is omitted. */
const minMemoryBytes = 128 * 1024 ** 2;

export const dirOption = [
  "--dir <dir>",
  "Directory of this host's files (default: /etc/weir for root, else in ~/.local/state/weir)",
] as const;
export const foregroundOption = ["--foreground", "Stay in the foreground until SIGTERM"] as const;

export function parseRoles(text: string): HostRole[] {
  const names = text.split(",");
  if (!names.every((name) => hostRoles.some((role) => role === name))) {
    throw new InvalidArgumentError(`expected some of ${hostRoles.join(",")}`);
  }
  return hostRoles.filter((role) => names.includes(role));
}

export function withHostOptions(command: Command): Command {
  const parsePort = integerUpTo(65_535, "port");
  return command
    .option("--name <name>", "Name of this host in the cluster (default: its short host name)")
    .option("--host <address>", "Address at which other hosts reach this one (default: detected)")
    .option(...dirOption)
    .addOption(new Option("--ports <choice>", "auto takes free ports").choices(["default", "auto"]))
    .option("--rpc-port <port>", "Port of a master for clients (default: 19998)", parsePort)
    .option("--raft-port <port>", "Port of a master for other masters (default: 19200)", parsePort)
    .option("--mount <dir>", "Mount point (default: /mnt/weir, or mnt in the host's directory)")
    .option("--mount-options <options>", "As for weir fuse mount (default for root: allow_other)")
    .option("--san <name...>", "Further host names and addresses for a gateway's certificate")
    .option("--set <key=value>", "A setting of this host only; repeatable", collectPairs)
    .addOption(
      new Option("--systemd", "Install, enable and start systemd units").conflicts("foreground"),
    )
    .option(...foregroundOption)
    .option("--json", "Print JSON instead of text");
}

/**
 * Returns the record for these options. Whatever they omit stays as in `before`, and roles are only
 * added. @throws WeirError if this host cannot run as described
 */
export async function planHost(
  { layout, cwd }: { readonly layout: HostLayout; readonly cwd: string },
  options: HostOptions,
  before: HostRecord | undefined,
): Promise<HostRecord> {
  const wanted = [...(before?.roles ?? []), ...(options.roles ?? [])];
  // A master's host holds the signing key, so an admin's certificate gives it nothing more.
  if (wanted.includes("master")) wanted.push("admin");
  const roles = hostRoles.filter((role) => wanted.includes(role));
  const shortName = hostname().toLowerCase().split(".")[0]!.replaceAll("_", "-").slice(0, 32);
  const name = options.name ?? before?.name ?? shortName;
  const refuse = (reason: string) => new WeirError("InvalidArgument", `Cannot use ${reason}`);
  if (!hostNamePattern.test(name)) {
    throw refuse(`the name "${name}": expected up to 32 lower-case letters, digits or "-"`);
  }
  if (before?.clusterId !== undefined && name !== before.name) {
    throw refuse(`the name "${name}": "${layout.home}" has joined as "${before.name}"`);
  }
  if (options.systemd && before?.hasStarted && !before.usesSystemd) {
    throw refuse("--systemd: this host has started without it, so root owns its data");
  }
  const needs = { mount: options.mount ?? options.mountOptions, gateway: options.san };
  for (const role of ["mount", "gateway"] as const) {
    if (needs[role] === undefined || roles.includes(role)) continue;
    throw refuse(`options for a ${role} without that role. Hint: add ${role} to --roles`);
  }
  const usesSystemd = options.systemd ?? before?.usesSystemd ?? false;
  if (usesSystemd) requireSystemd(layout);
  if (roles.includes("worker")) natsCommand();
  const isRoot = process.geteuid?.() === 0;
  const mountOptions =
    options.mountOptions ?? before?.mountOptions ?? (isRoot ? "allow_other" : undefined);
  settingsOfOptions(mountOptions ?? "");
  const isAuto = options.ports === "auto" && before?.freePorts === undefined;
  const [rpc, raft, port, s3Port] = isAuto ? await freePorts(4) : [];
  const asMaster = before?.roles.includes("master") ? before : undefined;
  const memoryBytes = Math.min(gibibyte, Math.floor(freeMemoryBytes() / 2));
  return {
    clusterName: "",
    memoryBytes: memoryBytes < minMemoryBytes ? 0 : memoryBytes,
    // A new host in a directory that was deleted must not find the old one's blocks.
    memoryDir: layout.isSystem
      ? layout.memory
      : join(layout.memory, randomBytes(4).toString("hex")),
    pins: [],
    ...before,
    name,
    address: options.host ?? before?.address ?? "",
    aliases: options.san ?? before?.aliases ?? [],
    roles,
    rpcPort: options.rpcPort ?? asMaster?.rpcPort ?? rpc ?? before?.rpcPort ?? 19998,
    raftPort: options.raftPort ?? asMaster?.raftPort ?? raft ?? before?.raftPort ?? 19200,
    freePorts: isAuto ? { port: port!, s3Port: s3Port! } : before?.freePorts,
    mountPoint: resolve(cwd, options.mount ?? before?.mountPoint ?? layout.mountPoint),
    mountOptions,
    usesSystemd,
  };
}

/** Returns the host's own settings, with those of `--set`. @throws WeirError `ConfigInvalid` */
export function localSettingsOf(layout: HostLayout, { set = {} }: HostOptions): Values {
  const given = Object.entries(set).map(([key, text]) => {
    const value = parseSetting({ path: `--set ${key}`, text }, key.split("."));
    return key.split(".").reduceRight((below, part) => ({ [part]: below }), value) as Values;
  });
  return merged(readLocalSettings(layout), requireUnmanaged(merged(...given), "--set"));
}

/** Refuses to take over the files of a cluster that was set up in another way. */
export function requireUnused(layout: HostLayout): void {
  const { ca, secret } = certsLayout(layout.certs);
  const found = [layout.config, ca, secret].find((each) => existsSync(each));
  if (found === undefined) return;
  throw new WeirError(
    "AlreadyExists",
    `Cannot set up "${layout.home}": "${found}" exists, but this host has not joined a cluster there. ` +
      "Hint: choose another directory with --dir, or move the old files away",
  );
}

/** Refuses to give another cluster's metadata to a new master. */
export function requireNoMasterData(dataDir: string): void {
  if (!safeList(dataDir).includes("journal")) return;
  throw new WeirError(
    "AlreadyExists",
    `Cannot start a new master: "${dataDir}" holds the data of an earlier one. ` +
      "Hint: to keep that cluster, put back your copy of the host's configuration directory and run weir host start. Otherwise move the data away",
  );
}

/** @throws WeirError `InvalidArgument` unless a server can listen at `address` */
export async function requireOwnAddress(address: string): Promise<void> {
  const operation = `Cannot use "${address}" as this host's address`;
  const hint = "Hint: pass one of its own addresses as --host";
  if (address === "0.0.0.0" || address === "::") {
    throw new WeirError("InvalidArgument", `${operation}: other hosts cannot reach it. ${hint}`);
  }
  const server = createServer();
  await once(server.listen(0, address), "listening").catch((cause: unknown) => {
    const { message } = toWeirError(cause, operation);
    throw new WeirError("InvalidArgument", `${message}. ${hint}`, { cause });
  });
  server.close();
}

/** Returns the address of the default route, or else of the first network interface. */
export async function defaultAddress(): Promise<string> {
  const socket = createSocket("udp4");
  try {
    // Connecting a UDP socket only selects a route. The address is reserved for documentation.
    socket.connect(9, "203.0.113.1");
    await once(socket, "connect");
    return socket.address().address;
  } catch {
    const all = Object.values(networkInterfaces()).flatMap((each) => each ?? []);
    return all.find((each) => !each.internal && each.family === "IPv4")?.address ?? "127.0.0.1";
  } finally {
    socket.close();
  }
}

/** Returns the names under which clients address a gateway, besides the host's address. */
export function gatewayNames(aliases: readonly string[], settings: Values): string[] {
  const gateway = (settings["gateway"] ?? {}) as Partial<Record<string, string>>;
  const urls = [gateway["publicUrl"], gateway["s3PublicUrl"]].flatMap((each) => each ?? []);
  const hosts = urls.map((each) => new URL(each).hostname.replace(/^\[|\]$/g, ""));
  return [...new Set([hostname(), ...aliases, ...hosts])];
}

export function saveHost(layout: HostLayout, record: HostRecord, local: Values): void {
  writeRecord(layout, record);
  // An unchanged file keeps its comments.
  if (isDeepStrictEqual(local, readLocalSettings(layout))) return;
  replaceFile(layout.localSettings, stringify(local));
}
