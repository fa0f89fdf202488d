/** Contract tests that both the LevelDB and the in-memory `Metastore` must pass. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import {
  type KeyRange,
  type KeyValue,
  prefixRange,
  type ScanRange,
  type Metastore,
} from "../../src/master/metastore/types.ts";

/** A storage location that outlives the metastores opened on it. */
export interface StatePlace {
  open(): Promise<Metastore>;
  /** Simulates a crash of `metastore` without a flush, and reopens it. */
  crash(metastore: Metastore): Promise<Metastore>;
  dispose(): Promise<void>;
}

export function bytes(text: string): Uint8Array {
  return new Uint8Array(Buffer.from(text));
}

/** Converts row values to text for comparison. */
export function texts(rows: readonly KeyValue[]): [string, string][] {
  return rows.map(([key, value]) => [key, Buffer.from(value).toString()]);
}

/** Loads a range and returns its rows. */
export async function scanned(metastore: Metastore, range: ScanRange): Promise<[string, string][]> {
  await metastore.load([range]);
  const rows = metastore.scan(range);
  metastore.release([range]);
  return texts(rows);
}

const everything: KeyRange = { from: "", to: "\xff" };

export function describeStateStore(name: string, makePlace: () => Promise<StatePlace>): void {
  describe(`metastore contract: ${name}`, () => {
    let place: StatePlace;
    let metastore: Metastore;

    beforeEach(async () => {
      place = await makePlace();
      metastore = await place.open();
    });
    afterEach(async () => {
      await metastore.close();
      await place.dispose();
    });

    it("is empty at index 0", async () => {
      assert.equal(metastore.flushedIndex, 0);
      assert.equal(metastore.appliedIndex, 0);
      assert.equal(metastore.get("inode/1"), undefined);
      assert.equal(metastore.hash(), "0000000000000000");
      assert.deepEqual(await metastore.iterate(everything, 10), []);
    });

    it("reads what was put, before and after a flush", async () => {
      metastore.put("inode/1", bytes("a"));
      metastore.put("inode/2", bytes("b"));
      metastore.delete("inode/2");
      metastore.applied(1, 1);
      for (let i = 0; i < 2; i++) {
        assert.deepEqual(texts([["inode/1", metastore.get("inode/1")!]]), [["inode/1", "a"]]);
        assert.equal(metastore.get("inode/2"), undefined);
        assert.deepEqual(texts(await metastore.iterate(everything, 10)), [["inode/1", "a"]]);
        assert.deepEqual(await metastore.flush(), { index: 1, term: 1 });
      }
      metastore.delete("inode/1");
      metastore.applied(2, 1);
      assert.equal(metastore.get("inode/1"), undefined);
      assert.deepEqual(await metastore.iterate(everything, 10), []);
    });

    it("stores arbitrary binary keys in byte order", async () => {
      const keys = ["a/\x00", "a/\x00\x01", "a/\x7f", "a/\x80", "a/\xff", "b"];
      for (const key of keys.toReversed()) metastore.put(key, bytes(key));
      metastore.applied(1, 1);
      await metastore.flush();
      assert.deepEqual(
        (await metastore.iterate(everything, 10)).map(([key]) => key),
        keys,
      );
      assert.deepEqual(
        (await metastore.iterate(prefixRange("a/"), 10)).map(([key]) => key),
        keys.slice(0, 5),
      );
    });

    it("iterates over a point-in-time view, up to the limit", async () => {
      for (let i = 0; i < 50; i++)
        metastore.put(`edge/${String(i).padStart(3, "0")}`, bytes("old"));
      metastore.applied(1, 1);
      await metastore.flush();
      metastore.put("edge/0005", bytes("mine"));
      metastore.delete("edge/006");
      metastore.applied(2, 1);
      const under = metastore.iterate(prefixRange("edge/"), 8);
      for (let i = 0; i < 50; i++)
        metastore.put(`edge/${String(i).padStart(3, "0")}`, bytes("new"));
      metastore.applied(3, 1);
      await metastore.flush();
      assert.deepEqual(texts(await under), [
        ["edge/000", "old"],
        ["edge/0005", "mine"],
        ["edge/001", "old"],
        ["edge/002", "old"],
        ["edge/003", "old"],
        ["edge/004", "old"],
        ["edge/005", "old"],
        ["edge/007", "old"],
      ]);
      assert.deepEqual(await metastore.iterate(prefixRange("edge/"), 0), []);
    });

    it("refuses to scan a range that was not loaded", async () => {
      await metastore.load([prefixRange("edge/1/")]);
      assert.throws(() => metastore.scan(prefixRange("edge/2/")), /not loaded/);
      assert.deepEqual(metastore.scan({ from: "edge/1/a", to: "edge/1/b" }), []);
      metastore.release([prefixRange("edge/1/")]);
      assert.throws(() => metastore.scan(prefixRange("edge/1/")), /not loaded/);
    });

    it("serves any scan of a range that was loaded through its sole key", async () => {
      metastore.put("edge/1/a", bytes("1"));
      metastore.applied(1, 1);
      await metastore.flush();
      const range = { ...prefixRange("edge/1/"), soleKey: "edge/1/a" };
      for (const soleKey of ["edge/1/a", "edge/1/absent"]) {
        assert.deepEqual(await scanned(metastore, { ...range, soleKey }), [["edge/1/a", "1"]]);
      }
      await metastore.load([range]);
      metastore.put("edge/1/b", bytes("2"));
      assert.deepEqual(keysOf(metastore.scan(prefixRange("edge/1/"))), ["edge/1/a", "edge/1/b"]);
      metastore.delete("edge/1/a");
      assert.deepEqual(keysOf(metastore.scan(prefixRange("edge/1/"))), ["edge/1/b"]);
      metastore.release([range]);
      metastore.applied(2, 1);
    });

    it("scans loaded ranges correctly across concurrent flushes", async () => {
      metastore.put("edge/1/a", bytes("1"));
      metastore.put("edge/1/b", bytes("1"));
      metastore.put("edge/2/x", bytes("1"));
      metastore.applied(1, 1);
      await metastore.flush();
      const range = prefixRange("edge/1/");
      metastore.put("edge/1/c", bytes("2"));
      metastore.applied(2, 1);
      const loading = metastore.load([range]);
      const flushing = metastore.flush();
      await Promise.all([loading, flushing]);
      metastore.delete("edge/1/a");
      metastore.put("edge/1/b", bytes("3"));
      metastore.applied(3, 1);
      await metastore.flush();
      metastore.put("edge/1/d", bytes("4"));
      assert.deepEqual(texts(metastore.scan(range)), [
        ["edge/1/b", "3"],
        ["edge/1/c", "2"],
        ["edge/1/d", "4"],
      ]);
      metastore.release([range]);
      metastore.applied(4, 1);
    });

    it("loads the row before a range and the first rows of a range, regardless of other rows", async () => {
      for (let i = 0; i < 50; i++) metastore.put(`edge/1/${String(i + 10)}`, bytes("1"));
      metastore.applied(1, 1);
      await metastore.flush();
      for (let i = 25; i < 30; i++) metastore.delete(`edge/1/${String(i + 10)}`);
      metastore.applied(2, 1);
      const reaching: ScanRange = { from: "edge/1/40", to: "edge/1/42", since: "edge/1/" };
      const first: ScanRange = { from: "edge/1/33", to: "edge/1/9", limit: 3 };
      const loading = metastore.load([reaching, first]);
      await Promise.all([loading, metastore.flush()]);
      assert.throws(() => metastore.scan({ from: "edge/1/40", to: "edge/1/42" }), /not loaded/);
      assert.deepEqual(keysOf(metastore.scan(reaching)), ["edge/1/34", "edge/1/40", "edge/1/41"]);
      assert.deepEqual(keysOf(metastore.scan(first)), ["edge/1/33", "edge/1/34", "edge/1/40"]);
      metastore.release([reaching, first]);
      assert.throws(() => metastore.scan(reaching), /not loaded/);
    });

    it("rolls back to a savepoint, including nested ones", async () => {
      metastore.put("inode/1", bytes("a"));
      metastore.put("inode/2", bytes("b"));
      metastore.applied(1, 1);
      await metastore.flush();
      const before = metastore.hash();
      const outer = metastore.savepoint();
      metastore.put("inode/1", bytes("x"));
      metastore.delete("inode/2");
      metastore.put("inode/3", bytes("c"));
      const inner = metastore.savepoint();
      metastore.put("inode/1", bytes("y"));
      metastore.delete("inode/3");
      inner.rollback();
      assert.deepEqual(await scanned(metastore, prefixRange("inode/")), [
        ["inode/1", "x"],
        ["inode/3", "c"],
      ]);
      outer.rollback();
      assert.equal(metastore.hash(), before);
      assert.deepEqual(await scanned(metastore, prefixRange("inode/")), [
        ["inode/1", "a"],
        ["inode/2", "b"],
      ]);
      const kept = metastore.savepoint();
      metastore.put("inode/3", bytes("c"));
      kept.commit();
      metastore.applied(2, 1);
      assert.equal(Buffer.from(metastore.get("inode/3")!).toString(), "c");
    });

    it("loses only unflushed changes in a crash", async () => {
      metastore.put("inode/1", bytes("a"));
      metastore.applied(7, 2);
      await metastore.flush();
      const hash = metastore.hash();
      metastore.put("inode/1", bytes("b"));
      metastore.put("inode/2", bytes("c"));
      metastore = await place.crash(metastore);
      assert.deepEqual(
        [metastore.appliedIndex, metastore.flushedIndex, metastore.flushedTerm],
        [7, 7, 2],
      );
      assert.equal(metastore.hash(), hash);
      assert.deepEqual(texts(await metastore.iterate(everything, 9)), [["inode/1", "a"]]);
    });

    it("advances its position for entries that write nothing", async () => {
      metastore.applied(1, 1);
      metastore.applied(2, 3);
      assert.deepEqual(await metastore.flush(), { index: 2, term: 3 });
      metastore = await place.crash(metastore);
      assert.deepEqual([metastore.flushedIndex, metastore.flushedTerm], [2, 3]);
    });

    it("has a hash that depends on the state alone", async () => {
      metastore.put("inode/1", bytes("a"));
      metastore.put("inode/2", bytes("b"));
      const hash = metastore.hash();
      metastore.put("inode/1", bytes("c"));
      metastore.put("inode/3", bytes("d"));
      assert.notEqual(metastore.hash(), hash);
      metastore.delete("inode/3");
      metastore.delete("inode/4");
      metastore.put("inode/1", bytes("a"));
      metastore.put("inode/1", bytes("a"));
      assert.equal(metastore.hash(), hash);
      metastore.applied(1, 1);
      await metastore.flush();
      metastore.delete("inode/1");
      metastore.delete("inode/2");
      assert.equal(metastore.hash(), "0000000000000000");
      metastore.applied(2, 1);
    });

    it("reports the hash of the flushed state during later writes and after a crash", async () => {
      assert.equal(metastore.flushedHash, "0000000000000000");
      metastore.put("inode/1", bytes("a"));
      metastore.applied(1, 1);
      await metastore.flush();
      const first = metastore.hash();
      assert.equal(metastore.flushedHash, first);
      metastore.put("inode/1", bytes("b"));
      metastore.applied(2, 1);
      assert.equal(metastore.flushedHash, first);
      await metastore.flush();
      assert.notEqual(metastore.flushedHash, first);
      assert.equal(metastore.flushedHash, metastore.hash());
      const hash = metastore.hash();
      metastore.put("inode/2", bytes("c"));
      metastore = await place.crash(metastore);
      assert.equal(metastore.flushedHash, hash);
    });

    it("produces a point-in-time snapshot that another metastore can install", async () => {
      for (let i = 0; i < 500; i++) metastore.put(`inode/${i}`, bytes(`v${i}`));
      metastore.applied(5, 2);
      const hash = metastore.hash();
      const snapshot = await metastore.snapshot();
      assert.deepEqual([snapshot.index, snapshot.term], [5, 2]);
      metastore.put("inode/0", bytes("later"));
      metastore.put("zzz", bytes("later"));
      metastore.applied(6, 2);
      await metastore.flush();

      const otherLocation = await makePlace();
      let other = await otherLocation.open();
      try {
        other.put("inode/0", bytes("own"));
        other.put("own", bytes("own"));
        other.applied(1, 1);
        await other.flush();
        other.put("more", bytes("own"));
        other.applied(2, 1);
        await other.install(snapshot.index, snapshot.term, snapshot.rows());
        for (let i = 0; i < 2; i++) {
          assert.deepEqual(
            [other.appliedIndex, other.flushedIndex, other.flushedTerm, other.hash()],
            [5, 5, 2, hash],
          );
          assert.equal(other.flushedHash, hash);
          assert.equal(other.get("own"), undefined);
          assert.equal(other.get("more"), undefined);
          assert.equal(Buffer.from(other.get("inode/0")!).toString(), "v0");
          assert.equal((await other.iterate(everything, 1000)).length, 500);
          other = await otherLocation.crash(other);
        }
        other.put("inode/0", bytes("on"));
        other.applied(6, 2);
        assert.deepEqual(await other.flush(), { index: 6, term: 2 });
      } finally {
        await snapshot.close();
        await other.close();
        await otherLocation.dispose();
      }
    });

    it("keeps its state if a snapshot stream fails", async () => {
      metastore.put("inode/1", bytes("a"));
      metastore.applied(1, 1);
      async function* broken(): AsyncGenerator<readonly KeyValue[]> {
        yield [["inode/9", bytes("z")]];
        throw new Error("the connection was cut");
      }
      await assert.rejects(metastore.install(9, 1, broken()), /was cut/);
      assert.deepEqual(texts(await metastore.iterate(everything, 9)), [["inode/1", "a"]]);
      metastore.put("inode/2", bytes("b"));
      metastore.applied(2, 1);
      assert.deepEqual(await metastore.flush(), { index: 2, term: 1 });
    });

    it("behaves like a sorted map under random work, flushes and crashes [slow]", async function () {
      this.timeout(60_000);
      const key = fc.constantFrom("a/1", "a/2", "a/2/x", "a/3", "b/1", "b/\xfe", "c");
      const step = fc.oneof(
        fc.record({ kind: fc.constant("put" as const), key, value: fc.string({ maxLength: 3 }) }),
        fc.record({ kind: fc.constant("delete" as const), key }),
        fc.record({
          kind: fc.constantFrom(
            "applied" as const,
            "flush" as const,
            "crash" as const,
            "begin" as const,
            "rollback" as const,
            "commit" as const,
            "load" as const,
          ),
        }),
      );
      await fc.assert(
        fc.property(fc.array(step, { maxLength: 40 }), async (steps) => {
          const here = await makePlace();
          let tested = await here.open();
          try {
            let [model, durable] = [new Map<string, string>(), new Map<string, string>()];
            let index = 0;
            let savepoint: ReturnType<Metastore["savepoint"]> | undefined;
            let saved = new Map<string, string>();
            let loaded: KeyRange | undefined;
            const range = prefixRange("a/");
            const inRange = () => sortedRows(model).filter(([each]) => each >= "a/" && each < "a0");
            const entry = () => {
              savepoint?.commit();
              savepoint = undefined;
              tested.applied(++index, 1);
            };
            for (const each of steps) {
              switch (each.kind) {
                case "put":
                  tested.put(each.key, bytes(each.value));
                  model.set(each.key, each.value);
                  break;
                case "delete":
                  tested.delete(each.key);
                  model.delete(each.key);
                  break;
                case "applied":
                  entry();
                  break;
                case "flush":
                  entry();
                  assert.equal((await tested.flush()).index, index);
                  durable = new Map(model);
                  break;
                case "begin":
                  savepoint?.commit();
                  savepoint = tested.savepoint();
                  saved = new Map(model);
                  break;
                case "rollback":
                  if (savepoint !== undefined) model = new Map(saved);
                  savepoint?.rollback();
                  savepoint = undefined;
                  break;
                case "commit":
                  savepoint?.commit();
                  savepoint = undefined;
                  break;
                case "load":
                  if (loaded !== undefined) tested.release([loaded]);
                  loaded = range;
                  await tested.load([range]);
                  break;
                case "crash": {
                  savepoint = undefined;
                  loaded = undefined;
                  const flushed = tested.flushedIndex;
                  tested = await here.crash(tested);
                  assert.ok(tested.appliedIndex >= flushed && tested.appliedIndex <= index);
                  if (tested.appliedIndex > flushed) durable = new Map(model);
                  else model = new Map(durable);
                  index = tested.appliedIndex;
                  break;
                }
              }
              for (const [at, value] of model) {
                assert.equal(Buffer.from(tested.get(at) ?? []).toString(), value);
              }
              if (loaded !== undefined) assert.deepEqual(texts(tested.scan(loaded)), inRange());
              assert.deepEqual(texts(await tested.iterate(everything, 100)), sortedRows(model));
              assert.deepEqual(texts(await tested.iterate(range, 2)), inRange().slice(0, 2));
              for (const from of ["a/1", "a/2", "a/3", "a/4"]) {
                const before = inRange().filter(([at]) => at < from);
                const after = inRange().filter(([at]) => at >= from);
                const reaching: ScanRange = { from, to: range.to, since: range.from };
                const wanted = [...before.slice(-1), ...after];
                assert.deepEqual(await scanned(tested, reaching), wanted);
                assert.deepEqual(texts(await tested.iterate(reaching, 100)), wanted);
                const first: ScanRange = { from, to: range.to, limit: 1 };
                assert.deepEqual(await scanned(tested, first), after.slice(0, 1));
              }
            }
          } finally {
            await tested.close();
            await here.dispose();
          }
        }),
        { numRuns: 60 },
      );
    });
  });
}

function keysOf(rows: readonly KeyValue[]): string[] {
  return rows.map(([key]) => key);
}

function sortedRows(model: ReadonlyMap<string, string>): [string, string][] {
  return [...model].sort(([a], [b]) => (a < b ? -1 : 1));
}
