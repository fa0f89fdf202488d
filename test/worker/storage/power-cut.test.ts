/**
 * Simulates power loss in a tier directory, where any subset of unsynced changes may survive.
 * Synced data must be present, and reads must never return data that was not written.
 */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdir, readdir, readFile, writeFile } from "node:fs/promises";
import { join } from "node:path";
import * as fc from "fast-check";
import { type Random, seededRandom } from "../../../src/lib/clock.ts";
import type { BlockStore } from "../../../src/worker/storage/block-store.ts";
import {
  blockSizeBytes,
  collect,
  blockFileOf,
  openStore,
  temporaryDirectory,
  twoTiers,
} from "../tools.ts";

const MiB = 1024 * 1024;
const pageBytes = 4096;
const id = blockFileOf(1);

/** Files of a directory by name. */
type Image = ReadonlyMap<string, Buffer>;

interface Step {
  readonly bytes: number;
  readonly end: "flush" | "sync" | "reopen";
}

const steps = fc.array(
  fc.record({
    bytes: fc.integer({ min: 1, max: 700_000 }),
    end: fc.constantFrom<Step["end"]>("flush", "sync", "reopen"),
  }),
  { minLength: 1, maxLength: 5 },
);

async function imageOf(path: string): Promise<Image> {
  const names = await readdir(path);
  return new Map(
    await Promise.all(names.map(async (name) => [name, await readFile(join(path, name))] as const)),
  );
}

function afterPowerCut(synced: Image, now: Image, random: Random): Image {
  const left = new Map<string, Buffer>();
  for (const name of new Set([...synced.keys(), ...now.keys()])) {
    const before = synced.get(name);
    const after = now.get(name);
    const isAsBefore = random.below(3) === 0;
    const isData = /^\d+\.\d+$/.test(name);
    if (isData && after !== undefined) {
      if (before === undefined && isAsBefore) continue;
      left.set(name, withoutSomePages(after, before?.length ?? 0, random));
    } else if (isAsBefore || after === undefined) {
      if (before !== undefined) left.set(name, before);
    } else {
      // A file is empty if its directory entry was synced but its data was not.
      const isEmpty = before?.equals(after) !== true && random.below(2) === 0;
      left.set(name, isEmpty ? Buffer.alloc(0) : after);
    }
  }
  return left;
}

/** Returns `file` with random truncation and page loss after offset `synced`. */
function withoutSomePages(file: Buffer, synced: number, random: Random): Buffer {
  const isWhole = random.below(2) === 0;
  const length = isWhole ? file.length : synced + random.below(file.length - synced + 1);
  const left = Buffer.from(file.subarray(0, length));
  const lost = random.below(4);
  for (let i = 0; i < lost && length > synced; i++) {
    const at = synced + random.below(length - synced);
    const page = Math.floor(at / pageBytes) * pageBytes;
    left.fill(0, Math.max(synced, page), Math.min(length, page + pageBytes));
  }
  return left;
}

/** Reads all available data of the block file, block by block. */
async function readAll(blockStore: BlockStore): Promise<Buffer> {
  const parts: Buffer[] = [];
  for (const [index, { length }] of blockStore.peek(id)?.blocks ?? []) {
    parts.push(await collect(blockStore.read(id, index, { offset: 0, length })));
  }
  return Buffer.concat(parts);
}

describe("power cut", () => {
  let root: { path: string; remove(): Promise<void> };
  let runs = 0;
  const tiersAt = (place: string) => twoTiers(join(root.path, place), [16 * MiB, 1]);
  before(async () => {
    root = await temporaryDirectory();
  });
  after(() => root.remove());

  it("preserves synced data regardless of later unsynced writes [slow]", async () => {
    const life = async (written: readonly Step[], seed: number): Promise<void> => {
      const run = String(runs++);
      const first = await openStore(tiersAt(`${run}-before`));
      const { blockFilesPath } = first.blockStore.tiers[0]!.directories[0]!;
      let synced: Image = new Map();
      let syncedBytes = 0;
      let all = Buffer.alloc(0);
      let sink = await first.writers.open(id, { resumeAt: 0 });
      for (const { bytes, end } of written) {
        const chunk = randomBytes(bytes);
        all = Buffer.concat([all, chunk]);
        await sink.append(chunk);
        await sink.flush({ sync: end === "sync" });
        if (end === "sync") {
          synced = await imageOf(blockFilesPath);
          syncedBytes = all.length;
        }
        if (end !== "reopen") continue;
        await sink.close({ keep: true });
        sink = await first.writers.open(id, { resumeAt: all.length });
      }
      const left = afterPowerCut(synced, await imageOf(blockFilesPath), seededRandom(seed));
      await sink.close({ keep: true });
      await first.blockStore.close();

      const [tier] = tiersAt(`${run}-after`);
      const restored = join(tier!.directories[0]!, "block-files");
      await mkdir(restored, { recursive: true });
      for (const [name, bytes] of left) await writeFile(join(restored, name), bytes);
      const { blockStore, writers } = await openStore([tier!], 2);
      try {
        const got = await readAll(blockStore);
        assert.ok(got.length >= syncedBytes, `${got.length} of ${syncedBytes} synced bytes`);
        assert.ok(got.equals(all.subarray(0, got.length)), "other bytes than were written");
        if (got.length === 0) return;
        assert.equal(blockStore.peek(id)!.dirty, true);
        const again = await writers.open(id, { resumeAt: got.length });
        await again.append(all.subarray(got.length));
        await again.close({ keep: true });
        assert.ok((await readAll(blockStore)).equals(all));
      } finally {
        await blockStore.close();
      }
    };
    await fc.assert(fc.property(steps, fc.nat(), life), { numRuns: 60 });
  });

  it("does not resurrect retracted bytes, and preserves earlier synced data", async () => {
    const first = await openStore(tiersAt("disowned"));
    const kept = randomBytes(100_000);
    const sink = await first.writers.open(id, { resumeAt: 0 });
    await sink.append(kept);
    await sink.flush({ sync: true });
    await sink.close({ keep: true });
    const second = await first.writers.open(id, { resumeAt: kept.length });
    await second.append(randomBytes(blockSizeBytes));
    await second.flush({ sync: true });
    await second.close({ keep: false });
    await first.blockStore.close();
    const { blockStore } = await openStore(tiersAt("disowned"), 2);
    try {
      assert.ok((await readAll(blockStore)).equals(kept));
    } finally {
      await blockStore.close();
    }
  });
});
