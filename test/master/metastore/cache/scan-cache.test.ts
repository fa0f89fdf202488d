import assert from "node:assert/strict";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { mock } from "node:test";
import { seededRandom } from "../../../../src/lib/clock.ts";
import { silentLogger as logger } from "../../../../src/lib/logger.ts";
import { openMetastore } from "../../../../src/master/metastore/level-store.ts";
import { StoredRows } from "../../../../src/master/metastore/stored-rows.ts";
import { type Metastore, prefixRange } from "../../../../src/master/metastore/types.ts";
import { bytes, texts } from "../../../contract/metastore.ts";
import { MemoryMetastore } from "../../../support/fakes/memory-metastore.ts";
import { ManualClock } from "../../../support/manual-clock.ts";

describe("repeated scans of the metastore", () => {
  let directory: string;
  let store: Metastore;

  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-scans-"));
    store = await openMetastore({ directory, clock: new ManualClock(), logger });
  });

  afterEach(async () => {
    mock.restoreAll();
    await store.close();
    await rm(directory, { recursive: true, force: true });
  });

  function flush(): Promise<unknown> {
    store.applied(store.appliedIndex + 1, 1);
    return store.flush();
  }

  it("open no cursor while their table is unchanged, even if their range grows", async () => {
    for (const key of ["due/8", "session/1"]) store.put(key, bytes(""));
    const cursors = mock.method(StoredRows.prototype, "open").mock;
    for (let now = 0; now <= 8; now++) {
      if (now === 2) cursors.resetCalls();
      store.put(`inode/${now}`, bytes(""));
      await flush();
      assert.equal((await store.iterate(prefixRange("empty/"), 1)).length, 0);
      assert.equal((await store.iterate(prefixRange("session/"), 10)).length, 1);
      assert.equal((await store.iterate({ from: "due/", to: `due/${now}` }, 10)).length, 0);
    }
    assert.equal(cursors.callCount(), 0);
    assert.equal((await store.iterate({ from: "due/", to: "due/9" }, 10)).length, 1);
  });

  it("return the current rows before, during and after flushes", async () => {
    const [random, model] = [seededRandom(1), new MemoryMetastore()];
    const table = () => ["a/", "b/", "meta/"][random.below(3)]!;
    const check = async () => {
      const from = table() + ["", "3"][random.below(2)]!;
      const range = { from, to: `${table()}${random.below(10)}` };
      const limit = 1 + random.below(8);
      const [found, expected] = await Promise.all([
        store.iterate(range, limit),
        model.iterate(range, limit),
      ]);
      assert.deepEqual(texts(found), texts(expected));
    };
    const checkMany = async () => {
      for (let i = 0; i < 10; i++) await check();
    };
    for (let step = 0; step < 200; step++) {
      const [key, kind] = [`${table()}${random.below(10)}`, random.below(10)];
      const earlier = checkMany();
      for (const each of [store, model]) {
        if (kind < 4) each.delete(key);
        else each.put(key, bytes(String(step).repeat(kind === 9 ? 6000 : 1)));
      }
      await Promise.all([earlier, flush(), checkMany()]);
    }
  }).timeout(60_000);
});
