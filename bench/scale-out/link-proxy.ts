/** Stands in for the limited link of a server's host, where the kernel has no token bucket filter. */
import { once } from "node:events";
import { type AddressInfo, connect, createServer, type Socket } from "node:net";
import { pipeline } from "node:stream/promises";
import { setTimeout as sleep } from "node:timers/promises";

/** Maximum timer delay that the rate limiter compensates for. */
const burstMs = 25;

export class LinkProxy {
  /** The limit of each direction, for all connections together. */
  bytesPerSecond = Number.POSITIVE_INFINITY;
  readonly #server = createServer({ noDelay: true });
  readonly #sockets = new Set<Socket>();

  static async start(host: string, target: { host: string; port: number }): Promise<LinkProxy> {
    const proxy = new LinkProxy();
    const [inbound, outbound] = [proxy.#rateLimit(), proxy.#rateLimit()];
    proxy.#server.on("connection", (from) => {
      const to = connect({ ...target, noDelay: true });
      proxy.#sockets.add(from);
      // Both ends see a failure as a closed connection.
      void Promise.allSettled([pipeline(from, inbound, to), pipeline(to, outbound, from)]);
    });
    await once(proxy.#server.listen(0, host), "listening");
    return proxy;
  }

  get port(): number {
    return (this.#server.address() as AddressInfo).port;
  }

  async close(): Promise<void> {
    for (const socket of this.#sockets) socket.destroy();
    await once(this.#server.close(), "close");
  }

  #rateLimit(): (chunks: AsyncIterable<Buffer>) => AsyncIterable<Buffer> {
    let dueMs = 0;
    const wait = async (bytes: number) => {
      const nowMs = performance.now();
      dueMs = Math.max(dueMs, nowMs - burstMs) + (1000 * bytes) / this.bytesPerSecond;
      if (dueMs > nowMs) await sleep(dueMs - nowMs);
    };
    return async function* (chunks) {
      for await (const chunk of chunks) {
        await wait(chunk.length);
        yield chunk;
      }
    };
  }
}
