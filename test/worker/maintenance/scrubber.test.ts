import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import type { Clock } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import type { BlockFileWriters } from "../../../src/worker/storage/sink.ts";
import { scrub } from "../../../src/worker/maintenance/scrubber.ts";
import {
  blockFileOf,
  flipByte,
  openStore,
  temporaryDirectory,
  twoTiers,
  until,
  write,
} from "../tools.ts";

const MiB = 1024 * 1024;

describe("scrubber", () => {
  let root: { path: string; remove(): Promise<void> };
  let blockStore: BlockStore;
  let writers: BlockFileWriters;
  let ending: AbortController;
  /** Total simulated sleep. Sleeps return immediately, but the one between rounds never does. */
  let sleptMs: number;
  const clock: Clock = {
    monotonicMs: () => sleptMs,
    wallMs: () => sleptMs,
    after: (delayMs, callback) => {
      const isShort = delayMs < 3_600_000;
      if (isShort) sleptMs += delayMs;
      const timer = isShort ? setImmediate(callback) : undefined;
      return () => clearImmediate(timer);
    },
  };
  const run = (bytesPerSecond: number) =>
    scrub({ blockStore, bytesPerSecond, clock, logger: silentLogger }, ending.signal);

  beforeEach(async () => {
    root = await temporaryDirectory();
    ({ blockStore, writers } = await openStore(twoTiers(root.path, [16 * MiB, MiB])));
    ending = new AbortController();
    sleptMs = 0;
  });
  afterEach(async () => {
    ending.abort();
    await blockStore.close();
    await root.remove();
  });

  it("finds corruption in unread data within its rate limit", async () => {
    for (const inode of [1, 2, 3]) {
      await write(writers, blockFileOf(inode), randomBytes(2 * MiB));
      await flipByte(blockStore.peek(blockFileOf(inode))!.path, MiB + 500_000);
    }
    await blockStore.release(blockFileOf(2));
    await flipByte(blockStore.peek(blockFileOf(3))!.path, MiB + 500_000);
    const scrubbing = run(MiB);
    await until(() => sleptMs >= 6000, "all to be read");
    await until(() => blockStore.diskTrouble?.damagedBlocks === 2, "the damage to be known");
    assert.deepEqual(blockStore.report(blockFileOf(1))?.blocks, [0]);
    assert.deepEqual(
      [...blockStore.peek(blockFileOf(2))!.blocks.keys()],
      [0],
      "the store has the other",
    );
    assert.deepEqual(blockStore.report(blockFileOf(3))?.blocks, [0, 1]);
    assert.equal(sleptMs, 6000);
    ending.abort();
    await scrubbing;
  });

  it("revisits block files that were being written or repaired", async () => {
    await write(writers, blockFileOf(1), randomBytes(MiB));
    const blockFile = blockStore.peek(blockFileOf(1))!;
    await flipByte(blockFile.path, 500_000);
    blockFile.writers += 1;
    const scrubbing = run(MiB);
    await until(() => sleptMs >= 3000, "it to have been there");
    assert.equal(blockStore.diskTrouble, undefined);
    blockFile.writers -= 1;
    await until(() => blockStore.diskTrouble?.damagedBlocks === 1, "the damage to be known");
    ending.abort();
    await scrubbing;
  });

  it("starts the next round on time despite continuous writes [slow]", async () => {
    for (const inode of [1, 2]) await write(writers, blockFileOf(inode), randomBytes(MiB));
    blockStore.peek(blockFileOf(1))!.writers += 1;
    const scrubbing = run(MiB);
    await until(() => sleptMs >= 3000, "the first round to have been there");
    await flipByte(blockStore.peek(blockFileOf(2))!.path, 500_000);
    await until(() => blockStore.diskTrouble?.damagedBlocks === 1, "the damage to be known");
    assert(sleptMs >= 24 * 3_600_000, "it is found in the next round");
    ending.abort();
    await scrubbing;
  });

  it("reads nothing when disabled", async () => {
    await write(writers, blockFileOf(1), randomBytes(MiB));
    await flipByte(blockStore.peek(blockFileOf(1))!.path, 0);
    await run(0);
    assert.equal(blockStore.diskTrouble, undefined);
  });
});
