/**
 * Discovers mount processes without accessing the mounts, which could hang. Each process listens on
 * an abstract socket (unix(7)) named after its device and pid. The socket disappears with it.
 */
import { readdir, readFile, readlink, stat } from "node:fs/promises";
import { connect, createServer } from "node:net";
import { hasCode, toWeirError, WeirError } from "../errors.ts";
import type { Mounted } from "./mount-table.ts";

/** Information that a serving process reports about its mount. */
export interface MountPresence {
  readonly cluster: string;
  readonly clusterId: string;
  /** The mounted directory. */
  readonly rootInode: number;
  readonly transport: string;
  /** Whether it uses libfuse because the kernel transport is unavailable. */
  readonly isFallback: boolean;
  /** Mount time in ISO 8601 format. */
  readonly since: string;
}

/**
 * Socket names are padded to this maximum length. Running mounts of other releases have such names
 * too.
 */
const nameBytes = 107;
const maxPresenceBytes = 4096;

function socketName(device: string, pid: number): string {
  return `\0${`weir-mount-${device}-${pid}.`.padEnd(nameBytes, ".")}`;
}

/**
 * Starts a socket server that describes this mount to other processes, until this one exits.
 * @throws WeirError `Unavailable`
 */
export function announceMount(device: string, presence: MountPresence): Promise<void> {
  const server = createServer((socket) => {
    // Ignore socket errors, which only mean that the client disconnected early.
    socket.on("error", () => undefined);
    socket.end(JSON.stringify(presence));
  });
  server.unref();
  return new Promise((resolve, reject) => {
    server.on("error", (cause) => {
      const text = `Cannot register the mount for weir fuse ls: ${cause.message}`;
      reject(new WeirError("Unavailable", text, { cause }));
    });
    server.listen(socketName(device, process.pid), resolve);
  });
}

/**
 * Returns the pid of each mount's FUSE process, keyed by device number. Omits mounts whose process
 * is dead or not visible.
 */
export async function servedMounts(
  mounts: readonly Pick<Mounted, "device" | "user">[],
): Promise<ReadonlyMap<string, number>> {
  const names = await readFile("/proc/net/unix", "latin1");
  const found = new Map<string, number>();
  for (const match of names.matchAll(/ (\d+) @weir-mount-(\d+:\d+)-(\d+)\./g)) {
    const [, socket, device, pid] = match;
    const mount = mounts.find((each) => each.device === device);
    if (mount !== undefined && (await mayServe(Number(pid), socket!, mount.user))) {
      found.set(device!, Number(pid));
    }
  }
  return found;
}

/**
 * Guards against spoofed socket names. The process must belong to root or the mounting user, and
 * must hold the socket, unless we lack permission to check that.
 */
async function mayServe(pid: number, socket: string, user: number | undefined): Promise<boolean> {
  const directory = `/proc/${pid}/fd`;
  try {
    const { uid } = await stat(`/proc/${pid}`);
    if (uid !== 0 && uid !== user) return false;
    const open = await readdir(directory);
    const links = open.map((name) => readlink(`${directory}/${name}`).catch(() => ""));
    return (await Promise.all(links)).includes(`socket:[${socket}]`);
  } catch (error) {
    return hasCode(toWeirError(error, ""), "PermissionDenied");
  }
}

/** Asks a FUSE process to describe its mount. Returns undefined if it does not respond in time. */
export function askAboutMount(
  device: string,
  pid: number,
  timeoutMs: number,
): Promise<MountPresence | undefined> {
  return new Promise((resolve) => {
    let text = "";
    const socket = connect(socketName(device, pid));
    const timer = setTimeout(() => socket.destroy(), timeoutMs);
    socket.on("data", (chunk) => {
      text += chunk.toString();
      if (text.length > maxPresenceBytes) socket.destroy();
    });
    socket.on("error", () => undefined);
    socket.on("close", () => {
      clearTimeout(timer);
      resolve(presenceIn(text));
    });
  });
}

/** Parses and sanitizes a response, which users see and may paste into commands. */
function presenceIn(text: string): MountPresence | undefined {
  try {
    const fields = JSON.parse(text) as Partial<Record<string, unknown>>;
    const word = (key: keyof MountPresence) => String(fields[key]).replace(/[^\w.:-]/g, "?");
    return {
      cluster: word("cluster"),
      clusterId: word("clusterId"),
      rootInode: Number(fields["rootInode"]),
      transport: word("transport"),
      isFallback: fields["isFallback"] === true,
      since: word("since"),
    };
  } catch {
    return undefined;
  }
}
