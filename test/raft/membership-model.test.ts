import assert from "node:assert/strict";
import * as fc from "fast-check";
import { membersOf } from "../../src/raft/membership/configuration.ts";
import { CoreWorld } from "./support/core-world.ts";

const nodes = 5;
const ids = Array.from({ length: nodes }, (_, i) => `n${i + 1}`);
const node = fc.constantFrom(...ids);
const place = fc.nat(30);

type Action = (world: CoreWorld) => void;
/** Builds an action that is printed in counterexamples. */
const action = <T extends unknown[]>(
  name: string,
  run: (world: CoreWorld, ...values: T) => void,
  ...values: { [K in keyof T]: fc.Arbitrary<T[K]> }
): fc.Arbitrary<Action> =>
  fc.tuple(...values).map((drawn) => {
    const perform: Action = (world) => run(world, ...(drawn as T));
    return Object.assign(perform, {
      [fc.toStringMethod]: () => `${name}(${drawn.map((value) => String(value)).join(", ")})`,
    });
  });

const usual = [
  { weight: 6, arbitrary: action("settle", (world) => world.settle()) },
  {
    weight: 5,
    arbitrary: action("tick", (world, id, count) => world.tick(id, count), node, fc.nat(14)),
  },
  {
    weight: 5,
    arbitrary: action(
      "rounds",
      (world, count) => rounds(world, count),
      fc.integer({ min: 1, max: 8 }),
    ),
  },
  { weight: 3, arbitrary: action("elect", (world, id) => elect(world, id), node) },
  { weight: 4, arbitrary: action("propose", (world) => world.propose()) },
  { weight: 4, arbitrary: action("deliver", (world, at) => world.deliver(at), place) },
  { weight: 3, arbitrary: action("sync", (world, id) => world.sync(id), node) },
  { weight: 2, arbitrary: action("read", (world, id) => world.read(id), node) },
  { weight: 1, arbitrary: action("proposeAt", (world, id) => world.propose(id), node) },
  { weight: 1, arbitrary: action("transfer", (world, id) => world.transfer(id), node) },
  { weight: 1, arbitrary: action("compact", (world, id) => world.compact(id), node) },
];
const lossyNetwork = [
  { weight: 2, arbitrary: action("lose", (world, at) => world.deliver(at, true), place) },
  { weight: 1, arbitrary: action("duplicate", (world, at) => world.duplicate(at), place) },
  {
    weight: 3,
    arbitrary: action("cut", (world, side) => world.partition(side), fc.subarray(ids)),
  },
  { weight: 1, arbitrary: action("heal", (world) => world.partition([])) },
];
const crashes = [
  {
    weight: 2,
    arbitrary: action("gone", (world, at, id) => world.tellGone(at, id), node, node),
  },
  {
    weight: 2,
    arbitrary: action("crash", (world, id, kept) => world.crash(id, kept), node, fc.nat(2)),
  },
  { weight: 3, arbitrary: action("restart", (world, id) => world.restart(id), node) },
];
const changes = [
  { weight: 8, arbitrary: action("toggle", (world, at, id) => toggle(world, at, id), node, node) },
  {
    weight: 2,
    arbitrary: action(
      "change",
      (world, at, kind, id, other) => world.change(at, kind, id, other),
      node,
      fc.constantFrom("addLearner", "promote", "remove", "replace"),
      node,
      node,
    ),
  },
];
const options = fc.record({
  nodes: fc.constant(nodes),
  voters: fc.integer({ min: 1, max: 3 }),
  seed: fc.nat(1e6),
});

/**
 * Adds, promotes or removes the node, as applicable. Asks `at` if it leads, otherwise the leader.
 */
function toggle(world: CoreWorld, at: string, id: string): void {
  const core = world.core(at)?.role === "leader" ? world.core(at) : world.leader;
  if (core === undefined) return;
  const { voters, learners } = core.configuration;
  if (voters.includes(id)) world.change(core.id, "remove", id, id);
  else if (learners.includes(id)) world.change(core.id, "promote", id, id);
  else world.change(core.id, "addLearner", id, ids[0]!);
}

/** All nodes tick, and everything is delivered as far as it can be. */
function rounds(world: CoreWorld, count: number): void {
  for (let i = 0; i < count; i++) {
    for (const id of ids) world.tick(id);
    world.settle();
  }
}

/** Makes this node time out and campaign, while the others also lose their leader. */
function elect(world: CoreWorld, id: string): void {
  for (const other of ids) if (other !== id && other !== world.leader?.id) world.tick(other, 6);
  for (let i = 0; i < 14; i++) {
    world.tick(id);
    world.settle();
  }
}

/** Elects the node without delivering its no-op or heartbeats. */
function justElect(world: CoreWorld, id: string): void {
  const leads = () => world.core(id)!.role === "leader";
  // Enough ticks to end leader stickiness, but too few to start a campaign.
  for (const other of ids) if (other !== id && !leads()) world.tick(other, 6);
  for (let i = 0; i < 30 && !leads(); i++) {
    world.tick(id);
    world.settle(leads);
  }
}

/** Heals all faults, then expects one committing leader, no pending change and agreement. */
function converge(world: CoreWorld): void {
  world.partition([]);
  for (const id of ids) world.restart(id);
  const isDone = () => {
    const { leader } = world;
    if (leader === undefined || leader.isChangingMembers) return false;
    return membersOf(leader.configuration).every((id) => {
      const core = world.core(id)!;
      return core.appliedIndex === leader.lastIndex && core.term === leader.term;
    });
  };
  for (let round = 0; round < 400; round++) {
    if (round % 20 === 0) world.propose();
    rounds(world, 1);
    if (round > 40 && isDone()) {
      const { leader } = world;
      const { configuration } = leader!;
      for (const id of membersOf(configuration)) {
        assert.deepEqual(world.core(id)!.configuration, configuration);
      }
      return;
    }
  }
  assert.fail("a healed cluster does not come to one mind");
}

/** Checks that any action sequence preserves the invariants and converges. */
async function checkSequences(
  each: fc.Arbitrary<Action>,
  { numRuns, ...lengths }: { minLength: number; maxLength: number; numRuns: number },
): Promise<void> {
  const actions = fc.array(each, { ...lengths, size: "max" });
  await fc.assert(
    fc.property(options, actions, (started, drawn) => {
      const world = new CoreWorld(started);
      rounds(world, 15);
      for (const perform of drawn) perform(world);
      converge(world);
    }),
    { numRuns },
  );
}

describe("raft membership under faults", () => {
  const runs = Number(process.env["WEIR_MODEL_RUNS"] ?? 80);

  it("keeps one leader per term and all committed entries, and converges after healing [slow]", async () => {
    const actions = fc.oneof(...usual, ...lossyNetwork, ...crashes, ...changes);
    await checkSequences(actions, { minLength: 20, maxLength: 200, numRuns: runs });
  }).timeout(600_000);

  it("R4: is safe when two short-lived leaders make changes unknown to each other [slow]", async () => {
    // Joint consensus alone would be enough here, and so would be the no-op before single-server
    // changes; with neither, an even number of voters ends up with two majorities that have nobody
    // in common (Ongaro 2015).
    const drawn = fc.constantFrom(4, 4, 4, 2, 3, 5).chain((voters) => {
      const voter = fc.constantFrom(...ids.slice(0, voters));
      return fc.record({
        voters: fc.constant(voters),
        seed: fc.nat(1e6),
        learner: node,
        first: voter,
        change: node,
        sees: fc.subarray(ids),
        second: voter,
        other: node,
        split: fc.subarray(ids),
      });
    });
    await fc.assert(
      fc.property(drawn, ({ voters, seed, learner, ...drawn }) => {
        const { first, change, sees, second, other, split } = drawn;
        const world = new CoreWorld({ nodes, voters, seed });
        for (let i = 0; i < 5 && world.leader?.id !== first; i++) elect(world, first);
        world.change(first, "addLearner", learner, learner);
        rounds(world, 4);
        // The change gets to few, or to none; the rest elects the second one, which begins another
        // change at once.
        world.partition([...sees.filter((id) => id !== second), first]);
        toggle(world, first, change);
        world.settle();
        justElect(world, second);
        toggle(world, second, other);
        // Each leader continues its own change with the nodes that it now reaches.
        world.partition([...split.filter((id) => id !== first), second]);
        rounds(world, 2);
        world.propose(second);
        world.settle();
        justElect(world, first);
        world.propose(first);
        world.settle();
        converge(world);
      }),
      { numRuns: 10 * runs },
    );
  }).timeout(600_000);

  it("R5: is safe when a poorly connected leader is asked for repeated changes [slow]", async () => {
    // Two changes that are in flight at once can leave the new voters a majority that has no old
    // voter in common with those who elect the next leader: {n1 n4 n5} of {n1 n2 n4 n5}, and {n2
    // n3} of {n1 n2 n3}.
    const drawn = fc.record({
      seed: fc.nat(1e6),
      voter: fc.constantFrom("n2", "n3"),
      changes: fc.shuffledSubarray(["n2", "n3", "n4", "n5"], { minLength: 2 }),
      sees: fc.oneof(
        fc.constant<readonly string[]>(["n4", "n5"]),
        fc.subarray(["n2", "n3", "n4", "n5"]),
      ),
    });
    await fc.assert(
      fc.property(drawn, ({ seed, voter, changes, sees }) => {
        const world = new CoreWorld({ nodes, voters: 3, seed });
        for (let i = 0; i < 5 && world.leader?.id !== "n1"; i++) elect(world, "n1");
        for (const id of ["n4", "n5"]) {
          world.change("n1", "addLearner", id, ids[0]!);
          rounds(world, 4);
        }
        world.partition(["n1", ...sees.filter((id) => id !== voter)]);
        for (const id of changes) toggle(world, "n1", id);
        rounds(world, 2);
        world.propose("n1");
        world.settle();
        justElect(world, voter);
        world.propose(voter);
        world.settle();
        converge(world);
      }),
      { numRuns: 2 * runs },
    );
  }).timeout(600_000);

  it("is safe under consecutive changes with only network faults", async () => {
    const actions = fc.oneof(...usual, ...lossyNetwork, ...changes, ...changes);
    await checkSequences(actions, { minLength: 50, maxLength: 150, numRuns: Math.ceil(runs / 3) });
  }).timeout(600_000);
});
