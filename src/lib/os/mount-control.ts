/**
 * The socket by which `weir fuse restart` reaches a mount's supervisor. The client sends
 * any `Remount` and ends its side, and the outcome comes back. Both are JSON. Only the mount's owner and
 * root can enter the socket's directory.
 */
import { once } from "node:events";
import { rmSync } from "node:fs";
import { connect, createServer, type Server } from "node:net";
import { text } from "node:stream/consumers";
import { timeoutSignal } from "../clock.ts";
import type { Remount } from "../config/mount-options.ts";
import { durationText } from "../units.ts";
import type { Mounted } from "./mount-table.ts";
import { makePrivateDirectory } from "./private-files.ts";

/**
 * Returns the directory of a user's sockets. It ignores the environment, which differs between a
 * batch job and a login. A home directory would not do either, because several machines share it.
 */
function directoryOf(uid = 0): string {
  return uid === 0 ? "/run/weir/control" : `/tmp/weir-control-${uid}`;
}

/** The pid of the new process that serves the mount, or the reason why the restart failed. */
export type RestartOutcome = { readonly pid: number } | { readonly error: string };

/**
 * Listens for restart requests for the mount with device number `device` (`major:minor`).
 * @throws Error if the socket cannot be created
 */
export async function listenForRestarts(
  device: string,
  restart: (remount: Remount | undefined) => Promise<RestartOutcome>,
): Promise<Server> {
  const directory = directoryOf(process.getuid?.());
  makePrivateDirectory(directory);
  // Remove any existing socket. It was left by an earlier mount whose device number the kernel has
  // reused.
  rmSync(`${directory}/${device}`, { force: true });
  const server = createServer({ allowHalfOpen: true }, (socket) => {
    let request = "";
    const answer = async () =>
      restart(request === "" ? undefined : (JSON.parse(request) as Remount));
    socket.on("error", () => undefined);
    socket.setEncoding("utf8").on("data", (part: string) => (request += part));
    socket.on("end", () => {
      void answer()
        .catch((error: unknown) => ({ error: String(error) }))
        .then((outcome) => socket.end(JSON.stringify(outcome)));
    });
  });
  await once(server.listen(`${directory}/${device}`), "listening");
  return server;
}

const answerTimeoutMs = 180_000;

/** Restarts the serving process of a mount and waits for the outcome. */
export async function requestRestart(
  { device, user }: Mounted,
  remount?: Remount,
  timeoutMs = answerTimeoutMs,
): Promise<RestartOutcome> {
  const directory = directoryOf(user);
  const signal = timeoutSignal(timeoutMs);
  try {
    const socket = connect({ path: `${directory}/${device}`, signal }).end(
      JSON.stringify(remount) ?? "",
    );
    return JSON.parse(await text(socket)) as RestartOutcome;
  } catch (error) {
    if (signal.aborted) {
      const reason = `the mount has not answered within ${durationText(timeoutMs)}`;
      return { error: `${reason}, and may still restart later; see its log` };
    }
    if ((error as NodeJS.ErrnoException).code === "EACCES")
      return { error: "run it as root or as the mount's owner" };
    return {
      error:
        "the mount's supervisor process does not answer; for a mount in a container, run weir fuse restart in that container",
    };
  }
}
