/**
 * Simulated clients. Each has a session and runs a few operations concurrently: writes, retried on
 * other nodes until answered, and linearizable reads on leaders and followers. Duplicate requests
 * may arrive long after the response.
 *
 * Invariants checked
 * 1. Exactly once: every node executes a request at the same single log position, which the client
 *    is told. A request is never rejected before the client has acknowledged its response.
 * 2. Linearizability: an operation that starts after another has completed takes effect after it.
 */
import type { Entry, NodeId } from "../../src/raft/types.ts";
import type { Invariants } from "./invariants.ts";
import type { Answer, SimulatedNode } from "./environment/simulated-node.ts";
import type { ClientRequest, Outcome, Workload } from "./state-machine.ts";
import { require } from "./violation.ts";
import type { World } from "./world.ts";

const retryMs = 400;
/** One in this many requests gets a delayed duplicate. */
const lateCopyOneIn = 8;

/** A client's local state. */
interface Client {
  readonly session: number;
  nextSequence: number;
  /** Requests that are not answered. */
  readonly waiting: Set<number>;
}

/** A client request. */
interface Asked {
  readonly sequence: number;
  readonly encode: (request: ClientRequest) => Uint8Array;
}

export interface ClientsOptions {
  readonly world: World;
  readonly invariants: Invariants;
  readonly workload: Workload;
  /** The nodes that may be asked. */
  readonly nodes: () => readonly SimulatedNode[];
}

export class Clients {
  readonly #options: ClientsOptions;
  /** Log positions of each session's executed requests, in order. */
  readonly #executed = new Map<number, number[]>();
  /** When set, clients finish their operations and start no new ones. */
  areEnding = false;
  /** Number of unfinished operations. */
  #inFlight = 0;
  /** The highest log position reported to any client. */
  #answered = 0;
  writes = 0;
  reads = 0;

  constructor(options: ClientsOptions, count: number) {
    this.#options = options;
    for (let session = 1; session <= count; session++) {
      this.#executed.set(session, []);
      const client = { session, nextSequence: 0, waiting: new Set<number>() };
      const atATime = 1 + options.world.random.below(3);
      for (let i = 0; i < atATime; i++) this.#later(() => this.#live(client));
    }
  }

  /** Whether all started operations have completed. */
  get areDone(): boolean {
    return this.areEnding && this.#inFlight === 0;
  }

  /** A node has applied an entry. */
  onApplied(id: NodeId, { index }: Entry, { of, served }: Outcome): void {
    if (of === undefined || served !== "execute") return;
    const { session, sequence } = of;
    const places = this.#executed.get(session)!;
    const known = places[sequence];
    require(known === undefined || known === index, () =>
      `${id} executes request ${sequence} of session ${session} at ${index}, and at ${known ?? 0} before`);
    places[sequence] = index;
  }

  #live(client: Client): void {
    const { world } = this.#options;
    if (this.areEnding) return;
    this.#inFlight++;
    const goOn = () => {
      this.#inFlight--;
      this.#later(() => this.#live(client));
    };
    if (world.random.below(3) === 0) {
      this.#read(goOn);
      return;
    }
    const { session } = client;
    const sequence = client.nextSequence++;
    client.waiting.add(sequence);
    const floor = this.#answered;
    const encode = this.#options.workload.draw(session);
    this.#write(client, { sequence, encode }, ({ position, answer }) => {
      const executed = this.#executed.get(session)![sequence];
      require(position === executed, () =>
        `session ${session} is told ${position} of request ${sequence}, which ran at ${executed ?? 0}`);
      require(position > floor, () =>
        `a write takes effect at ${position}, begun when ${floor} was answered`);
      this.#options.workload.onAnswered(position, answer);
      this.#answered = Math.max(this.#answered, position);
      this.writes++;
      client.waiting.delete(sequence);
      goOn();
    });
  }

  /** Sends a request until it is answered. */
  #write(client: Client, asked: Asked, whenDone: (outcome: Outcome) => void): void {
    const { world } = this.#options;
    const { sequence } = asked;
    let isOver = false;
    const acknowledgedBelow = Math.min(...client.waiting);
    const { session } = client;
    const payload = asked.encode({ session, sequence, acknowledgedBelow });
    if (world.oneIn(lateCopyOneIn)) this.#sendLate(payload);
    const node = this.#someNode(true);
    const isTaken = node?.propose(payload, (answer: Answer) => {
      if (isOver || answer === "lost") return;
      require(answer.served !== "refuse", () =>
        `request ${sequence} of session ${session} is refused, its answer is not acknowledged`);
      isOver = true;
      whenDone(answer);
    });
    if (isTaken !== true) isOver = true;
    world.timeline.after(isTaken === true ? retryMs : 20, () => {
      if (isOver && isTaken === true) return;
      if (isTaken === true) world.count("requests sent again");
      // Ignore late responses, as a real client would.
      isOver = true;
      this.#write(client, asked, whenDone);
    });
  }

  /** Sends a delayed duplicate and ignores its result. */
  #sendLate(payload: Uint8Array): void {
    const { world } = this.#options;
    world.timeline.after(world.random.below(4 * retryMs), () => {
      if (this.#someNode(true)?.propose(payload) === true) world.count("late copies");
    });
  }

  #read(whenDone: () => void): void {
    const { world, invariants, workload } = this.#options;
    const node = this.#someNode(world.random.below(2) === 0);
    const floor = Math.max(this.#answered, invariants.lastCommitted);
    let isOver = false;
    const finish = () => {
      if (isOver) return;
      isOver = true;
      whenDone();
    };
    node?.read((index) => {
      if (index !== undefined) {
        invariants.checkRead(node.id, index, floor);
        workload.look(node.machine);
        this.#answered = Math.max(this.#answered, index);
        this.reads++;
        if (node.core?.role !== "leader") world.count("reads on followers");
      }
      finish();
    });
    world.timeline.after(retryMs, finish);
  }

  #someNode(wantsLeader: boolean): SimulatedNode | undefined {
    const { world, nodes } = this.#options;
    const up = nodes().filter(({ core, isPaused }) => core !== undefined && !isPaused);
    const leaders = up.filter(({ core }) => core?.role === "leader");
    const among = wantsLeader && leaders.length > 0 ? leaders : up;
    return among[world.random.below(Math.max(1, among.length))];
  }

  #later(action: () => void): void {
    const { world } = this.#options;
    world.timeline.after(1 + world.random.below(world.faults.useEveryMs), action);
  }
}
