/**
 * Tests a UFS that changes both externally and through Weir, with arbitrarily delayed write-back
 * and listings. Files created through Weir never vanish unless changed externally, and deleted
 * files never reappear. Once idle, the namespace equals the UFS plus unpersisted files.
 */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { UfsObserver } from "../../../src/master/ufs-sync/observer.ts";
import type { SyncCounts } from "../../../src/master/ufs-sync/flights.ts";
import type { WritebackOp } from "../../../src/master/state/core/records/writeback.ts";
import { isSuperseded } from "../../../src/master/state/writeback/superseded.ts";
import { MoveIndex } from "../../../src/master/reads/move-index.ts";
import { isPrimaryLink } from "../../../src/master/state/core/queries.ts";
import type { Command } from "../../../src/rpc/protocol/commands.ts";
import type { UfsEntry } from "../../../src/rpc/protocol/commands/leader-ufs.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { createCommand, entryOf, nameOf, parentOf } from "../state/machine-fixture.ts";
import { LeaderFixture, ObservedMachine } from "../support/leader-fixture.ts";
import { syncDefaults } from "../support/sync-options.ts";
import { persistenceOf, sourceOf } from "../../../src/master/state/core/file-states.ts";

type ListTask = Extract<Task, { kind: "listDirectory" }>;

const paths = ["/a", "/b", "/c", "/s/a", "/s/b", "/s/c"];
/** Small enough that listings span several pages. */
const pageLength = 2;

type Step =
  | { readonly kind: "make" | "keep" | "remove" | "put" | "take"; readonly path: string }
  | { readonly kind: "move" | "link"; readonly path: string; readonly to: string }
  | { readonly kind: "sync"; readonly directory: "/" | "/s" }
  | { readonly kind: "syncName"; readonly path: string }
  | { readonly kind: "execute" | "end" | "look" | "tell" };

const path = fc.constantFrom(...paths);
const step: fc.Arbitrary<Step> = fc.oneof(
  fc.record({ kind: fc.constantFrom("make", "keep", "remove", "put", "take"), path }),
  fc.record({ kind: fc.constantFrom("move", "link"), path, to: path }),
  fc.record({ kind: fc.constant("sync" as const), directory: fc.constantFrom("/", "/s") }),
  fc.record({ kind: fc.constant("syncName" as const), path }),
  fc.record({ kind: fc.constantFrom("execute", "end", "look", "tell") }),
  fc.record({ kind: fc.constantFrom("look", "tell") }),
);

/** Runs all work that is not waiting for a timer. */
async function turn(): Promise<void> {
  for (let i = 0; i < 6; i++) await new Promise((resolve) => setImmediate(resolve));
}

class World {
  readonly fixture = new LeaderFixture(ObservedMachine.start({ rootLoaded: false }));
  readonly observer: UfsObserver;
  /** Fingerprints of UFS files by path. */
  readonly store = new Map<string, string>();
  /** Paths created or renamed through Weir and not changed externally since. */
  readonly mine = new Set<string>();
  /** Paths written externally to the UFS. */
  readonly foreign = new Set<string>();
  /** Paths removed through Weir and not recreated. */
  readonly removed = new Set<string>();
  readonly #asked: { task: ListTask; answer: (result: TaskResult) => void; result?: TaskResult }[] =
    [];
  #executed: { op: WritebackOp; fingerprint: string | undefined } | undefined;
  #prints = 0;
  /** Whether workers respond immediately. */
  isQuiet = false;

  constructor() {
    const { machine, dispatcher, propose, leaderTerm, clock } = this.fixture;
    this.observer = new UfsObserver({
      reader: machine.state,
      appliedIndex: () => machine.index,
      dispatcher,
      propose,
      moveOf: (_mount, at) => new MoveIndex(machine.pending()).affecting(at)[0],
      leaderTerm,
      clock,
      clusterTimeMs: () => ++this.#now,
      ...syncDefaults,
      ahead: { directories: 0, names: 0 },
    });
    machine.onApplied = ({ events }) => this.observer.changedNames.applied(events, machine.index);
    this.fixture.worker(
      "lister",
      (task) =>
        new Promise((answer) => {
          assert(task.kind === "listDirectory");
          if (this.isQuiet) answer(this.#list(task));
          else this.#asked.push({ task, answer });
        }),
      64,
    );
  }
  #now = 0;

  #list({ taskId, path: at, after = "", only }: ListTask): TaskResult {
    const below = at === "" ? "/" : `/${at}/`;
    const entries: UfsEntry[] = [...this.store]
      .filter(([each]) => each.startsWith(below) && !each.slice(below.length).includes("/"))
      .map(([each, fingerprint]) => entryOf(nameOf(each), { fingerprint }));
    if (at === "") entries.push(entryOf("s", { kind: "directory", size: 0 }));
    if (only !== undefined) {
      const found = entries.filter(({ name }) => name === only);
      return { kind: "listed", taskId, entries: found, last: false };
    }
    const later = entries
      .filter(({ name }) => name > after)
      .sort((a, b) => (a.name < b.name ? -1 : 1));
    const last = later.length <= pageLength;
    return { kind: "listed", taskId, entries: later.slice(0, pageLength), last };
  }

  async take(of: Step): Promise<void> {
    const { machine } = this.fixture;
    const ignored = () => undefined;
    const never = new AbortController().signal;
    switch (of.kind) {
      case "make":
      case "keep":
        this.#make(of.path, of.kind === "keep");
        break;
      case "remove":
        if (this.#run({ kind: "unlink", ...this.#place(of.path), held: false })) {
          this.mine.delete(of.path);
          this.#isRemoved(of.path);
        }
        break;
      case "move":
        this.#move(of.path, of.to);
        break;
      case "link":
        this.#link(of.path, of.to);
        break;
      case "put":
        this.store.set(of.path, this.#print());
        this.foreign.add(of.path);
        this.#touched(of.path);
        break;
      case "take":
        this.foreign.delete(of.path);
        if (this.store.delete(of.path)) this.#touched(of.path);
        break;
      case "sync": {
        const directory = machine.at(of.directory).id;
        const since = this.#now + 1;
        void this.observer.syncWithin(directory, { since, waitMs: 1000 }, never).catch(ignored);
        break;
      }
      case "syncName": {
        const directory = machine.at(parentOf(of.path)).id;
        void this.observer.syncName(directory, nameOf(of.path), never).catch(ignored);
        break;
      }
      case "execute":
        this.#execute();
        break;
      case "end":
        this.#end();
        break;
      case "look": {
        const next = this.#asked.find(({ result }) => result === undefined);
        if (next !== undefined) next.result = this.#list(next.task);
        break;
      }
      case "tell": {
        const at = this.#asked.findIndex(({ result }) => result !== undefined);
        const [told] = at < 0 ? [] : this.#asked.splice(at, 1);
        told?.answer(told.result!);
        break;
      }
    }
    await turn();
    this.check();
  }

  check(): void {
    const { machine } = this.fixture;
    for (const each of this.mine) assert(machine.exists(each), `${each} vanished`);
    for (const each of this.removed) assert(!machine.exists(each), `${each} came back`);
  }

  #place(of: string): { parent: typeof rootInodeId; name: string } {
    return { parent: this.fixture.machine.at(parentOf(of)).id, name: nameOf(of) };
  }

  #run(command: Command): boolean {
    return this.fixture.machine.run(command).ok;
  }

  #print(): string {
    return `print ${String(++this.#prints)}`;
  }

  #make(of: string, isKeptHere: boolean): void {
    const { parent, name } = this.#place(of);
    const writeType = isKeptHere ? "MUST_CACHE" : "ASYNC_THROUGH";
    if (this.#run(createCommand(parent, name, { writeType }))) this.#isMine(of);
  }

  #isMine(of: string): void {
    this.removed.delete(of);
    this.mine.add(of);
  }

  #move(from: string, to: string): void {
    const { machine } = this.fixture;
    // A rename between hard links to one file is a no-op.
    const isSame = machine.exists(from) && machine.exists(to);
    if (from === to || (isSame && machine.at(from).id === machine.at(to).id)) return;
    const [source, target] = [this.#place(from), this.#place(to)];
    const done = this.#run({
      kind: "rename",
      sourceParent: source.parent,
      sourceName: source.name,
      targetParent: target.parent,
      targetName: target.name,
      noReplace: false,
    });
    if (!done) return;
    if (this.mine.has(from)) this.#isMine(to);
    else {
      // The source may be gone from the UFS, in which case the target will be too.
      this.mine.delete(to);
      this.removed.delete(to);
    }
    this.mine.delete(from);
    this.#isRemoved(from);
  }

  #link(of: string, to: string): void {
    const { machine } = this.fixture;
    if (!machine.exists(of)) return;
    const { parent, name } = this.#place(to);
    const done = this.#run({ kind: "link", inode: machine.at(of).id, parent, name });
    if (!done) return;
    if (this.mine.has(of)) this.#isMine(to);
    else this.removed.delete(to);
  }

  /** Records a removal, which may reveal an external file at the same path. */
  #isRemoved(of: string): void {
    if (!this.foreign.has(of)) this.removed.add(of);
  }

  /** Records an external change, which pending write-back may carry to other paths. */
  #touched(of: string): void {
    const touched = [of];
    for (const { action } of this.fixture.machine.pending()) {
      if (action.kind === "rename" && touched.includes(`/${action.from}`)) {
        touched.push(`/${action.to}`);
      }
    }
    for (const each of touched) {
      this.mine.delete(each);
      this.removed.delete(each);
    }
  }

  /** Applies the next write-back operation to the UFS without reporting it yet. */
  #execute(): void {
    if (this.#executed !== undefined) return;
    const { machine } = this.fixture;
    const [op] = machine.pending();
    if (op === undefined) return;
    let fingerprint: string | undefined;
    const { action } = op;
    if (action.kind === "persist" && !isSuperseded(machine.state, op)) {
      fingerprint = this.#print();
      this.store.set(`/${action.path}`, fingerprint);
      this.foreign.delete(`/${action.path}`);
    } else if (action.kind === "delete") {
      this.store.delete(`/${action.path}`);
      this.foreign.delete(`/${action.path}`);
    } else if (action.kind === "rename") {
      const moved = this.store.get(`/${action.from}`);
      if (moved !== undefined) this.store.set(`/${action.to}`, moved);
      this.store.delete(`/${action.from}`);
      if (this.foreign.delete(`/${action.from}`)) this.foreign.add(`/${action.to}`);
    }
    this.#executed = { op, fingerprint };
  }

  #end(): void {
    if (this.#executed === undefined) return;
    const { op, fingerprint } = this.#executed;
    this.fixture.machine.ufsDone(op.id, fingerprint === undefined ? {} : { fingerprint });
    this.#executed = undefined;
  }

  /** Finishes all in-flight work and syncs with the UFS again. */
  async settle(): Promise<void> {
    const { machine } = this.fixture;
    this.isQuiet = true;
    for (const { task, answer, result } of this.#asked.splice(0))
      answer(result ?? this.#list(task));
    const writeBack = () => {
      while (machine.pending().length > 0 || this.#executed !== undefined) {
        this.#execute();
        this.#end();
      }
    };
    writeBack();
    const never = new AbortController().signal;
    const syncAll = async () => {
      const done: SyncCounts[] = [];
      for (const directory of ["/", "/s"]) {
        const { id } = machine.at(directory);
        const since = this.#now + 1;
        const { counts, isDone } = await this.observer.syncWithin(
          id,
          { since, waitMs: 60_000_000 },
          never,
        );
        assert(isDone);
        done.push(counts);
      }
      return done;
    };
    // A file that loses its primary link in one round is synced through its next link in the next.
    for (let rounds = 0; ; rounds++) {
      const counts = await syncAll();
      this.check();
      // A sync that finds new content queues it for the file's other hard links.
      writeBack();
      if (rounds === 0) continue;
      assert(counts.every(({ added, removed }) => added + removed === 0));
      if (counts.every(({ changed }) => changed === 0)) break;
      assert(rounds < paths.length, "each look finds another content");
    }
    for (const each of paths) {
      const known = machine.exists(each) ? machine.at(each) : undefined;
      const stored = this.store.get(each);
      const isCopy = known !== undefined && !isPrimaryLink(machine.state, known, this.#place(each));
      if (stored !== undefined && known?.writeback.kind === "persisted" && !isCopy) {
        assert.equal(sourceOf(known)?.fingerprint, stored, `${each} is shown as it was`);
      } else if (stored !== undefined) {
        assert(known !== undefined, `${each} is not shown`);
      } else {
        assert.notEqual(
          known && persistenceOf[known.writeback.kind],
          "persisted",
          `${each} is gone and shown`,
        );
      }
    }
  }
}

describe("a UFS changed both externally and through Weir", function () {
  this.timeout(120_000);

  it("converges with the namespace without losing or resurrecting files [slow]", async () => {
    await fc.assert(
      fc.property(fc.array(step, { minLength: 5, maxLength: 40 }), async (steps) => {
        const world = new World();
        try {
          world.isQuiet = true;
          await world.observer.load(rootInodeId, new AbortController().signal);
          await world.observer.load(
            world.fixture.machine.at("/s").id,
            new AbortController().signal,
          );
          world.isQuiet = false;
          for (const each of steps) await world.take(each);
          await world.fixture.clock.until(world.settle());
        } finally {
          world.fixture.end();
        }
      }),
      { numRuns: 150 },
    );
  });
});
