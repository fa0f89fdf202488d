/** How reads through the S3 API fill the cache, and how cached data reaches the client. */
import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { randomBytes, randomUUID } from "node:crypto";
import { once } from "node:events";
import { mkdir, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { GetObjectCommand } from "@aws-sdk/client-s3";
import { pageBytes } from "../../../../src/blocks/pages.ts";
import { sleep } from "../../../../src/lib/clock.ts";
import { eventually } from "../../../support/eventually.ts";
import { useS3Cluster } from "./s3-cluster.ts";

const MiB = 1024 * 1024;

/** Counts the sendfile calls of a process's main thread. /proc/PID/io shows them as reads and writes. */
async function traceSendfile(pid: number) {
  const strace = spawn("strace", ["-e", "trace=sendfile", "-p", String(pid)]);
  const closed = once(strace, "close");
  const lines = createInterface({ input: strace.stderr });
  const counts = { sentBytes: 0, shortCalls: 0 };
  lines.on("line", (line) => {
    const [, wanted, sent] = /^sendfile\(.*, (\d+)\) += (-?\d+)/.exec(line) ?? [];
    if (sent === undefined) return;
    counts.sentBytes += Math.max(0, Number(sent));
    if (sent !== wanted) counts.shortCalls++;
  });
  assert.match(String(await Promise.race([once(lines, "line"), closed])), /attached/);
  const stop = () => {
    strace.kill();
    return closed;
  };
  return { counts, stop };
}

describe("caching through the S3 API", () => {
  const memory = `/dev/shm/weir-test-${randomUUID()}`;
  const tiers = [{ medium: "MEM", directories: [memory], quotaBytes: 256 * MiB }];
  const parts = useS3Cluster({
    environmentOf: (name) =>
      name === "worker-1"
        ? { WEIR_WORKER_TIERS: JSON.stringify(tiers) }
        : { WEIR_GATEWAY_PROCESSES: "1" },
  });
  after(() => rm(memory, { recursive: true, force: true }));

  // Query engines read a few bytes of each large object, and expect a cache hit the next time.
  it("caches the page of one small ranged read", async () => {
    const { cluster, admin, s3 } = parts;
    const ufs = join(cluster.directory, "tables");
    await mkdir(ufs);
    await writeFile(join(ufs, "wide"), Buffer.alloc(20 * 2 ** 20, "PAR1"));
    await admin.mounts.add("/tables", `file://${ufs}`);

    const footer = new GetObjectCommand({ Bucket: "tables", Key: "wide", Range: "bytes=-4" });
    assert.equal(await (await s3.send(footer)).Body?.transformToString(), "PAR1");
    await eventually("the page to be cached", async () => {
      const { segments } = await admin.replicas.locations("/tables/wide");
      return segments.at(-1)!.partial?.[0]?.bytes === pageBytes;
    });
  });

  describe("of a large object in a tmpfs [needs: programs] [needs: root]", () => {
    const content = randomBytes(24 * MiB + 123);

    /** Reads and checks [from, to). A slow client dawdles until the gateway finds its socket full. */
    async function download(Key: string, { from = 0, to = content.length, isSlow = false } = {}) {
      const { counts, stop } = await traceSendfile(parts.gateway.process.pid!);
      try {
        const Range = from === 0 ? undefined : `bytes=${from}-${to - 1}`;
        const { Body } = await parts.s3.send(new GetObjectCommand({ Bucket: "large", Key, Range }));
        const chunks: Buffer[] = [];
        for await (const chunk of Body as AsyncIterable<Buffer>) {
          chunks.push(chunk);
          if (isSlow && counts.shortCalls === 0) await sleep(20);
        }
        assert(Buffer.concat(chunks).equals(content.subarray(from, to)));
      } finally {
        await stop();
      }
      return counts;
    }

    before(async () => {
      const ufs = join(parts.cluster.directory, "large");
      await mkdir(ufs);
      await writeFile(join(ufs, "cached"), content);
      await parts.admin.mounts.add("/large", `file://${ufs}`);
      await parts.admin.writeFile("/large/written", content, { writeType: "MUST_CACHE" });
      await download("cached");
    });

    for (const key of ["cached", "written"]) {
      it(`sends a ${key} one with sendfile: whole, in part and to a slow client`, async () => {
        // A response's first chunk is copied, as is the rest of a chunk that fills the socket.
        for (const range of [{}, { from: 3 * MiB + 4097, to: 23 * MiB - 1 }]) {
          const { sentBytes } = await download(key, range);
          assert(sentBytes > 4 * MiB, `sendfile sent ${sentBytes} bytes`);
        }
        assert((await download(key, { isSlow: true })).shortCalls > 0);
      });
    }
  });
});
