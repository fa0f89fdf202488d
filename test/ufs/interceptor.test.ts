import assert from "node:assert/strict";
import { systemClock } from "../../src/lib/clock.ts";
import { intercept } from "../../src/ufs/interceptor.ts";
import { readOnlyView } from "../../src/ufs/read-only.ts";
import { defaultLimits, guardUfs } from "../../src/ufs/resilience/guarded.ts";
import { timedView } from "../../src/ufs/timed.ts";
import { put, readWhole } from "../contract/ufs.ts";
import { MemoryUfs } from "../support/fakes/memory-ufs.ts";

describe("the wrappers of a UFS", () => {
  it("replace members of a call's control, also if the caller gave none", async () => {
    const { signal } = new AbortController();
    const received: unknown[] = [];
    const mkdir = async (...args: unknown[]) => void received.push(args);
    const ufs = intercept(new MemoryUfs(), (call) => call.run({ mkdir }, { signal }));
    await ufs.mkdir("a");
    await ufs.mkdir("b", { mode: 0o700 }, { expected: null });
    assert.deepEqual(received, [
      ["a", undefined, { signal }],
      ["b", { mode: 0o700 }, { expected: null, signal }],
    ]);
  });

  it("let no change through a read-only view, not even an optional one", async () => {
    const reached = () => assert.fail("the UFS was reached");
    const optional = { sweep: reached, createFiles: reached, checkWritable: reached };
    const view = readOnlyView(Object.assign(new MemoryUfs(), optional));
    assert.deepEqual(await view.sweep?.("", { ageMs: 0 }), { candidates: [] });
    assert.deepEqual(await view.createFiles?.([], { concurrency: 1 }), []);
    await view.checkWritable?.();
    await assert.rejects(view.rename("a", "b", { of: "file" }), {
      code: "ReadOnly",
      message: 'Cannot rename "a" to "b" in memory://store: the mount is read-only',
    });
  });

  it("report each timed call once, with its error", async () => {
    const memory = new MemoryUfs();
    const guard = guardUfs({
      uri: memory.uri,
      readOnly: false,
      open: () => Promise.resolve(memory),
      clock: systemClock,
      limits: { ...defaultLimits, inFlight: 4 },
    });
    const reported: string[] = [];
    const ufs = timedView(guard, ({ operation, error }) => {
      reported.push(error === undefined ? operation : `${operation} failed`);
    });
    await put(ufs, "f", "x");
    await readWhole(ufs, "f");
    await ufs.listTree("", { directories: undefined, maxPages: 1 });
    await ufs.propertiesOf("f");
    await assert.rejects(ufs.list("missing", { limit: 1 }));
    await ufs.close();
    assert.deepEqual(reported, ["write", "read", "list", "list failed"]);
  });
});
