/**
 * The liveness phase of a simulation. It first heals a quorum (the "core") while the other nodes
 * stay broken, then heals all nodes.
 *
 * Requirements
 * 1. The healed core commits, applies and responds.
 * 2. The healed cluster finishes membership changes, promotes learners and completes all requests.
 * 3. Once idle, all healthy members converge and the leader stays stable.
 */
import { membersOf } from "../../src/raft/membership/configuration.ts";
import type { Configuration, NodeId } from "../../src/raft/types.ts";
import { calm } from "./faults.ts";
import { decide } from "./operator.ts";
import type { RaftSimulation } from "./raft-simulation.ts";
import { type SimulatedNode, tickMs } from "./environment/simulated-node.ts";
import { require } from "./violation.ts";

/** Number of commands that the healed core must commit. */
const progressCommands = 10;
/** How long the leader of an idle cluster must stay in place. */
const quietMs = 1000;
/** With more clock drift than this, election timers may outrun heartbeats. */
const steadyClockPercent = 20;

/** Failure modes of unhealed nodes. A deaf node cannot receive, and a mute node cannot send. */
const brokenWays = ["down", "paused", "stalled", "deaf", "mute", "apart"] as const;

/** @throws Violation if the cluster makes no progress or the states diverge */
export async function healAndDemandProgress(simulation: RaftSimulation): Promise<void> {
  await demandProgressOfCore(simulation);
  await demandProgressOfAll(simulation);
  await demandQuiet(simulation);
  const { nodes, workload, world } = simulation;
  const sound = nodes.filter((node) => node.isSound);
  await workload.check(sound.reduce((a, b) => (b.machine.index > a.machine.index ? b : a)).machine);
  world.count("converged");
}

async function demandProgressOfCore(simulation: RaftSimulation): Promise<void> {
  const { world, network, invariants, nodes, operator, clients } = simulation;
  world.faults = calm(world.faults);
  network.heal();
  for (const { files } of nodes) {
    files.isFull = false;
    files.stalledUntilMs = 0;
    files.slowness = 1;
    files.failsNextWrite = false;
    files.misdirectsNextWrite = undefined;
  }
  const core = chooseCore(simulation);
  // With partial links, a node outside the core may lead. A core node that it cannot reach then
  // lags indefinitely, so only progress of the cluster as a whole can be required.
  const isPartial = world.random.below(4) === 0;
  for (const node of nodes.filter((each) => !core.includes(each))) {
    leaveBroken(simulation, node, isPartial);
  }
  for (const node of core) {
    node.process?.resume();
    node.start();
  }
  const goal = invariants.lastCommitted + progressCommands;
  const { writes, reads } = clients;
  const isMember = (id: NodeId) => {
    const configuration = operator.latest;
    return configuration !== undefined && membersOf(configuration).includes(id);
  };
  // The learner of an abandoned change may be retired while an isolated node still lists it.
  const isPresent = ({ id, machine, isRetired }: SimulatedNode) =>
    machine.index >= goal || isRetired || !isMember(id);
  await simulation.until(
    `the healed nodes ${core.map(({ id }) => id).join(" ")} commit, apply and answer`,
    () =>
      (isPartial ? core.some(isPresent) : core.every(isPresent)) &&
      clients.writes > writes &&
      clients.reads > reads,
  );
}

/**
 * Picks a small random set that is a quorum in every possibly active configuration, plus all
 * learners, since they may be promoted at any time.
 */
function chooseCore({ world, nodes }: RaftSimulation): readonly SimulatedNode[] {
  const { random } = world;
  const configurations = configurationsInForce(nodes);
  const members = new Set(configurations.flatMap(membersOf));
  const sound = nodes.filter((node) => node.isSound && members.has(node.id));
  for (let place = sound.length - 1; place > 0; place--) {
    const other = random.below(place + 1);
    [sound[place], sound[other]] = [sound[other]!, sound[place]!];
  }
  const learners = new Set(configurations.flatMap((configuration) => configuration.learners));
  const core = sound.filter(({ id }) => learners.has(id));
  for (const node of sound) {
    const ids = core.map(({ id }) => id);
    if (configurations.every((configuration) => decide(configuration, ids))) break;
    if (!core.includes(node)) core.push(node);
  }
  return core;
}

function configurationsInForce(nodes: readonly SimulatedNode[]): readonly Configuration[] {
  return nodes.filter(({ isRetired, isLost }) => !isRetired && !isLost).map(({ known }) => known);
}

/** Puts a node outside the core into a lasting failure mode. */
function leaveBroken(simulation: RaftSimulation, node: SimulatedNode, isPartial: boolean): void {
  const { network, world, nodes } = simulation;
  const { random } = world;
  world.count("left broken");
  const way = isPartial ? "partial" : brokenWays[random.below(brokenWays.length)]!;
  if (way === "down") node.crash(true);
  if (way === "paused") node.process?.pause(1e9);
  if (way === "stalled") node.files.stalledUntilMs = 1e9;
  for (const { id } of nodes) {
    const isSome = way === "partial" && random.below(2) === 0;
    if (way === "deaf" || way === "apart" || isSome) network.cut(id, node.id);
    if (way === "mute" || way === "apart" || isSome) network.cut(node.id, id);
  }
}

async function demandProgressOfAll(simulation: RaftSimulation): Promise<void> {
  const { network, invariants, nodes } = simulation;
  network.heal();
  for (const node of nodes) {
    node.files.stalledUntilMs = 0;
    node.process?.resume();
    node.start();
  }
  const goal = invariants.lastCommitted + progressCommands;
  await simulation.until("all sound members go on, and learners are promoted", () => {
    const members = soundMembers(simulation);
    return (
      members?.every((node) => node.machine.index >= goal) === true &&
      members.every(({ id, known }) => !known.learners.includes(id))
    );
  });
}

/** Returns the healthy members, or undefined during a membership change. */
function soundMembers({ operator, nodes }: RaftSimulation): readonly SimulatedNode[] | undefined {
  const configuration = operator.latest;
  if (configuration === undefined || configuration.outgoing.length > 0) return undefined;
  const members = membersOf(configuration);
  return nodes.filter((node) => node.isSound && members.includes(node.id));
}

async function demandQuiet(simulation: RaftSimulation): Promise<void> {
  const { clients, invariants, world, operator, nodes, network } = simulation;
  clients.areEnding = true;
  const areEqual = () => {
    const members = soundMembers(simulation);
    const { lastCommitted } = invariants;
    return members?.every(({ machine, core }) => {
      return machine.index === lastCommitted && core?.lastIndex === lastCommitted;
    });
  };
  // A leader may still step down over a write from the fault phase, causing an election.
  const areLed = () => {
    // A delayed leadership transfer also causes one.
    if (world.timeline.nowMs <= network.lastTransferMs + tickMs) return false;
    const cores = soundMembers(simulation)?.map(({ core }) => core);
    const [leader, term] = [cores?.[0]?.leader, cores?.[0]?.term];
    return (
      leader !== undefined && cores!.every((core) => core?.leader === leader && core.term === term)
    );
  };
  await simulation.until(
    "clients are answered and all sound members hold one state and know one leader",
    () => clients.areDone && areEqual() === true && areLed(),
  );
  const members = soundMembers(simulation)!;
  const hashes = new Set(members.map(({ machine }) => machine.hash));
  require(hashes.size === 1, () => `the members hold ${hashes.size} states`);
  const [slowest, fastest] = world.faults.clockPercent;
  if (fastest - slowest > steadyClockPercent) return;
  // An unhealed node may have a higher term from a lost election, which the leader will adopt.
  if (nodes.some(({ core }) => core !== undefined && core.term > members[0]!.core!.term)) return;
  // A pending membership change, for example after corruption, may change the leader.
  const configuration = operator.latest;
  const terms = invariants.leaders.size;
  const untilMs = world.timeline.nowMs + quietMs;
  while (world.timeline.nowMs < untilMs) await simulation.step();
  if (operator.latest !== configuration) return;
  require(invariants.leaders.size === terms, () =>
    `${invariants.leaders.size - terms} elections within ${quietMs} ms in which nothing happened`);
  world.count("quiet phases");
}
