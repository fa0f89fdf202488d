import assert from "node:assert/strict";
import { setImmediate as nextTurn } from "node:timers/promises";
import type { ReadRange } from "../../../src/client/file-system.ts";
import { ModelLoads, type ShardSource } from "../../../src/client/read/model-loads.ts";
import type { FileLayout } from "../../../src/rpc/protocol/types/layouts.ts";

const MiB = 1024 * 1024;
const shardName = (number: number) => `m/model-0000${number}-of-00003.safetensors`;

/** All sizes and offsets are in MiB. */
function worldOf({ cache = 8192, outcome = () => Promise.resolve(true) } = {}) {
  const time = { nowMs: 1e6 };
  const models = new ModelLoads({
    clock: { monotonicMs: () => time.nowMs },
    cacheBytes: () => cache * MiB,
  });
  const counts = { loaded: 0, requests: 0, missed: 0 };
  const inodes = new Map<string, number>();
  const open = (path: string, size = 1024, next?: { layout: FileLayout; source: ShardSource }) => {
    const inode = inodes.getOrInsert(path, inodes.size + 2);
    const status = { inode, version: 1, size: size * MiB };
    const layout = { status, ufs: { mountId: 1, path } } as FileLayout;
    const shard = models.open(layout);
    const cached = new Set<number>();
    const source = {
      openNext: async () => next,
      partEnd: (offset: number, maxBytes: number) => Math.min(size * MiB, offset + maxBytes),
      load({ offset, length }: ReadRange, requestPages = 0) {
        for (let at = offset / MiB; at < (offset + length) / MiB; at++) {
          assert.ok(!cached.has(at), `${at} was requested twice`);
          cached.add(at);
        }
        counts.loaded += length / MiB;
        counts.requests += Math.ceil(length / ((requestPages * MiB) / 4));
        return outcome();
      },
    };
    const read = async (from: number, length = 1) => {
      for (let at = from; at < from + length; at++) {
        if (!cached.has(at)) counts.missed++;
        cached.add(at);
        shard!.onRead({ offset: at * MiB, length: MiB }, 0, source);
        await nextTurn();
      }
    };
    return { shard, layout, source, read };
  };
  return { counts, open, time };
}

describe("loading a model's weights", () => {
  it("recognizes weights by their names, also in the caches of the Hub and Ollama", () => {
    const { open } = worldOf();
    const weights = ["a.safetensors", "q4.gguf", "step/__0_0.distcp", "pytorch_model-1-of-2.bin"];
    const exported = ["onnx/model.onnx", "model.onnx_data_1", "model.onnx.data", "ggml-base.bin"];
    const hashed = ["hub/models--a--b/blobs/0fe3", `ollama/blobs/sha256-${"0f".repeat(32)}`];
    for (const path of [...weights, ...exported, ...hashed]) assert.ok(open(path).shard, path);
    for (const path of ["a.parquet", "tokens.bin", "hub/datasets--a--b/blobs/0fe3", "a.pt/b"])
      assert.equal(open(path).shard, undefined, path);
  });

  it("has 128 requests in flight after the first page fault in a tensor, and no more later", async () => {
    const { counts, open } = worldOf({ outcome: () => new Promise(() => undefined) });
    const { read } = open(shardName(1));
    await read(0, 2);
    assert.equal(counts.requests, 0);
    await read(600, 2);
    assert.ok(counts.requests >= 128, JSON.stringify(counts));
    await read(100, 200);
    assert.ok(counts.requests <= 128 + 32, JSON.stringify(counts));
  });

  it("needs few requests after the first round", async () => {
    const { counts, open } = worldOf();
    await open(shardName(1)).read(100, 900);
    assert.ok(counts.requests <= 128 + 32 + counts.loaded / 2, JSON.stringify(counts));
  });

  it("loads only the headers of the next four shards with a header", async () => {
    const { counts, open } = worldOf();
    const chain = (names: string[]) =>
      names.reduceRight((next, name) => open(name, 128, next), open("m/last", 128));
    await chain([1, 2, 3, 4, 5, 6].map(shardName)).read(0, 2);
    assert.equal(counts.loaded, 4 * 2);
    await chain(["a/1-of-2.gguf", "a/2-of-2.gguf", "a/other.gguf"]).read(0, 2);
    assert.equal(counts.loaded, 5 * 2);
  });

  it("has nearly every tensor ready, in any order, and also those of the next shards", async () => {
    const { counts, open } = worldOf();
    for (const number of [1, 2, 3]) {
      const { read } = open(shardName(number));
      await read(0);
      for (let step = 0; step < 128; step++) await read(8 * ((50 + 37 * step) % 128), 8);
    }
    assert.ok(counts.missed <= 0.01 * 3 * 1024, JSON.stringify(counts));
    assert.equal(counts.missed + counts.loaded, 3 * 1024);
  });

  it("loads at most 16 times as much as a program reads, and no more than the cache takes", async () => {
    const [one, small] = [worldOf(), worldOf({ cache: 64 })];
    await one.open(shardName(1)).read(500, 4);
    assert.ok(one.counts.loaded <= 64 + 8, JSON.stringify(one.counts));
    const { read } = small.open(shardName(1));
    for (let at = 100; at < 900; at += 20) await read(at);
    assert.ok(small.counts.loaded <= 40 + 64 + 8, JSON.stringify(small.counts));
  });

  it("loads nothing for headers and footers, also right after a load", async () => {
    const { counts, open, time } = worldOf();
    await open(shardName(1)).read(0, 1024);
    const { loaded } = counts;
    await open(shardName(1)).read(0, 2);
    await open("m/other.safetensors").read(0, 2);
    time.nowMs += 6000;
    for (const number of [2, 3]) {
      const { read } = open(shardName(number));
      await read(0, 4);
      await read(1020, 4);
    }
    assert.equal(counts.loaded, loaded);
  });

  it("loads nothing for head, until threads read at once", async () => {
    const { counts, open } = worldOf();
    const { shard, source, read } = open(shardName(1));
    shard!.onRead({ offset: 0, length: 32 * 1024 }, 0, source);
    await read(0, 200);
    assert.equal(counts.loaded, 0);
    shard!.onRead({ offset: 200 * MiB, length: MiB }, 8 * MiB, source);
    assert.ok(counts.loaded > 0);
  });

  it("goes on to the next shard before the program opens it, but not to another file", async () => {
    const { counts, open } = worldOf();
    const other = open("m/tokenizer.pt", 128);
    const second = open(shardName(2), 128, other);
    await open(shardName(1), 128, second).read(0, 64);
    assert.equal(counts.missed + counts.loaded, 256);
    await open(shardName(2), 128).read(0, 128);
    assert.equal(counts.loaded, 256 - 5);
  });

  it("pauses after a failure", async () => {
    const { counts, open } = worldOf({ outcome: () => Promise.resolve(false) });
    const { read } = open(shardName(1));
    await read(100);
    const { loaded } = counts;
    await read(101, 60);
    assert.equal(counts.loaded, loaded);
  });
});
