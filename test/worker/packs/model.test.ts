import assert from "node:assert/strict";
import * as fc from "fast-check";
import { hasCode } from "../../../src/lib/errors.ts";
import { maxPackedBytes } from "../../../src/worker/block-files/block-file.ts";
import { blockFileOf } from "../tools.ts";
import { contentOf, World } from "./world.ts";

type Model = Map<number, { length: number; dirty: boolean }>;

const kinds = ["drop", "drop", "release", "append", "sync", "read", "retry", "load"] as const;
const step = fc.record({
  kind: fc.constantFrom(...kinds),
  /** Background work that races with the step. */
  beside: fc.constantFrom("none", "none", "demote", "promote", "repack", "scrub"),
  length: fc.oneof(fc.integer({ min: 1, max: 70_000 }), fc.constant(maxPackedBytes)),
  delayTurns: fc.nat(12),
});
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;
/** One concurrent step per file. */
const round = fc.record({
  steps: fc.array(step, { minLength: 4, maxLength: 10 }),
  restart: fc.constantFrom(undefined, undefined, "process" as const, "machine" as const),
});

describe("packs, compared with a model", () => {
  it("keep content, dirty state and accounting through races and restarts [slow]", async () => {
    const rounds = fc.array(round, { minLength: 4, maxLength: 10 });
    const property = fc.property(rounds, (all) =>
      World.with(["MEM", "SSD"], async (world) => {
        const model: Model = new Map();
        for (const { steps, restart } of all) {
          const running = steps.flatMap((s, i) => [race(world, i, s), apply(world, model, i, s)]);
          await Promise.all([...running, world.compact()]);
          await compare(world, model);
          if (restart === undefined) continue;
          await world.restart(restart);
          await compare(world, model);
        }
        await world.drop([...model.keys()]);
        assert.deepEqual([...world.files(0), ...world.files(1)], []);
      }),
    );
    await fc.assert(property, { numRuns: 25, endOnFailure: true });
  });
});

async function race(world: World, inode: number, { beside }: Step): Promise<void> {
  if (!world.has(inode)) return;
  const { placement, checks } = world.blockStore;
  const blockFile = world.get(inode);
  try {
    if (beside === "demote") await placement.demote(blockFile);
    if (beside === "promote") await placement.promote(blockFile);
    if (beside === "scrub") await checks.check(blockFile);
    if (beside === "repack" && blockFile.record) await placement.rewrite(blockFile, "repack");
  } catch (error) {
    if (!blockFile.dropped || !hasCode(error, "NotFound")) throw error;
  }
}

async function apply(world: World, model: Model, inode: number, what: Step): Promise<void> {
  const { kind, length } = what;
  for (let turn = 0; turn < what.delayTurns; turn++) await new Promise(setImmediate);
  const id = blockFileOf(inode);
  const known = model.get(inode);
  if (known === undefined) {
    model.set(inode, { length, dirty: kind !== "load" });
    if (kind === "load") await world.blockStore.put(id, contentOf(inode, length), { loaded: true });
    else await world.put([inode], length);
  } else if (kind === "drop") {
    model.delete(inode);
    await world.drop([inode]);
  } else if (kind === "release") {
    // A release is ignored during a move, and the masters repeat it.
    if (world.get(inode).writers === 0) known.dirty = false;
    await world.blockStore.release(id);
  } else if (kind === "sync") {
    await world.writers.sync(id, 0, { toDisk: true });
  } else if ((kind === "append" || kind === "retry") && !world.get(inode).loaded) {
    await (kind === "append" ? world.append(inode, 10) : world.put([inode], known.length));
    model.set(inode, { length: known.length + (kind === "append" ? 10 : 0), dirty: true });
  } else assert.ok((await world.read(inode)).equals(contentOf(inode, known.length)));
}

async function compare(world: World, model: Model): Promise<void> {
  const { blockStore } = world;
  await blockStore.settle();
  assert.equal(blockStore.count, model.size);
  let dirtyBytes = 0;
  for (const [inode, { length, dirty }] of model) {
    assert.ok((await world.read(inode)).equals(contentOf(inode, length)));
    assert.equal(world.get(inode).dirty, dirty);
    if (dirty) dirtyBytes += length;
  }
  assert.equal(blockStore.dirtyBytes, dirtyBytes);
  for (const tier of blockStore.tiers) {
    const { usedBytes, deadBytes, level } = tier;
    const blockFiles = [...blockStore.index.coldestFirst(tier, ["free", "held"])];
    assert.equal(
      usedBytes,
      blockFiles.reduce((sum, each) => sum + each.prefixLength, 0),
    );
    const packed = blockFiles.reduce((sum, each) => sum + (each.record?.length ?? 0), 0);
    // A cancelled move leaves a range that counts as dead but may never have been written.
    assert.ok(world.packBytes(level) <= packed + deadBytes);
    if (packed === 0) assert.equal(deadBytes, 0);
  }
}
