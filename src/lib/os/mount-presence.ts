/**
 * How the process of a mount is asked about it, without touching the mount, which might wait for ever. It listens on an abstract
 * socket (unix(7)) that has the mount's device and the process in its name: so the name alone tells who serves a mount, and
 * it is gone with the process, however that ends.
 */
import { readdir, readFile, readlink, stat } from "node:fs/promises";
import { connect, createServer } from "node:net";
import { hasCode, toWeirError, WeirError } from "../errors.ts";
import type { Mounted } from "./mount-table.ts";

/** What the process of a mount says of it. */
export interface MountPresence {
  readonly cluster: string;
  readonly transport: string;
  /** When it was mounted, as ISO 8601 has it. */
  readonly since: string;
}

/** All that an abstract name has room for: versions of Node differ in what they make of a shorter one. */
const nameBytes = 107;
const maxPresenceBytes = 4096;

function socketName(device: string, pid: number): string {
  return `\0${`weir-mount-${device}-${String(pid)}.`.padEnd(nameBytes, ".")}`;
}

/** Answers whoever asks about the mount on `device`, until the process ends. @throws WeirError `Unavailable` */
export function announceMount(device: string, presence: MountPresence): Promise<void> {
  const server = createServer((socket) => {
    // Whoever asked may be gone.
    socket.on("error", () => undefined);
    socket.end(JSON.stringify(presence));
  });
  server.unref();
  return new Promise((resolve, reject) => {
    server.on("error", (cause) => {
      const text = `Cannot tell others of the mount: ${cause.message}`;
      reject(new WeirError("Unavailable", text, { cause }));
    });
    server.listen(socketName(device, process.pid), resolve);
  });
}

/** Device → the process that serves its mount, for those of `mounts` whose process lives and is seen here. */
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
 * Anybody may listen by any name: whether a process is root's or that of the user who mounted, and has the socket itself, or this user
 * may not know.
 */
async function mayServe(pid: number, socket: string, user: number | undefined): Promise<boolean> {
  const directory = `/proc/${String(pid)}/fd`;
  try {
    const { uid } = await stat(`/proc/${String(pid)}`);
    if (uid !== 0 && uid !== user) return false;
    const open = await readdir(directory);
    const links = open.map((name) => readlink(`${directory}/${name}`).catch(() => ""));
    return (await Promise.all(links)).includes(`socket:[${socket}]`);
  } catch (error) {
    return hasCode(toWeirError(error, ""), "PermissionDenied");
  }
}

/** What the process says of its mount; undefined when it says nothing within `attemptTimeoutMs`. */
export function askAboutMount(
  device: string,
  pid: number,
  attemptTimeoutMs: number,
): Promise<MountPresence | undefined> {
  return new Promise((resolve) => {
    let text = "";
    const socket = connect(socketName(device, pid));
    const timer = setTimeout(() => socket.destroy(), attemptTimeoutMs);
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

/** What is no word, and what is not asked for, is left out: it goes to people, and into commands that they run. */
function presenceIn(text: string): MountPresence | undefined {
  try {
    const said = JSON.parse(text) as Partial<Record<string, unknown>>;
    const word = (key: keyof MountPresence) => String(said[key]).replace(/[^\w.:-]/g, "?");
    return { cluster: word("cluster"), transport: word("transport"), since: word("since") };
  } catch {
    return undefined;
  }
}
