import assert from "node:assert/strict";
import type { MountId } from "../../../src/lib/ids.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { EarlyReads } from "../../../src/worker/ufs-load/early-reads.ts";
import { readMemory } from "../../../src/worker/ufs-load/memory.ts";
import { ManualClock } from "../../support/manual-clock.ts";
import { contentOf, keyOf, SyntheticBucket } from "../../support/servers/synthetic-bucket.ts";

const mib = 2 ** 20;
const set = { files: 1000, perDirectory: 1000, fileBytes: 8 * mib };

describe("EarlyReads", function () {
  this.timeout(60_000);
  const { signal } = new AbortController();
  const clock = new ManualClock();
  let bucket: SyntheticBucket;
  let ufs: UnderFileSystem;
  let early: EarlyReads;
  let files = 0;

  before(async () => {
    bucket = await SyntheticBucket.start();
    ufs = await openUfs({
      uri: `s3://${bucket.add(set)}`,
      readOnly: true,
      options: bucket.mountOptions,
    });
  });
  beforeEach(() => {
    early = new EarlyReads({ blockSizeBytes: 2 * mib, onFetch: () => undefined, clock });
  });
  afterEach(() => early.close());
  after(async () => {
    await ufs.close();
    await bucket.close();
  });

  async function lookUp(length?: number) {
    const file = files++;
    const at = { ufs, mountId: 1 as MountId, path: keyOf(set, file) };
    const { fingerprint } = (await early.stat(at, "likelyFile", { length }))!;
    const read = (more = {}) =>
      early.take(at, { offset: 0, length: 4096, fingerprint, signal, ...more });
    return { file, read };
  }

  async function getsOf(count: number, step: () => Promise<unknown>): Promise<number> {
    bucket.takeCounts();
    for (let i = 0; i < count; i++) await step();
    return bucket.takeCounts().get;
  }

  it("serves the bytes once, and only for their version", async () => {
    const { file, read } = await lookUp(4096);
    assert.equal(await read({ fingerprint: "other" }), undefined);
    assert.deepEqual(await read({ offset: 96 }), contentOf(file, 96, 4000));
    assert.deepEqual(await read({ length: 96 }), contentOf(file, 0, 96));
    assert.equal(await read(), undefined);
  });

  it("fetches only the first stripe, which ends with a small block", async () => {
    const { read } = await lookUp(8 * mib);
    assert.equal((await read({ length: 8 * mib }))?.length, 2 * mib);
  });

  it("does not report old attributes, which can change without the fingerprint", async () => {
    const { read } = await lookUp(4096);
    clock.advance(10_000);
    assert(await read({ onAttributes: () => assert.fail("reported") }));
  });

  it("fetches only while lookups are followed by reads of the start", async () => {
    assert.equal(await getsOf(5, lookUp), 0);
    assert.equal(await getsOf(5, async () => (await lookUp()).read({ offset: 7 * mib })), 0);
    assert.equal(await getsOf(20, async () => (await lookUp()).read()), 18);
    assert.equal(await getsOf(30, lookUp), 14);
  });

  it("keeps fetching for a crowd whose lookups all precede its reads", async () => {
    const round = async () => {
      const found = [];
      for (let i = 0; i < 24; i++) found.push(await lookUp());
      for (const { read } of found) await read();
    };
    await round();
    assert.equal(await getsOf(2, round), 48);
  });

  it("stops fetching when its memory is full, until the bytes expire", async () => {
    const fitting = Math.ceil(readMemory("earlyReads") / mib);
    assert.equal(await getsOf(fitting + 2, () => lookUp(mib)), fitting);
    clock.advance(21_000);
    assert.equal(await getsOf(1, () => lookUp(mib)), 1);
  });
});
