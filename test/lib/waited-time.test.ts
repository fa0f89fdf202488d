import assert from "node:assert/strict";
import { WaitedTime } from "../../src/lib/waited-time.ts";

describe("the time of concurrent waits", () => {
  it("counts each moment once, also under a long wait that spans shorter ones", () => {
    const waited = new WaitedTime();
    waited.add(0, 5);
    waited.add(20, 30);
    waited.add(40, 50);
    assert.equal(waited.totalMs, 25);
    waited.add(10, 60);
    waited.add(55, 70);
    assert.equal(waited.totalMs, 65);
  });

  it("counts nothing twice after it has forgotten old waits", () => {
    const waited = new WaitedTime();
    for (let i = 0; i < 5000; i++) waited.add(2 * i, 2 * i + 1);
    assert.equal(waited.totalMs, 5000);
    waited.add(0, 10_000);
    assert.ok(waited.totalMs > 5000 && waited.totalMs <= 10_000);
  });
});
