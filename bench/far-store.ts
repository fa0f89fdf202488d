/**
 * A store as a machine in its cloud sees it, made of one on this machine: each answer begins late, and each connection carries only so
 * much, about what Amazon tells of one request to S3 ("Best practices design patterns: optimizing Amazon S3 performance"). Run by the
 * bench `s3`: `far-store.ts URL`; it says the port at which it stands before that server.
 */
import { connect, createServer, type Socket } from "node:net";
import { pipeline } from "node:stream/promises";
import { setTimeout as sleep } from "node:timers/promises";

export const farBytesPerSecond = 90e6;
export const farLatencyMs = 20;

/** What a timer was late by is made good, so far back. */
const madeGoodMs = 10;

function join(from: Socket, { hostname, port }: URL): void {
  const to = connect({ host: hostname, port: Number(port), noDelay: true });
  let dueMs = 0;
  from.on("data", () => {
    dueMs = performance.now() + farLatencyMs;
  });
  const rateLimited = async function* (chunks: AsyncIterable<Buffer>) {
    for await (const chunk of chunks) {
      const nowMs = performance.now();
      dueMs = Math.max(dueMs, nowMs - madeGoodMs) + (1000 * chunk.length) / farBytesPerSecond;
      if (dueMs > nowMs) await sleep(dueMs - nowMs);
      yield chunk;
    }
  };
  // Either end hears of a failure by the end of its connection.
  void Promise.allSettled([pipeline(from, to), pipeline(to, rateLimited, from)]);
}

const [, program, url] = process.argv;
if (program === import.meta.filename && url !== undefined) {
  const server = createServer({ noDelay: true }, (from) => join(from, new URL(url)));
  server.listen(0, "127.0.0.1", () => {
    process.stdout.write(`READY ${JSON.stringify(server.address())}\n`);
  });
}
