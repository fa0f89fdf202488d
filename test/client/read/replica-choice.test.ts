import assert from "node:assert/strict";
import { readLayout } from "../../../src/blocks/read/layout-reader.ts";
import { chooseRoutes } from "../../../src/client/read/routes.ts";
import { clusterView } from "../cluster-view.ts";
import type { BlockClient, ReadControl } from "../../../src/blocks/types.ts";
import { ReplicaChoice, distanceTo } from "../../../src/client/read/replica-choice.ts";
import { seededRandom } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { WorkerId } from "../../../src/lib/ids.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";
import { layoutInStore, readerOf } from "../reader-of.ts";

const [first, second, third] = [1, 2, 3] as WorkerId[] as [WorkerId, WorkerId, WorkerId];
const all = [first, second, third];
const MiB = 1024 * 1024;
const layout = layoutInStore({
  size: 64 * MiB,
  blockSizeBytes: 64 * MiB,
  fingerprint: "f",
  locations: all,
});

/** Fake workers that respond after `delayMs`. Those in `broken` fail instead. */
class Workers {
  readonly clock = new ManualClock();
  readonly delayMs = new Map<WorkerId, number>(all.map((worker) => [worker, 0]));
  readonly distance = new Map<WorkerId, number>();
  readonly broken = new Set<WorkerId>();
  /** How long a read that is not urgent waits in the client. */
  queuedMs = 0;
  readonly asked: WorkerId[] = [];
  /** Workers with a read in flight. */
  readonly busy = new Set<WorkerId>();
  readonly replicas = new ReplicaChoice({
    clock: this.clock,
    random: seededRandom(7),
    distrusts: () => false,
    distance: (worker) => this.distance.get(worker) ?? 2,
  });

  async read(): Promise<void> {
    const client = { read: this.#serve.bind(this) } as unknown as BlockClient;
    const { signal } = new AbortController();
    const range = { offset: 0, length: 1000 };
    const { replicas } = this;
    const read = {
      kind: "stream",
      holders: layout.segments[0]!.locations,
      stripe: undefined,
    } as const;
    const routes = chooseRoutes(read, { ...clusterView({}), replicas });
    const sources = { client, replicas, routes, signal };
    let got = 0;
    for await (const chunk of readLayout(layout, range, sources)) got += chunk.length;
    assert.equal(got, range.length);
  }

  async *#serve(
    worker: WorkerId,
    { length }: { length: number },
    { signal, isUrgent, onQueued }: ReadControl,
  ): AsyncIterable<Uint8Array> {
    this.asked.push(worker);
    this.busy.add(worker);
    try {
      if (this.broken.has(worker)) throw new WeirError("Unavailable", `worker ${worker} is away`);
      if (this.queuedMs > 0 && isUrgent !== true) {
        onQueued?.(true);
        await new Promise<void>((resolve) => this.clock.after(this.queuedMs, resolve));
        onQueued?.(false);
      }
      const delayMs = this.delayMs.get(worker)!;
      if (delayMs > 0) {
        await new Promise<void>((resolve, reject) => {
          const stop = this.clock.after(delayMs, resolve);
          signal!.addEventListener("abort", () => {
            stop();
            reject(signal!.reason as Error);
          });
        });
      }
      yield Buffer.alloc(length);
    } finally {
      this.busy.delete(worker);
    }
  }

  /** Returns the request count of each worker since the last call. */
  take(): number[] {
    const taken = this.asked.splice(0);
    return all.map((worker) => taken.filter((each) => each === worker).length);
  }
}

/** Advances the clock until `work` finishes, and returns the elapsed time. */
async function timed(clock: ManualClock, work: Promise<void>, stepMs = 10): Promise<number> {
  let isDone = false;
  const ended = work.finally(() => {
    isDone = true;
  });
  const beganMs = clock.monotonicMs();
  await turn();
  while (!isDone) {
    clock.advance(stepMs);
    await turn();
  }
  await ended;
  return clock.monotonicMs() - beganMs;
}

describe("replica selection", () => {
  it("chooses randomly among equally distant replicas", async () => {
    const workers = new Workers();
    for (let i = 0; i < 300; i++) await workers.read();
    for (const times of workers.take()) assert.ok(times > 60, `${times} of 300`);
  });

  it("prefers the replica with the least load from this client", async () => {
    const workers = new Workers();
    for (const worker of all) workers.delayMs.set(worker, 20);
    await timed(workers.clock, Promise.all(Array.from({ length: 9 }, () => workers.read())).then());
    assert.deepEqual(workers.take(), [3, 3, 3]);
  });

  it("prefers the nearest healthy replica", async () => {
    const workers = new Workers();
    workers.distance.set(third, 1);
    for (let i = 0; i < 20; i++) await workers.read();
    assert.deepEqual(workers.take(), [0, 0, 20]);
    workers.broken.add(third);
    for (let i = 0; i < 20; i++) await workers.read();
    assert.equal(workers.take()[2], 1);
    workers.broken.clear();
    workers.clock.advance(60_000);
    await workers.read();
    assert.deepEqual(workers.take(), [0, 0, 1]);
  });

  it("prefers shared storage, then the same host, then remote workers", () => {
    assert.equal(distanceTo("10.9.8.7:19990", true), 0);
    assert.equal(distanceTo("127.0.0.1:19990", false), 1);
    assert.equal(distanceTo("192.0.2.7:19990", false), 2);
    assert.equal(distanceTo(undefined, false), 2);
  });

  it("hedges a slow read, cancels it, and avoids its replica for a while", async () => {
    const workers = new Workers();
    workers.distance.set(first, 0);
    for (let i = 0; i < 50; i++) await workers.read();
    workers.take();
    workers.delayMs.set(first, 100_000);
    const tookMs = await timed(workers.clock, workers.read());
    assert.ok(tookMs <= 100, `${tookMs} ms`);
    assert.equal(workers.asked.length, 2);
    assert.deepEqual([...workers.busy], []);
    workers.take();
    for (let i = 0; i < 20; i++) await workers.read();
    assert.equal(workers.take()[0], 0);
  });

  it("counts a wait in the client neither against a worker nor towards the hedging delay", async () => {
    const workers = new Workers();
    workers.distance.set(first, 0);
    workers.queuedMs = 1000;
    for (let i = 0; i < 16; i++) await timed(workers.clock, workers.read(), 500);
    assert.deepEqual(workers.take(), [16, 0, 0]);
    workers.delayMs.set(first, 100_000);
    assert.equal(await timed(workers.clock, workers.read()), 1050);
  });

  it("uses the original read if it responds before the hedged one", async () => {
    const workers = new Workers();
    workers.distance.set(first, 0);
    workers.delayMs.set(first, 400);
    for (const worker of [second, third]) workers.delayMs.set(worker, 100_000);
    assert.ok((await timed(workers.clock, workers.read())) <= 410);
    assert.equal(workers.asked.length, 2);
    assert.deepEqual([...workers.busy], []);
    workers.take();
    await timed(workers.clock, workers.read());
    assert.equal(workers.take()[0], 1);
  });

  it("hedges only a few reads, even if all are slow", async () => {
    const workers = new Workers();
    const reads = 200;
    for (const worker of all) workers.delayMs.set(worker, 5000);
    for (let i = 0; i < reads; i++) await timed(workers.clock, workers.read(), 500);
    const races = workers.asked.length - reads;
    assert.ok(races >= 4 && races <= 4 + reads / 20, `${races} races`);
  });

  it("spreads the readers of a dirty file across replicas", async () => {
    const asked = new Set<WorkerId>();
    const blocks = {
      read: async function* (worker: WorkerId, { length }: { length: number }) {
        asked.add(worker);
        yield Buffer.alloc(length);
      },
    };
    const reader = readerOf({ ...layout, ufs: undefined }, blocks, all);
    for (let at = 0; at < 64 * MiB; at += 4 * MiB) await reader.readInto(Buffer.alloc(4096), at);
    reader.close();
    assert.deepEqual([...asked].sort(), all);
  });
});
