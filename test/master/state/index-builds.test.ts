import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { buildOf, dataSetsOf } from "../../../src/master/state/core/data-sets.ts";
import { workKey } from "../../../src/rpc/protocol/data-sets.ts";
import { checkRows } from "../../support/check-rows.ts";
import { Machine } from "./machine-fixture.ts";

describe("the build of an index", () => {
  let machine: Machine;
  const dataSet = () => dataSetsOf(machine.state)[0]!;
  const results = () => machine.state.entries("indexresult/").length;

  /** Records the next task. Returns the bytes of the rows that it has written. */
  function addPart(isLast = false, writtenSum?: number, claimed = {}): number {
    const { id: mount } = dataSet();
    const build = buildOf(machine.state, { id: mount })!;
    const key = `k${String(build.results).padStart(4, "0")}`;
    const totals = { rows: 1, files: 1, bytes: 5, upLinks: 0, digest: 1, ...claimed };
    const file = { path: key, fingerprint: "f", size: 9, id: "0".repeat(22), footerOffset: 5 };
    const before = new Map(machine.state.all());
    machine.done({
      kind: "addIndexPart",
      mount,
      build: build.id,
      work: workKey(build.pending[0]!),
      parts: [{ firstKey: key, lastKey: key, ...totals, ...file, writtenSum }],
      rest: isLast ? [] : [{ kind: "range", after: key, upTo: undefined }],
      skipped: 0,
      hasPrivate: false,
    });
    const isSame = (name: string, value: Uint8Array) =>
      Buffer.from(value).equals(before.get(name) ?? Buffer.alloc(0));
    const written = machine.state.all().filter((row) => !isSame(...row));
    return written.reduce((sum, [, value]) => sum + value.length, 0);
  }

  beforeEach(() => {
    machine = Machine.make();
    const place = { parent: rootInodeId, name: "set", uri: "s3://set", options: {} };
    machine.done({ kind: "mount", ...place, readOnly: true, immutable: true });
  });

  it("writes as much for a late part as for an early one, and leaves only the generation", () => {
    const sizes = Array.from({ length: 100 }, () => addPart());
    assert.ok(sizes.at(-1)! < 1.5 * sizes[0]!, sizes.join());
    assert.deepEqual(checkRows(machine.state.all(), { index: machine.index }), []);
    addPart(true);
    assert.deepEqual([dataSet().index.generations[0]!.files, results()], [101, 0]);
  });

  it("makes a generation if only the times of objects differ, as after a chmod", () => {
    const numberAfter = (writtenSum: number) => {
      machine.done({ kind: "syncDataSet", mount: dataSet().id, source: undefined, listsAll: true });
      addPart(true, writtenSum);
      return dataSet().index.generations.at(-1)!.number;
    };
    assert.deepEqual([5, 5, 6].map(numberAfter), [1, 1, 2]);
  });

  it("never gives out a number again, even if a rollback has left it and it was dropped", () => {
    const { id: mount } = dataSet();
    const sync = (writtenSum: number) => {
      machine.done({ kind: "syncDataSet", mount, source: undefined, listsAll: true });
      addPart(true, writtenSum);
    };
    const numbers = () => dataSet().index.generations.map(({ number }) => number);
    [1, 2, 3].forEach(sync);
    const [oldest] = dataSet().index.generations;
    machine.done({ kind: "closeGeneration", mount, number: 1 });
    machine.done({ kind: "rollBackDataSet", mount, number: 1 });
    assert.deepEqual([numbers(), dataSet().index.generations.at(-1)], [[2, 3, 1], oldest]);
    assert.throws(() => machine.done({ kind: "closeGeneration", mount, number: 1 }), /current/);
    machine.done({ kind: "dropGeneration", mount, number: 3 });
    sync(4);
    assert.deepEqual(numbers(), [2, 1, 4]);
    assert.deepEqual(checkRows(machine.state.all(), { index: machine.index }), []);
  });

  for (const [age, writtenSum] of [
    ["format 17", undefined],
    ["this format", 5],
  ] as const) {
    it(`is repeated for sharing only if it may have missed private directories: ${age}`, () => {
      addPart(true, writtenSum);
      machine.done({
        kind: "updateMount",
        mount: dataSet().id,
        set: {},
        unset: [],
        readOnly: undefined,
        overlap: undefined,
        shared: true,
      });
      assert.equal(buildOf(machine.state, dataSet())?.omitsPrivate, writtenSum ? undefined : true);
    });
  }

  it("refuses a part whose totals would overflow, and goes on", () => {
    addPart(false, undefined, { upLinks: 1 });
    for (const total of ["rows", "files", "bytes", "upLinks"]) {
      const claimed = { [total]: Number.MAX_SAFE_INTEGER };
      assert.throws(() => addPart(true, undefined, claimed), /totals of the index are too large/);
    }
    addPart(true);
    assert.equal(dataSet().index.generations[0]!.files, 2);
  });

  it("drops its results if it starts again with another source", () => {
    addPart();
    machine.done({ kind: "syncDataSet", mount: dataSet().id, source: undefined, listsAll: true });
    assert.equal(results(), 0);
  });
});
