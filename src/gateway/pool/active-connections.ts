/**
 * Counts the connections that keep a process busy: those that are new, or had a request running
 * since the last sweep but one. Clients keep many idle connections, which say nothing about load.
 *
 * A TLS session cannot move to another process. Surplus connections therefore end with
 * `Connection: close`, which fails no request, and the primary places their successors.
 */
import type { IncomingMessage, Server, ServerResponse } from "node:http";
import type { Socket } from "node:net";

export class ActiveConnections {
  /** Connections beyond this number end after their next response. */
  max = Infinity;
  readonly #entries = new Map<string, { isRecent: boolean; readonly response?: ServerResponse }>();

  /** Excludes the connections that were told to end. */
  get count(): number {
    return this.#entries.size;
  }

  /** Call it once the server has its request handlers. */
  watch(server: Server): void {
    server.prependListener("connection", (socket: Socket) => {
      const key = keyOf(socket);
      this.#entries.set(key, { isRecent: true });
      socket.once("close", () => this.#entries.delete(key));
    });
    // A listener for `checkContinue` would turn off Node's own handling.
    for (const event of ["request", "checkContinue"]) {
      if (server.listenerCount(event) > 0) server.prependListener(event, this.#onRequest);
    }
  }

  sweep(): void {
    for (const [key, entry] of this.#entries) {
      const { isRecent, response } = entry;
      entry.isRecent = response?.writableEnded === false && !response.req.socket.destroyed;
      if (!isRecent) this.#entries.delete(key);
    }
  }

  readonly #onRequest = (request: IncomingMessage, response: ServerResponse): void => {
    const key = keyOf(request.socket);
    this.#entries.set(key, { isRecent: true, response });
    const shed = () => {
      if (this.count <= this.max || response.headersSent) return;
      response.shouldKeepAlive = false;
      this.#entries.delete(key);
    };
    const { "content-length": length = "0", "transfer-encoding": encoding } = request.headers;
    // Closing a socket with unread input resets it, and the client would miss an early refusal.
    if (length === "0" && encoding === undefined) shed();
    else request.once("end", shed);
  };
}

/** Returns the same key for a TCP socket and for the TLS socket that wraps it. */
function keyOf({ localPort, remoteAddress, remotePort }: Socket): string {
  return `${localPort} ${remoteAddress} ${remotePort}`;
}
