import assert from "node:assert/strict";
import { spawn } from "node:child_process";
import { cp, mkdir, mkdtemp, readdir, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { mock } from "node:test";
import { fileURLToPath } from "node:url";
import { type Clock, seededRandom } from "../../../src/lib/clock.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { name, struct, unsigned } from "../../../src/lib/codec/schema.ts";
import { Database } from "../../../src/master/metastore/database.ts";
import { openMetastore, type MetastoreOptions } from "../../../src/master/metastore/level-store.ts";
import { type KeyValue, prefixRange, type Metastore } from "../../../src/master/metastore/types.ts";
import { bytes, scanned, texts } from "../../contract/metastore.ts";
import { MemoryMetastore } from "../../support/fakes/memory-metastore.ts";
import { applyNumbered } from "../../support/state-store-child.ts";

const childPath = fileURLToPath(new URL("../../support/state-store-child.ts", import.meta.url));
const everything = { from: "", to: "\xff" };

/** A clock whose timers a test fires itself. */
class HandClock implements Clock {
  nowMs = 0;
  readonly #timers = new Set<() => void>();

  monotonicMs(): number {
    return this.nowMs;
  }

  wallMs(): number {
    return this.nowMs;
  }

  after(_delayMs: number, callback: () => void): () => void {
    this.#timers.add(callback);
    return () => this.#timers.delete(callback);
  }

  get timers(): number {
    return this.#timers.size;
  }

  fire(): void {
    const due = [...this.#timers];
    this.#timers.clear();
    for (const callback of due) callback();
  }
}

async function until(condition: () => boolean): Promise<void> {
  for (let turn = 0; turn < 10_000; turn++) {
    if (condition()) return;
    await new Promise((resolve) => setTimeout(resolve, 1));
  }
  assert.fail("it did not come to pass");
}

describe("LevelDB metastore", () => {
  let root: string;
  let clock: HandClock;
  const open = (options: Partial<MetastoreOptions> = {}, name = "state"): Promise<Metastore> =>
    openMetastore({ directory: join(root, name), clock, logger: silentLogger, ...options });

  beforeEach(async () => {
    root = await mkdtemp(join(tmpdir(), "weir-store-"));
    clock = new HandClock();
  });
  afterEach(() => rm(root, { recursive: true, force: true }));

  it("encodes few large rows per event loop iteration", async () => {
    const metastore = await open();
    const record = struct({ count: unsigned(), label: name });
    const rowBytes = 128 * 1024;
    let inTurn = 0;
    let max = 0;
    for (let i = 0; i < 40; i++) {
      const value = {
        count: i,
        get label() {
          max = Math.max(max, ++inTurn);
          return "x".repeat(rowBytes);
        },
      };
      metastore.write(record, `inode/${String(i)}`, value);
    }
    metastore.applied(1, 1);
    inTurn = max = 0;
    let isOver = false;
    const onTurn = () => {
      inTurn = 0;
      if (!isOver) setImmediate(onTurn);
    };
    onTurn();
    await metastore.flush();
    isOver = true;
    assert.ok(max > 0 && max <= 8, `${String(max)} rows in one turn`);
    await metastore.close();
  });

  it("scans deleted rows once for all ranges of an entry", async () => {
    const metastore = await open();
    const keyOf = (i: number) => `a/${String(i).padStart(6, "0")}`;
    const count = 2000;
    for (let i = 0; i < count; i++) metastore.put(keyOf(i), bytes("gone"));
    metastore.applied(1, 1);
    await metastore.flush();
    for (let i = 1; i < count; i++) metastore.delete(keyOf(i));
    metastore.applied(2, 1);
    await metastore.flush();
    const ranges = Array.from({ length: 500 }, (_, i) => {
      const from = count - 1 - 2 * i;
      return { since: keyOf(0), from: keyOf(from), to: keyOf(from + 1), limit: 10 };
    });
    const cursors = mock.method(Database.prototype, "openBackwards");
    await metastore.load(ranges).finally(() => cursors.mock.restore());
    for (const range of ranges)
      assert.deepEqual(texts(metastore.scan(range)), [[keyOf(0), "gone"]]);
    await metastore.close();
    assert.equal(cursors.mock.callCount(), 1);
  });

  it("flushes on a timer that is set only when dirty", async () => {
    const metastore = await open();
    assert.equal(clock.timers, 0);
    metastore.put("inode/1", bytes("a"));
    metastore.applied(1, 1);
    metastore.applied(2, 1);
    assert.equal(clock.timers, 1);
    assert.equal(metastore.flushedIndex, 0);
    clock.fire();
    await until(() => metastore.flushedIndex === 2);
    assert.equal(clock.timers, 0);
    await metastore.close();
  });

  it("never flushes half an entry", async () => {
    const metastore = await open();
    metastore.put("inode/1", bytes("a"));
    metastore.applied(1, 1);
    metastore.put("inode/1", bytes("b"));
    clock.fire();
    assert.equal(metastore.flushedIndex, 0);
    metastore.applied(2, 1);
    assert.deepEqual(await metastore.flush(), { index: 2, term: 1 });
    await metastore.close();
  });

  it("flushes at its byte limit and reads across all generations", async () => {
    const metastore = await open({ flushBytes: 2000 });
    const model = new MemoryMetastore();
    for (let index = 1; index <= 400; index++) {
      applyNumbered(metastore, index);
      applyNumbered(model, index);
      metastore.applied(index, 1);
      if (index % 90 !== 0) continue;
      assert.deepEqual(
        await scanned(metastore, prefixRange("inode/")),
        await scanned(model, prefixRange("inode/")),
      );
      assert.equal(metastore.hash(), model.hash());
    }
    await until(() => metastore.flushedIndex > 390);
    assert.deepEqual(
      texts(await metastore.iterate(everything, 1000)),
      texts(await model.iterate(everything, 1000)),
    );
    await metastore.close();
  });

  it("flushes at a quarter of the limit only while the disk is idle", async () => {
    const metastore = await open({ flushBytes: 40_000 });
    const put = (index: number) => {
      metastore.put(`inode/${String(index)}`, new Uint8Array(6000));
      metastore.applied(index, 1);
    };
    const batches = mock.method(Database.prototype, "batch");
    try {
      put(1);
      assert.equal(batches.mock.callCount(), 0);
      for (let index = 2; index <= 8; index++) put(index);
      await until(() => metastore.flushedIndex === 8);
      assert.equal(batches.mock.callCount(), 2);
    } finally {
      batches.mock.restore();
    }
    await metastore.close();
  });

  it("keeps new rows cached after a flush only if they were used", async () => {
    const metastore = await open();
    const record = struct({ count: unsigned() });
    const [unused, read, changed] = ["inode/1", "inode/2", "inode/3"];
    const values = new Map([unused, read, changed].map((key) => [key, { count: 1 }]));
    for (const [key, value] of values) metastore.add(record, key, value);
    metastore.applied(1, 1);
    // The change feed reads every new row at once, which is no sign of further use.
    assert.equal(metastore.read(record, unused), values.get(unused));
    metastore.applied(2, 1);
    metastore.read(record, read);
    const flushing = metastore.flush();
    metastore.write(record, changed, { count: 2 });
    metastore.applied(3, 1);
    await flushing;
    assert.deepEqual(metastore.read(record, read), { count: 1 });
    assert.deepEqual(metastore.read(record, changed), { count: 2 });
    assert.equal(metastore.blockingReadCount, 0);
    assert.deepEqual(metastore.read(record, unused), { count: 1 });
    assert.equal(metastore.blockingReadCount, 1);
    await metastore.close();
  });

  it("serves the latest hash, records and ranges throughout a flush [slow]", async () => {
    const metastore = await open({ flushBytes: 400_000, cacheBytes: 200_000 });
    const model = new MemoryMetastore();
    const record = struct({ count: unsigned(), label: name });
    const random = seededRandom(11);
    let made = 0;
    for (let index = 1; index <= 120; index++) {
      // Roll back some of the changes.
      for (let round = 0; round < 3; round++) {
        const steps = Array.from({ length: 40 }, () => [random.below(4), random.below(3000)]);
        const isTakenBack = round === 1;
        for (const state of [metastore, model]) {
          const savepoint = state.savepoint();
          steps.forEach(([kind, place], i) => {
            const key = `inode/${String(place)}`;
            const value = { count: index, label: `label ${String(round)}` };
            if (kind === 0) state.delete(key);
            else if (kind === 1) state.put(key, bytes(String(index)));
            else if (kind === 2) state.write(record, key, value);
            else state.add(record, `new/${String(made + i)}`, value);
          });
          if (isTakenBack) savepoint.rollback();
          else savepoint.commit();
        }
        if (!isTakenBack) made += steps.length;
      }
      metastore.applied(index, 1);
      model.applied(index, 1);
      assert.equal(metastore.hash(), model.hash());
      if (index % 3 === 0) clock.fire();
      await new Promise((resolve) => setImmediate(resolve));
      if (index % 10 !== 0) continue;
      assert.equal(metastore.hash(), model.hash());
      for (const range of [prefixRange("inode/1"), prefixRange("new/")]) {
        const rows = texts(await metastore.iterate(range, 1e6));
        assert.deepEqual(rows, texts(await model.iterate(range, 1e6)));
      }
      for (let i = made - 10; i < made; i++) {
        const key = `new/${String(i)}`;
        assert.deepEqual(metastore.read(record, key), model.read(record, key));
      }
    }
    assert.ok(metastore.flushedIndex > 0);
    const hash = metastore.hash();
    await metastore.close();
    const again = await open();
    assert.equal(again.hash(), hash);
    const rows = texts(await again.iterate(everything, 1e6));
    assert.deepEqual(rows, texts(await model.iterate(everything, 1e6)));
    await again.close();
  });

  it("reports full until excess writes are flushed", async () => {
    const metastore = await open({ maxOverlayBytes: 10_000 });
    for (let index = 1; !metastore.full; index++) {
      assert.ok(index < 1000);
      metastore.put(`inode/${index}`, new Uint8Array(500));
      metastore.applied(index, 1);
    }
    await metastore.flush();
    assert.equal(metastore.full, false);
    await metastore.close();
  });

  it("A10: closes only after snapshots and iterations in flight have ended", async () => {
    const metastore = await open();
    for (let i = 0; i < 3000; i++) metastore.put(`inode/${i}`, new Uint8Array(100));
    metastore.applied(1, 1);
    const snapshot = await metastore.snapshot();
    const chunks = snapshot.rows()[Symbol.asyncIterator]();
    const first = await chunks.next();
    assert.equal(first.done, false);
    const iteration = metastore.iterate(everything, 5000);
    let closed = false;
    const closing = metastore.close().then(() => {
      closed = true;
    });
    assert.equal((await iteration).length, 3000);
    let rows = first.value.length;
    for (let next = await chunks.next(); next.done !== true; next = await chunks.next()) {
      rows += next.value.length;
    }
    assert.equal(rows, 3000);
    assert.equal(closed, false);
    await snapshot.close();
    await closing;
    await assert.rejects(metastore.iterate(everything, 1), { code: "Unavailable" });
  });

  it("settles pending flushes and snapshots on close", async () => {
    const ended = (each: Promise<unknown>) =>
      each.then(
        () => "done",
        (thrown: unknown) => (hasCode(thrown, "Unavailable") ? "closed" : String(thrown)),
      );
    const metastore = await open();
    metastore.put("inode/1", bytes("a"));
    metastore.applied(1, 1);
    const waiting = [
      ended(metastore.flush()),
      ended(metastore.snapshot().then((each) => each.close())),
    ];
    const closing = metastore.close();
    // Write while the flush is in flight.
    metastore.put("inode/1", bytes("b"));
    metastore.applied(2, 1);
    waiting.push(ended(metastore.flush()), ended(metastore.snapshot()), ended(metastore.close()));
    await closing;
    const ends = await Promise.all(waiting);
    assert.deepEqual(ends, ["done", "closed", "closed", "closed", "done"]);
    await (await open()).close();
  });

  it("settles a flush on close despite an unfinished entry", async () => {
    const metastore = await open();
    metastore.put("inode/1", bytes("a"));
    metastore.applied(1, 1);
    const first = metastore.flush();
    metastore.applied(2, 1);
    const second = assert.rejects(metastore.flush(), { code: "Unavailable" });
    metastore.put("inode/1", bytes("half"));
    await metastore.close();
    await first;
    await second;
  });

  it("reads a range's first rows and its predecessor at any size", async () => {
    const metastore = await open();
    const keyOf = (i: number) => `a/${String(i).padStart(4, "0")}`;
    for (let i = 0; i < 1000; i++) metastore.put(keyOf(i), bytes(""));
    metastore.applied(1, 1);
    await metastore.flush();
    for (const i of [499, 501]) metastore.delete(keyOf(i));
    for (const end of [504, 1000]) {
      const part = { since: keyOf(3), from: keyOf(500), to: keyOf(end), limit: 3 };
      const found = (await scanned(metastore, part)).map(([key]) => key);
      assert.deepEqual(found, [498, 500, 502, 503].map(keyOf));
    }
    metastore.applied(2, 1);
    await metastore.close();
  });

  it("trusts a prefetched row only until the next disk write", async () => {
    const metastore = await open();
    const range = prefixRange("a/");
    metastore.put("a/1", bytes("one"));
    metastore.applied(1, 1);
    await metastore.flush();
    metastore.delete("a/1");
    metastore.applied(2, 1);
    await metastore.load([range]);
    await metastore.flush();
    assert.equal(metastore.get("a/1"), undefined);
    metastore.release([range]);
    await metastore.close();
  });

  it("keeps prefetched rows despite concurrent changes", async () => {
    const keys = Array.from({ length: 20 }, (_, i) => `inode/${String(i)}`);
    let metastore = await open();
    for (const key of keys) metastore.put(key, bytes("old"));
    metastore.applied(1, 1);
    await metastore.close();
    metastore = await open();
    const reading = metastore.readAhead(keys);
    assert(reading !== undefined);
    metastore.put(keys[0]!, bytes("new"));
    metastore.put("inode/other", bytes("other"));
    metastore.applied(2, 1);
    await reading;
    const { blockingReadCount } = metastore;
    const values = keys.map((key) => Buffer.from(metastore.get(key)!).toString());
    assert.deepEqual(values, ["new", ...keys.slice(1).map(() => "old")]);
    assert.equal(metastore.blockingReadCount, blockingReadCount);
    await metastore.close();
  });

  describe("with prefetched rows", () => {
    const keys = Array.from({ length: 20 }, (_, i) => `inode/${String(i)}`);
    const [inUse, changed, other] = keys as [string, string, string];
    let metastore: Metastore;

    /** Returns each row's value and whether it came from the cache. */
    function look(...wanted: string[]): string[] {
      return wanted.map((key) => {
        const { blockingReadCount } = metastore;
        const text = Buffer.from(metastore.get(key)!).toString();
        return `${text} ${metastore.blockingReadCount === blockingReadCount ? "in the heap" : "on disk"}`;
      });
    }

    beforeEach(async () => {
      metastore = await open();
      for (const key of keys) metastore.put(key, bytes("old"));
      metastore.applied(1, 1);
      await metastore.close();
      metastore = await open();
      metastore.get(inUse);
      await metastore.readAhead(keys);
      metastore.put(changed, bytes("new"));
      metastore.applied(2, 1);
    });
    afterEach(() => metastore.close());

    it("evicts released rows unless previously cached or dirty", () => {
      metastore.evictReadAhead(keys);
      const found = look(inUse, changed, other);
      assert.deepEqual(found, ["old in the heap", "new in the heap", "old on disk"]);
    });

    it("evicts changed rows once flushed", async () => {
      await metastore.flush();
      const found = look(inUse, changed, other);
      assert.deepEqual(found, ["old in the heap", "new on disk", "old in the heap"]);
    });
  });

  it("finds writes in a range that was scanned and rolled back", async () => {
    const metastore = await open();
    const range = prefixRange("inode/");
    await metastore.load([range]);
    metastore.put("inode/1", bytes("a"));
    const savepoint = metastore.savepoint();
    for (let i = 2; i < 6; i++) metastore.put(`inode/${i}`, bytes("taken back"));
    assert.equal(metastore.scan(range).length, 5);
    savepoint.rollback();
    metastore.put("inode/9", bytes("b"));
    metastore.put("inode/4", bytes("c"));
    const rows = [
      ["inode/1", "a"],
      ["inode/4", "c"],
      ["inode/9", "b"],
    ];
    assert.deepEqual(texts(metastore.scan(range)), rows);
    metastore.applied(1, 1);
    await metastore.flush();
    assert.deepEqual(texts(await metastore.iterate(range, 9)), rows);
    await metastore.close();
  });

  it("removes a replaced state only after its readers finish", async () => {
    const metastore = await open();
    for (let i = 0; i < 2000; i++) metastore.put(`inode/${i}`, bytes("old"));
    metastore.applied(1, 1);
    const old = await metastore.snapshot();
    async function* fresh(): AsyncGenerator<readonly KeyValue[]> {
      yield [["inode/1", bytes("new")]];
    }
    await metastore.install(50, 2, fresh());
    assert.deepEqual(texts(await metastore.iterate(everything, 9)), [["inode/1", "new"]]);
    let rows = 0;
    for await (const chunk of old.rows()) rows += chunk.length;
    assert.equal(rows, 2000);
    assert.ok((await readdir(join(root, "state"))).includes("state-1"));
    await old.close();
    await metastore.close();
    assert.deepEqual((await readdir(join(root, "state"))).sort(), ["CURRENT", "state-2"]);
  });

  it("yields to the event loop while installing a large chunk", async () => {
    const metastore = await open();
    let turns = 0;
    async function* one(): AsyncGenerator<readonly KeyValue[]> {
      let next = setImmediate(function count() {
        turns++;
        next = setImmediate(count);
      });
      // The rows are too small to trigger an intermediate disk write.
      yield Array.from({ length: 5000 }, (_, i) => [`inode/${String(i)}`, bytes("")] as const);
      clearImmediate(next);
    }
    await metastore.install(50, 2, one());
    assert.ok(turns >= 4, `${String(turns)} turns`);
    await metastore.close();
  });

  it("R17: keeps the old state when it was killed while a snapshot was being installed", async () => {
    const metastore = await open();
    metastore.put("inode/1", bytes("old"));
    metastore.applied(3, 1);
    await metastore.flush();
    async function* stuck(): AsyncGenerator<readonly KeyValue[]> {
      yield [["inode/1", new Uint8Array(600_000)]];
      await cp(join(root, "state"), join(root, "killed"), { recursive: true });
      yield [["inode/2", bytes("new")]];
    }
    await metastore.install(50, 2, stuck());
    await metastore.close();
    assert.ok((await readdir(join(root, "killed"))).includes("state-2"));
    const again = await open({}, "killed");
    assert.equal(again.flushedIndex, 3);
    assert.deepEqual(texts(await again.iterate(everything, 9)), [["inode/1", "old"]]);
    assert.deepEqual((await readdir(join(root, "killed"))).sort(), ["CURRENT", "state-1"]);
    await again.close();
  });

  it("rejects a corrupt pointer or missing database with recovery hints", async () => {
    const metastore = await open();
    await metastore.close();
    const message = /weir cluster replace NAME.*weir backup restore FILE/;
    for (const text of ["", "state-x", "../other", "state-9"]) {
      await writeFile(join(root, "state", "CURRENT"), text);
      await assert.rejects(open(), { code: "Corrupt", message });
    }
    await rm(join(root, "state", "CURRENT"));
    await assert.rejects(open(), { code: "Corrupt", message });
  });

  it("distinguishes a lost first database from an uninitialized one", async () => {
    const directory = join(root, "state");
    await mkdir(join(directory, "state-1"), { recursive: true });
    await (await open()).close();
    await rm(join(directory, "state-1"), { recursive: true });
    await assert.rejects(open(), { code: "Corrupt", message: /"state-1" is missing/ });
    assert.deepEqual(await readdir(directory), ["CURRENT"]);
  });

  it("cannot be opened twice", async () => {
    const metastore = await open();
    await assert.rejects(open(), { code: "Busy" });
    await metastore.close();
    await (await open()).close();
  });

  it("recovers its reported index and all acknowledged data after a kill [slow]", async function () {
    this.timeout(60_000);
    const random = seededRandom(7);
    const model = new MemoryMetastore();
    let modelIndex = 0;
    for (let round = 0; round < 4; round++) {
      const child = spawn(process.execPath, ["--import", "tsx", childPath, join(root, "state")], {
        stdio: ["ignore", "pipe", "inherit"],
      });
      const ended = new Promise((resolve) => child.once("close", resolve));
      let [told, lines] = [0, 0];
      const killAfter = 1 + random.below(60);
      createInterface(child.stdout).on("line", (line) => {
        told = Number(line);
        if (++lines === killAfter) child.kill("SIGKILL");
      });
      await ended;
      assert.ok(lines >= killAfter, "the child ended by itself");
      const metastore = await open();
      assert.ok(
        metastore.appliedIndex >= told,
        `${metastore.appliedIndex} is on disk, told was ${told}`,
      );
      while (modelIndex < metastore.appliedIndex) applyNumbered(model, ++modelIndex);
      assert.deepEqual(
        texts(await metastore.iterate(everything, 1000)),
        texts(await model.iterate(everything, 1000)),
      );
      assert.equal(metastore.hash(), model.hash());
      await metastore.close();
    }
  });
});
