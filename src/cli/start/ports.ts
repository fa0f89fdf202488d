/** Chooses a local cluster's ports: the defaults, or free ones to run several clusters. */
import { createSocket } from "node:dgram";
import { readdirSync, readFileSync, readlinkSync } from "node:fs";
import { createServer } from "node:net";
import type { Config } from "../../lib/config/config.ts";
import { WeirError } from "../../lib/errors.ts";

export interface ClusterPorts {
  /** Absent if the cluster has no gateway. */
  readonly gateway?: { readonly port: number; readonly s3Port: number } | undefined;
  readonly masters: readonly { readonly rpc: number; readonly raft: number }[];
}

export const defaultClusterPorts: ClusterPorts = {
  masters: [
    { rpc: 19998, raft: 19200 },
    { rpc: 19996, raft: 19201 },
    { rpc: 19994, raft: 19202 },
  ],
};

/** Whether a server can listen on 127.0.0.1:port now. */
export function isFree(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const server = createServer();
    server.once("error", () => resolve(false));
    server.listen({ host: "127.0.0.1", port, exclusive: true }, () => {
      server.close(() => resolve(true));
    });
  });
}

/**
 * Reserves a port number for the life of this process, by binding the UDP port of that number. This
 * keeps other callers of `freePorts` away while the TCP server is starting or restarting.
 */
function reserve(port: number): Promise<boolean> {
  return new Promise((resolve) => {
    const socket = createSocket("udp4").unref();
    socket.once("error", () => socket.close(() => resolve(false)));
    socket.bind(port, "127.0.0.1", () => resolve(true));
  });
}

/** Reserves `count` free ports below the range from which the kernel assigns ports itself. */
export async function freePorts(count: number): Promise<number[]> {
  const found = new Set<number>();
  for (let drawn = 0; drawn < 1000 && found.size < count; drawn++) {
    const port = 20_200 + Math.floor(Math.random() * 12_000);
    if ((await reserve(port)) && (await isFree(port))) found.add(port);
  }
  if (found.size < count) {
    throw new WeirError(
      "Unavailable",
      "Cannot start: no free ports from 20200 to 32199 were found",
    );
  }
  return [...found];
}

/**
 * Assigns a separate metrics port to each master, worker and mount. Returns a map from process name
 * to the environment variable that sets its port. Ports count up from the configured ones; with
 * `auto`, free ports replace those that `chosen` lacks.
 */
export async function metricsEnvironments(
  { metrics }: Config,
  names: Readonly<Record<"master" | "worker" | "mount", readonly string[]>>,
  choice: "default" | "auto",
  chosen: Partial<Config["metrics"]> = {},
): Promise<Map<string, Record<string, string>>> {
  const environments = new Map<string, Record<string, string>>();
  for (const role of ["master", "worker", "mount"] as const) {
    const first = metrics[`${role}Port`];
    const ports =
      (choice === "auto" && chosen[`${role}Port`] === undefined) || first === 0
        ? await freePorts(names[role].length)
        : names[role].map((_, index) => first + index);
    for (const [index, name] of names[role].entries()) {
      environments.set(name, { [`WEIR_METRICS_${role.toUpperCase()}_PORT`]: String(ports[index]) });
    }
  }
  return environments;
}

export async function autoPorts(masters: number): Promise<ClusterPorts> {
  const ports = await freePorts(2 * masters);
  return {
    masters: Array.from({ length: masters }, (_, index) => ({
      rpc: ports[2 * index]!,
      raft: ports[2 * index + 1]!,
    })),
  };
}

/**
 * Chooses the gateway's ports. A configured 0 (any free port) is resolved here, once, so that
 * dashboard URLs stay valid when the gateway restarts.
 */
export async function gatewayPorts(
  choice: "default" | "auto",
  { port, s3Port }: { port?: number | undefined; s3Port?: number | undefined } = {},
): Promise<ClusterPorts["gateway"]> {
  const choose = async (configured: number | undefined, fallback: number) =>
    (configured ?? (choice === "auto" ? 0 : fallback)) || (await freePorts(1))[0]!;
  return { port: await choose(port, 19999), s3Port: await choose(s3Port, 19990) };
}

/**
 * Checks that all ports are free.
 * @throws WeirError `Unavailable` naming the first port in use and, if known, its process
 */
export async function requireFree(ports: ClusterPorts): Promise<void> {
  const named: [string, number][] = ports.masters.flatMap((master, index): [string, number][] => [
    [`master-${index + 1}`, master.rpc],
    [`master-${index + 1} (raft)`, master.raft],
  ]);
  if (ports.gateway !== undefined) {
    named.push(["the gateway", ports.gateway.port], ["the S3 API", ports.gateway.s3Port]);
  }
  const free = await Promise.all(named.map(([, port]) => isFree(port)));
  const position = free.indexOf(false);
  if (position === -1) return;
  const [service, port] = named[position]!;
  const owner = listenerOf(port);
  throw new WeirError(
    "Unavailable",
    `Cannot start ${service}: port ${port} is taken${owner === undefined ? "" : ` by ${owner}`}. ` +
      "Hint: stop that program, or let Weir choose the ports that weir.yaml does not set: npm start -- --ports auto",
  );
}

/** Returns the program listening on a port as `name (process N)`, if /proc reveals it. */
function listenerOf(port: number): string | undefined {
  const hexPort = `:${port.toString(16).toUpperCase().padStart(4, "0")}`;
  const inodes = new Set<string>();
  for (const table of ["/proc/net/tcp", "/proc/net/tcp6"]) {
    try {
      for (const line of readFileSync(table, "latin1").split("\n").slice(1)) {
        const fields = line.trim().split(/\s+/);
        const listening = fields[3] === "0A";
        if (listening && fields[1]?.endsWith(hexPort)) inodes.add(`socket:[${fields[9] ?? ""}]`);
      }
    } catch {
      // Skip a socket table that cannot be read, such as tcp6 on a machine without IPv6.
    }
  }
  if (inodes.size === 0) return undefined;
  for (const pid of readdirSync("/proc").filter((name) => /^\d+$/.test(name))) {
    try {
      for (const descriptor of readdirSync(`/proc/${pid}/fd`)) {
        if (inodes.has(readlinkSync(`/proc/${pid}/fd/${descriptor}`))) {
          return `${readFileSync(`/proc/${pid}/comm`, "utf8").trim()} (process ${pid})`;
        }
      }
    } catch {
      // The process has exited or belongs to another user.
    }
  }
  return undefined;
}
