/** Limits the calls of a gateway's first GET of a small object that a worker has cached. */
import assert from "node:assert/strict";
import { GetObjectCommand } from "@aws-sdk/client-s3";
import { eventually } from "../../../support/eventually.ts";
import { callsBetween, type Scrape, scrape } from "../../../support/rpc-counts.ts";
import { useS3Cluster } from "./s3-cluster.ts";

const count = 50;
const objectBytes = 4096;
/**
 * More calls that a timer makes, or whose result is cached for some time. `mutate` sends access times.
 * The lease that short-circuit I/O takes on unpersisted data is renewed and released by timers.
 */
const periodic =
  /taskResults|Session|touch|release|renewLeases|status|workerChanges|S3Key|verifyToken|mutate/i;

/** Counts a worker's reads over NATS. */
function streamedIn({ text }: Scrape): number {
  return Number(/^weir_worker_streamed_bytes_total\S* (\d+)$/m.exec(text)?.[1] ?? 0) / objectBytes;
}

for (const shortCircuit of [true, false]) {
  describe(`the first GET of a small object ${shortCircuit ? "with" : "without"} short-circuit I/O`, () => {
    // On a slow machine, the default interval would end during the test and change the counts.
    const master = { syncIntervalMs: 3_600_000 };
    const world = useS3Cluster({ overrides: { master, client: { shortCircuit } } });

    for (const writeType of ["ASYNC_THROUGH", "MUST_CACHE"] as const) {
      it(`costs one call to the masters and one to a worker after ${writeType}`, async () => {
        const { admin, cluster, s3 } = world;
        const Bucket = writeType.toLowerCase().replace("_", "-");
        await admin.mkdir(`/${Bucket}`);
        for (let index = 0; index <= count; index++) {
          const bytes = Buffer.alloc(objectBytes, index);
          await admin.writeFile(`/${Bucket}/${index}`, bytes, { writeType });
        }
        await eventually("write-back", async () => (await admin.writeback.count()) === 0, 50_000);
        const get = async (index: number) => {
          const { Body } = await s3.send(new GetObjectCommand({ Bucket, Key: String(index) }));
          assert.ok(Buffer.alloc(objectBytes, index).equals(await Body!.transformToByteArray()));
        };
        // This one also looks up the access key and connects to the worker.
        await get(count);

        const servers = [cluster.masters[0]!, cluster.workers[0]!];
        const before = await Promise.all(servers.map(scrape));
        for (let index = 0; index < count; index++) await get(index);
        const after = await Promise.all(servers.map(scrape));
        for (const [place, totals] of after.entries()) {
          const all = callsBetween(before[place]!, totals);
          all.set("streamed", streamedIn(totals) - streamedIn(before[place]!));
          const calls = [...all].filter(([method]) => !periodic.test(method));
          const sum = calls.reduce((total, [, added]) => total + added, 0);
          assert.equal(sum, count, `${servers[place]!.name}: ${calls.join(" ")}`);
        }
      });
    }
  });
}
