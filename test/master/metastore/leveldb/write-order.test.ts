import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import { WriteOrder } from "../../../../src/master/metastore/leveldb/write-order.ts";

describe("the order of writes", () => {
  let order: WriteOrder;
  let written: string[];
  const write = (name: string, during = (): void => undefined) =>
    order.write(async () => {
      written.push(name);
      during();
    });

  beforeEach(() => {
    order = new WriteOrder();
    written = [];
  });

  it("allows only one write during a read", async () => {
    const end = order.read();
    await write("first");
    const second = write("second");
    await nextTurn();
    assert.deepEqual(written, ["first"]);
    end();
    await second;
  });

  it("assumes that a read begun during a write missed it", async () => {
    let end = (): void => undefined;
    await write("first", () => (end = order.read()));
    const second = write("second");
    await nextTurn();
    assert.deepEqual(written, ["first"]);
    end();
    await second;
  });

  it("does not let readers starve writes", async () => {
    let end = order.read();
    for (const name of ["first", "second", "third"]) {
      await write(name);
      const next = order.read();
      end();
      end = next;
    }
    assert.equal(written.length, 3);
  });

  it("pauses writes for exclusive work and resumes if it fails", async () => {
    const work = order.between(async () => {
      await nextTurn();
      assert.deepEqual(written, []);
      throw new RangeError("of the work");
    });
    const after = write("after");
    await assert.rejects(work, RangeError);
    await after;
  });
});
