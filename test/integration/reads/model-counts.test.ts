/** Counts the requests of model loaders' read patterns, and of programs that read only a little of a model. */
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { join } from "node:path";
import { promisify } from "node:util";
import { contentOf, setOf } from "../../support/servers/synthetic-bucket.ts";
import { CountedCluster } from "./counted-cluster.ts";

const MiB = 1024 * 1024;
const shardBytes = 48 * MiB;
const prelude = `
import mmap, os, sys
from concurrent.futures import ThreadPoolExecutor
MIB = 2**20
paths = sys.argv[1:]
def mapped(path):
    return mmap.mmap(os.open(path, os.O_RDONLY), 0, prot=mmap.PROT_READ)
def check(data, offset):
    assert int.from_bytes(data[4:8], "little") == offset // 4096
def fault(file, mibs):
    for offset in (mib * MIB + at for mib in mibs for at in range(0, MIB, 65536)):
        check(file[offset : offset + 8], offset)
def direct(path, threads, size):
    file = os.open(path, os.O_RDONLY | os.O_DIRECT)
    def read(offset):
        buffer = mmap.mmap(-1, size)
        os.preadv(file, [buffer], offset)
        check(buffer, offset)
    list(ThreadPoolExecutor(threads).map(read, range(0, ${shardBytes}, size)))
`;

describe("The costs of reading a model [needs: fuse] [needs: root]", function () {
  this.timeout(120_000);
  const quotaBytes = { MEM: 256 * MiB, SSD: 1024 * MiB };
  const world = new CountedCluster({ latencyMs: 0, quotaBytes });
  const content = contentOf(0, 0, shardBytes);

  async function countsOf(keys: string[], program: string, { inFlight = 0 } = {}) {
    const set = setOf(Object.fromEntries(keys.map((key) => [key, content])));
    const name = await world.attach(set, "--immutable");
    // The program hangs unless it has this many requests in flight before any tensor arrives.
    if (inFlight > 0) world.bucket.holdUntilConcurrent({ fromOffset: 4 * MiB, count: inFlight });
    const paths = keys.map((key) => join(world.cluster.directory, "mnt", name, key));
    await promisify(execFile)("python3", ["-c", prelude + program, ...paths]);
    const counts = await world.takeCounts();
    await world.command("fs", "free", `/${name}`);
    return counts;
  }

  const shards = [1, 2].map((number) => `model-0000${number}-of-00002.safetensors`);
  for (const [title, program] of Object.entries({
    "page faults in file order": "for path in paths: fault(mapped(path), range(48))",
    "page faults out of order":
      "for path in paths: fault(mapped(path), [0] + [(20 + 7 * n) % 48 for n in range(48)])",
    "four ranks that slice each tensor": `
for rank in range(4):
    if os.fork() == 0:
        for path in paths: fault(mapped(path), [0, *range(32 + rank, 48, 4), *range(rank, 32, 4)])
        os._exit(0)
assert not any(os.wait()[1] for _ in range(4))`,
    "64 threads with O_DIRECT": "for path in paths: direct(path, 64, 2 * MIB)",
    "16 threads with O_DIRECT": "for path in paths: direct(path, 16, MIB // 2)",
  })) {
    it(`${title}: 32 requests are in flight at once, and no byte is fetched twice`, async () => {
      const { bytes, maxInFlight } = await countsOf(shards, program, { inFlight: 32 });
      assert.deepEqual([bytes, maxInFlight >= 32], [2 * shardBytes, true]);
    });
  }

  for (const [title, program, maxBytes] of [
    ["a mapped header", "mapped(paths[0])[:50_000]", 2 * MiB],
    ["a header", "f = open(paths[0], 'rb'); f.read(8); f.read(50_000)", 2 * MiB],
    ["a footer", "f = open(paths[0], 'rb'); f.seek(-100_000, 2); f.read()", MiB],
    ["head", "os.system(f'head -c 6M {paths[0]} >/dev/null')", 16 * MiB],
  ] as const) {
    it(`${title}: fetches no more of weights than of a Parquet file`, async () => {
      for (const key of ["table.parquet", "model.safetensors"]) {
        const { bytes } = await countsOf([key], program);
        assert.ok(bytes > 0 && bytes <= maxBytes, `${bytes} bytes of ${key}`);
      }
    });
  }
});
