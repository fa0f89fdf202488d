/** Finds out whether a silent worker's process still exists. */
import { connect } from "node:net";

const timeoutMs = 1000;

/**
 * Returns true if nothing listens at `host:port`. The kernel accepts connections for a stalled
 * process, and a timeout proves nothing.
 */
export function isAbsent(address: string): Promise<boolean> {
  const url = URL.parse(`tcp://${address}`);
  if (!url?.port) return Promise.resolve(false);
  return new Promise((resolve) => {
    const host = url.hostname.replace(/^\[(.*)\]$/, "$1");
    const socket = connect({ host, port: Number(url.port), timeout: timeoutMs });
    const end = (result: boolean) => {
      socket.destroy();
      resolve(result);
    };
    socket.once("connect", () => end(false));
    socket.once("timeout", () => end(false));
    socket.once("error", ({ code }: NodeJS.ErrnoException) =>
      end(code === "ECONNREFUSED" || code === "ENOTFOUND"),
    );
  });
}
