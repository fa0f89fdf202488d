/**
 * Step 2: mounts a throttled web server and reads a file from it twice. Checks the content of both
 * reads, and that the server sends nothing for the second.
 */
import { createHash, randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer, type IncomingMessage, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { parse as parseRange } from "range-parser";
import { bytesText } from "../../../lib/bytes-text.ts";
import { sleep } from "../../../lib/clock.ts";
import { durationText } from "../../../lib/units.ts";
import { rateText } from "../../format/output.ts";
import { expectEqual, readAndCheck, type Step } from "../step.ts";

const mountPath = "/tour/slow";
const fileName = "data.bin";
const fileBytes = 64_000_000;
const bytesPerSecond = 10_000_000;
const chunkBytes = 256 * 1024;

export const slowStore: Step = {
  title: "A slow store, cold and cached",
  async run(tour) {
    const { client } = tour;
    const content = randomBytes(fileBytes);
    const sha256 = createHash("sha256").update(content).digest("hex");
    const store = new ThrottledServer(content);
    const read = async () => {
      store.sentBytes = 0;
      const durationMs = await readAndCheck(tour, { path: `${mountPath}/${fileName}`, sha256 });
      const speed = `${durationText(durationMs)} at ${rateText(fileBytes, durationMs)}`;
      return `${speed}, ${bytesText(store.sentBytes)} from the store`;
    };
    try {
      await client.mounts.add(mountPath, await store.listen(), { readOnly: true });
      const cold = await read();
      const cached = await read();
      expectEqual("bytes from the store in the second read", store.sentBytes, 0);
      return [
        `the store is a local web server that the tour limits to ${rateText(bytesPerSecond, 1000)}`,
        `first read:  ${cold}`,
        `second read: ${cached}`,
      ];
    } finally {
      store.close();
      // Otherwise a saved cluster would keep a mount whose server is gone.
      if (await client.exists(mountPath)) await client.mounts.remove(mountPath);
    }
  },
};

/** Serves one file on loopback. All requests together get `bytesPerSecond`, as on a slow link. */
class ThrottledServer {
  /** Bytes of the file that have been sent. The caller may reset the count. */
  sentBytes = 0;
  readonly #content: Buffer;
  readonly #server = createServer((request, response) => void this.#serve(request, response));
  /** The time at which the link will have carried all chunks that are waiting for it. */
  #idleAtMs = 0;

  constructor(content: Buffer) {
    this.#content = content;
  }

  /** Starts the server on a free port, and returns its URL. */
  async listen(): Promise<string> {
    await once(this.#server.listen(0, "127.0.0.1"), "listening");
    return `http://127.0.0.1:${(this.#server.address() as AddressInfo).port}/`;
  }

  close(): void {
    this.#server.close().closeAllConnections();
  }

  async #serve({ url, method, headers }: IncomingMessage, response: ServerResponse) {
    if (url === "/") return response.end(`<h1>Index of /</h1><a href="${fileName}">data</a>`);
    if (url !== `/${fileName}`) return response.writeHead(404).end();
    const size = this.#content.length;
    if (method === "HEAD") return response.writeHead(200, { "content-length": size }).end();
    const { ranges } = parseRange(size, headers.range ?? "bytes=0-");
    if (ranges.length === 0) return response.writeHead(416).end();
    const { start, end } = ranges[0]!;
    response.writeHead(206, { "content-range": `bytes ${start}-${end}/${size}` });
    for (let offset = start; offset <= end && !response.destroyed; offset += chunkBytes) {
      const chunk = this.#content.subarray(offset, Math.min(offset + chunkBytes, end + 1));
      const nowMs = performance.now();
      this.#idleAtMs = Math.max(this.#idleAtMs, nowMs) + (1000 * chunk.length) / bytesPerSecond;
      await sleep(this.#idleAtMs - nowMs);
      this.sentBytes += chunk.length;
      response.write(chunk);
    }
    return response.end();
  }
}
