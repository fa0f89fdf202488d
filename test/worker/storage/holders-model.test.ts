/**
 * A model test for the holders of dirty data. Faults include evictions, crashes, wiped disks,
 * partitioned, drained or forgotten workers, leader changes and stale leaders. A failure prints its
 * seed.
 */
import assert from "node:assert/strict";
import { blockFileName } from "../../../src/blocks/types.ts";
import { type Random, seededRandom } from "../../../src/lib/clock.ts";
import { isInodeUnused } from "../../../src/master/state/extents/block-files.ts";
import { inodeOf, workerOf } from "../../../src/master/state/core/queries.ts";
import {
  isBlockFileLost,
  acceptsNewReplicas,
  liveHoldersOf,
} from "../../../src/master/state/core/block-file-queries.ts";
import { checkInvariants } from "../../master/state/invariants.ts";
import { type Unstored, World } from "./holders-world.ts";
import { temporaryDirectory } from "../tools.ts";

/**
 * Block files whose last non-draining holder lost its disk. Their data may or may not survive:
 * draining holders can be released before the loss is known, and cached replicas can be evicted.
 */
type Bare = Set<string>;

/** Asserts that each block file is complete on some holder, unless it was lost with a disk. */
function checkHolders(world: World, bare: Bare, { isWiped = false } = {}): void {
  const { state } = world.machine;
  for (const of of world.unstored) {
    const name = blockFileName(of.id);
    const holders = world.holdersOf(of);
    const having = of.holders.filter((each) => holders.includes(each));
    if (having.some((each) => workerOf(state, each)!.draining !== true)) bare.delete(name);
    else if (isWiped) bare.add(name);
    else {
      const is = `assigned to ${of.holders.join()}, held by ${holders.join()}`;
      assert(having.length > 0 || bare.has(name), `no holder of ${name} has it: ${is}`);
    }
  }
}

async function live(world: World, random: Random, bare: Bare): Promise<void> {
  for (let round = 0; round < 500; round++) {
    await world.quiet();
    checkHolders(world, bare);
    const chance = random.below(1000);
    const place = random.below(world.workers.length);
    if (chance < 40) void world.write();
    else if (chance < 45) world.remove();
    else if (chance < 65) await world.newLeader();
    else if (chance < 95) world.endDeposed();
    else if (chance < 110) await world.restart(place);
    else if (chance < 116) {
      await world.restart(place, { isWiped: true });
      checkHolders(world, bare, { isWiped: true });
    } else if (chance < 126) world.workers[place]!.isCutOff = true;
    else if (chance < 150) world.workers[place]!.isCutOff = false;
    else if (chance < 156) world.drain(place, random.below(2) === 0);
    else if (chance < 175) {
      await world.forget();
      // The other holders may have been wiped unnoticed. The only replica is then on the worker
      // that returns under a new id.
      checkHolders(world, bare, { isWiped: true });
    } else if (chance < 250) await world.press(place);
    else if (chance < 400) world.pass(random.below(10) === 0 ? 6000 : 300);
    else for (let i = 0; i < 8; i++) world.steps.runOne(random);
  }
}

/** Describes how a block file differs from its expected final state, if it does. */
function validationErrorOf(world: World, of: Unstored): string | undefined {
  const { state } = world.machine;
  // A deleted file without readers stays for its grace period but is not re-replicated.
  if (isInodeUnused(inodeOf(state, of.id.inode))) return undefined;
  const name = blockFileName(of.id);
  const staying = world.workers.filter(({ worker }) => acceptsNewReplicas(state, worker)).length;
  const live = liveHoldersOf(state, of);
  const holders = live.filter((each) => acceptsNewReplicas(state, each));
  const present = world.holdersOf(of);
  if (present.length === 0) {
    return isBlockFileLost(state, of) ? undefined : `${name} is gone, and not declared lost`;
  }
  if (holders.length < Math.min(of.wanted!, staying))
    return `${name} has ${holders.length} holders`;
  if (staying > 0 && holders.length < live.length)
    return `${name} is assigned to one that is drained`;
  const without = holders.filter((each) => !present.includes(each));
  return without.length === 0 ? undefined : `${name} is not at its holders ${without.join()}`;
}

async function check(seed: number): Promise<void> {
  const random = seededRandom(seed);
  const directory = await temporaryDirectory();
  const world = await World.start(random, directory.path);
  const bare: Bare = new Set();
  try {
    await live(world, random, bare);
    await world.heal(() => {
      checkHolders(world, bare);
      return world.unstored
        .map((of) => validationErrorOf(world, of))
        .find((is) => is !== undefined);
    });
    checkInvariants(world.machine.state);
  } catch (thrown) {
    throw new Error(`with HOLDERS_SEED=${String(seed)} HOLDERS_SEEDS=1: ${String(thrown)}`, {
      cause: thrown,
    });
  } finally {
    await world.end();
    await directory.remove();
  }
}

describe("dirty data", () => {
  const seeds = Number(process.env["HOLDERS_SEEDS"] ?? 6);
  const first = Number(process.env["HOLDERS_SEED"] ?? 1);

  it("eventually has the desired replica count, and is lost only when no disk has it [slow]", async function () {
    this.timeout(300_000);
    for (let seed = first; seed < first + seeds; seed++) await check(seed);
  });
});
