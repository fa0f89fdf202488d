/** Limits the requests and bytes that typical reads cost a bucket. The tests need FUSE and root. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { join } from "node:path";
import { promisify } from "node:util";
import { GetObjectCommand, type S3Client } from "@aws-sdk/client-s3";
import pMap from "p-map";
import { startGateway, type TestGateway } from "../../support/gateway.ts";
import {
  bytesOf,
  oversizedCacheBytes,
  type Read,
  type ReadCase,
  readCases,
} from "../../support/read-costs/cases.ts";
import { s3ClientOf, s3KeyOf } from "../../support/s3-api.ts";
import { type BucketCounts, contentOf, keyOf } from "../../support/servers/synthetic-bucket.ts";
import { CountedCluster } from "./counted-cluster.ts";
import { describeFurtherCounts, describeTrainingCounts } from "./training-counts.ts";

const { headers, ranges, scan, oversized } = readCases;
/** Long enough that concurrent misses overlap. */
const latencyMs = 10;

function assertBytes(counts: BucketCounts, { reads }: ReadCase, limit: number): void {
  const ratio = counts.bytes / bytesOf(reads);
  const message = `fetched ${ratio.toFixed(2)} bytes per byte read: ${JSON.stringify(counts)}`;
  assert.ok(ratio > 0 && ratio <= limit, message);
}

/** Ignores requests for metadata, which are due whenever the sync interval ends. */
function assertCached(counts: BucketCounts): void {
  assert.equal(counts.get, 0, `fetched again: ${JSON.stringify(counts)}`);
}

interface Mount {
  readonly shortCircuit: boolean;
}

function overridesOf({ shortCircuit }: Mount) {
  // On a slow machine, the default interval would end during a pass and change the counts.
  return { client: { shortCircuit }, master: { syncIntervalMs: 3_600_000 } };
}

/** Declares the tests that every CI run has. */
export function describeCounts(mount: Mount): void {
  const overrides = overridesOf(mount);

  describe("of a bucket", function () {
    this.timeout(600_000);
    const world = new CountedCluster({ latencyMs, overrides });
    describeTrainingCounts(world, mount.shortCircuit ? "root's mount" : "a user's mount");
    describeLargeFiles(world);
  });

  // This needs its own cluster, because reading the master's metrics checks every other bucket.
  describe("of a data set", function () {
    this.timeout(600_000);
    const world = new CountedCluster({ latencyMs, overrides });

    it("immutable: a cached epoch costs no UFS request and no log entry", () =>
      world.assertFreeEpoch(1000));
  });
}

/** Declares the tests that read gigabytes, and those of the other kind of mount. */
export function describeBulkCounts(mount: Mount): void {
  const overrides = overridesOf(mount);

  describe("of a bucket", function () {
    this.timeout(600_000);
    const world = new CountedCluster({ latencyMs, overrides });
    describeFurtherCounts(world, mount.shortCircuit ? "a user's mount" : "root's mount");

    it("scan: fetches at most 1.05 bytes per byte with 8 GETs at once, and nothing again", async () => {
      const name = await world.attach(scan.set);
      // A reader with fewer GETs in flight would get no further than this.
      world.bucket.holdUntilConcurrent({ fromOffset: 128 * 2 ** 20, count: 8 });
      const counts = await world.read(name, scan);
      assertBytes(counts, scan, 1.05);
      assert.ok(counts.maxInFlight >= 8, JSON.stringify(counts));
      assertCached(await world.read(name, scan));
    });
  });

  describe("with a small cache", function () {
    this.timeout(600_000);
    const world = new CountedCluster({
      latencyMs,
      overrides,
      environmentOf: (name, { fuse }) => {
        const directories = [join(fuse.mountPoint, "..", name, "ssd")];
        const tiers = [{ medium: "SSD", directories, quotaBytes: oversizedCacheBytes / 2 }];
        return { WEIR_WORKER_TIERS: JSON.stringify(tiers) };
      },
    });

    it("oversized: the third epoch fetches at most 60 % of data twice the cache", async () => {
      const name = await world.attach(oversized.set);
      await world.read(name, oversized);
      await world.read(name, oversized);
      assertBytes(await world.read(name, oversized), oversized, 0.6);
    });
  });
}

/** Declares the tests of the bytes that are fetched for large files. */
function describeLargeFiles(world: CountedCluster): void {
  for (const [title, each, limit] of [
    ["headers", headers, 5],
    ["ranges", ranges, 2.5],
  ] as const) {
    it(`${title}: fetches at most ${limit} bytes per byte, and nothing again`, async () => {
      const name = await world.attach(each.set);
      assertBytes(await world.read(name, each), each, limit);
      assertCached(await world.read(name, each));
    });
  }

  it("footers: large files share their log entries and lookups", async () => {
    const set = { ...headers.set, files: 64, perDirectory: 64 };
    const footer = { offset: set.fileBytes - 4096, length: 4096 };
    const reads = Array.from({ length: set.files }, (_, file) => ({ file, ...footer }));
    const name = await world.attach(set);
    const footers = { ...headers, set, reads };
    const costs = await world.costsOf(() => world.read(name, footers, { readers: 1 }));
    const { lookup = 0, layout = 0 } = costs.byMethod;
    assert.ok(costs.entries < set.files / 2 && lookup + layout < set.files, JSON.stringify(costs));
  });

  it("pieces of 4 MiB: fetches at most 2.5 bytes per byte", async () => {
    const reads = ranges.reads.slice(0, 8).map((read) => ({ ...read, length: 4 * 2 ** 20 }));
    const pieces = { ...ranges, reads };
    assertBytes(await world.read(await world.attach(pieces.set), pieces), pieces, 2.5);
  });

  it("mappings that take turns: loads ahead of them, at most 2.5 bytes per byte", async () => {
    // Like the processes of a model loader, each handle gets only some of the page faults.
    const program = `import mmap, os, sys
maps = [mmap.mmap(os.open(sys.argv[1], os.O_RDONLY), 0, prot=mmap.PROT_READ) for _ in range(4)]
for page in range(14336):
    stamp = maps[page // 1024 % 4][page * 4096 + 4 : page * 4096 + 8]
    assert int.from_bytes(stamp, "little") == page`;
    const path = join(
      world.cluster.directory,
      "mnt",
      await world.attach(scan.set),
      keyOf(scan.set, 0),
    );
    await promisify(execFile)("python3", ["-c", program, path]);
    const counts = await world.takeCounts();
    const ratio = counts.bytes / (14_336 * 4096);
    assert.ok(ratio >= 1.75 && ratio <= 2.5, JSON.stringify(counts));
  });

  describe("through the S3 API", () => {
    let gateway: TestGateway;
    let s3: S3Client;
    before(async () => {
      gateway = await startGateway(world.cluster);
      s3 = s3ClientOf(gateway, await s3KeyOf(world.cluster));
    });
    after(async () => {
      s3?.destroy();
      await gateway?.stop();
    });

    async function getAll(Bucket: string, { set, reads }: ReadCase): Promise<BucketCounts> {
      const get = async ({ file, offset, length }: Read) => {
        const Range = `bytes=${offset}-${offset + length - 1}`;
        const { Body } = await s3.send(
          new GetObjectCommand({ Bucket, Key: keyOf(set, file), Range }),
        );
        const isIntact = contentOf(file, offset, length).equals(await Body!.transformToByteArray());
        assert.ok(isIntact, `wrong bytes in file ${file} at ${offset}`);
      };
      await pMap(reads, get, { concurrency: 8 });
      return world.takeCounts();
    }

    for (const [title, each, limit] of [
      ["headers", headers, 5],
      ["ranges", ranges, 2.5],
    ] as const) {
      it(`${title}: fetches at most ${limit} bytes per byte, and nothing again`, async () => {
        const name = await world.attach(each.set);
        assertBytes(await getAll(name, each), each, limit);
        assertCached(await getAll(name, each));
      });
    }
  });
}
