import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import { ReadOrder } from "../../src/fuse/read-order.ts";

describe("a page cache read", () => {
  const range = (from: number, to: number, file = "/f") => ({ file, from, to });
  const page = range(0, 4096);
  let order: ReadOrder;
  let content: string;

  beforeEach(() => {
    order = new ReadOrder();
    content = "old";
  });

  /** Both yield once: a write before it takes effect, a read after it has read the data. */
  const write = (to: ReturnType<typeof range>, text: string) =>
    order.write(to, async () => {
      await nextTurn();
      content = text;
    });
  const read = () => order.read(page, () => nextTurn(content));

  it("waits for an earlier overlapping write", async () => {
    void write(range(4095, 5000), "new");
    assert.equal(await read(), "new");
  });

  it("is retried if an overlapping write arrives before the reply", async () => {
    const reading = read();
    void write(range(100, 200), "new");
    assert.equal(await reading, "new");
  });

  it("does not wait for unrelated writes, or fail when a write fails", async () => {
    for (const other of [range(4096, 5000), range(0, 10, "/other")]) {
      void order.write(other, () => new Promise(() => undefined));
    }
    const failing = order.write(page, () => Promise.reject(new Error("no room")));
    const reading = read();
    await assert.rejects(failing, /no room/);
    assert.equal(await reading, "old");
  });

  it("is not starved by continuous writes", async () => {
    let times = 0;
    const overtaken = async () => {
      await order.write(page, () => nextTurn());
      return ++times;
    };
    assert.equal(await order.read(page, overtaken), 4);
  });
});
