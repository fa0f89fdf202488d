/**
 * Who keeps bytes that no under storage has, with all that can come in between: evictions, processes that die, disks that are
 * wiped, workers that are cut off, drained or forgotten, leaders that follow each other and some that do not know yet that they were deposed. A
 * failure says its seed.
 */
import assert from "node:assert/strict";
import { blockFileName } from "../../../src/blocks/types.ts";
import { type Random, seededRandom } from "../../../src/lib/clock.ts";
import { isInodeUnused } from "../../../src/master/state/content/block-files.ts";
import {
  inodeOf,
  isBlockFileLost,
  isStaying,
  liveHoldersOf,
  workerOf,
} from "../../../src/master/state/core/queries.ts";
import { checkInvariants } from "../../master/state/invariants.ts";
import { type Unstored, World } from "./holders-world.ts";
import { temporaryDirectory } from "../tools.ts";

/**
 * Block files that a disk took from the last holder that was to stay. Those that are drained may be let go before that is known,
 * and cached copies are nobody's duty: they may still save the bytes, or go as well.
 */
type Bare = Set<string>;

/** Some holder has all bytes of each block file, unless a disk took them. */
function checkHolders(world: World, bare: Bare, { isWiped = false } = {}): void {
  const { state } = world.machine;
  for (const of of world.unstored) {
    const name = blockFileName(of.id);
    const holders = world.holdersOf(of);
    const having = of.holders.filter((each) => holders.includes(each));
    if (having.some((each) => workerOf(state, each)!.draining !== true)) bare.delete(name);
    else if (isWiped) bare.add(name);
    else {
      const is = `kept by ${of.holders.join()}, held by ${holders.join()}`;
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
      // The other holders may have been wiped, and nobody knew it yet: what is left is at the one that comes back as another.
      checkHolders(world, bare, { isWiped: true });
    } else if (chance < 250) await world.press(place);
    else if (chance < 400) world.pass(random.below(10) === 0 ? 6000 : 300);
    else for (let i = 0; i < 8; i++) world.steps.runOne(random);
  }
}

/** What the state says of a block file that is not as it has to be in the end. */
function validationErrorOf(world: World, of: Unstored): string | undefined {
  const { state } = world.machine;
  // Deleted, and read by nobody: what is there stays for its grace, and no more is made of it.
  if (isInodeUnused(inodeOf(state, of.id.inode))) return undefined;
  const name = blockFileName(of.id);
  const staying = world.workers.filter(({ worker }) => isStaying(state, worker)).length;
  const live = liveHoldersOf(state, of);
  const holders = live.filter((each) => isStaying(state, each));
  const present = world.holdersOf(of);
  if (present.length === 0) {
    return isBlockFileLost(state, of) ? undefined : `${name} is gone, and not declared lost`;
  }
  if (holders.length < Math.min(of.wanted!, staying))
    return `${name} has ${holders.length} holders`;
  if (staying > 0 && holders.length < live.length) return `${name} is kept by one that is drained`;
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

describe("bytes that no under storage has", () => {
  const seeds = Number(process.env["KEEPERS_SEEDS"] ?? 6);
  const first = Number(process.env["KEEPERS_SEED"] ?? 1);

  it("are at as many workers as wanted in the end, and lost exactly if no disk has them any more", async function () {
    this.timeout(300_000);
    for (let seed = first; seed < first + seeds; seed++) await check(seed);
  });
});
