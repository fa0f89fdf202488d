/**
 * An in-memory cluster for write-back tests: a state machine, successive leaders, workers and a
 * UFS.
 */
import assert from "node:assert/strict";
import { setMaxListeners } from "node:events";
import { buffer, text } from "node:stream/consumers";
import { setAssertionHandler } from "../../../src/lib/assert.ts";
import type { Random } from "../../../src/lib/clock.ts";
import { hasCode, WeirError } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { type InodeId, rootInodeId, type WorkerId } from "../../../src/lib/ids.ts";
import { fencedOps } from "../../../src/master/writeback/fence.ts";
import { LayoutBuilder } from "../../../src/master/reads/layouts.ts";
import { CachedObject } from "../../../src/master/workers/cache-lookup.ts";
import { Locations } from "../../../src/master/workers/locations.ts";
import { PendingMoves } from "../../../src/master/reads/pending-moves.ts";
import { TaskDispatcher } from "../../../src/master/workers/task-dispatcher.ts";
import { WritebackPacer } from "../../../src/master/writeback/pacer.ts";
import { WritebackQueue } from "../../../src/master/writeback/queue.ts";
import { WorkerRegistry } from "../../../src/master/workers/registry.ts";
import { inodeOf, workerOf } from "../../../src/master/state/core/queries.ts";
import type { StateReader } from "../../../src/master/metastore/types.ts";
import type { CommandResult } from "../../../src/rpc/protocol/command-result.ts";
import type { Command } from "../../../src/rpc/protocol/commands.ts";
import type { FileLayout } from "../../../src/rpc/protocol/types/layouts.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { writebackLeaseMsOf } from "../../../src/rpc/protocol/worker/heartbeats.ts";
import type { ByteRange, UnderFileSystem } from "../../../src/ufs/types.ts";
import { UnionFileSystem } from "../../../src/ufs/union/union.ts";
import { TaskExecutor } from "../../../src/worker/tasks/executor.ts";
import { WorkerTasks } from "../../../src/worker/tasks/task-table.ts";
import { ObjectFileSystem } from "../../../src/ufs/object-store/file-system.ts";
import { MemoryBucket } from "../../support/fakes/memory-bucket.ts";
import { MemoryUfs } from "../../support/fakes/memory-ufs.ts";
import {
  blockSizeBytes,
  commitCommand,
  createCommand,
  extentsOver,
  pageOf,
  requestOf,
} from "../state/machine-fixture.ts";
import { ObservedMachine } from "./leader-fixture.ts";
import { ManualClock, turn } from "../../support/manual-clock.ts";

export const workerTimeoutMs = 10_000;
const beatMs = 1000;
/** Size in bytes of a whole-file write. */
const size = 24;
/** Maximum duration of a UFS call. It ends before the task can be reassigned. */
const longestFlightMs = 3000;

/** Layers of the union mount. */
export const layerNames = ["hot", "cold"] as const;

/** Pending asynchronous steps, resumed in random order. */
export class Steps {
  readonly #waiting: (() => void)[] = [];

  get size(): number {
    return this.#waiting.length;
  }

  next(): Promise<void> {
    return new Promise((resolve) => {
      this.#waiting.push(resolve);
    });
  }

  runOne(random: Random): void {
    this.#waiting.splice(random.below(this.#waiting.length), 1)[0]?.();
  }
}

class Leader {
  readonly #controller = new AbortController();
  readonly registry: WorkerRegistry;
  readonly dispatcher: TaskDispatcher;
  readonly layouts: LayoutBuilder;
  readonly queue: WritebackQueue;
  readonly term: number;

  constructor(world: World, term: number) {
    const { machine, clock, moves } = world;
    setMaxListeners(0, this.#controller.signal);
    this.term = term;
    const locations = new Locations();
    const leaderTerm = { term, signal: this.#controller.signal, sinceMs: clock.monotonicMs() };
    const registry = new WorkerRegistry({ clock, locations });
    this.registry = registry;
    const isLive = (worker: WorkerId) => workerOf(machine.state, worker)?.state === "live";
    this.dispatcher = new TaskDispatcher({ clock, registry, isLive, leaderTerm });
    this.layouts = new LayoutBuilder({
      reader: machine.state,
      locations,
      movesOf: (mount) => moves.of(mount),
      silentMs: (worker) => registry.silentMs(worker),
      // These workers cache nothing; see `bytesOf`.
      lookup: { find: async () => new CachedObject(blockSizeBytes) },
    });
    this.queue = new WritebackQueue({
      pacer: new WritebackPacer({
        clock,
        // Without delays, more batches run while the faults last.
        mayDelay: () => term % 2 === 0,
        onRelease: () => this.queue.resume(),
      }),
      resync: () => undefined,
      reader: world.slowly(machine.state),
      dispatcher: this.dispatcher,
      propose: (commands) => world.propose(this, commands),
      layoutOf: (op) => this.layouts.layoutToPersist(op),
      recompute: async () => undefined,
      isCoalescing: () => false,
      replacesJobInput: () => false,
      isNeeded: () => true,
      hasFreeMemory: (loadedOps) => loadedOps < world.maxLoadedOps,
      endingElsewhere: () =>
        fencedOps({
          reader: machine.state,
          registry,
          leaderTerm,
          clock,
          workerSuspectMs: workerTimeoutMs,
        }),
      clusterTimeMs: () => machine.clusterTimeMs,
      clock,
      logger: silentLogger,
      leaderTerm,
    });
  }

  end(): void {
    this.#controller.abort(new WeirError("NotLeader", "The leader term is over"));
  }
}

/** One process of a worker. */
class WorkerProcess {
  readonly worker: WorkerId;
  readonly incarnation: string;
  readonly tasks: WorkerTasks;
  isDead = false;
  isCutOff = false;

  constructor(world: World, worker: WorkerId, incarnation: string) {
    this.worker = worker;
    this.incarnation = incarnation;
    const executor = new TaskExecutor({
      mounts: {
        use: () => world.mounted,
        wrongClockOf: () => undefined,
        useOnce: (_: unknown, use: (ufs: unknown) => unknown) => use(world.mounted),
      },
      readFile: (layout: FileLayout, _signal: unknown, _lost: unknown, omitted?: ByteRange[]) =>
        bytesOf(world, layout, omitted),
      holeBytesOf: async () => 0,
      jobs: false,
      jobSlots: 0,
      limitsJobs: false,
      logger: silentLogger,
    } as unknown as ConstructorParameters<typeof TaskExecutor>[0]);
    this.tasks = new WorkerTasks({
      execute: (task, attempt) =>
        world.execute(task, () =>
          executor.execute(task, {
            ...attempt,
            permit: () => {
              if (this.isDead) throw new WeirError("Cancelled", "The process is dead");
              attempt.permit();
            },
          }),
        ),
      onResult: () => void this.#deliver(world),
      clock: world.clock,
    });
    void this.#report(world);
  }

  async #report(world: World): Promise<void> {
    let connection = 0;
    for (let sequence = 0; !this.isDead; sequence++) {
      await world.steps.next();
      const { leader } = world;
      if (this.isDead) return;
      if (this.isCutOff) continue;
      const sentMs = world.clock.monotonicMs();
      const beat = {
        worker: this.worker,
        incarnation: this.incarnation,
        sequence,
        full: sequence === 0,
        changed: [],
        removed: [],
        usedBytes: [],
        freeSlots: 8,
        waitMs: beatMs,
        complete: true,
        jobs: false,
        unhealthy: undefined,
        term: this.tasks.term,
        ending: this.tasks.ending,
        formerOps: this.tasks.formerOps,
        taskIds: this.tasks.ids,
      };
      await world.steps.next();
      leader.registry.report(beat);
      world.registered(this.worker);
      const isNews = beat.term < leader.term;
      const signal = AbortSignal.any([]);
      const tasks = isNews ? [] : await leader.registry.poll(beat, connection, signal);
      const cancelled = leader.dispatcher.cancelledOf(this.worker);
      await world.steps.next();
      // The response is lost to a disconnect or timeout, so its tasks are dispatched again.
      if (this.isDead || this.isCutOff || world.loses()) {
        if (world.loses()) connection++;
        continue;
      }
      const writebackLeaseMs = writebackLeaseMsOf(workerTimeoutMs);
      this.tasks.take({ term: leader.term, tasks, cancelled, writebackLeaseMs }, sentMs);
    }
  }

  async #deliver(world: World): Promise<void> {
    while (!this.isDead) {
      const results: TaskResult[] = this.tasks.results(64);
      if (results.length === 0) return;
      await world.steps.next();
      if (this.isDead) return;
      if (this.isCutOff) continue;
      // A paused former leader may not know yet that it was replaced.
      const { dispatcher } = world.loses() ? world.formerLeader : world.leader;
      try {
        dispatcher.results(this.worker, results);
      } catch (thrown) {
        if (hasCode(thrown, "NotLeader")) continue;
        throw thrown;
      }
      // The acknowledgement may be lost too.
      if (!world.loses()) this.tasks.delivered(results);
    }
  }
}

/** Reads data without a holder from the UFS, as if clean replicas were evicted immediately. */
async function* bytesOf(world: World, layout: FileLayout, omitted: readonly ByteRange[] = []) {
  const { status, segments, ufs } = layout;
  const content = Buffer.from(world.contentOf(status.inode, status.version));
  for (const { block, locations, fileOffset, length } of segments) {
    if (omitted.some(({ from, to }) => from <= fileOffset && fileOffset + length <= to)) continue;
    if (block === undefined || locations.length > 0) {
      // A salvaged file is shorter than its content. `writeEnd` gives bytes their offsets in blocks too.
      const isPacked = block !== undefined && status.size < content.length;
      const from = isPacked ? block.blockIndex * blockSizeBytes + block.offset : fileOffset;
      yield content.subarray(from, from + length);
      continue;
    }
    if (ufs === undefined)
      throw new WeirError("Unavailable", `Cannot read inode ${String(status.inode)}`);
    const { path, fingerprint } = ufs;
    const range = { offset: block.blockIndex * blockSizeBytes, length: block.length, fingerprint };
    const loaded = await buffer(world.mounted.read(path, range));
    assert.equal(loaded.length, block.length, `"${path}" ends within a block`);
    yield loaded.subarray(block.offset, block.offset + length);
  }
}

export class World {
  readonly machine = ObservedMachine.start();
  readonly clock = new ManualClock();
  readonly steps = new Steps();
  /** The UFS that receives writes. */
  readonly ufs = new MemoryUfs();
  /** Takes the place of `ufs` with the option `isBucket`. Its clock is an hour behind. */
  readonly bucket = new MemoryBucket(() => this.clock.wallMs() - 3_600_000);
  /** The mounted file system: `ufs`, a union that contains it, or `bucket`. */
  readonly mounted: UnderFileSystem = this.ufs;
  readonly layers: readonly MemoryUfs[] = [this.ufs];
  /** Root inode of the mount. */
  top: InodeId = rootInodeId;
  /** In-flight UFS calls, which execute even if their sender dies. */
  #calls: { readonly sinceMs: number; readonly land: () => void }[] = [];
  readonly moves = new PendingMoves(this.machine.state);
  readonly session = this.machine.openSession(2 ** 40);
  readonly workers: WorkerProcess[] = [];
  leader: Leader;
  formerLeader: Leader;
  /** The leader's memory is used up once it has loaded this many operations of a mount. */
  maxLoadedOps = Infinity;
  /** Disables random faults. */
  isCalm = false;
  /** Runs a worker's task. A test may repeat it, or change its result. */
  execute = (_task: Task, run: () => Promise<TaskResult>): Promise<TaskResult> => run();
  /** Awaited before simulated time goes on, for work on a real UFS. */
  realWork: Promise<unknown> = Promise.resolve();
  readonly #random: Random;
  /** File content by version and inode. */
  readonly #contents = new Map<string, string>();
  #incarnations = 0;
  /** A failed assertion would end a server. Here it would be caught, and the operation retried. */
  #violation: Error | undefined;
  readonly #formerHandler = setAssertionHandler((error) => (this.#violation ??= error));

  constructor(
    random: Random,
    {
      isUnion = false,
      isBucket = false,
      real,
    }: { isUnion?: boolean; isBucket?: boolean; real?: UnderFileSystem } = {},
  ) {
    this.#random = random;
    this.machine.isChecked = false;
    if (isUnion) {
      const cold = new MemoryUfs();
      this.layers = [this.ufs, cold];
      const layers = this.layers.map((ufs, i) => ({ name: layerNames[i]!, ufs }));
      this.mounted = new UnionFileSystem({ uri: "union", layers, writeLayer: layerNames[0] });
      this.top = this.#mountUnion();
    }
    if (real !== undefined) this.mounted = real;
    if (isBucket) {
      this.mounted = new ObjectFileSystem("s3://bucket", this.bucket, Infinity);
      this.mountAsBucket();
    }
    for (const ufs of [...this.layers, this.bucket]) {
      ufs.beforeStep = () => this.#storeStep("it could not be reached");
      ufs.inFlight = () =>
        new Promise((land) => {
          this.#calls.push({ sinceMs: this.clock.monotonicMs(), land });
        });
      ufs.afterStep = () => this.#storeStep("its answer was lost");
    }
    this.leader = new Leader(this, 1);
    this.formerLeader = this.leader;
    this.machine.onApplied = ({ events }) => {
      this.moves.applied(events);
      this.leader.queue.applied(events);
      for (const event of events) {
        if (event.kind === "workerLost") this.leader.dispatcher.workerLost(event.worker);
      }
    };
    for (const uuid of ["one", "two"]) this.#start(this.machine.worker(uuid));
  }

  /** Moves `top` to a new mount, which the masters know to be a bucket. */
  mountAsBucket(): void {
    const { machine } = this;
    this.ufs.joinsDirectories = true;
    this.top = machine.done({
      kind: "mount",
      parent: rootInodeId,
      name: "b",
      uri: "s3://bucket",
      readOnly: false,
      options: {},
    }).status!.inode;
    machine.done(pageOf(this.top, [], { listedAtIndex: machine.index }));
  }

  #mountUnion(): InodeId {
    const { machine } = this;
    const layers = layerNames.map((name) => {
      return { name, uri: `file:///${name}`, readOnly: false, options: {} };
    });
    const top = machine.done({
      kind: "mount",
      parent: rootInodeId,
      name: "u",
      uri: "",
      readOnly: false,
      options: {},
      layers,
      writeLayer: layerNames[0],
    }).status!.inode;
    machine.done(pageOf(top, [], { listedAtIndex: machine.index }));
    return top;
  }

  /** Returns a reader whose slow scans see the state as of the call. */
  slowly(state: StateReader): StateReader {
    return {
      get: (key) => state.get(key),
      read: (schema, key) => state.read(schema, key),
      iterate: async (range, limit) => {
        const rows = await state.iterate(range, limit);
        await this.steps.next();
        return rows;
      },
      readAhead: (keys) => state.readAhead(keys),
      evictReadAhead: (keys) => state.evictReadAhead(keys),
    };
  }

  /** Delivers the calls that have been in flight since `sinceMs` or earlier. */
  land(sinceMs = Infinity): void {
    const landing = this.#calls.filter((call) => call.sinceMs <= sinceMs);
    this.#calls = this.#calls.filter((call) => call.sinceMs > sinceMs);
    for (const { land } of landing) land();
  }

  /** Delivers one call, possibly out of order. */
  landOne(): void {
    if (this.#calls.length === 0) return;
    this.#calls.splice(this.#random.below(this.#calls.length), 1)[0]?.land();
  }

  loses(): boolean {
    return !this.isCalm && this.#random.below(12) === 0;
  }

  async propose(by: Leader, commands: readonly Command[]): Promise<CommandResult[]> {
    await this.steps.next();
    if (by !== this.leader) throw new WeirError("NotLeader", "Another one leads");
    const results = this.machine.apply(requestOf(commands)).results.flat();
    await this.steps.next();
    if (by !== this.leader) throw new WeirError("NotLeader", "Another one leads");
    return results;
  }

  /** Registers the worker with the leader, which revives it if it was lost. */
  registered(worker: WorkerId): void {
    const workerRow = workerOf(this.machine.state, worker)!;
    if (workerRow.state === "lost") this.machine.worker(workerRow.uuid);
  }

  newLeader(): void {
    this.formerLeader = this.leader;
    this.leader.end();
    this.leader = new Leader(this, this.leader.term + 1);
  }

  /** Kills the process of a worker; another one takes its place. */
  restart(place: number): void {
    const process = this.workers[place]!;
    // Calls from the old process complete before the new process starts.
    this.land();
    process.isDead = true;
    process.tasks.stop(new WeirError("Cancelled", "The process is dead"));
    this.workers.splice(place, 1);
    this.#start(process.worker);
  }

  cutOff(place: number, isCutOff: boolean): void {
    this.workers[place]!.isCutOff = isCutOff;
  }

  /** Advances time and marks timed-out workers as lost. */
  pass(ms: number): void {
    this.land(this.clock.monotonicMs() + ms - longestFlightMs);
    this.clock.advance(ms);
    this.machine.clusterTimeMs += ms;
    for (const { worker } of this.workers) {
      const heardMs = this.leader.registry.lastHeardMs(worker);
      if (heardMs === undefined || this.clock.monotonicMs() - heardMs <= workerTimeoutMs) continue;
      if (workerOf(this.machine.state, worker)?.state !== "live") continue;
      this.machine.apply(requestOf([{ kind: "workerLost", worker }]));
    }
  }

  /** Writes a whole file, ignoring rejections. */
  write(parent: InodeId, name: string): void {
    const { machine, session } = this;
    if (!this.#hasWorker()) return;
    const created = createCommand(parent, name, { lease: true, exclusive: false });
    const made = machine.run(created, session);
    if (made.ok) this.writeEnd(made.status!.inode, { from: 0, to: size, release: true });
  }

  /** Rewrites a file starting at `from`, with bytes that identify the file and version. */
  writeEnd(
    inode: InodeId,
    { from, to, release }: { from: number; to: number; release: boolean },
  ): void {
    const { machine, session } = this;
    if (!this.#hasWorker()) return;
    const writeId = machine.done({ kind: "lease", inode }, session).writeId!;
    const baseVersion = machine.inode(inode).version;
    const extents = extentsOver(writeId, from, to);
    const holders = this.workers.map(({ worker }) => worker);
    const commit = { inode, writeId, baseVersion, size: to, extents, holders, release };
    const { version } = machine.done(commitCommand(commit), session).status!;
    const key = [version, inode].join();
    this.#contents.set(
      key,
      this.contentOf(inode, baseVersion).slice(0, from).padEnd(to, `${key} `),
    );
  }

  /** Reverts a file; the inode keeps its content under a new version. */
  revert(inode: InodeId): void {
    const content = this.contentOf(inode);
    const { version } = this.machine.done({ kind: "revert", inode }).status!;
    this.#contents.set([version, inode].join(), content);
  }

  /** Ends the file's open write, if any. */
  close(inode: InodeId): void {
    const writeId = inodeOf(this.machine.state, inode)?.lease?.writeId;
    if (writeId === undefined) return;
    this.machine.done({ kind: "releaseLease", inode, writeId }, this.session);
  }

  /** Returns the content that clients wrote. */
  contentOf(inode: InodeId, version = this.machine.inode(inode).version): string {
    return this.#contents.get([version, inode].join()) ?? "";
  }

  /** Reads the file through its current layout. */
  async read(inode: InodeId): Promise<string> {
    const layout = await this.leader.layouts.layoutOf(inode);
    // The locations of an object's blocks are only hints, and a worker without them reads the UFS.
    const segments = layout.segments.map((each) =>
      each.block?.writeId === layout.ufs?.writeId ? { ...each, locations: [] } : each,
    );
    return text(bytesOf(this, { ...layout, segments }));
  }

  #hasWorker(): boolean {
    return this.workers.some(
      ({ worker }) => workerOf(this.machine.state, worker)?.state === "live",
    );
  }

  /** Runs without faults until `isOver`. */
  async runUntil(isOver: () => boolean): Promise<void> {
    this.isCalm = true;
    for (const place of this.workers.keys()) this.cutOff(place, false);
    for (let round = 0; !isOver(); round++) {
      assert.ifError(this.#violation);
      assert(round < 20_000, `it does not end: ${JSON.stringify(this.machine.pending()[0])}`);
      await turn();
      await this.realWork;
      for (let left = this.steps.size; left > 0; left--) this.steps.runOne(this.#random);
      this.land();
      if (round % 3 === 0) this.pass(700);
    }
  }

  /** Acts as an operator: discards the renames that failed for good, and retries the rest. */
  decide(): void {
    for (const { id: op, action, failed } of this.machine.pending()) {
      if (failed === undefined) continue;
      this.machine.run({
        kind: action.kind === "rename" ? "discardWriteback" : "retryWriteback",
        op,
      });
    }
  }

  /** Runs until the queue is empty, deciding on each operation that fails for good. */
  async settleFailed(): Promise<void> {
    const pending = () => this.machine.pending();
    for (let times = 0; pending().length > 0; times++) {
      assert(times < 100, `it is refused again: ${JSON.stringify(pending()[0])}`);
      await this.runUntil(() => pending().length === 0 || pending().some((op) => op.failed));
      this.decide();
    }
  }

  /** Heals all faults and drains the queue. */
  settle(): Promise<void> {
    return this.runUntil(() => this.machine.pending().length === 0);
  }

  end(): void {
    this.leader.end();
    for (const process of this.workers) {
      process.isDead = true;
      process.tasks.stop(new WeirError("Cancelled", "The test is over"));
    }
    setAssertionHandler(this.#formerHandler);
    assert.ifError(this.#violation);
  }

  #start(worker: WorkerId): void {
    this.workers.push(new WorkerProcess(this, worker, `process ${String(++this.#incarnations)}`));
  }

  async #storeStep(why: string): Promise<void> {
    await this.steps.next();
    if (!this.loses()) return;
    // `Unavailable` applies to the whole UFS, `Busy` to a single call.
    const code = this.#random.below(2) === 0 ? "Unavailable" : "Busy";
    throw new WeirError(code, `Cannot use the store: ${why}`);
  }
}
