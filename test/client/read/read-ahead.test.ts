import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import * as fc from "fast-check";
import type { ReadRange } from "../../../src/client/file-system.ts";
import { ReadAhead } from "../../../src/client/read/read-ahead.ts";
import { ReadBudget } from "../../../src/client/read/read-budget.ts";
import { StreamTable } from "../../../src/client/read/streams.ts";
import { WeirError } from "../../../src/lib/errors.ts";

const KiB = 1024;
const MiB = 1024 * KiB;
/** The file repeats these bytes. */
const pattern = Buffer.alloc(10 * MiB);
for (let i = 0; i < pattern.length; i += 4) pattern.writeUInt32LE(i * 7, i);

function fileOf(size: number, budget = new ReadBudget(), table?: StreamTable) {
  const asked: ReadRange[] = [];
  const state = { failures: 0, isLocal: false };
  const ahead = new ReadAhead(
    {
      partEnd: (offset, maxBytes) =>
        offset < size ? Math.min(size, offset + maxBytes) : undefined,
      load: () => Promise.resolve(false),
      async *fetch({ offset, length }, signal) {
        asked.push({ offset, length });
        await nextTurn();
        signal.throwIfAborted();
        if (state.failures-- > 0) throw new WeirError("Unavailable", "Cannot: broken");
        for (let at = offset; at < offset + length && !state.isLocal;) {
          const chunk = pattern
            .subarray(at % pattern.length)
            .subarray(0, Math.min(100_000, offset + length - at));
          at += chunk.length;
          yield chunk;
        }
      },
    },
    budget,
    table,
  );
  const read = async (offset: number, length: number) => {
    const chunks: Uint8Array[] = [];
    const begun = ahead.begin(offset, length);
    for (let done = 0; done < length;) {
      const rest = { offset: offset + done, length: length - done };
      done += await ahead.read(begun, rest, (chunk) => void chunks.push(chunk));
    }
    return Buffer.concat(chunks);
  };
  const scan = async (from: number, to: number, length: number, step = length) => {
    for (let at = from; at < to; at += step) await read(at, length);
  };
  const askedBytes = () => asked.reduce((sum, { length }) => sum + length, 0);
  const askedEnd = () => Math.max(...asked.map(({ offset, length }) => offset + length));
  return { ahead, asked, state, read, scan, askedBytes, askedEnd };
}

describe("read-ahead", () => {
  it("returns correct data for any concurrent or consecutive reads", async () => {
    const step = fc.record({
      jump: fc.option(fc.nat(pattern.length - 1), { freq: 2 }),
      length: fc.integer({ min: 1, max: 900_000 }),
      wait: fc.boolean(),
    });
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 40, size: "max" }), async (steps) => {
        const budget = new ReadBudget(4 * MiB);
        const { ahead, read } = fileOf(pattern.length, budget);
        const pending: Promise<void>[] = [];
        let next = 0;
        for (const { jump, length, wait } of steps) {
          const offset = jump ?? next % pattern.length;
          const expected = pattern.subarray(offset, offset + length);
          next = offset + expected.length;
          pending.push(read(offset, expected.length).then((got) => assert(got.equals(expected))));
          pending.at(-1)!.catch(() => undefined);
          if (wait) await pending.at(-1);
        }
        await Promise.all(pending);
        ahead.close();
        assert.equal(budget.usedBytes, 0);
      }),
      { numRuns: 30, endOnFailure: true },
    );
  });

  it("fetches each byte of a scan once, at least eight parts and at most 64 MiB ahead", async () => {
    const { asked, scan, askedBytes, askedEnd } = fileOf(256 * MiB);
    await scan(0, 128 * MiB, 128 * KiB);
    assert(asked.filter(({ offset }) => offset >= 128 * MiB).length >= 8);
    assert(askedEnd() <= 192 * MiB);
    await scan(128 * MiB, 256 * MiB, 128 * KiB);
    assert.equal(askedBytes(), 256 * MiB);
    assert(asked.length <= 100, `${asked.length} parts`);
  });

  it("fetches each byte once when the kernel reorders reads (A4)", async () => {
    const { read, askedBytes } = fileOf(10 * MiB);
    for (let at = 0; at < 10 * MiB; at += 512 * KiB) {
      await Promise.all([2, 0, 3, 1].map((i) => read(at + i * 128 * KiB, 128 * KiB)));
    }
    assert.equal(askedBytes(), 10 * MiB);
  });

  it("adds nothing to the kernel's read-ahead of a short run", async () => {
    for (const [bytes, requestBytes] of [
      [MiB, 128 * KiB],
      [7 * MiB, 512 * KiB],
      [8 * MiB, MiB],
    ] as const) {
      const { scan, askedEnd } = fileOf(64 * MiB);
      await scan(0, bytes, requestBytes);
      assert.equal(askedEnd(), bytes);
    }
  });

  it("fetches little for random reads, in a small file as well", async () => {
    const { read, asked } = fileOf(10 * MiB);
    for (const at of [9_000_000, 5_000_000, 1_000_000, 1_900_000, 1_300_000, 2_000_000, 1_100_000])
      await read(at, 4096);
    for (const { length } of asked) assert(length <= 32 * KiB);
  });

  it("does not fetch the gaps between strided reads", async () => {
    const { scan, askedBytes } = fileOf(256 * MiB);
    await scan(0, 256 * MiB, 256 * KiB, MiB);
    assert.equal(askedBytes(), 64 * MiB);
  });

  it("keeps a window for each of several interleaved streams", async () => {
    const { read, asked, askedBytes } = fileOf(1024 * MiB);
    for (let at = 0; at < 4 * MiB; at += 64 * KiB) {
      for (let column = 0; column < 10; column++) await read(column * 100 * MiB + at, 64 * KiB);
    }
    assert(askedBytes() <= 2 * 40 * MiB);
    assert(asked.length <= 10 * 16, `${asked.length} parts`);
  });

  it("fetches an expected range concurrently, and nothing beyond it", async () => {
    const { ahead, asked, scan, askedBytes } = fileOf(256 * MiB);
    ahead.expect({ offset: MiB, length: 40 * MiB });
    await scan(MiB, 2 * MiB, MiB);
    assert(asked.length >= 8);
    await scan(2 * MiB, 41 * MiB, MiB);
    assert.equal(askedBytes(), 40 * MiB);
  });

  it("stays within the budget, and takes memory from idle streams", async () => {
    const budget = new ReadBudget(8 * MiB);
    const files = Array.from({ length: 6 }, () => fileOf(256 * MiB, budget));
    for (const { scan, askedEnd } of files) {
      await scan(0, 12 * MiB, 256 * KiB);
      assert(budget.usedBytes <= 8 * MiB);
      assert(askedEnd() >= 14 * MiB);
    }
  });

  it("exceeds the budget by one page at most for each reader that stalls", async () => {
    const budget = new ReadBudget(8 * MiB);
    for (let count = 1; count <= 100; count++) {
      const { ahead, read } = fileOf(256 * MiB, budget);
      ahead.expect({ offset: 0, length: 256 * MiB });
      await read(0, 128 * KiB);
      assert(budget.usedBytes <= 8 * MiB + count * 256 * KiB);
    }
  });

  it("holds no memory for parts that are on this machine", async () => {
    const budget = new ReadBudget();
    const { ahead, state, askedEnd } = fileOf(256 * MiB, budget);
    state.isLocal = true;
    for (let at = 0; at < 20 * MiB; at += MiB) ahead.advance(ahead.begin(at, MiB), at + MiB);
    await nextTurn().then(() => nextTurn());
    assert(askedEnd() >= 28 * MiB);
    assert.equal(budget.usedBytes, 0);
  });

  it("fetches each byte once for handles that take turns in one scan", async () => {
    const [budget, table] = [new ReadBudget(), new StreamTable()];
    const handles = [0, 1, 2, 3].map(() => fileOf(200 * MiB, budget, table));
    for (let turn = 0; turn < 10; turn++)
      await handles[turn % 4]!.scan(20 * turn * MiB, 20 * (turn + 1) * MiB, MiB);
    assert.equal(
      handles.reduce((sum, { askedBytes }) => sum + askedBytes(), 0),
      200 * MiB,
    );
  });

  it("fetches each byte once if the end of each tensor is read before its start", async () => {
    const { scan, askedBytes } = fileOf(240 * MiB);
    await scan(0, 60 * MiB, MiB);
    for (let at = 60 * MiB; at < 240 * MiB; at += 9 * MiB) {
      await scan(at + 7 * MiB, at + 9 * MiB, MiB);
      await scan(at, at + 7 * MiB, MiB);
    }
    assert.equal(askedBytes(), 240 * MiB);
  });

  it("does not take a small read for the continuation of another handle's", async () => {
    const [budget, table] = [new ReadBudget(), new StreamTable()];
    const [first, second] = [fileOf(64 * MiB, budget, table), fileOf(64 * MiB, budget, table)];
    await first.read(MiB, 4 * KiB);
    assert.equal(second.ahead.begin(MiB + 32 * KiB, 4 * KiB).stream.bytes, 4 * KiB);
  });

  it("keeps shared parts until the last handle has left", async () => {
    const [budget, table] = [new ReadBudget(), new StreamTable()];
    const [first, second] = [fileOf(64 * MiB, budget, table), fileOf(64 * MiB, budget, table)];
    await first.scan(0, 20 * MiB, MiB);
    const reading = second.read(20 * MiB, MiB);
    first.ahead.close();
    first.ahead.close();
    assert((await reading).equals(pattern.subarray(0, MiB)));
    assert(second.asked.every(({ offset }) => offset > 21 * MiB));
    second.ahead.close();
    assert.equal(budget.usedBytes, 0);
  });

  it("never gives a handle the parts of the version that it has left", async () => {
    const [budget, table] = [new ReadBudget(), new StreamTable()];
    const [staying, leaving] = [fileOf(64 * MiB, budget, table), fileOf(64 * MiB, budget, table)];
    await staying.scan(0, 20 * MiB, MiB);
    const begun = leaving.ahead.begin(20 * MiB, MiB);
    leaving.ahead.switchTo();
    await leaving.ahead.read(begun, { offset: 20 * MiB, length: MiB }, () => undefined);
    assert.equal(leaving.asked[0]?.offset, 20 * MiB);
    await staying.read(20 * MiB, MiB);
    assert.equal(staying.asked.filter(({ offset }) => offset === 20 * MiB).length, 1);
  });

  it("fails the reads of a failed part, and refetches it for the next read", async () => {
    const { read, state } = fileOf(MiB);
    state.failures = 1;
    await assert.rejects(read(0, 10), { code: "Unavailable" });
    await nextTurn();
    assert((await read(0, 10)).equals(pattern.subarray(0, 10)));
  });
});
