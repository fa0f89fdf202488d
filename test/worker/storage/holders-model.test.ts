/**
 * Who keeps bytes that no under storage has, with all that can come in between: evictions, processes that die, disks that are
 * wiped, workers that are cut off, drained or forgotten, leaders that follow each other and some that do not know yet that they were deposed. A
 * failure says its seed.
 */
import assert from "node:assert/strict";
import { containerName } from "../../../src/blocks/types.ts";
import { type Random, seededRandom } from "../../../src/lib/clock.ts";
import { isInodeUnused } from "../../../src/master/state/content/block-files.ts";
import {
  inodeOf,
  isContainerLost,
  isStaying,
  liveKeepersOf,
  workerOf,
} from "../../../src/master/state/core/queries.ts";
import { checkInvariants } from "../../master/state/invariants.ts";
import { type Unstored, World } from "./holders-world.ts";
import { temporaryDirectory } from "../tools.ts";

/**
 * Containers that a disk took from the last keeper that was to stay. Those that are drained may be let go before that is known,
 * and cached copies are nobody's duty: they may still save the bytes, or go as well.
 */
type Bare = Set<string>;

/** Some keeper has all bytes of each container, unless a disk took them. */
function checkKeepers(world: World, bare: Bare, { isWiped = false } = {}): void {
  const { state } = world.machine;
  for (const of of world.unstored) {
    const name = containerName(of.id);
    const holders = world.holdersOf(of);
    const having = of.keepers.filter((each) => holders.includes(each));
    if (having.some((each) => workerOf(state, each)!.draining !== true)) bare.delete(name);
    else if (isWiped) bare.add(name);
    else {
      const is = `kept by ${of.keepers.join()}, held by ${holders.join()}`;
      assert(having.length > 0 || bare.has(name), `no keeper of ${name} has it: ${is}`);
    }
  }
}

async function live(world: World, random: Random, bare: Bare): Promise<void> {
  for (let round = 0; round < 500; round++) {
    await world.quiet();
    checkKeepers(world, bare);
    const chance = random.below(1000);
    const place = random.below(world.workers.length);
    if (chance < 40) void world.write();
    else if (chance < 45) world.remove();
    else if (chance < 65) await world.newLeader();
    else if (chance < 95) world.endDeposed();
    else if (chance < 110) await world.restart(place);
    else if (chance < 116) {
      await world.restart(place, { isWiped: true });
      checkKeepers(world, bare, { isWiped: true });
    } else if (chance < 126) world.workers[place]!.isCutOff = true;
    else if (chance < 150) world.workers[place]!.isCutOff = false;
    else if (chance < 156) world.drain(place, random.below(2) === 0);
    else if (chance < 175) {
      await world.forget();
      // The other keepers may have been wiped, and nobody knew it yet: what is left is at the one that comes back as another.
      checkKeepers(world, bare, { isWiped: true });
    } else if (chance < 250) await world.press(place);
    else if (chance < 400) world.pass(random.below(10) === 0 ? 6000 : 300);
    else for (let i = 0; i < 8; i++) world.steps.runOne(random);
  }
}

/** What the state says of a container that is not as it has to be in the end. */
function flawOf(world: World, of: Unstored): string | undefined {
  const { state } = world.machine;
  // Deleted, and read by nobody: what is there stays for its grace, and no more is made of it.
  if (isInodeUnused(inodeOf(state, of.id.inode))) return undefined;
  const name = containerName(of.id);
  const staying = world.workers.filter(({ worker }) => isStaying(state, worker)).length;
  const live = liveKeepersOf(state, of);
  const keepers = live.filter((each) => isStaying(state, each));
  const holders = world.holdersOf(of);
  if (holders.length === 0) {
    return isContainerLost(state, of) ? undefined : `${name} is gone, and not declared lost`;
  }
  if (keepers.length < Math.min(of.wanted!, staying))
    return `${name} has ${keepers.length} keepers`;
  if (staying > 0 && keepers.length < live.length) return `${name} is kept by one that is drained`;
  const without = keepers.filter((each) => !holders.includes(each));
  return without.length === 0 ? undefined : `${name} is not at its keepers ${without.join()}`;
}

async function check(seed: number): Promise<void> {
  const random = seededRandom(seed);
  const directory = await temporaryDirectory();
  const world = await World.start(random, directory.path);
  const bare: Bare = new Set();
  try {
    await live(world, random, bare);
    await world.heal(() => {
      checkKeepers(world, bare);
      return world.unstored.map((of) => flawOf(world, of)).find((is) => is !== undefined);
    });
    checkInvariants(world.machine.state);
  } catch (thrown) {
    throw new Error(`with KEEPERS_SEED=${String(seed)} KEEPERS_SEEDS=1: ${String(thrown)}`, {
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
