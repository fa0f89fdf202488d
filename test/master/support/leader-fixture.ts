/** Runs leader services on a real in-memory state machine with scripted workers. */
import { basename, dirname } from "node:path";
import { setMaxListeners } from "node:events";
import { type InodeId, rootInodeId, type WorkerId } from "../../../src/lib/ids.ts";
import type { LeaderTerm } from "../../../src/master/runtime/leadership.ts";
import { Locations } from "../../../src/master/workers/locations.ts";
import { CacheLookup } from "../../../src/master/workers/cache-lookup.ts";
import { CachePlan } from "../../../src/master/replication/cache-plan.ts";
import type { Caches } from "../../../src/master/replication/cached-replicas.ts";
import { FakeCaches } from "./fake-caches.ts";
import { fullQueue } from "../../../src/master/runtime/backlog.ts";
import { TaskDispatcher } from "../../../src/master/workers/task-dispatcher.ts";
import { WorkerRegistry } from "../../../src/master/workers/registry.ts";
import { mountKey } from "../../../src/master/state/core/keys.ts";
import type { AppliedEntry } from "../../../src/master/state/machine.ts";
import { mount } from "../../../src/master/state/core/model.ts";
import { mountOf, workerOf } from "../../../src/master/state/core/queries.ts";
import type { CommandResult } from "../../../src/rpc/protocol/command-result.ts";
import type { Command, EntryPayload } from "../../../src/rpc/protocol/commands.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { bootstrapCommand, Machine, pageOf, requestOf } from "../state/machine-fixture.ts";
import { ManualClock } from "../../support/manual-clock.ts";

/** A state machine that notifies the services of applied entries, as the master does. */
export class ObservedMachine extends Machine {
  onApplied: (applied: AppliedEntry) => void = () => undefined;

  /** Creates a cluster. With `rootLoaded`, the root is loaded from an empty UFS. */
  static start({ rootLoaded = true } = {}): ObservedMachine {
    const machine = new ObservedMachine();
    machine.done(bootstrapCommand);
    if (rootLoaded) machine.done(pageOf(rootInodeId, [], { listedAtIndex: 1 }));
    return machine;
  }

  override applyEntry(entry: EntryPayload): AppliedEntry {
    const applied = super.applyEntry(entry);
    this.onApplied(applied);
    return applied;
  }
}

/** Returns the command that renames one absolute path to another. */
export function renameCommand(machine: Machine, from: string, to: string): Command {
  return {
    kind: "rename",
    sourceParent: machine.at(dirname(from)).id,
    sourceName: basename(from),
    targetParent: machine.at(dirname(to)).id,
    targetName: basename(to),
    noReplace: false,
  };
}

export class LeaderFixture {
  readonly machine: ObservedMachine;
  readonly clock = new ManualClock();
  readonly locations = new Locations();
  readonly registry = new WorkerRegistry({ clock: this.clock, locations: this.locations });
  readonly #leaderTerm = new AbortController();
  readonly leaderTerm: LeaderTerm = {
    term: 1,
    signal: this.#leaderTerm.signal,
    sinceMs: this.clock.monotonicMs(),
  };
  readonly dispatcher: TaskDispatcher;
  readonly cached = new FakeCaches();
  readonly caches: Caches;
  /** The scripted workers that answer cache lookups. */
  readonly responding = new Set<WorkerId>();
  /** Proposed commands, in order. */
  readonly proposed: Command[] = [];
  /** If set, proposals fail with this error. */
  refusal: Error | undefined;

  constructor(machine = ObservedMachine.start()) {
    setMaxListeners(0, this.#leaderTerm.signal);
    this.machine = machine;
    this.dispatcher = new TaskDispatcher({
      clock: this.clock,
      registry: this.registry,
      isLive: (worker) => workerOf(machine.state, worker)?.state === "live",
      leaderTerm: this.leaderTerm,
    });
    const [reader, { dispatcher, clock }] = [machine.state, this];
    const responds = (worker: WorkerId) => this.responding.has(worker);
    const lookup = new CacheLookup({ reader, dispatcher, clock, responds });
    this.caches = { reader, lookup, plan: () => new CachePlan(reader) };
  }

  readonly propose = async (commands: readonly Command[]): Promise<CommandResult[]> => {
    this.proposed.push(...commands);
    if (this.refusal !== undefined) throw this.refusal;
    return this.machine.apply(requestOf(commands)).results.flat();
  };

  /** Starts a fake worker that runs up to `slots` tasks concurrently through the callback. */
  worker(
    uuid: string,
    answer: (task: Task) => TaskResult | Promise<TaskResult>,
    slots = 8,
  ): WorkerId {
    const worker = this.machine.worker(uuid);
    this.responding.add(worker);
    let free = slots;
    const poll = async () => {
      while (!this.leaderTerm.signal.aborted) {
        const beat = {
          worker,
          incarnation: uuid,
          sequence: 0,
          full: true,
          changed: [],
          removed: [],
          usedBytes: [],
          freeSlots: free,
          waitMs: 60_000_000,
          complete: undefined,
          jobs: undefined,
        };
        for (const task of await this.registry.poll(beat, worker, this.leaderTerm.signal)) {
          free--;
          const answered =
            task.kind === "findCached" ? this.cached.find(worker, task) : answer(task);
          void Promise.resolve(answered).then((result) => {
            if (result.kind !== "failed") this.cached.apply(worker, task);
            free++;
            this.dispatcher.results(worker, [result]);
          });
        }
      }
    };
    void poll();
    return worker;
  }

  /**
   * Creates a mount whose write-back backlog admits only `space` more operations until `catchUp`.
   */
  mountBehind(name: string, space = 0): { readonly root: InodeId; catchUp(): void } {
    const { machine } = this;
    machine.isChecked = false;
    const store = { uri: `file:///${name}`, readOnly: false, options: {} };
    const { mount: id, status } = machine.done({
      kind: "mount",
      parent: rootInodeId,
      name,
      ...store,
    });
    const count = (more: number) => {
      const mountRow = mountOf(machine.state, id!)!;
      machine.state.write(mount, mountKey(mountRow.id), {
        ...mountRow,
        pendingOps: mountRow.pendingOps + more,
      });
    };
    count(fullQueue - space);
    return { root: status!.inode, catchUp: () => count(space - fullQueue) };
  }

  end(): void {
    this.#leaderTerm.abort(new Error("the test is over"));
  }
}

/** Returns a successful result for the task. */
export function obey(task: Task): TaskResult {
  const { taskId } = task;
  switch (task.kind) {
    case "listDirectory":
      return { kind: "listed", taskId, entries: [], last: true };
    case "writebackOp":
      return { kind: "ufsDone", taskId, op: task.op, fingerprint: `print ${String(task.op)}` };
    case "stage":
      return { kind: "staged", taskId, fingerprint: "staged" };
    case "dropSaved":
    case "deleteStaging":
    case "dropBlockFiles":
      return { kind: "dropped", taskId };
    case "copyBlockFile":
    case "cacheJoined":
    case "refreshBlockFiles":
      return { kind: "copied", taskId };
    case "findCached":
      return { kind: "cached", taskId, found: [] };
    case "readProperties":
      return { kind: "properties", taskId, found: undefined };
    case "readSaved":
      return { kind: "saved", taskId, bytes: undefined, more: false };
    case "listPackages":
      return { kind: "packages", taskId, packages: undefined };
    case "checkModules":
      return { kind: "modulesChecked", taskId, changed: [], isComplete: true };
    case "readLog":
      return { kind: "log", taskId, chunks: [], more: false };
    case "sweep":
      return { kind: "swept", taskId, candidates: [], after: undefined };
    case "listTree":
    case "listPast":
    case "buildIndex":
    case "checkPart":
    case "describeRows":
    case "select":
    case "share":
    case "checkDigests":
    case "pollQueues":
    case "freeSpace":
    case "hashFiles":
    case "findVersions":
    case "checkVersions":
    case "loadObjects":
    case "compact":
    case "runJob":
      return { kind: "failed", taskId, code: "NotSupported", message: "no jobs here" };
  }
}
