/**
 * A proxy that makes a local S3 server behave like a remote one. It adds latency and limits each
 * connection's bandwidth, following "Best practices design patterns: optimizing Amazon S3
 * performance". Benchmarks run `far-store.ts URL [LATENCY_MS]`, which reports its port.
 */
import { connect, createServer, type Socket } from "node:net";
import { pipeline } from "node:stream/promises";
import { setTimeout as sleep } from "node:timers/promises";

export const farBytesPerSecond = 90e6;
export const farLatencyMs = 20;

/** Maximum timer delay that the rate limiter compensates for. */
const madeGoodMs = 10;

function join(from: Socket, { hostname, port }: URL, latencyMs: number): void {
  const to = connect({ host: hostname, port: Number(port), noDelay: true });
  let dueMs = 0;
  from.on("data", () => {
    dueMs = performance.now() + latencyMs;
  });
  const rateLimited = async function* (chunks: AsyncIterable<Buffer>) {
    for await (const chunk of chunks) {
      const nowMs = performance.now();
      dueMs = Math.max(dueMs, nowMs - madeGoodMs) + (1000 * chunk.length) / farBytesPerSecond;
      if (dueMs > nowMs) await sleep(dueMs - nowMs);
      yield chunk;
    }
  };
  // Both ends see a failure as a closed connection.
  void Promise.allSettled([pipeline(from, to), pipeline(to, rateLimited, from)]);
}

const [, program, url, latencyMs = farLatencyMs] = process.argv;
if (program === import.meta.filename && url !== undefined) {
  const server = createServer({ noDelay: true }, (from) =>
    join(from, new URL(url), Number(latencyMs)),
  );
  server.listen(0, "127.0.0.1", () => {
    process.stdout.write(`READY ${JSON.stringify(server.address())}\n`);
  });
}
