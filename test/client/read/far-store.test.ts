/** Runs the read patterns of model loaders against a simulated cloud, in simulated time. */
import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import type { ReadRange } from "../../../src/client/file-system.ts";
import { LoadAhead } from "../../../src/client/read/load-ahead.ts";
import { ReadAhead } from "../../../src/client/read/read-ahead.ts";
import { ReadBudget } from "../../../src/client/read/read-budget.ts";

const MiB = 1024 * 1024;
const page = MiB / 4;
const size = 2048 * MiB;
const zeros = Buffer.alloc(8 * MiB);

interface Options {
  readonly isLocal?: boolean;
  readonly memoryBytes?: number;
  readonly cacheBytes?: number;
  /** The speed of the link that all requests share, in bytes per ms. */
  readonly linkSpeed?: number;
  readonly cachedBytes?: number;
}

/** A request takes 100 ms plus its transfer at 5 MB/s. A worker caches and shares the pages. */
function worldOf(options: Options = {}) {
  const { isLocal = false, linkSpeed = Infinity, cachedBytes = 0 } = options;
  const timers: { atMs: number; fire: () => void }[] = [];
  const time = { nowMs: 0, linkFreeMs: 0 };
  const sleep = (ms: number) =>
    new Promise<void>((fire) => timers.push({ atMs: time.nowMs + ms, fire }));
  const budget = new ReadBudget(options.memoryBytes ?? 1024 * MiB, {
    monotonicMs: () => time.nowMs,
  });
  budget.cacheBytes = () => options.cacheBytes ?? 4096 * MiB;
  const counts = { inFlight: 0, maxInFlight: 0, fetched: 0, sent: 0, read: 0, maxMemory: 0 };
  const [pages, located] = [new Map<number, Promise<void>>(), new Set<number>()];
  const pagesOf = ({ offset, length }: ReadRange) =>
    Array.from({ length: Math.ceil(length / page) }, (_, at) => Math.floor(offset / page) + at);
  const request = async (bytes: number) => {
    counts.fetched += bytes;
    counts.maxInFlight = Math.max(counts.maxInFlight, ++counts.inFlight);
    time.linkFreeMs = Math.max(time.linkFreeMs, time.nowMs) + bytes / linkSpeed;
    // Unequal latencies make threads overtake each other.
    const latencyMs = 80 + ((pages.size * 7919) % 41);
    await sleep(Math.max(latencyMs + bytes / 5000, time.linkFreeMs - time.nowMs));
    counts.inFlight--;
  };
  const load = async (range: ReadRange) => {
    const missing = pagesOf(range).filter((each) => !pages.has(each) && each * page >= cachedBytes);
    const fetching = missing.length > 0 ? request(missing.length * page) : undefined;
    for (const each of missing) pages.set(each, fetching!);
    await Promise.all([sleep(10), ...pagesOf(range).map((each) => pages.get(each))]);
    if (isLocal) for (const each of pagesOf(range)) located.add(each);
    return true;
  };
  const loadAhead = new LoadAhead({ version: 1, size }, budget);
  const source = {
    partEnd: (at: number, maxBytes: number) =>
      at < size ? Math.min(size, at + maxBytes, at - (at % (8 * MiB)) + 8 * MiB) : undefined,
    load: (range: ReadRange) => (loadAhead.onFetch(range), load(range)),
    async *fetch(range: ReadRange) {
      loadAhead.onFetch(range);
      await load(range);
      if (isLocal) return;
      counts.sent += range.length;
      yield zeros.subarray(0, range.length);
    },
  };
  /** Opens a handle, and returns its function to read. */
  const open = () => {
    const ahead = new ReadAhead(source, budget);
    return async (offset: number, length: number) => {
      counts.read += length;
      const read = ahead.begin(offset, length);
      loadAhead.onRead({ offset, length }, read.runBytes + length, source);
      if (pagesOf({ offset, length }).every((each) => located.has(each)))
        ahead.advance(read, offset + length);
      else {
        for (let done = 0; done < length;) {
          const rest = { offset: offset + done, length: length - done };
          done += await ahead.read(read, rest, () => undefined);
        }
      }
      counts.maxMemory = Math.max(counts.maxMemory, budget.usedBytes);
      assert.ok(counts.fetched <= 2.5 * counts.read, JSON.stringify(counts));
    };
  };
  /** Runs the threads to their end. */
  const run = async (threads: number, thread: (index: number) => Promise<void>) => {
    const state = { isDone: false };
    const all = Promise.all(Array.from({ length: threads }, (_, index) => thread(index)));
    all.finally(() => (state.isDone = true)).catch(() => undefined);
    await nextTurn();
    while (!state.isDone) {
      const next = timers.sort((a, b) => b.atMs - a.atMs).pop()!;
      time.nowMs = next.atMs;
      next.fire();
      await nextTurn();
    }
    await all;
  };
  const scan = (pauseMs = 0) => {
    const read = open();
    return run(1, async () => {
      for (let at = 0; at < size; at += MiB) await read(at, MiB).then(() => sleep(pauseMs));
    });
  };
  return { counts, open, run, scan };
}

describe("reading from a far store", () => {
  for (const isLocal of [false, true]) {
    describe(isLocal ? "through a local worker" : "through a remote worker", () => {
      it("one stream has 64 requests in flight, and fetches each byte once", async () => {
        const { counts, scan } = worldOf({ isLocal });
        await scan();
        assert.ok(counts.maxInFlight >= 64, JSON.stringify(counts));
        assert.deepEqual([counts.fetched, counts.sent], [size, isLocal ? 0 : size]);
      });

      for (const [name, threads, length, order, handles] of [
        ["Run:ai's streamer", 64, 2 * MiB, "queue", 1],
        ["64 threads with a slice each", 64, 2 * MiB, "slices", 1],
        ["fastsafetensors", 16, MiB / 2, "queue", 1],
        ["16 threads with strides", 16, MiB / 2, "strides", 1],
        ["16 handles with a queue", 16, MiB / 2, "queue", 16],
        ["16 handles with strides", 16, MiB / 2, "strides", 16],
        ["8 ranks with a slice each", 8, MiB, "slices", 8],
        ["8 ranks that each read everything", 8, MiB, "all", 8],
      ] as const) {
        it(`${name}: has 64 requests in flight`, async () => {
          const { counts, open, run } = worldOf({ isLocal });
          const reads = Array.from({ length: handles }, open);
          const count = size / length / (order === "all" ? 1 : threads);
          let queued = 0;
          await run(threads, async (thread) => {
            for (let step = 0; step < count; step++) {
              const at = {
                queue: queued++,
                slices: thread * count + step,
                strides: step * threads + thread,
                all: step,
              }[order];
              // The kernel splits a read into requests of 1 MiB.
              for (let done = 0; done < length; done += MiB)
                await reads[thread % handles]!(at * length + done, Math.min(length, MiB));
            }
          });
          assert.ok(counts.maxInFlight >= 64, JSON.stringify(counts));
        });
      }
    });
  }

  it("a window beyond the client's memory waits in the workers' caches", async () => {
    const { counts, scan } = worldOf({ memoryBytes: 128 * MiB });
    await scan();
    assert.ok(counts.maxInFlight >= 64 && counts.maxMemory <= 128 * MiB, JSON.stringify(counts));
  });

  it("the window grows where the cached part of a file ends", async () => {
    const { counts, scan } = worldOf({ cachedBytes: 512 * MiB });
    await scan();
    assert.ok(counts.maxInFlight >= 64, JSON.stringify(counts));
  });

  for (const [title, options, pauseMs, maxBytes] of [
    ["a slow reader", {}, 30, 64 * MiB],
    ["a slow link", { linkSpeed: 50_000 }, 0, 128 * MiB],
    ["a fast source", { cachedBytes: size }, 0, 64 * MiB],
    ["a small cache", { cacheBytes: 100 * MiB }, 0, 100 * MiB],
  ] as const) {
    it(`the window stays small with ${title}`, async () => {
      const { counts, scan } = worldOf(options);
      await scan(pauseMs);
      assert.ok(counts.maxMemory <= maxBytes + 4 * MiB, JSON.stringify(counts));
    });
  }

  it("200 readers exceed the memory only by the reads that they wait for", async () => {
    const { counts, open, run } = worldOf({ memoryBytes: 128 * MiB });
    await run(200, async (thread) => {
      const read = open();
      for (let at = 0; at < 10 * MiB; at += page) await read(thread * 10 * MiB + at, page);
    });
    assert.ok(counts.maxMemory <= 128 * MiB + 200 * page, JSON.stringify(counts));
  });
});
