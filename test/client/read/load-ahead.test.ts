import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import type { ReadRange } from "../../../src/client/file-system.ts";
import { LoadAhead } from "../../../src/client/read/load-ahead.ts";

const MiB = 1024 * 1024;

/** All arguments and counts are in MiB. */
function fileOf(size: number, outcome = () => Promise.resolve(true)) {
  const ahead = new LoadAhead({ version: 1, size: size * MiB });
  const cached = new Set<number>();
  const counts = { read: 0, missed: 0, loaded: 0, loads: 0 };
  const source = {
    partEnd: (offset: number, maxBytes: number) => Math.min(size * MiB, offset + maxBytes),
    load({ offset, length }: ReadRange) {
      for (let at = offset; at < offset + length; at += MiB) cached.add(at / MiB);
      counts.loaded += length / MiB;
      counts.loads++;
      return outcome();
    },
  };
  /** Reads a range in streams of `run` each. */
  const read = async (from: number, length: number, run = 4) => {
    for (let done = 0; done < length; done++) {
      counts.read++;
      if (!cached.has(from + done)) counts.missed++;
      cached.add(from + done);
      ahead.onRead({ offset: (from + done) * MiB, length: MiB }, ((done % run) + 1) * MiB, source);
      await nextTurn();
    }
  };
  return { counts, read };
}

describe("loading ahead", () => {
  it("follows a scan that is divided among handles, and loads each byte once", async () => {
    const { counts, read } = fileOf(1021);
    await read(0, 1021);
    assert.equal(counts.missed, 33);
    assert.equal(counts.loaded, 1021 - 33);
    assert.equal(counts.loads, 124);
  });

  it("has most tensors ready if a model is read in the order of its modules", async () => {
    const { counts, read } = fileOf(24 * 49);
    const layers = Array.from({ length: 24 }, (_, layer) => `${layer}`);
    for (const layer of layers) {
      const start = 49 * layers.toSorted().indexOf(layer);
      for (const offset of [41, 33, 45, 37]) await read(start + offset, 4);
      for (const offset of [11, 22, 0]) await read(start + offset, 11);
    }
    assert.ok(counts.missed <= 0.1 * counts.read, JSON.stringify(counts));
    assert.equal(counts.missed + counts.loaded, counts.read);
  });

  it("fetches at most two bytes per byte, wherever the reader stops", async () => {
    const { counts, read } = fileOf(1024);
    for (let at = 512; at < 800; at += 4) {
      await read(at, 4);
      assert.ok(counts.missed + counts.loaded <= 2 * counts.read);
    }
  });

  it("loads nothing for a scan, for columns, for scattered pieces or for rereads", async () => {
    for (const [length, step, count] of [
      [512, 0, 1],
      [4, 12, 80],
      [32, 1000, 20],
      [16, 0, 20],
    ] as const) {
      const { counts, read } = fileOf(20_000);
      for (let piece = 0; piece < count; piece++) await read(piece * step, length, length);
      assert.equal(counts.loads, 0);
    }
  });

  it("runs at most 16 loads at once", async () => {
    const { counts, read } = fileOf(1024, () => new Promise(() => undefined));
    await read(0, 512);
    assert.equal(counts.loads, 16);
  });

  it("pauses after a failure", async () => {
    const { counts, read } = fileOf(1024, () => Promise.resolve(false));
    await read(0, 96);
    assert.equal(counts.loads, 4);
  });
});
