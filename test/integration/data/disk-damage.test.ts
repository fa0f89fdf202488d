/** Tests data corruption on the disks of real workers. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, readdir, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { flipByte } from "../../worker/tools.ts";
import { weir } from "../support/weir-command.ts";

const MiB = 1024 * 1024;

describe("corruption on a worker's disk", function () {
  this.timeout(120_000);
  const content = randomBytes(3 * MiB + 5000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;

  const read = async (path: string) => {
    const parts: Uint8Array[] = [];
    for await (const part of client.readFile(path)) parts.push(part);
    return Buffer.concat(parts);
  };

  /** Returns the path of a worker's block file for an inode. */
  async function copyAt(worker: string, inode: number, tier = "mem"): Promise<string> {
    const blockFiles = join(directory, worker, tier, "block-files");
    const names = (await readdir(blockFiles)).filter((name) => /^\d+\.\d+$/.test(name));
    return join(blockFiles, names.find((name) => name.startsWith(`${String(inode)}.`))!);
  }

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-damage-"));
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 2,
      overrides: {
        worker: { heartbeatMs: 200, blockSizeBytes: MiB },
      },
      startTimeoutMs: 60_000,
    });
    client = await WeirClient.connect({
      config: cluster.config,
      logger: silentLogger,
      name: "test",
    });
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  it("is hidden from readers, repaired from another replica, and reported", async () => {
    const options = { writeType: "MUST_CACHE", writeReplicas: 2 } as const;
    const { inode } = await client.writeFile("/kept", content, options);
    const replicas = await Promise.all(["worker-1", "worker-2"].map((name) => copyAt(name, inode)));
    const [first, second] = replicas as [string, string];
    await flipByte(first, 100);
    await flipByte(first, 2 * MiB + 700_000);
    await flipByte(second, 300_000);
    await flipByte(second, content.length - 1);
    assert.ok((await read("/kept")).equals(content));
    const isWhole = async (path: string) => (await readFile(path)).equals(content);

    // The scrub at worker startup finds corruption in data that was never read.
    const [worker] = cluster.workers;
    await worker!.kill();
    await flipByte(first, MiB + 5);
    worker!.start();
    await worker!.ready();
    await eventually("the first copy to be whole again", () => isWhole(first));
    await eventually("the damage to be told", async () => {
      const { stdout } = await weir(cluster.configPath, "status");
      return /^Worker \d has found \d corrupt blocks?, and repaired \d since/m.test(stdout);
    });
  });

  it("triggers recomputation if there is no other replica", async () => {
    const argv = ["sh", "-c", 'seq 1 300000 > "$WEIR_OUT_0"'];
    const job = {
      argv,
      environment: {},
      timeoutMs: 30_000,
      captureStdout: false,
      checkpoint: "lazy" as const,
    };
    const lineage = await client.lineages.record({ inputs: [], outputs: ["/made"], job });
    await client.lineages.run(lineage);
    const made = await read("/made");
    const { inode } = await client.stat("/made");
    const replicas = await Promise.allSettled(
      cluster.workers.map(({ name }) => copyAt(name, inode)),
    );
    const [copy] = replicas.flatMap((each) => (each.status === "fulfilled" ? [each.value] : []));
    await flipByte(copy!, MiB + 5);
    assert.ok((await read("/made")).equals(made));
    assert.equal((await client.lineages.get(lineage)).attempts.length, 2);
  });

  it("causes a UFS read if the replica was only cached", async () => {
    const { inode } = await client.writeFile("/stored", content, { writeType: "CACHE_THROUGH" });
    let replicas = 0;
    for (const { name } of cluster.workers) {
      const copy = await copyAt(name, inode, "ssd").catch(() => undefined);
      if (copy === undefined) continue;
      await flipByte(copy, MiB + 5);
      replicas++;
    }
    assert.ok(replicas > 0);
    assert.ok((await read("/stored")).equals(content));
  });
});
