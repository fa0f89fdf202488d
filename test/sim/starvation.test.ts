import assert from "node:assert/strict";
import { seededRandom } from "../../src/lib/clock.ts";
import { electionTicks, type SimulatedNode, tickMs } from "./environment/simulated-node.ts";
import { calm, drawFaults } from "./faults.ts";
import { RaftSimulation } from "./raft-simulation.ts";

const electionMs = electionTicks * tickMs;
/** The same multiple of the election timeout as in the default configuration. */
const maxGraceTicks = 9 * electionTicks;
/** The longest grace period, the longest timeout, and room for a split vote. */
const slowFailoverMs = maxGraceTicks * tickMs + 6 * electionMs;
const seeds = [1, 2, 3];

function leaderOf({ nodes }: RaftSimulation, not?: SimulatedNode): SimulatedNode | undefined {
  return nodes.find((node) => node !== not && node.core?.role === "leader");
}

async function started(seed: number): Promise<RaftSimulation> {
  const faults = {
    ...calm(drawFaults(seededRandom(seed))),
    clockPercent: [99, 102] as const,
    useEveryMs: 500,
    maxGraceTicks,
  };
  const simulation = new RaftSimulation({ seed, steps: 0, nodes: 3, faults });
  await simulation.until("a first write", () => simulation.clients.writes > 0);
  return simulation;
}

async function pass(simulation: RaftSimulation, ms: number): Promise<void> {
  const untilMs = simulation.world.timeline.nowMs + ms;
  while (simulation.world.timeline.nowMs < untilMs) await simulation.step();
}

/** Stops the nodes and their disk threads, as a cgroup's CPU limit does. */
function throttle({ world }: RaftSimulation, nodes: readonly SimulatedNode[], ms: number): void {
  for (const { process, files } of nodes) {
    process!.pause(ms);
    files.stalledUntilMs = world.timeline.nowMs + ms + tickMs;
  }
}

/** Stalls each node on its own: often briefly, and sometimes for six election timeouts. */
async function starve(simulation: RaftSimulation, ms: number): Promise<void> {
  const { world, nodes } = simulation;
  for (const untilMs = world.timeline.nowMs + ms; world.timeline.nowMs < untilMs;) {
    for (const node of nodes.filter(({ isPaused }) => !isPaused)) {
      const longestMs = world.random.below(20) === 0 ? 6 * electionMs : electionMs;
      if (world.random.below(3) === 0) throttle(simulation, [node], world.random.below(longestMs));
    }
    await pass(simulation, electionMs);
  }
}

/** Returns a cluster that has been starved, and whose nodes all run again. */
async function starved(seed: number): Promise<RaftSimulation> {
  const simulation = await started(seed);
  await starve(simulation, 10_000);
  await pass(simulation, slowFailoverMs);
  return simulation;
}

/** Returns how many terms began during `load`, in which clients must be answered too. */
async function electionsDuring(simulation: RaftSimulation, load: () => Promise<void>) {
  const term = () => Math.max(...simulation.nodes.map(({ core }) => core!.term));
  const before = { term: term(), writes: simulation.clients.writes };
  await load();
  assert.ok(simulation.clients.writes > before.writes);
  return term() - before.term;
}

describe("simulated masters that are starved of CPU", function () {
  this.timeout(120_000);

  it("keep their leader when each is stalled at other times [slow]", async () => {
    for (const seed of seeds) {
      const simulation = await started(seed);
      const elections = await electionsDuring(simulation, () => starve(simulation, 120_000));
      assert.ok(elections <= 2, `${elections} elections with seed ${seed}`);
    }
  });

  it("keep their leader when all are throttled together for seconds [slow]", async () => {
    for (const seed of seeds) {
      const simulation = await started(seed);
      const { random } = simulation.world;
      const elections = await electionsDuring(simulation, async () => {
        for (let round = 0; round < 200; round++) {
          const ms = random.below(4000);
          throttle(simulation, simulation.nodes, ms);
          await pass(simulation, ms + 2 * electionMs);
        }
      });
      assert.equal(elections, 0, `with seed ${seed}`);
    }
  });

  it("replace a killed leader without waiting for a timeout [slow]", async () => {
    for (const seed of seeds) {
      const simulation = await starved(seed);
      const leader = leaderOf(simulation)!;
      leader.crash(false);
      await pass(simulation, 5);
      for (const node of simulation.nodes) node.tellGone(leader.id);
      await simulation.until("a successor", () => leaderOf(simulation) !== undefined, electionMs);
    }
  });

  for (const fault of ["paused", "cut off", "without a disk"] as const) {
    it(`replace a leader that is ${fault} after the longest grace period [slow]`, async () => {
      for (const seed of seeds) {
        const simulation = await starved(seed);
        const leader = leaderOf(simulation)!;
        if (fault === "paused") leader.process!.pause(1e9);
        if (fault === "without a disk") {
          leader.files.stalledUntilMs = 1e9;
          leader.propose(new Uint8Array(0));
        }
        for (const { id } of fault === "cut off" ? simulation.nodes : []) {
          simulation.network.cut(id, leader.id);
          simulation.network.cut(leader.id, id);
        }
        const isReplaced = () =>
          leaderOf(simulation, leader) !== undefined &&
          (leader.isPaused || leader.core!.role !== "leader");
        await simulation.until("a successor", isReplaced, slowFailoverMs);
      }
    });
  }
});
