import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import { setFlagsFromString } from "node:v8";
import { runInNewContext } from "node:vm";
import { sleep, timeoutSignal } from "../../src/lib/clock.ts";

describe("a timeout signal", () => {
  it("aborts a derived signal even after garbage collection", async () => {
    setFlagsFromString("--expose-gc");
    const collect = runInNewContext("gc") as () => void;
    const signal = AbortSignal.any([new AbortController().signal, timeoutSignal(50)]);
    await nextTurn();
    collect();
    await assert.rejects(sleep(5000, signal), { name: "TimeoutError" });
  });
});
