import assert from "node:assert/strict";
import * as fc from "fast-check";
import { PathOrder } from "../../../src/master/writeback/path-order.ts";

const path = fc
  .array(fc.constantFrom("a", "b", "ab"), { maxLength: 4 })
  .map((parts) => parts.join("/"));
const paths = fc.array(path, { minLength: 1, maxLength: 3 });

const step = fc.oneof(
  { weight: 4, arbitrary: fc.record({ kind: fc.constant("queue" as const), paths }) },
  // `place` is an index into the eligible operations.
  { weight: 4, arbitrary: fc.record({ kind: fc.constant("end" as const), place: fc.nat(20) }) },
  { weight: 1, arbitrary: fc.record({ kind: fc.constant("takeOut" as const), place: fc.nat(20) }) },
  { weight: 1, arbitrary: fc.record({ kind: fc.constant("giveUp" as const), place: fc.nat(20) }) },
  {
    weight: 1,
    arbitrary: fc.record({ kind: fc.constant("tryAgain" as const), place: fc.nat(20) }),
  },
  {
    weight: 1,
    arbitrary: fc.record({ kind: fc.constant("change" as const), place: fc.nat(20), paths }),
  },
  { weight: 6, arbitrary: fc.record({ kind: fc.constant("look" as const) }) },
);

const isAboveOrEqual = (a: string, b: string) => a === "" || a === b || b.startsWith(`${a}/`);
const isNear = (a: string, b: string) => isAboveOrEqual(a, b) || isAboveOrEqual(b, a);

/** Reference implementation of the ordering rule. */
function free(held: ReadonlyMap<number, readonly string[]>): number[] {
  const ids = [...held.keys()].sort((a, b) => a - b);
  return ids.filter((id) =>
    ids.every(
      (earlier) =>
        earlier >= id || !held.get(earlier)!.some((a) => held.get(id)!.some((b) => isNear(a, b))),
    ),
  );
}

describe("PathOrder", () => {
  it("starts exactly the operations with no predecessor on the same, ancestor or descendant path", async () => {
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 60, size: "max" }), (steps) => {
        const order = new PathOrder();
        const held = new Map<number, readonly string[]>();
        const givenUp = new Map<number, readonly string[]>();
        const told = new Set<number>();
        let last = 0;
        const put = (id: number, of: readonly string[]) => {
          held.set(id, of);
          order.put(id, of);
        };
        const remove = (id: number) => {
          held.delete(id);
          order.delete(id);
        };
        const one = (of: Iterable<number>, place: number) => {
          const ids = [...of];
          return ids.length === 0 ? undefined : ids[place % ids.length];
        };
        for (const each of steps) {
          if (each.kind === "queue") {
            put(++last, each.paths);
          } else if (each.kind === "end") {
            const id = one(free(held), each.place);
            if (id !== undefined) remove(id);
          } else if (each.kind === "takeOut") {
            // Pick any operation, blocked or not.
            const id = one(held.keys(), each.place);
            if (id !== undefined) remove(id);
          } else if (each.kind === "giveUp") {
            const id = one(free(held), each.place);
            if (id === undefined) continue;
            givenUp.set(id, held.get(id)!);
            remove(id);
          } else if (each.kind === "tryAgain") {
            const id = one(givenUp.keys(), each.place);
            if (id === undefined) continue;
            put(id, givenUp.get(id)!);
            givenUp.delete(id);
          } else if (each.kind === "change") {
            const id = one(held.keys(), each.place);
            if (id !== undefined) put(id, each.paths);
          } else {
            for (const id of order.takeFree()) told.add(id);
            const wanted = free(held);
            assert.deepEqual(
              [...held.keys()].filter((id) => order.checkFree(id)).sort((a, b) => a - b),
              wanted,
            );
            assert.ok(
              wanted.every((id) => told.has(id)),
              "one that may start was not told",
            );
          }
        }
        for (const id of held.keys()) remove(id);
        put(++last, [""]);
        assert.ok(order.checkFree(last), "it waits for what has left");
      }),
      { numRuns: 1000 },
    );
  });

  it("reports an operation again only if it was added again", () => {
    const order = new PathOrder();
    for (const [id, path] of ["a", "a/b", "c"].entries()) order.put(id, [path]);
    assert.deepEqual(order.takeFree(), [0, 2]);
    assert.deepEqual(order.takeFree(), []);
    order.put(2, ["c"]);
    order.put(1, ["a/b"]);
    assert.deepEqual(order.takeFree(), [2]);
    order.delete(0);
    assert.deepEqual(order.takeFree(), [1]);
  });
});
