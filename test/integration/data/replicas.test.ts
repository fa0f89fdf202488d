/** Tests replication policies while real processes are killed. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { weir, weirJson } from "../support/weir-command.ts";

interface Replicas {
  readonly present: number;
  readonly min: number;
}

describe("replicas required by a policy", function () {
  this.timeout(300_000);
  let directory: string;
  let cluster: LocalCluster;
  let client: WeirClient;
  /** Path → content. */
  const files = new Map<string, Buffer>();

  const ok = async (...args: string[]) => {
    const { status, stdout, stderr } = await weir(cluster.configPath, ...args);
    assert.equal(status, 0, stderr);
    return stdout;
  };

  /** Waits until every file has between `min` and `max` replicas on live workers. */
  async function have(min: number, max = Infinity): Promise<void> {
    for (const path of files.keys()) {
      await eventually(
        `${path} to have ${String(min)} copies`,
        async () => {
          const { present = 0 } = (await client.policies.get(path)).replicas ?? {};
          return present >= min && present <= max ? true : undefined;
        },
        90_000,
      );
    }
  }

  async function areWhole(): Promise<void> {
    for (const [path, wanted] of files) {
      const parts: Uint8Array[] = [];
      for await (const part of client.readFile(path)) parts.push(part);
      assert.ok(wanted.equals(Buffer.concat(parts)), `${path} has another content`);
    }
  }

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-copies-"));
    const overrides = { master: { workerTimeoutMs: 3000 }, worker: { heartbeatMs: 500 } };
    cluster = await LocalCluster.start({
      directory,
      workers: 3,
      overrides,
      startTimeoutMs: 60_000,
    });
    const { config } = cluster;
    client = await WeirClient.connect({ config, logger: silentLogger, name: "test" });
    await ok("fs", "mkdir", "/data");
    for (let i = 0; i < 10; i++) {
      const content = randomBytes(200_000 + i);
      const writeType = i % 2 === 0 ? "MUST_CACHE" : "THROUGH";
      files.set(`/data/${writeType}-${String(i)}`, content);
      await client.writeFile(`/data/${writeType}-${String(i)}`, content, {
        writeType,
        writeReplicas: 1,
      });
    }
  });
  after(async () => {
    await client?.close();
    await cluster?.close();
    await rm(directory, { recursive: true, force: true });
  });

  it("are created and reported for files that predate the policy", async () => {
    await ok("policy", "set", "--replication-min", "2", "/data");
    await have(2);
    const { replicas } = await weirJson<{ replicas: Replicas }>(
      ...[cluster.configPath, "fs", "stat", "/data/MUST_CACHE-0"],
    );
    assert.deepEqual(replicas, { present: 2, min: 2 });
    assert.match(
      await ok("policy", "get", "/data/MUST_CACHE-0"),
      /replicas +2, expected at least 2/,
    );
  });

  it("are written within the operation timeout despite an unresponsive worker", async () => {
    const [silent] = cluster.workers;
    const config = { ...cluster.config };
    config.client = { ...config.client, operationTimeoutMs: 9000 };
    const hasty = await WeirClient.connect({ config, logger: silentLogger, name: "hasty" });
    try {
      await hasty.replicas.workers();
      silent!.pause();
      await hasty.writeFile("/hasty", Buffer.from("in time"), {
        writeType: "MUST_CACHE",
        writeReplicas: 3,
      });
    } finally {
      silent!.resume();
      await hasty.close();
    }
  });

  it("are restored after a worker is killed, so that a second failure loses nothing", async () => {
    const [first, second] = cluster.workers;
    await first!.kill();
    await eventually("the worker to be lost", async () => {
      const states = (await client.replicas.workers()).map(({ state }) => state);
      return states.includes("lost") ? true : undefined;
    });
    await have(2);
    await second!.kill();
    await areWhole();
    await eventually("it to be said that copies are missing", async () =>
      /files are under-replicated/.test((await weir(cluster.configPath, "status")).stdout)
        ? true
        : undefined,
    );
    assert.match(
      await ok("policy", "ls", "--under-replicated"),
      /MUST_CACHE-0 +1, expected at least 2 +no other worker/,
    );
    for (const worker of [first!, second!]) {
      worker.start();
      await worker.ready();
    }
    await have(2);
  });

  it("are loaded into the pinned tier for pinned files that were never read", async () => {
    const store = join(directory, "store");
    await mkdir(join(store, "below"), { recursive: true });
    await writeFile(join(store, "below/x"), randomBytes(300_000));
    await client.mounts.add("/pinned", `file://${store}`);
    const usedOf = async (medium: string) => {
      const tiers = (await client.replicas.workers()).flatMap((worker) => worker.tiers);
      const used = tiers.filter((tier) => tier.medium === medium).map(({ usedBytes }) => usedBytes);
      return used.reduce((sum, bytes) => sum + bytes, 0);
    };
    assert.equal(await usedOf("SSD"), 0);
    await ok("policy", "set", "/pinned", "--pin", "SSD");
    await eventually("the file to be in an SSD tier", async () =>
      (await usedOf("SSD")) === 300_000 ? true : undefined,
    );
    // Space is reserved before the data arrives.
    await eventually("the copy to be shown", async () => {
      const shown = await ok("policy", "get", "/pinned/below/x");
      return /pin +in SSD.*\nreplicas +1, expected/.test(shown) ? true : undefined;
    });
    await ok("policy", "set", "/pinned", "--pin", "MEM");
    await eventually("it to lie in memory", async () =>
      (await usedOf("SSD")) === 0 ? true : undefined,
    );
    assert.match(await ok("policy", "set", "/pinned", "--pin", "HDD"), /No worker has HDD tiers;/);
    await eventually("the workers to say that they have no such tier", async () =>
      /has no HDD tier: 300 kB/.test((await weir(cluster.configPath, "status")).stdout)
        ? true
        : undefined,
    );
    await ok("policy", "clear", "/pinned", "pin");
  });

  it("are created by the new leader when the old one is killed along with a worker", async () => {
    await ok("policy", "set", "--replication-min", "3", "/data");
    const { members } = await weirJson<{
      members: readonly { readonly name: string; readonly isLeader: boolean }[];
    }>(cluster.configPath, "cluster", "members");
    const leader = cluster.masters.find(
      ({ name }) => name === members.find(({ isLeader }) => isLeader)!.name,
    )!;
    const worker = cluster.workers[2]!;
    await Promise.all([leader.kill(), worker.kill()]);
    leader.start();
    worker.start();
    await Promise.all([leader.ready(), worker.ready()]);
    await have(3);
    await areWhole();
    await ok("policy", "set", "--replication-min", "1", "--replication-max", "1", "/data");
    for (const path of files.keys()) if (path.includes("MUST")) files.delete(path);
    await have(1, 1);
    await areWhole();
    await ok("fsck");
  });
});
