/**
 * The socket by which `weir fuse restart` reaches a mount's supervisor. Connecting requests the
 * restart, and the outcome comes back as JSON. Only root can enter the socket's directory.
 */
import { once } from "node:events";
import { chmodSync, mkdirSync, rmSync } from "node:fs";
import { connect, createServer, type Server } from "node:net";
import { text } from "node:stream/consumers";

const directory = "/run/weir/control";

/** The pid of the new process that serves the mount, or the reason why the restart failed. */
export type RestartOutcome = { readonly pid: number } | { readonly error: string };

/**
 * Listens for restart requests for the mount with device number `device` (`major:minor`).
 * @throws Error if the socket cannot be created
 */
export async function listenForRestarts(
  device: string,
  restart: () => Promise<RestartOutcome>,
): Promise<Server> {
  mkdirSync(directory, { recursive: true, mode: 0o700 });
  chmodSync(directory, 0o700);
  // Remove any existing socket. It was left by an earlier mount whose device number the kernel has
  // reused.
  rmSync(`${directory}/${device}`, { force: true });
  const server = createServer((socket) => {
    socket.on("error", () => undefined);
    void restart().then((outcome) => socket.end(JSON.stringify(outcome)));
  });
  await once(server.listen(`${directory}/${device}`), "listening");
  return server;
}

/** Restarts the serving process of the mount on `device` and waits for the outcome. */
export async function requestRestart(device: string): Promise<RestartOutcome> {
  try {
    return JSON.parse(await text(connect(`${directory}/${device}`))) as RestartOutcome;
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === "EACCES") return { error: "run it as root" };
    return {
      error:
        "the mount's supervisor process does not answer; for a mount in a container, run weir fuse restart in that container",
    };
  }
}
