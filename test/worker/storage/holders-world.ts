/**
 * A simulated cluster for testing dirty data: successive leaders, and workers with real block
 * stores. Each leader has its own state, and a deposed one acts on stale state until it finds out.
 */
import { setMaxListeners } from "node:events";
import { cp, rm } from "node:fs/promises";
import { join } from "node:path";
import type { BlockClient, BlockFileId } from "../../../src/blocks/types.ts";
import type { Random } from "../../../src/lib/clock.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { rootInodeId, type SessionId, type WorkerId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { insecurePrincipal } from "../../../src/security/principal.ts";
import { formatVersion } from "../../../src/lib/codec/format-version.ts";
import { decode } from "../../../src/lib/codec/schema.ts";
import { RecallTimers } from "../../../src/master/directory-leases/recall-timers.ts";
import {
  type LeaderServices,
  startLeaderServices,
} from "../../../src/master/leader/leader-services.ts";
import type { Leadership } from "../../../src/master/runtime/leadership.ts";
import { Locations } from "../../../src/master/workers/locations.ts";
import type { MasterParts } from "../../../src/master/handlers/context.ts";
import { PendingMoves } from "../../../src/master/reads/pending-moves.ts";
import type { Proposer } from "../../../src/master/runtime/proposer.ts";
import { serveWorkers } from "../../../src/master/handlers/workers.ts";
import { type Heartbeat, WorkerRegistry } from "../../../src/master/workers/registry.ts";
import { blockFileOfKey } from "../../../src/master/state/core/keys.ts";
import { applyEntry, rangesOf } from "../../../src/master/state/machine.ts";
import { type BlockFile, blockFile } from "../../../src/master/state/core/model.ts";
import { workerOf } from "../../../src/master/state/core/queries.ts";
import { liveHoldersOf } from "../../../src/master/state/core/block-file-queries.ts";
import type { CommandResult } from "../../../src/rpc/protocol/command-result.ts";
import type { Command } from "../../../src/rpc/protocol/commands.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import type { RpcServer } from "../../../src/rpc/tcp/server.ts";
import type { HeartbeatReply } from "../../../src/rpc/protocol/worker/heartbeats.ts";
import { BlockStore } from "../../../src/worker/storage/block-store.ts";
import { BlockFileWriters } from "../../../src/worker/storage/sink.ts";
import { Reporter } from "../../../src/worker/heartbeat/reporter.ts";
import { TaskExecutor } from "../../../src/worker/tasks/executor.ts";
import { openTiers } from "../../../src/worker/storage/tiers.ts";
import { WorkerTasks } from "../../../src/worker/tasks/task-table.ts";
import type { MemoryMetastore } from "../../support/fakes/memory-metastore.ts";
import { Steps } from "../../master/support/writeback-world.ts";
import { obey, ObservedMachine } from "../../master/support/leader-fixture.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";
import {
  blockSizeBytes,
  commitCommand,
  createCommand,
  extentsOver,
  requestOf,
} from "../../master/state/machine-fixture.ts";
import { evictionOptions } from "../tools.ts";

/** Size of each file: one and a half blocks. */
const size = 150;
const quotaBytes = 3000;
const beatMs = 1000;
const config = loadConfig({});

type Handler = (request: unknown, call: unknown) => Promise<unknown>;

/** A master that is the leader or believes it is. */
class Master {
  readonly term: number;
  readonly services: LeaderServices;
  readonly #world: World;
  readonly #state: MemoryMetastore;
  readonly #moves: PendingMoves;
  readonly #controller = new AbortController();
  readonly #handlers = new Map<string, Handler>();

  constructor(world: World, term: number, state: MemoryMetastore) {
    const { clock, machine } = world;
    const { signal } = this.#controller;
    setMaxListeners(0, signal);
    this.#world = world;
    this.term = term;
    this.#state = state;
    this.#moves = new PendingMoves(state);
    const locations = new Locations();
    const registry = new WorkerRegistry({ clock, locations });
    const leaderTerm = { term, signal, sinceMs: clock.monotonicMs() };
    const propose = (commands: readonly Command[]) => world.propose(this, commands);
    const proposer = { propose } as unknown as Proposer;
    const clusterTimeMs = () => machine.clusterTimeMs;
    this.services = startLeaderServices({
      recallTimers: new RecallTimers(state, clock),
      config,
      reader: state,
      proposer,
      locations,
      registry,
      leaderTerm,
      clock,
      moves: this.#moves,
      logger: silentLogger,
      appliedIndex: () => state.appliedIndex,
      leadership: { clusterTimeMs } as unknown as Leadership,
    });
    const server = {
      handle: ({ name }: { name: string }, handler: Handler) => this.#handlers.set(name, handler),
    };
    serveWorkers(
      server as unknown as RpcServer,
      {
        metastore: state,
        registry,
        locations,
        proposer,
        config,
        clock,
        machine: { clusterVersion: formatVersion },
        leadership: { leaderTerm, status: { term }, whenLeading: () => Promise.resolve() },
        raft: { members: () => [], status: {}, readIndex: () => Promise.resolve(0) },
        leading: () => this.services,
        leader: () => Promise.resolve(this.services),
      } as unknown as MasterParts,
    );
  }

  get isOver(): boolean {
    return this.#controller.signal.aborted;
  }

  /** Handles a worker's RPC on the given connection. */
  async call(method: { readonly name: string }, connection: number, request: unknown) {
    const { signal } = this.#controller;
    const principal = insecurePrincipal;
    const call = { signal, principal, connection: { id: connection, onClose: () => {} } };
    return await this.#handlers.get(method.name)!(request, call);
  }

  /** Applies newly committed entries. */
  follow(): void {
    const { entries } = this.#world.machine;
    for (let index = this.#state.appliedIndex + 1; index <= entries.length; index++) {
      const payload = entries[index - 1]!;
      const ranges = rangesOf(payload, this.#state);
      void this.#state.load(ranges);
      const applied = applyEntry(this.#state, index, payload);
      this.#state.release(ranges);
      this.#state.applied(index, this.term);
      this.#moves.applied(applied.events);
      this.services.applied({ index, term: this.term, payload, applied });
    }
  }

  end(): void {
    this.#controller.abort(new WeirError("NotLeader", "The leader term is over"));
  }
}

/** One run of a worker process, with its own directory. */
class WorkerProcess {
  readonly uuid: string;
  readonly blockStore: BlockStore;
  readonly writers: BlockFileWriters;
  readonly directory: string;
  worker: WorkerId;
  isDead = false;
  isCutOff = false;
  #isRegistered = false;
  readonly #world: World;
  readonly #tasks: WorkerTasks;

  constructor(
    world: World,
    of: Pick<WorkerProcess, "uuid" | "worker" | "directory"> & { blockStore: BlockStore },
  ) {
    this.#world = world;
    this.uuid = of.uuid;
    this.worker = of.worker;
    this.blockStore = of.blockStore;
    this.directory = of.directory;
    this.writers = new BlockFileWriters(of.blockStore);
    const executor = new TaskExecutor({
      blockStore: of.blockStore,
      writers: this.writers,
      client: this.#client,
      logger: silentLogger,
    } as unknown as ConstructorParameters<typeof TaskExecutor>[0]);
    this.#tasks = new WorkerTasks({
      execute: async (task, attempt) =>
        ["copyBlockFile", "dropBlockFiles", "findCached"].includes(task.kind)
          ? await world.working(() => executor.execute(task, attempt))
          : obey(task),
      onResult: () => void this.#deliver(),
      clock: world.clock,
    });
  }

  /** Registers, and reports to all masters from then on. */
  async begin(): Promise<void> {
    while (!this.isDead && !this.#isRegistered) {
      await this.#world.steps.next();
      if (!this.isCutOff) await this.#register(this.#world.leader);
    }
    for (const master of this.#world.masters) void this.reportTo(master);
  }

  /** Sends reports to a master until either process dies. */
  async reportTo(master: Master): Promise<void> {
    if (!this.#isRegistered) return;
    const { steps, clock } = this.#world;
    const reporter = new Reporter(this.blockStore);
    const incarnation = this.directory;
    let connection = this.#world.connect();
    while (!this.isDead && !master.isOver) {
      await steps.next();
      if (this.isCutOff) continue;
      const { more, ...report } = reporter.next();
      const sentMs = clock.monotonicMs();
      const beat: Heartbeat = {
        worker: this.worker,
        incarnation,
        ...report,
        complete: !more,
        waitMs: beatMs,
        usedBytes: [],
        dirtyBytes: this.blockStore.dirtyBytes,
        freeSlots: 8,
        jobs: false,
        term: this.#tasks.term,
        ending: this.#tasks.ending,
      };
      await steps.next();
      const reply = await master.call(masterApi.heartbeat, connection, beat);
      await steps.next();
      if (this.isDead || this.isCutOff || this.#world.loses()) {
        // A lost response always implies a lost connection.
        connection = this.#world.connect();
        continue;
      }
      if ((reply as HeartbeatReply).resync) reporter.reset();
      else reporter.acknowledged();
      await this.#take(master, reply as HeartbeatReply, sentMs);
    }
  }

  kill(): void {
    this.isDead = true;
    this.#tasks.stop(new WeirError("Cancelled", "The process is dead"));
  }

  async #register(master: Master): Promise<void> {
    const { uuid } = this;
    const command = { uuid, host: uuid, address: "a:1", tiers: [{ medium: "MEM", quotaBytes }] };
    const known = await master
      .call(masterApi.registerWorker, this.#world.connect(), command)
      .catch((thrown: unknown) => {
        // Any other error is a gap in this model, which would then run without workers.
        if (!(thrown instanceof WeirError)) throw thrown;
      });
    if (known === undefined || this.isDead) return;
    const { worker, term } = known as { worker: WorkerId; term: number };
    this.worker = worker;
    this.#tasks.follow(term);
    this.#isRegistered = true;
  }

  async #take(master: Master, reply: HeartbeatReply, sentMs: number): Promise<void> {
    for (const id of reply.wanted ?? []) this.blockStore.tracked.track(id);
    if (reply.register) await this.#register(master);
    if (this.isDead || !reply.leader || !this.#tasks.take(reply, sentMs)) return;
    for (const id of reply.released ?? []) {
      await this.#world.working(() => this.blockStore.release(id));
    }
    for (const id of reply.untracked ?? []) {
      await this.#world.working(() => this.blockStore.tracked.untrack(id));
    }
  }

  async #deliver(): Promise<void> {
    while (!this.isDead) {
      const results = this.#tasks.results(64);
      if (results.length === 0) return;
      await this.#world.steps.next();
      if (this.isDead || this.isCutOff) continue;
      const request = { worker: this.worker, results };
      await this.#world.leader.call(masterApi.taskResults, this.#world.connect(), request);
      if (!this.#world.loses()) this.#tasks.delivered(results);
    }
  }

  get #client(): BlockClient {
    const world = this.#world;
    const isDead = () => this.isDead;
    return {
      async *read(worker, { blockFile, blockIndex, offset, length }) {
        await world.pause();
        const other = world.workers.find((each) => each.worker === worker);
        if (isDead() || other === undefined || other.isCutOff) {
          throw new WeirError("Unavailable", "Cannot read: it does not answer");
        }
        yield* other.blockStore.read(blockFile, blockIndex, { offset, length });
      },
      openBlockFile: () => Promise.reject(new Error("not used")),
      close: () => Promise.resolve(),
    };
  }
}

/** A dirty block file that a file references. */
export interface Unstored extends BlockFile {
  readonly id: BlockFileId;
}

export class World {
  readonly machine: ObservedMachine;
  readonly clock = new ManualClock();
  readonly steps = new Steps();
  readonly session: SessionId;
  readonly workers: WorkerProcess[] = [];
  leader: Master;
  /** Whether random faults are disabled. */
  isCalm = false;
  readonly #random: Random;
  readonly #directory: string;
  /** Block stores of dead processes. They must be closed to release their directory locks. */
  readonly #left: BlockStore[] = [];
  /** Deposed leaders that do not know it yet. */
  #deposed: Master[] = [];
  /** Number of disk operations in flight. */
  #working = 0;
  #processes = 0;
  #connections = 0;
  #files = 0;

  private constructor(random: Random, directory: string, machine: ObservedMachine) {
    this.#random = random;
    this.#directory = directory;
    this.machine = machine;
    machine.isChecked = false;
    this.leader = new Master(this, 1, machine.state.crash());
    machine.onApplied = () => this.leader.follow();
    this.session = machine.openSession(2 ** 40);
  }

  static async start(random: Random, directory: string): Promise<World> {
    const machine = ObservedMachine.start();
    await machine.state.flush();
    const world = new World(random, directory, machine);
    for (const uuid of ["one", "two", "three"]) {
      await world.#startWorker(uuid, machine.worker(uuid));
    }
    return world;
  }

  /** The current leader and all stale leaders. */
  get masters(): readonly Master[] {
    return [...this.#deposed, this.leader];
  }

  /** The dirty block files recorded in the masters' state. */
  get unstored(): Unstored[] {
    return this.machine.state.entries("blockFile/").flatMap(([key, value]) => {
      const usage = decode(blockFile, value, key);
      return usage.references === 0 ? [] : [{ ...usage, id: blockFileOfKey(key) }];
    });
  }

  /** Returns the workers that have a complete replica, whether reachable or not. */
  holdersOf({ id, size: wanted }: Unstored): WorkerId[] {
    return this.workers
      .filter(({ blockStore }) => (blockStore.peek(id)?.prefixLength ?? 0) >= wanted)
      .map(({ worker }) => worker);
  }

  /** Allocates a connection id. */
  connect(): number {
    return ++this.#connections;
  }

  loses(): boolean {
    return !this.isCalm && this.#random.below(12) === 0;
  }

  /** Runs and tracks work that does not depend on other scheduled steps. */
  async working<T>(work: () => Promise<T>): Promise<T> {
    this.#working++;
    try {
      return await work();
    } finally {
      this.#working--;
    }
  }

  /** Yields to the scheduler. Must be called inside `working`. */
  async pause(): Promise<void> {
    this.#working--;
    await this.steps.next();
    this.#working++;
  }

  /** Resolves when all tasks are waiting for the scheduler or the clock. */
  async quiet(): Promise<void> {
    do await turn();
    while (this.#working > 0);
  }

  async propose(by: Master, commands: readonly Command[]): Promise<CommandResult[]> {
    await this.steps.next();
    if (by !== this.leader) throw new WeirError("NotLeader", "Another one leads");
    const results = this.machine.apply(requestOf(commands)).results.flat();
    await this.steps.next();
    if (by !== this.leader) throw new WeirError("NotLeader", "Another one leads");
    return results;
  }

  /** Elects a new leader. The old one finds out later. */
  async newLeader(): Promise<void> {
    await this.machine.state.flush();
    this.#deposed.push(this.leader);
    this.leader = new Master(this, this.leader.term + 1, this.machine.state.crash());
    for (const process of this.workers) void process.reportTo(this.leader);
  }

  endDeposed(): void {
    for (const master of this.#deposed) master.end();
    this.#deposed = [];
  }

  /** Kills and restarts a worker, optionally wiping its disk. */
  async restart(place: number, { isWiped = false } = {}): Promise<void> {
    const [process] = this.workers.splice(place, 1);
    process!.kill();
    this.#left.push(process!.blockStore);
    await this.#startWorker(process!.uuid, process!.worker, isWiped ? undefined : process);
  }

  /** Starts or ends a drain. Draining the last writable worker is rejected. */
  drain(place: number, end: boolean): void {
    this.machine.run({ kind: "drainWorker", worker: this.workers[place]!.worker, end });
  }

  /**
   * Forgets a lost worker unless it is known to be a sole holder. The worker then returns with its
   * data under a new id.
   */
  async forget(): Promise<void> {
    const { state } = this.machine;
    const isAlone = (worker: WorkerId) =>
      this.unstored.some(
        (of) => of.holders.includes(worker) && liveHoldersOf(state, of).length === 0,
      );
    const place = this.workers.findIndex(
      ({ worker }) => workerOf(state, worker)?.state === "lost" && !isAlone(worker),
    );
    if (place < 0) return;
    this.machine.done({ kind: "forgetWorker", worker: this.workers[place]!.worker });
    await this.restart(place);
    // The worker has no id until it registers.
    this.workers.at(-1)!.worker = 0 as WorkerId;
  }

  pass(ms: number): void {
    this.clock.advance(ms);
    this.machine.clusterTimeMs += ms;
  }

  /** Briefly puts a worker under maximum space pressure. */
  async press(place: number): Promise<void> {
    const { blockStore } = this.workers[place]!;
    const inode = 2 ** 40;
    for (let writeId = 1; ; writeId++) {
      const id = { inode, writeId } as BlockFileId;
      const options = { loaded: true, dirty: false, bytes: 100 };
      const made = await blockStore.create(id, options).catch(() => undefined);
      if (made === undefined || writeId > quotaBytes / 100) break;
      made.writers++;
    }
    for (let writeId = 1; ; writeId++) {
      const made = blockStore.peek({ inode, writeId } as BlockFileId);
      if (made === undefined) return;
      blockStore.drop(made);
    }
  }

  /** Writes a file to one or two reachable workers. */
  async write(): Promise<void> {
    const { machine, session } = this;
    const writeType = this.#random.below(4) === 0 ? "ASYNC_THROUGH" : "MUST_CACHE";
    const name = String(++this.#files);
    const made = machine.done(
      createCommand(rootInodeId, name, { lease: true, writeType }),
      session,
    );
    const [inode, writeId] = [made.status!.inode, made.writeId!];
    const reached = this.workers.filter(({ isCutOff }) => !isCutOff);
    const chain = reached.slice(this.#random.below(2)).slice(0, 2);
    for (const { writers } of chain) {
      await this.working(async () => {
        const sink = await writers.open({ inode, writeId }, { resumeAt: 0 });
        await sink.append(Buffer.alloc(size, name));
        await sink.close({ keep: true });
      });
      await this.steps.next();
    }
    const holders = chain.filter(({ isDead }) => !isDead).map(({ worker }) => worker);
    if (holders.length === 0) return;
    const extents = extentsOver(writeId, 0, size);
    const commit = { inode, writeId, size, extents, holders, wanted: 2, release: true };
    // The masters refuse holders that have left or been lost meanwhile. The write is then abandoned.
    const result = machine.run(commitCommand(commit), session);
    if (!result.ok && result.code !== "Stale") throw new Error(`commit: ${result.detail}`);
  }

  remove(): void {
    const name = String(1 + this.#random.below(this.#files + 1));
    this.machine.run({ kind: "unlink", parent: rootInodeId, name, held: false }, this.session);
  }

  /** Runs without faults until `wrong` returns undefined. */
  async heal(wrong: () => string | undefined): Promise<void> {
    this.isCalm = true;
    this.endDeposed();
    for (const process of this.workers) process.isCutOff = false;
    for (let round = 0; ; round++) {
      await this.quiet();
      const is = wrong();
      if (is === undefined) return;
      if (round > 3000) throw new Error(`it does not heal: ${is}`);
      for (let left = this.steps.size; left > 0; left--) this.steps.runOne(this.#random);
      if (round % 3 === 0) this.pass(700);
    }
  }

  async end(): Promise<void> {
    this.endDeposed();
    this.leader.end();
    for (const process of this.workers) process.kill();
    while (this.steps.size > 0) {
      this.steps.runOne(this.#random);
      await this.quiet();
    }
    for (const blockStore of [...this.#left, ...this.workers.map((each) => each.blockStore)]) {
      await blockStore.close();
    }
  }

  async #startWorker(uuid: string, worker: WorkerId, before?: WorkerProcess): Promise<void> {
    const directory = join(this.#directory, String(++this.#processes));
    // Copy the directory, so that late writes by the dead process have no effect.
    if (before !== undefined) await copyDirectory(before.directory, directory);
    // This simulates a process crash, not a reboot.
    const tiers = await openTiers([{ medium: "MEM", directories: [directory], quotaBytes }], 1);
    const blockStore = await BlockStore.open({
      tiers,
      blockSizeBytes,
      ...evictionOptions,
      logger: silentLogger,
    });
    await blockStore.scanned;
    const process = new WorkerProcess(this, { uuid, worker, directory, blockStore });
    this.workers.push(process);
    void process.begin();
  }
}

/** Copies a directory consistently, starting over if a file disappears. */
async function copyDirectory(from: string, to: string): Promise<void> {
  for (;;) {
    try {
      await cp(from, to, { recursive: true });
      return;
    } catch (error) {
      if ((error as NodeJS.ErrnoException).code !== "ENOENT") throw error;
      await rm(to, { recursive: true, force: true });
    }
  }
}
