import assert from "node:assert/strict";
import * as fc from "fast-check";
import { MoveIndex } from "../../../src/master/reads/move-index.ts";
import type { WritebackOp } from "../../../src/master/state/core/records/writeback.ts";
import { movedPathsOf, pathInUfs } from "../../../src/master/state/core/op-queries.ts";

function rename(id: number, from: string, to: string, more: Partial<Rename> = {}): WritebackOp {
  const { moves = false, remaining } = more;
  return { id, moves, action: { kind: "rename", from, to, remaining } } as unknown as WritebackOp;
}

interface Rename {
  readonly moves: boolean;
  readonly remaining: string[] | undefined;
}

describe("MoveIndex", () => {
  it("answers as a scan of the whole queue does", async () => {
    const path = fc
      .array(fc.constantFrom("a", "b", "ab"), { minLength: 1, maxLength: 3 })
      .map((names) => names.join("/"));
    const step = fc.record({
      id: fc.integer({ min: 1, max: 15 }),
      isDone: fc.nat(4).map((n) => n === 0),
      from: path,
      to: path,
      moves: fc.boolean(),
      remaining: fc.option(fc.array(path, { maxLength: 2 }), { nil: undefined, freq: 2 }),
    });
    const steps = fc.array(step, { maxLength: 30, size: "max" });
    const property = fc.property(steps, path, fc.nat(20), (changes, asked, before) => {
      const index = new MoveIndex();
      const queued = new Map<number, WritebackOp>();
      for (const { id, isDone, from, to, ...more } of changes) {
        const op = rename(id, from, to, more);
        if (isDone) index.delete(op.id);
        else index.set(op);
        if (isDone) queued.delete(id);
        else queued.set(id, op);
      }
      const ops = [...queued.values()].sort((a, b) => a.id - b.id);
      const earlier = ops.filter(({ id }) => id < before);
      assert.equal(pathInUfs(asked, index.renamesTo(asked, before)), pathInUfs(asked, earlier));
      const isAbove = (moved: string) => `${asked}/`.startsWith(`${moved}/`);
      const affecting = ops.filter((op) => movedPathsOf(op).some(isAbove));
      assert.deepEqual([...new Set(index.affecting(asked))], affecting);
      assert.equal(index.hasRenames, ops.length > 0);
    });
    await fc.assert(property, { numRuns: 500 });
  });

  it("reads only the renames of the file that is asked for", () => {
    const read = new Set<number>();
    const watched = (op: WritebackOp): WritebackOp => ({
      ...op,
      get action() {
        read.add(op.id);
        return op.action;
      },
    });
    const ops = Array.from({ length: 1000 }, (_, i) => [
      rename(2 * i, `d/${i}`, "d/temporary"),
      rename(2 * i + 1, "d/temporary", `e/${i}`),
    ]);
    const index = new MoveIndex(ops.flat().map(watched));
    read.clear();
    assert.equal(pathInUfs("e/7", index.renamesTo("e/7")), "d/7");
    assert.deepEqual(index.affecting("e/7"), []);
    assert.deepEqual(read, new Set([14, 15]));
  });
});
