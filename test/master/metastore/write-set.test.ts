/** Compares a write set with a metastore that receives the same writes directly. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { encode } from "../../../src/lib/codec/schema.ts";
import { WriteSet } from "../../../src/master/metastore/write-set.ts";
import type { TransactionalState } from "../../../src/master/state/context/context.ts";
import { count } from "../../../src/master/state/core/model.ts";
import { MemoryMetastore } from "../../support/fakes/memory-metastore.ts";

const keys = ["a", "b", "c"];
const kinds = ["put", "write", "add", "delete", "savepoint", "commit", "rollback"] as const;
type Step = readonly [kind: (typeof kinds)[number], key: string];

function initialState(): MemoryMetastore {
  const state = new MemoryMetastore();
  state.write(count, "a", 1000);
  return state;
}

/** Returns the rows that are visible after each step. */
function run(state: TransactionalState, steps: readonly Step[]): unknown[] {
  const open: ReturnType<TransactionalState["savepoint"]>[] = [];
  const seen = steps.map(([kind, key], value) => {
    if (kind === "put") state.put(key, encode(count, value));
    else if (kind === "write") state.write(count, key, value);
    else if (kind === "add") state.add(count, `new${value}`, value);
    else if (kind === "delete") state.delete(key);
    else if (kind === "savepoint") open.push(state.savepoint());
    else open.pop()?.[kind]();
    const names = [...keys, `new${value - 1}`];
    return names.map((name) => [state.read(count, name), state.get(name)?.join()]);
  });
  for (const savepoint of open.reverse()) savepoint.commit();
  return seen;
}

describe("a write set", () => {
  it("reads like the metastore, and changes it only when it is applied", async () => {
    const step = fc.tuple(fc.constantFrom(...kinds), fc.constantFrom(...keys));
    await fc.assert(
      fc.property(fc.array(step, { minLength: 20 }), (steps) => {
        const [base, direct] = [initialState(), initialState()];
        const writes = new WriteSet(base);
        assert.deepEqual(run(writes, steps), run(direct, steps));
        assert.equal(base.hash(), initialState().hash());
        writes.applyTo(base);
        assert.equal(base.hash(), direct.hash());
      }),
    );
  });
});
