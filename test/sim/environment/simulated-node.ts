/**
 * A simulated master: the real Raft core, host loop and journal with a simulated process and disk,
 * and a workload's state machine. It can be killed and restarted at any time. If its journal fails
 * to open, it stays down permanently.
 */
import { openJournal } from "../../../src/journal/journal.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { Driver, type DriverOptions } from "../../../src/raft/host/driver.ts";
import type { Output, RaftCore } from "../../../src/raft/core.ts";
import type { Journal } from "../../../src/raft/journal.ts";
import { startingLog } from "../../../src/raft/replication/starting-log.ts";
import type {
  Configuration,
  Entry,
  Index,
  Message,
  NodeId,
  Term,
} from "../../../src/raft/types.ts";
import type { Invariants } from "../invariants.ts";
import { ObservedCore } from "../observed-core.ts";
import type { PlantedBug } from "../planted-bugs.ts";
import { SimulatedFiles } from "./simulated-files.ts";
import { SimulatedProcess } from "./simulated-process.ts";
import type { Image, Outcome, StateMachine } from "../state-machine.ts";
import { require, Violation } from "../violation.ts";
import { Promised, WatchedJournal } from "./watched-journal.ts";
import type { World } from "../world.ts";

export const tickMs = 15;
export const electionTicks = 8;
const heartbeatTicks = 2;

export interface NodeOptions {
  readonly world: World;
  readonly id: NodeId;
  /** The configuration used while the log is empty. */
  readonly configuration: Configuration;
  readonly invariants: Invariants;
  readonly machine: StateMachine;
  readonly send: (message: Message) => void;
  /** Sends a snapshot and calls back when the attempt succeeds or fails. */
  readonly sendSnapshot: (from: NodeId, to: NodeId, image: Image, whenOver: () => void) => void;
  readonly onApplied: (id: NodeId, entry: Entry, outcome: Outcome) => void;
  readonly onOutput: (node: SimulatedNode, output: Output) => void;
  readonly bug: PlantedBug | undefined;
}

/** A command's result. `lost` means that its log entry was overwritten. */
export type Answer = Outcome | "lost";

interface Proposal {
  readonly term: Term;
  readonly whenApplied: (answer: Answer) => void;
}

/** An outgoing snapshot. The image is undefined while it is being taken. */
interface Outgoing {
  image: Image | undefined;
  isGoing: boolean;
}

/** How long an image is kept for another attempt. */
const keepMs = 3000;

export class SimulatedNode {
  readonly id: NodeId;
  readonly files: SimulatedFiles;
  readonly promised = new Promised();
  /** Number of disk corruptions injected since the journal was last opened. */
  #damages = 0;
  /** The journal has refused to open: this node is gone for good. */
  isLost = false;
  /** Removed from the cluster and switched off. */
  isRetired = false;
  process: SimulatedProcess | undefined;
  readonly machine: StateMachine;
  #driver: Driver | undefined;
  #core: ObservedCore | undefined;
  readonly #options: NodeOptions;
  readonly #speed: number;
  #proposals = new Map<number, Proposal>();
  #waiters: { index: number; resolve: () => void }[] = [];
  /** Snapshots being sent or awaiting a retry. */
  #outgoing = new Map<NodeId, Outgoing>();
  /** The partly received snapshot. */
  #incoming:
    | { readonly image: Image; readonly term: number; readonly chunks: Uint8Array[] }
    | undefined;
  #isReceiving = false;
  #lastKnown: Configuration;

  constructor(options: NodeOptions) {
    this.#options = options;
    this.id = options.id;
    this.machine = options.machine;
    this.#lastKnown = options.configuration;
    const { world } = options;
    const [slowest, fastest] = world.faults.clockPercent;
    this.#speed = (slowest + world.random.below(fastest - slowest)) / 100;
    this.files = new SimulatedFiles(world);
  }

  /** Its process runs, though it may be starting still. */
  get isUp(): boolean {
    return this.process !== undefined;
  }
  /** Undefined while it is down or starting. */
  get core(): RaftCore | undefined {
    return this.#core;
  }
  get isPaused(): boolean {
    return this.process?.isPaused ?? false;
  }
  /** Whether the disk may be corrupt, so that the journal may fail to open. */
  get isDamaged(): boolean {
    return this.#damages > 0;
  }
  /** Whether the node could restart with all its durable data. */
  get isSound(): boolean {
    return !this.isLost && !this.isRetired && !this.isDamaged;
  }

  /** The active configuration, or the one that a restart would use. */
  get known(): Configuration {
    return this.#core?.configuration ?? this.#lastKnown;
  }

  /** Returns whether this entry would survive a crash, in the log or in the flushed state. */
  holds(index: number, term: Term): boolean {
    return index <= this.machine.flushed.index || this.promised.holds(index, term);
  }

  /** Records an injected disk corruption. */
  damage(): void {
    this.#damages++;
  }

  start(): void {
    if (this.isUp || this.isLost || this.isRetired) return;
    const { world } = this.#options;
    const process = new SimulatedProcess(world, this.#speed);
    this.process = process;
    world.stir();
    this.#boot(process).catch((error: unknown) => this.#fail(process, error));
  }

  /** Kills the process, optionally with a power loss. */
  crash(losesPower: boolean): void {
    if (!this.isUp) return;
    this.#end();
    if (losesPower) this.files.losePower();
    else this.files.kill();
  }

  receive(message: Message): void {
    this.process?.arrive(() => this.#driver?.receive(message));
  }

  /**
   * Reports, possibly falsely, that another node's process has exited. The report may be missed.
   */
  tellGone(node: NodeId): void {
    this.process?.arrive(() => this.#driver?.peerGone(node));
  }

  /** Proposes a command if this node leads. Calls back when its log index is applied. */
  propose(payload: Uint8Array, whenApplied?: (answer: Answer) => void): boolean {
    const proposed = this.#driver?.propose(payload);
    if (proposed?.ok !== true) return false;
    if (whenApplied !== undefined) {
      this.#proposals.get(proposed.index)?.whenApplied("lost");
      this.#proposals.set(proposed.index, { term: proposed.term, whenApplied });
    }
    return true;
  }

  /**
   * A linearizable read: calls back with the index of the state that it saw, or undefined when it
   * failed.
   */
  read(whenDone: (index: number | undefined) => void): void {
    const { process } = this;
    if (this.#driver === undefined) {
      whenDone(undefined);
      return;
    }
    this.#driver
      .readIndex()
      .then(async (index) => {
        if (this.machine.index < index) {
          await new Promise<void>((resolve) => this.#waiters.push({ index, resolve }));
        }
        return this.machine.index;
      })
      .then(
        (index) => {
          if (process?.isAlive === true) whenDone(index);
        },
        () => {
          whenDone(undefined);
        },
      )
      .catch((error: unknown) => {
        this.#options.world.failure ??= error as Error;
      });
  }

  transfer(): void {
    this.#driver?.step({ kind: "transfer", to: undefined });
  }

  /** Calls the core directly. The host's next iteration processes the output. */
  ask<T>(question: (core: RaftCore) => T): T | undefined {
    if (this.#core === undefined || this.#driver === undefined) return undefined;
    const answer = question(this.#core);
    this.#driver.step({ kind: "compact", index: this.#core.baseIndex });
    return answer;
  }

  /** How many chunks of this image have come in. */
  received(image: Image): number {
    return this.#incoming?.image === image ? this.#incoming.chunks.length : 0;
  }

  /**
   * Receives the next chunk from the leader of `term`. Returns false if rejected, since a newer
   * leader may also be sending.
   */
  receiveChunk(image: Image, term: number, chunk: Uint8Array): boolean {
    if (this.#core === undefined || this.isPaused) return false;
    if (this.#incoming?.image !== image) {
      if (this.#incoming !== undefined && this.#incoming.term > term) return false;
      this.#incoming = { image, term, chunks: [] };
    }
    this.#incoming.chunks.push(chunk);
    return true;
  }

  /** Installs a fully received image once the state machine is idle, if the image is newer. */
  install(image: Image, from: NodeId): void {
    const { process, machine } = this;
    const { world, invariants } = this.#options;
    process?.arrive(() => {
      const driver = this.#driver;
      if (driver === undefined || this.#isReceiving) return;
      this.#isReceiving = true;
      driver.betweenApplies(async () => {
        await process.wait(1 + world.random.below(5));
        const chunks = this.#incoming?.image === image ? this.#incoming.chunks : image.chunks;
        this.#incoming = undefined;
        if (image.index > machine.index && !(await this.#isInstalled({ ...image, chunks }))) {
          this.#isReceiving = false;
          return;
        }
        if (machine.index === image.index) {
          invariants.checkState(this.id, machine.index, machine.hash);
        }
        this.#resolveWaiters();
        this.#isReceiving = false;
        driver.step({
          kind: "installed",
          index: image.index as Index,
          term: image.term as Term,
          from,
          configuration: machine.configuration?.value,
          configurationIndex: machine.configuration?.index as Index | undefined,
        });
      });
    });
  }

  /** Installs an image; false when it is damaged, which the state machine has to notice. */
  async #isInstalled(image: Image): Promise<boolean> {
    const { world, bug } = this.#options;
    const { machine } = this;
    const [index, hash] = [machine.index, machine.hash];
    try {
      await machine.install(bug?.image?.(image) ?? image);
    } catch (error) {
      if (!hasCode(error, "Corrupt")) throw error;
      require(machine.index === index && machine.hash === hash, () =>
        `${this.id} holds another state after a snapshot that it refused`);
      world.count("damaged snapshots refused");
      return false;
    }
    world.count("snapshots installed");
    return true;
  }

  async #boot(process: SimulatedProcess): Promise<void> {
    const { id } = this;
    const { world, invariants, bug } = this.#options;
    const { segmentBytes, retainedEntries } = world.faults;
    const damages = this.#damages;
    const opened = await openJournal({
      directory: `/simulated/${id}`,
      openFiles: async (directory) => this.files.open(directory),
      newSalt: () => world.random.below(2 ** 31),
      segmentBytes,
      reservedDiskBytes: 1024 * 1024,
      clock: process,
      logger: silentLogger,
    });
    const watched = new WatchedJournal(opened, this.promised);
    const journal: Journal = bug?.journal?.(watched) ?? watched;
    this.promised.recover(id, journal.state);
    // Recovery verified all live bytes, so earlier corruption was overwritten or harmless.
    this.#damages -= damages;
    if (journal.state.nodeId === undefined) {
      await journal.initialize({ nodeId: id, clusterId: "simulated" });
    }
    const { machine } = this;
    machine.restart();
    require(machine.index >= journal.state.baseIndex, () =>
      `the log of ${id} begins behind its state`);
    const log = startingLog(journal.state, machine.flushed);
    if (log.baseIndex !== journal.state.baseIndex) {
      await journal.reset(log.baseIndex, log.baseTerm);
    }
    const core: ObservedCore = new ObservedCore(
      {
        id,
        configuration: machine.configuration?.value ?? this.#options.configuration,
        configurationIndex: machine.configuration?.index as Index | undefined,
        hardState: journal.state.hardState,
        ...log,
        appliedIndex: machine.index as Index,
        electionTicks,
        maxGraceTicks: world.faults.maxGraceTicks,
        heartbeatTicks,
        random: world.random,
        maxAppendBytes: 96,
        maxInflight: 2,
        maxUnappliedEntries: 400,
      },
      (output) => this.#observe(core, bug?.output?.(output, core) ?? output),
    );
    invariants.checkEntries(core, log.entries);
    this.#core = core;
    this.#driver = new Driver({
      core,
      journal,
      machine: this.#machineFor(process),
      clock: process,
      logger: silentLogger,
      tickMs,
      electionTicks,
      retainedEntries,
      retainedBytes: 64 * 1024 ** 2,
      afterPoll: (callback) => process.afterPoll(callback),
      send: (messages) => {
        if (process.isAlive) for (const message of messages) this.#send(message);
      },
      sendSnapshot: (to) => this.#sendSnapshot(process, to),
      snapshotFloor: () => {
        const images = [...this.#outgoing.values()];
        return Math.min(...images.map(({ image }) => image?.index ?? machine.flushed.index));
      },
      onChange: () => undefined,
      onFatal: (error) => this.#fail(process, error),
    });
    this.#flushOften(process);
  }

  #send(message: Message): void {
    this.#options.invariants.checkMessage(message);
    this.#options.send(message);
  }

  #observe(core: RaftCore, output: Output): Output {
    const { invariants, world, onOutput } = this.#options;
    if (output.persist !== undefined) invariants.checkEntries(core, output.persist.entries);
    invariants.checkNode(core);
    if (output.reads.length > 0) world.stir();
    world.note(core.term * 8191 + core.commitIndex * 31 + core.lastIndex);
    world.note(
      output.send.length * 64 + output.sendAfterPersist.length + output.apply.length * 512,
    );
    onOutput(this, output);
    return output;
  }

  #machineFor(process: SimulatedProcess): DriverOptions["machine"] {
    const currentIndex = () => this.machine.index;
    return {
      get appliedIndex() {
        return currentIndex();
      },
      apply: async (entries: readonly Entry[]) => {
        await process.wait(this.#options.world.random.below(4));
        for (const entry of entries) await this.#apply(entry);
        this.#resolveWaiters();
      },
      flushedIndex: () => this.machine.flushed,
    };
  }

  async #apply(entry: Entry): Promise<void> {
    const { invariants, bug, onApplied } = this.#options;
    const { machine } = this;
    const { index } = machine;
    require(entry.index === index + 1, () => `${this.id} applies ${entry.index} behind ${index}`);
    const outcome = await machine.apply(bug?.entry?.(entry, this.id) ?? entry);
    invariants.checkApplied(this.id, entry, machine.hash);
    onApplied(this.id, entry, outcome);
    const proposal = this.#proposals.get(entry.index);
    if (proposal === undefined) return;
    this.#proposals.delete(entry.index);
    proposal.whenApplied(proposal.term === entry.term ? outcome : "lost");
  }

  #resolveWaiters(): void {
    this.#waiters = this.#waiters.filter(({ index, resolve }) => {
      if (index > this.machine.index) return true;
      this.#options.world.stir();
      resolve();
      return false;
    });
  }

  /** Flushes the state periodically, as the metastore does. */
  #flushOften(process: SimulatedProcess): void {
    const { random } = this.#options.world;
    process.after(20 + random.below(60), () => {
      const finish = this.machine.flush();
      process.after(1 + random.below(10), () => {
        finish();
        this.#flushOften(process);
      });
    });
  }

  #sendSnapshot(process: SimulatedProcess, to: NodeId): void {
    const { world, sendSnapshot } = this.#options;
    const kept = this.#outgoing.get(to);
    if (kept?.isGoing === true) return;
    world.count("snapshots sent");
    const outgoing = kept ?? { image: undefined, isGoing: true };
    outgoing.isGoing = true;
    this.#outgoing.set(to, outgoing);
    const send = (image: Image) => {
      if (!process.isAlive) return;
      outgoing.image = image;
      sendSnapshot(this.id, to, image, () => {
        process.arrive(() => {
          this.#letGo(process, to, outgoing);
          this.#driver?.step({ kind: "snapshotDone", to, ok: false, index: 0 as Index });
        });
      });
    };
    if (outgoing.image === undefined) {
      world.stir();
      this.machine.snapshot(send);
    } else send(outgoing.image);
  }

  /** Ends an attempt but keeps the image briefly for a retry. */
  #letGo(process: SimulatedProcess, to: NodeId, outgoing: Outgoing): void {
    outgoing.isGoing = false;
    if (outgoing.image?.chunks.length === 0) {
      this.#outgoing.delete(to);
      return;
    }
    process.after(keepMs, () => {
      if (!outgoing.isGoing && this.#outgoing.get(to) === outgoing) this.#outgoing.delete(to);
    });
  }

  /** Handles a fatal error. Anything other than journal corruption or a disk failure is a bug. */
  #fail(process: SimulatedProcess, error: unknown): void {
    if (!process.isAlive) return;
    const { world } = this.#options;
    if (hasCode(error, "Corrupt") && this.isDamaged) {
      world.count("damage refused");
      this.isLost = true;
    } else if (!isOfDisk(error)) {
      world.failure ??=
        error instanceof Violation
          ? error
          : new Violation(`${this.id}: ${String(error)}`, { cause: error });
    }
    this.crash(false);
    // Simulate a restart by a supervisor.
    world.timeline.after(1 + world.random.below(1000), () => this.start());
  }

  #end(): void {
    this.#lastKnown = this.known;
    this.process?.kill();
    this.process = undefined;
    this.#driver = undefined;
    this.#core = undefined;
    this.#proposals = new Map();
    this.#waiters = [];
    this.#outgoing = new Map();
    this.#incoming = undefined;
    this.#isReceiving = false;
  }
}

/** Returns whether an error was caused by a failed disk write. */
function isOfDisk(error: unknown): boolean {
  if (!(error instanceof Error)) return false;
  return ("code" in error && error.code === "EIO") || isOfDisk(error.cause);
}
