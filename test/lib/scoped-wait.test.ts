import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { scopedWait, type Wait } from "../../src/lib/scoped-wait.ts";

describe("A scoped wait", () => {
  it("runs its cleanups once, before the call that ends it returns", async () => {
    let cleanups = 0;
    let wait!: Wait<string>;
    const result = scopedWait<string>((begun) => {
      wait = begun;
      wait.onEnd(() => cleanups++);
    });
    wait.resolve("first");
    assert.equal(cleanups, 1);
    wait.reject(new Error("second"));
    assert.equal(cleanups, 1);
    assert.equal(await result, "first");
  });

  it("ends when a signal aborts, and leaves no listener on any signal", async () => {
    const [first, second] = [new AbortController(), new AbortController()];
    const result = scopedWait(({ reject, onAbort }) => {
      onAbort(first.signal, () => reject(new Error("first")));
      onAbort(second.signal, () => reject(new Error("second")));
    });
    first.abort();
    for (const { signal } of [first, second]) {
      assert.deepEqual(getEventListeners(signal, "abort"), []);
    }
    await assert.rejects(result, { message: "first" });
  });
});
