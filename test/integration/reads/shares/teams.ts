/** Two workers with two tiers each, whose cache teams share. Each team has a synthetic bucket. */
import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import pMap from "p-map";
import { WeirClient } from "../../../../src/client/client.ts";
import { silentLogger as logger } from "../../../../src/lib/logger.ts";
import type { ShareInfo } from "../../../../src/rpc/protocol/types/cache-shares.ts";
import { eventually } from "../../../support/eventually.ts";
import { LocalCluster } from "../../../support/local-cluster.ts";
import { keyOf, SyntheticBucket } from "../../../support/servers/synthetic-bucket.ts";

export interface Team {
  readonly path: string;
  readonly bucket: SyntheticBucket;
  readonly files: readonly string[];
  readonly fileBytes: number;
}

export class Teams {
  cluster!: LocalCluster;
  admin!: WeirClient;
  readonly cacheBytes: number;
  readonly #buckets: SyntheticBucket[] = [];

  /** Registers the hooks that start and stop the cluster for the enclosing `describe`. */
  constructor(cacheBytes: number) {
    this.cacheBytes = cacheBytes;
    let directory: string;
    before(async () => {
      directory = await mkdtemp(join(tmpdir(), "weir-shares-"));
      const quotaBytes = { MEM: cacheBytes / 8, SSD: (3 * cacheBytes) / 8 };
      this.cluster = await LocalCluster.start({ directory, masters: 1, workers: 2, quotaBytes });
      this.admin = await WeirClient.connect({ config: this.cluster.config, logger, name: "admin" });
    });
    after(async () => {
      await this.admin?.close();
      await Promise.all([this.cluster?.close(), ...this.#buckets.map((each) => each.close())]);
      await rm(directory, { recursive: true });
    });
  }

  async add(path: string, files: number, fileBytes: number, immutable = false): Promise<Team> {
    const bucket = await SyntheticBucket.start();
    this.#buckets.push(bucket);
    const set = { files, fileBytes, perDirectory: 15 };
    const settings = { readOnly: true, immutable, options: bucket.mountOptions };
    await this.admin.mounts.add(path, `s3://${bucket.add(set)}`, settings);
    const paths = Array.from({ length: files }, (_, file) => `${path}/${keyOf(set, file)}`);
    return { path, bucket, files: paths, fileBytes };
  }

  share(path: string, { minBytes, maxBytes }: { minBytes?: number; maxBytes?: number }) {
    return this.admin.policies.set(path, { cacheShare: { minBytes, maxBytes } });
  }

  /** Waits until the workers' reports on a share meet a condition. */
  async until(path: string, isMet: (share: ShareInfo) => boolean): Promise<void> {
    await eventually(`the share of ${path}`, async () => {
      const share = (await this.admin.policies.shares()).find((each) => each.path === path);
      assert.ok(share !== undefined && isMet(share), JSON.stringify(share));
      return true;
    });
  }

  /** Reads a team's files, and returns how many GETs its bucket has got since the last call. */
  async read({ bucket, files, fileBytes }: Team): Promise<number> {
    const readOne = async (path: string) => {
      let bytes = 0;
      for await (const chunk of this.admin.readFile(path)) bytes += chunk.length;
      assert.equal(bytes, fileBytes);
    };
    await pMap(files, readOne, { concurrency: 2 });
    return bucket.takeCounts().get;
  }

  /** Runs a load to its end. */
  async load(path: string) {
    const job = { what: "load", pattern: undefined, bytesPerSecond: undefined } as const;
    const { id } = await this.admin.treeOps.startDataJob(path, job);
    const hasEnded = async () => (await this.admin.treeOps.get(id)).state !== "running";
    await eventually(`the load of ${path}`, hasEnded, 120_000);
    return await this.admin.treeOps.get(id);
  }
}

/** Adds the tests of a minimum. The sizes in their comments are those for a cache of 1 GiB. */
export function itKeepsAMinimum(teams: Teams): void {
  const unit = teams.cacheBytes / 1024;
  const keptBytes = 300 * unit;
  let kept: Team;
  let scanner: Team;

  it("keep one team's data cached while another scans ten times the cache", async () => {
    // 300 MiB, and 10 GiB.
    kept = await teams.add("/kept", 15, 20 * unit);
    scanner = await teams.add("/scanner", 512, 20 * unit);
    await teams.share("/kept", { minBytes: keptBytes });
    await teams.share("/scanner", { minBytes: 100 * unit });
    assert.ok((await teams.read(kept)) >= kept.files.length);
    await teams.until("/kept", ({ usedBytes }) => usedBytes >= keptBytes);
    await teams.read(scanner);
    assert.equal(await teams.read(kept), 0);
    // The scan has all the space that the other team does not use.
    await teams.until("/scanner", ({ usedBytes }) => usedBytes > 500 * unit);
  });

  it("hold after a restart of the workers", async () => {
    for (const worker of teams.cluster.workers) {
      await worker.kill();
      worker.start();
      await worker.ready();
    }
    // A scan would not displace recovered data even without shares, but loads would.
    for (let i = 0; i < 6; i++) await teams.load(`/scanner/d000000${i}`);
    await teams.until("/scanner", ({ evictedBytes }) => evictedBytes > teams.cacheBytes);
    assert.equal(await teams.read(kept), 0);
  });
}
