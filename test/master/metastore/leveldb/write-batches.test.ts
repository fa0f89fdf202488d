import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Level } from "level";
import { encodings, type Ldb } from "../../../../src/master/metastore/stored-rows.ts";
import { WriteBatches } from "../../../../src/master/metastore/leveldb/write-batches.ts";

describe("write batches", () => {
  const [a, b] = [Buffer.from("a"), Buffer.from("b")];
  let directory: string;
  let level: Ldb;
  let batches: WriteBatches;

  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-batches-"));
    level = new Level(directory, encodings);
    await level.open();
    batches = new WriteBatches(level);
  });
  afterEach(async () => {
    await level.close();
    await rm(directory, { recursive: true, force: true });
  });

  const keys = async () => (await level.keys().all()).map((key) => Buffer.from(key).toString());

  it("are reused without leftover content", async () => {
    const first = batches.take();
    first.put(a, a);
    await first.write();
    await level.del(a);
    level.batch = () => assert.fail("another one is made");
    const second = batches.take();
    second.put(b, b);
    await second.write();
    assert.deepEqual(await keys(), ["b"]);
  });

  it("are not shared by concurrent writers", async () => {
    await batches.take().write();
    const [first, second] = [batches.take(), batches.take()];
    first.put(a, a);
    second.put(b, b);
    await first.write();
    assert.deepEqual(await keys(), ["a"]);
  });

  it("are refused when LevelDB was closed meanwhile", async () => {
    const batch = batches.take();
    batch.put(a, a);
    await level.close();
    await assert.rejects(batch.write(), { code: "Unavailable" });
  });
});
