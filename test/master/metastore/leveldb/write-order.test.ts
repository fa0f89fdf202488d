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

  it("lets one write pass a reader, and the next one when that has ended", async () => {
    const end = order.read();
    await write("first");
    const second = write("second");
    await nextTurn();
    assert.deepEqual(written, ["first"]);
    end();
    await second;
  });

  it("takes a reader that began during a write for one that has not seen it", async () => {
    let end = (): void => undefined;
    await write("first", () => (end = order.read()));
    const second = write("second");
    await nextTurn();
    assert.deepEqual(written, ["first"]);
    end();
    await second;
  });

  it("is not held up by readers that follow each other without a gap", async () => {
    let end = order.read();
    for (const name of ["first", "second", "third"]) {
      await write(name);
      const next = order.read();
      end();
      end = next;
    }
    assert.equal(written.length, 3);
  });

  it("writes nothing during work between writes, and goes on when that fails", async () => {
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
