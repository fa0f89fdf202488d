import assert from "node:assert/strict";
import { jobsTask } from "../../../src/cli/commands/lineage/job-progress.ts";
import { Estimator } from "../../../src/cli/progress/estimate.ts";
import { printNotice, Progress, type Task } from "../../../src/cli/progress/progress.ts";
import type { WeirClient } from "../../../src/client/client.ts";
import type { LineageId } from "../../../src/lib/ids.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

function begin({ isTTY = false, json = false, environment = {} }, task: Partial<Task> = {}) {
  const written: string[] = [];
  const stderr = { write: (text: string) => written.push(text), isTTY, columns: 21 };
  const clock = new ManualClock();
  const progress = new Progress(
    { stderr, environment },
    { json },
    { label: "Copying", unit: "bytes", ...task },
    clock,
  );
  return { written, stderr, clock, progress };
}

describe("progress reports", () => {
  it("cost a short command no output and no request", () => {
    let polls = 0;
    const { written, clock, progress } = begin({ isTTY: true }, { total: async () => ++polls });
    clock.advance(400);
    progress.close();
    assert.deepEqual([written, polls, clock.waiting], [[], 0, 0]);
  });

  it("give a log one plain line per five seconds, with rate and ETA", async () => {
    const { written, clock, progress } = begin({}, { total: async () => 1e9 });
    progress.add(0);
    for (let second = 0; second < 9; second++) {
      progress.add(1e7);
      clock.advance(1000);
      await turn();
    }
    assert.deepEqual(written, ["Copying: 50.0 MB of 1.00 GB (5%), 10.0 MB/s, ETA 1:35\n"]);
  });

  it("count the update of a job, although its old output needs no recomputing", async () => {
    const lineages = {
      get: async () => ({ outputs: [{ path: "/out" }] }),
      plan: async () => [],
      bound: async () => ({ slots: 1 }),
    };
    const task = jobsTask("Running", { lineages } as unknown as WeirClient, 1 as LineageId);
    const { written, clock } = begin({}, task);
    for (let second = 0; second < 6; second++) {
      clock.advance(1000);
      await turn();
    }
    assert.deepEqual(written, ["Running: 0 of 1 jobs (0%), 0:05 elapsed\n"]);
  });

  it("are JSON with --json, even on a terminal, and follow a growing backlog", () => {
    const { written, clock, progress } = begin({ isTTY: true, json: true });
    for (const left of [100, 50, 80]) progress.remaining(left);
    clock.advance(5000);
    const amounts = { done: 50, total: 130, perSecond: 10, leftMs: 8000, elapsedMs: 5000 };
    assert.deepEqual(JSON.parse(written.join("")), {
      progress: { label: "Copying", unit: "bytes", ...amounts },
    });
  });

  it("fit the terminal, make room for messages, and survive a failed poll", async () => {
    const poll = () => Promise.reject(new Error("no leader"));
    const { written, stderr, clock, progress } = begin({ isTTY: true }, { poll });
    clock.advance(1000);
    await turn();
    printNotice(stderr, "Cannot copy");
    clock.advance(1000);
    progress.close();
    const lines = ["Copying: 0:01 elapse", "Cannot copy\n", "Copying: 0:02 elapse", ""];
    assert.deepEqual(
      written,
      lines.map((line) => `\r\u001b[K${line}`),
    );
  });

  it("get a turn of the event loop while a synchronous source is read", async () => {
    const { clock, progress } = begin({});
    let hadTurn = false;
    setImmediate(() => (hadTurn = true));
    const source = (async function* () {
      yield new Uint8Array(100);
    })();
    for await (const chunk of progress.count(source)) clock.advance(chunk.length);
    assert.ok(hadTurn);
  });

  it("can be turned off", () => {
    const { written, clock } = begin({ environment: { WEIR_PROGRESS: "0" } });
    clock.advance(60_000);
    assert.deepEqual(written, []);
  });

  it("show no rate and no ETA while nothing moves", () => {
    const { written, clock, progress } = begin({});
    progress.update({ done: 0, total: 1000, leftMs: 9000 });
    const lineAfter = (seconds: number, done: number) => {
      progress.update({ done });
      clock.advance(1000 * seconds);
      return written.at(-1);
    };
    assert.equal(lineAfter(20, 0), "Copying: 0 B of 1.00 kB (0%), 0:20 elapsed\n");
    lineAfter(5, 100);
    assert.match(lineAfter(5, 200)!, /B\/s, ETA/);
    assert.equal(lineAfter(15, 200), "Copying: 200 B of 1.00 kB (20%), 0:45 elapsed\n");
    assert.match(lineAfter(5, 300)!, /B\/s, ETA/);
  });

  it("keep the rate between the steps of work that advances rarely", () => {
    const estimator = new Estimator();
    for (const step of [0, 1, 2]) estimator.sample(30_000 * step, { done: step });
    assert.ok(estimator.sample(89_000, { done: 2 }).perSecond);
    assert.equal(estimator.sample(121_000, { done: 2 }).perSecond, undefined);
  });

  it("keep the ETA of a plan while a long job runs", () => {
    const estimator = new Estimator({ followsPlan: true });
    estimator.sample(0, { done: 0 });
    assert.equal(estimator.sample(600_000, { done: 0, leftMs: 9000 }).leftMs, 9000);
  });

  it("use the recent rate, and drop a total that was too low", () => {
    const estimator = new Estimator();
    estimator.sample(0, { done: 0 });
    for (let i = 1; i < 60; i++) estimator.sample(1000 * i, { done: 1e6 + i });
    const { perSecond, total, leftMs } = estimator.sample(60_000, { done: 1e6 + 60, total: 5 });
    assert.deepEqual([perSecond, total, leftMs], [1, undefined, undefined]);
  });
});
