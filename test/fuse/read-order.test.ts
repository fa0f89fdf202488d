import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import { ReadOrder } from "../../src/fuse/read-order.ts";

describe("a read of the kernel's pages", () => {
  const range = (from: number, to: number, file = "/f") => ({ file, from, to });
  const page = range(0, 4096);
  let order: ReadOrder;
  let content: string;

  beforeEach(() => {
    order = new ReadOrder();
    content = "old";
  });

  /** Both take a turn: a write before it has an effect, a read after it has looked. */
  const write = (to: ReturnType<typeof range>, text: string) =>
    order.write(to, async () => {
      await nextTurn();
      content = text;
    });
  const read = () => order.read(page, () => nextTurn(content));

  it("waits for a write to them that came before", async () => {
    void write(range(4095, 5000), "new");
    assert.equal(await read(), "new");
  });

  it("is done again when a write to them comes before its answer", async () => {
    const reading = read();
    void write(range(100, 200), "new");
    assert.equal(await reading, "new");
  });

  it("waits for no write to other bytes or other files, and does not fail with one", async () => {
    for (const other of [range(4096, 5000), range(0, 10, "/other")]) {
      void order.write(other, () => new Promise(() => undefined));
    }
    const failing = order.write(page, () => Promise.reject(new Error("no room")));
    const reading = read();
    await assert.rejects(failing, /no room/);
    assert.equal(await reading, "old");
  });

  it("is answered though writes never end", async () => {
    let times = 0;
    const overtaken = async () => {
      await order.write(page, () => nextTurn());
      return ++times;
    };
    assert.equal(await order.read(page, overtaken), 4);
  });
});
