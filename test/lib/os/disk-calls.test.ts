import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { writeSync } from "node:fs";
import { join } from "node:path";
import { recycle, sharedBuffer } from "../../../src/lib/memory/buffer-pool.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { fill } from "../../../src/worker/block-files/block-reader.ts";
import { withTempDir } from "../../support/temp-dir.ts";
import { DiskCalls } from "../../../src/lib/os/disk-calls.ts";
import { openGuarded, type TierFile, untilFree } from "../../../src/lib/os/guarded-file.ts";

/** Returns a call that completes when the test releases it. */
function gate() {
  let open: (value: number) => void = () => undefined;
  const opened = new Promise<number>((resolve) => {
    open = resolve;
  });
  return { open, call: () => opened };
}

const hangs = (call: Promise<unknown>) =>
  assert.rejects(call, (error) => hasCode(error, "Unavailable"));

describe("disk calls", () => {
  it("have bounded concurrency, even when they wait for each other", async () => {
    const calls = new DiskCalls("/d", { callMs: 60_000, maxAtOnce: 2 });
    let [now, max] = [0, 0];
    const call = async () => {
      max = Math.max(max, ++now);
      await new Promise(setImmediate);
      now--;
    };
    await Promise.all(Array.from({ length: 20 }, () => calls.run(call)));
    assert.equal(max, 2);
  });

  it("all fail when one hangs, and none starts until all have returned", async () => {
    const calls = new DiskCalls("/d", { callMs: 30, maxAtOnce: 2 });
    const [first, second] = [gate(), gate()];
    let begun = 0;
    const late: number[] = [];
    const next = () => calls.run(() => Promise.resolve(++begun));
    await Promise.all([
      hangs(calls.run(first.call, { discard: (value) => late.push(value) })),
      hangs(calls.run(second.call)),
      hangs(next()),
    ]);
    assert.equal(calls.hangs, true);
    first.open(7);
    await hangs(next());
    let isAnswering = false;
    calls.whenResponsive(() => {
      isAnswering = true;
    });
    assert.deepEqual([begun, isAnswering, late], [0, false, [7]]);
    second.open(8);
    await new Promise(setImmediate);
    assert.deepEqual([calls.hangs, isAnswering], [false, true]);
    assert.equal(await next(), 1);
  });

  it("own their buffers until they return", async () => {
    await withTempDir(async (directory) => {
      // Reading a pipe blocks until data is written.
      const path = join(directory, "pipe");
      execFileSync("mkfifo", [path]);
      const calls = new DiskCalls(directory, { callMs: 100, maxAtOnce: 3 });
      const file = await openGuarded(calls, path, "r+");
      const buffer = sharedBuffer(4096);
      await hangs(file.read(buffer, 0, 4, -1));
      recycle(buffer);
      const other = sharedBuffer(4096);
      assert.ok(other.buffer !== buffer.buffer);
      writeSync(file.fd, "late");
      await untilFree(buffer);
      assert.equal(buffer.toString("latin1", 0, 4), "late");
      await file.close();
    });
  });

  it("that hang are not reported as corruption", async () => {
    const calls = new DiskCalls("/d", { callMs: 20, maxAtOnce: 3 });
    const { open, call } = gate();
    const read = () => calls.run(() => call().then((bytesRead) => ({ bytesRead })));
    await hangs(fill({ read } as unknown as TierFile, Buffer.alloc(200_000), 0));
    open(0);
  });

  it("have a longer timeout for syncs", async () => {
    const calls = new DiskCalls("/d", { callMs: 20, maxAtOnce: 3 });
    const { open, call } = gate();
    const syncing = calls.run(call, { syncs: true });
    setTimeout(() => open(1), 60);
    assert.equal(await syncing, 1);
  });
});
