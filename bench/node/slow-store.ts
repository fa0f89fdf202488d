/**
 * A proxy for an S3 server, at which every request takes 100 ms and moves 5 MB/s, also as a copy inside
 * the store. A cloud is about ten times as fast in both, and two cores could not fill that link.
 */
import { once } from "node:events";
import { createServer, type IncomingMessage, request, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { pipeline } from "node:stream/promises";
import { setTimeout as sleep } from "node:timers/promises";

export const latencyMs = 100;
export const bytesPerSecond = 5e6;

export class SlowStore implements AsyncDisposable {
  /** The size of the object that a copy without a range moves. */
  objectBytes = 0;
  readonly #target: URL;
  readonly #server = createServer({ requestTimeout: 0 }, (from, response) => {
    this.#maxInFlight = Math.max(this.#maxInFlight, ++this.#inFlight);
    void this.#forward(from, response)
      .catch(() => response.destroy())
      .finally(() => this.#inFlight--);
  });
  #inFlight = 0;
  #maxInFlight = 0;

  private constructor(target: string) {
    this.#target = new URL(target);
  }

  static async start(target: string): Promise<SlowStore> {
    const store = new SlowStore(target);
    await once(store.#server.listen(0, "127.0.0.1"), "listening");
    return store;
  }

  get endpoint(): string {
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}`;
  }

  /** Returns the most requests that were in flight at once since the last call. */
  takeMaxInFlight(): number {
    const count = this.#maxInFlight;
    this.#maxInFlight = 0;
    return count;
  }

  async [Symbol.asyncDispose](): Promise<void> {
    this.#server.close().closeAllConnections();
    await once(this.#server, "close");
  }

  async #forward(from: IncomingMessage, response: ServerResponse): Promise<void> {
    const { method, url: path, headers } = from;
    await sleep(latencyMs + (1000 * this.#copiedBytes(from)) / bytesPerSecond);
    const to = request(this.#target, { method, path, headers });
    const [[reply]] = (await Promise.all([once(to, "response"), pipeline(from, paced, to)])) as [
      [IncomingMessage],
      unknown,
    ];
    await pipeline(reply, paced, response.writeHead(reply.statusCode!, reply.headers));
  }

  #copiedBytes({ headers }: IncomingMessage): number {
    if (headers["x-amz-copy-source"] === undefined) return 0;
    const [range, first, last] =
      /(\d+)-(\d+)/.exec(String(headers["x-amz-copy-source-range"])) ?? [];
    return range === undefined ? this.objectBytes : Number(last) + 1 - Number(first);
  }
}

async function* paced(chunks: AsyncIterable<Buffer>): AsyncGenerator<Buffer> {
  let dueMs = performance.now();
  for await (const chunk of chunks) {
    // A receiver that has paused gets at most 50 ms of bytes at once.
    dueMs = Math.max(dueMs, performance.now() - 50) + (1000 * chunk.length) / bytesPerSecond;
    if (dueMs > performance.now() + 10) await sleep(dueMs - performance.now());
    yield chunk;
  }
}
