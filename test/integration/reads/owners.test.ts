/** Real workers that share one cache, read by a user without short-circuit I/O. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { fileURLToPath } from "node:url";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { configOfUser } from "../../support/users.ts";

const blockSizeBytes = 256 * 1024;
const bytes = randomBytes(32 * blockSizeBytes);

describe("the owners of cached stripes", function () {
  this.timeout(180_000);
  let cluster: LocalCluster;
  let clients: WeirClient[];

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-owners-"));
    const overrides = { worker: { blockSizeBytes } };
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 3, overrides });
    for (const name of ["cold", "hot", "killed"]) {
      await writeFile(join(fileURLToPath(cluster.config.master.rootUri), name), bytes);
    }
    const user = await configOfUser(cluster, { uid: 15_001 });
    const config = { ...user, client: { ...user.client, shortCircuit: false } };
    const connect = (name: string) => WeirClient.connect({ config, logger, name });
    clients = await Promise.all(["a", "b", "c", "d", "e"].map(connect));
  });
  after(async () => {
    await Promise.all((clients ?? []).map((each) => each.close()));
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  /** Returns the bytes that each worker has read from the UFS, or has redirected. */
  const counted = (kind: "loaded" | "redirected") =>
    Promise.all(
      cluster.workers.map(async (worker) => {
        const { metricsUrl } = await worker.ready();
        const text = await (await fetch(new URL("/metrics", metricsUrl as string))).text();
        return Number(
          new RegExp(`^weir_worker_${kind}_bytes_total\\S* (\\d+)`, "m").exec(text)![1],
        );
      }),
    );

  it("share the fetches of an object, and make each once for all readers", async () => {
    const reads = await Promise.all(clients.map((each) => buffer(each.readFile("/cold"))));
    assert.ok(reads.every((each) => each.equals(bytes)));
    const shares = await counted("loaded");
    assert.equal(shares[0]! + shares[1]! + shares[2]!, bytes.length);
    assert.ok(Math.max(...shares) < bytes.length, shares.join());
  });

  it("redirect the readers of a hot stripe, which is still fetched once", async () => {
    const total = async (kind: "loaded" | "redirected") =>
      (await counted(kind)).reduce((a, b) => a + b);
    const read = async (client: WeirClient) => {
      const handle = await client.open("/hot");
      assert.ok(bytes.subarray(0, blockSizeBytes).equals(await handle.read(0, blockSizeBytes)));
      await handle.close();
    };
    await read(clients[0]!);
    const [loaded, redirected] = [await total("loaded"), await total("redirected")];
    for (let round = 0; (await total("redirected")) < redirected + 8 * blockSizeBytes; round++) {
      assert.ok(round < 50, "too few reads were redirected");
      await Promise.all(clients.map(read));
    }
    assert.equal(await total("loaded"), loaded);
  });

  it("have stand-ins, so that a read survives the death of a worker", async () => {
    const handle = await clients[0]!.open("/killed");
    for (let at = 0; at < bytes.length; at += blockSizeBytes) {
      const reading = handle.read(at, blockSizeBytes);
      if (at === blockSizeBytes) await cluster.workers[0]!.kill();
      assert.ok(bytes.subarray(at, at + blockSizeBytes).equals(await reading));
    }
    await handle.close();
  });
});
