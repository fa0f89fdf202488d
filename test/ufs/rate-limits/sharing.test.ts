import assert from "node:assert/strict";
import type { Priority } from "../../../src/lib/ufs-rate-limits.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { WaitPolicy } from "../../../src/master/ufs-sync/wait-policy.ts";
import { LimitedCluster } from "./limited-cluster.ts";

function assertWithin(value: number, min: number, max: number): void {
  assert(value >= min && value <= max, `${value} is not within ${min} to ${max}`);
}
const demand = (): Priority => "demand";

describe("A mount's rate limit", () => {
  let cluster: LimitedCluster;
  beforeEach(() => {
    cluster = new LimitedCluster({ maxRequestsPerSecond: "200", maxBytesPerSecond: "1MB" });
  });
  const newWorker = () => cluster.addWorker().of(cluster.mount.id, undefined);

  /** Keeps calls waiting on a worker, and counts their requests. */
  function flood(priority: Priority, { worker = newWorker(), requestsPerCall = 1 } = {}) {
    const sent = { count: 0 };
    const loop = async () => {
      while (sent.count < 20_000) {
        await worker.admit({}, () => priority, undefined);
        for (let i = 0; i < requestsPerCall; i++) worker.onRequest();
        sent.count += requestsPerCall;
      }
    };
    for (let i = 0; i < 16; i++) void loop();
    return sent;
  }
  const sumOf = (all: { count: number }[]) => all.reduce((sum, { count }) => sum + count, 0);

  it("goes wholly to the only busy worker, in few draws", async () => {
    for (let i = 0; i < 50; i++) newWorker();
    const sent = flood("load");
    await cluster.run(10);
    assertWithin(sent.count, 1950, 2000);
    // A slice has 10 tokens, so the 16 callers need two draws.
    assertWithin(cluster.draws, 1, 2000 / 8 + 1);
  });

  it("is shared evenly by busy workers", async () => {
    const all = Array.from({ length: 8 }, () => flood("demand"));
    await cluster.run(10);
    for (const { count } of all) assertWithin(count, 235, 255);
  });

  it("holds while leaders change and workers join", async () => {
    const all = [];
    for (let seconds = 1; seconds <= 10; seconds++) {
      all.push(flood("demand"));
      await cluster.run(1);
      assertWithin(sumOf(all), 180 * seconds, 200 * seconds);
      cluster.elect();
    }
  });

  it("makes calls wait without a leader, and then resume", async () => {
    cluster.depose();
    const sent = flood("demand");
    await cluster.run(600, 10_000);
    assert.equal(sent.count, 0);
    cluster.elect();
    await cluster.run(1);
    assertWithin(sent.count, 180, 200);
  });

  it("saves up less than a second's worth", async () => {
    await cluster.run(3600, 3_600_000);
    const all = Array.from({ length: 8 }, () => flood("demand"));
    await cluster.run(0);
    assertWithin(sumOf(all), 1, 200);
  });

  for (const place of ["one worker", "different workers"]) {
    it(`puts demand first without starving other work, on ${place}`, async () => {
      const on = place === "one worker" ? { worker: newWorker() } : {};
      const others = [flood("load", on), flood("writeback", on)];
      const reads = flood("demand", on);
      await cluster.run(10);
      assertWithin(reads.count, 1550, 1650);
      for (const { count } of others) assertWithin(count, 180, 220);
    });
  }

  it("counts the further requests of a call", async () => {
    const sent = flood("writeback", { requestsPerCall: 5 });
    await cluster.run(10);
    assertWithin(sent.count, 1900, 2100);
  });

  it("follows a change, and releases the waiting calls when it is removed", async () => {
    const sent = flood("demand");
    await cluster.run(1);
    cluster.update({ maxRequestsPerSecond: "10" });
    await cluster.run(5);
    assertWithin(sent.count, 240, 250);
    cluster.update({});
    await cluster.run(0.5);
    assert(sent.count >= 20_000);
  });

  it("lets a short read pass long ones", async () => {
    const { bytes } = newWorker();
    for (let i = 0; i < 8; i++) void bytes.take(8e6, demand);
    assertWithin(await cluster.secondsOf(bytes.take(1e5, demand)), 0.1, 0.4);
  });

  it("hurries a prefetch once a reader waits for it", async () => {
    const { bytes } = newWorker();
    for (let i = 0; i < 100; i++) void bytes.take(1e6, () => "load");
    let priority: Priority = "load";
    const last = bytes.take(1e6, () => priority);
    await cluster.run(1);
    priority = "demand";
    assertWithin(await cluster.secondsOf(last), 1, 2.5);
  });

  it("ends a wait that is cancelled, or whose worker stops", async () => {
    const { bytes } = newWorker();
    const abort = new AbortController();
    const [first, second] = [bytes.take(1e9, demand, abort.signal), bytes.take(1e9, demand)];
    abort.abort();
    await assert.rejects(first, { code: "Cancelled" });
    assert.equal(bytes.waitingCount, 1);
    bytes.close();
    await assert.rejects(second, { code: "Unavailable" });
  });

  it("does not make the leader serve expired metadata", async () => {
    const { clock, leader: rateLimits, mount } = cluster;
    const waits = new WaitPolicy({ clock, logger, syncWaitMs: 5000, rateLimits });
    const refresh = (work: Promise<void>) =>
      waits.attempt(
        { mountId: mount.id, refreshes: "a" },
        () => work,
        new AbortController().signal,
      );
    assertWithin(await cluster.secondsOf(refresh(newWorker().requests.take(4000, demand))), 20, 21);
    await cluster.run(60, 60_000);
    assertWithin(await cluster.secondsOf(refresh(new Promise(() => undefined))), 5, 6);
  });
});
