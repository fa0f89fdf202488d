import assert from "node:assert/strict";
import type { ErrorCode } from "../../../src/lib/errors.ts";
import { rootMountId, type WorkerId } from "../../../src/lib/ids.ts";
import { UfsChecks } from "../../../src/master/problems/ufs-checks.ts";
import { ManualClock } from "../../support/manual-clock.ts";

const mount = { id: rootMountId, uri: "s3://bucket", readOnly: true, options: {} };
const all = [1, 2, 3, 4] as WorkerId[];

function setUp() {
  const clock = new ManualClock();
  const codes = new Map<number, ErrorCode>();
  const asked: number[] = [];
  const checks = new UfsChecks({
    clock,
    leaderTerm: new AbortController(),
    run: async (_task, { only }) => {
      asked.push(only!);
      const code = codes.get(only!);
      if (code === undefined) return { kind: "listed", taskId: 1, entries: [], last: false };
      return { kind: "failed", taskId: 1, code, message: code };
    },
  });
  /** Returns the workers that were asked. */
  const refreshAfter = async (
    delayMs: number,
    { target = mount, workers = all, thorough = false, isDataSet = false } = {},
  ) => {
    clock.advance(delayMs);
    await checks.refresh([target], workers, thorough, isDataSet ? [target.id] : []);
    return asked.splice(0);
  };
  const failing = () => checks.failuresOf(mount.id).map(({ worker }) => worker);
  return { codes, refreshAfter, failing };
}

describe("UFS checks", () => {
  it("ask workers in turn, however often the problems are listed", async () => {
    const { refreshAfter } = setUp();
    assert.deepEqual(await refreshAfter(0), [1, 2]);
    assert.deepEqual(await refreshAfter(29_000), []);
    assert.deepEqual(await refreshAfter(1000), [3, 4]);
    assert.deepEqual(await refreshAfter(0, { thorough: true }), all);
  });

  it("test a data set only on request, and then until it succeeds", async () => {
    const { codes, refreshAfter } = setUp();
    assert.deepEqual(await refreshAfter(60_000, { isDataSet: true }), []);
    codes.set(1, "PermissionDenied");
    assert.deepEqual(await refreshAfter(0, { isDataSet: true, thorough: true }), all);
    assert.deepEqual(await refreshAfter(60_000, { isDataSet: true }), [1]);
  });

  it("keep a failure until the same worker succeeds", async () => {
    const { codes, refreshAfter, failing } = setUp();
    codes.set(1, "PermissionDenied").set(2, "Busy");
    await refreshAfter(0);
    codes.set(1, "Busy");
    await refreshAfter(30_000);
    assert.deepEqual(failing(), [1]);
    codes.clear();
    assert.deepEqual(await refreshAfter(2000), [1]);
    assert.deepEqual(failing(), []);
  });

  it("forget the failures of lost workers and of earlier options", async () => {
    const { codes, refreshAfter, failing } = setUp();
    codes.set(3, "PermissionDenied").set(4, "NotFound");
    await refreshAfter(0, { thorough: true });
    await refreshAfter(0, { workers: all.slice(0, 3) });
    assert.deepEqual(failing(), [3]);
    await refreshAfter(0, { target: { ...mount, options: { secretKey: "new" } } });
    assert.deepEqual(failing(), []);
  });
});
