/** Interleaves two observations of a bucket that changes between them. The later one must win. */
import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { UfsObserver } from "../../../src/master/ufs-sync/observer.ts";
import { abortable } from "../../../src/master/runtime/signals.ts";
import type { UfsEntry } from "../../../src/rpc/protocol/commands/leader-ufs.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { turn } from "../../support/manual-clock.ts";
import { entryOf } from "../state/machine-fixture.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";
import { syncDefaults } from "../support/sync-options.ts";

type Stage = "response" | "proposal" | "second page";
type Observe = () => Promise<unknown>;

describe("Concurrent responses of a UFS", () => {
  const never = new AbortController().signal;
  const maxAgeMs = syncDefaults.syncIntervalMs;
  let fixture: LeaderFixture;
  let observer: UfsObserver;
  /** The mode of "d", and the size of "d/f", which is missing if that is 0. */
  let bucket: { mode: number; size: number; hasTwoPages?: boolean; hidesRights?: boolean };
  let tasks: Task[];
  let gate: { stage: Stage; opened: Promise<void> } | undefined;

  const at = (path: string) => fixture.machine.at(`/m${path}`);
  const sizeInWeir = () => (fixture.machine.exists("/m/d/f") ? at("/d/f").size : 0);

  function stat(path: string, name: string): UfsEntry[] {
    const { size, mode } = bucket;
    if (path === "d/f") return size ? [entryOf(name, { size, fingerprint: `v${size}` })] : [];
    if (path.startsWith("d/")) return [entryOf(name)];
    return [entryOf(name, { kind: "directory", mode: path === "d" ? mode : 0o755 })];
  }

  function pageAt(path: string, only?: string) {
    const names = only === undefined ? [path === "" ? "d" : "f"] : [only].filter(Boolean);
    const hidden = bucket.hidesRights === true && only === undefined && { attributesPending: true };
    const entries = names
      .flatMap((name) => stat(path === "" ? name : `${path}/${name}`, name))
      .map((entry) => ({ ...entry, ...hidden }));
    return { path, entries, self: stat(path, "")[0], hasMarker: undefined };
  }

  function respond(task: Task): TaskResult {
    const { taskId } = task;
    if (task.kind === "listTree")
      return { kind: "listedTree", taskId, directories: [pageAt(""), pageAt("d")] };
    assert(task.kind === "listDirectory");
    const listed = { kind: "listed", taskId, last: true } as const;
    if (task.paths)
      return { ...listed, entries: task.paths.flatMap(({ path }) => stat(path, path)) };
    if (task.after !== undefined) return { ...listed, entries: [] };
    const page = { ...listed, ...pageAt(task.path, task.only) };
    return bucket.hasTwoPages ? { ...page, last: false, after: "g" } : page;
  }

  async function pass(stage: Stage): Promise<void> {
    if (gate?.stage !== stage) return;
    const { opened } = gate;
    gate = undefined;
    await opened;
  }

  async function settle(): Promise<void> {
    for (let i = 0; i < 20; i++) await turn();
  }

  /** Runs an observation up to `stage`, or as far as it gets. Returns a function that finishes it. */
  async function start(
    observe: Observe,
    stage?: Stage,
    { isOptional = false } = {},
  ): Promise<Observe> {
    let open: (() => void) | undefined;
    gate = stage && { stage, opened: new Promise((resolve) => (open = resolve)) };
    fixture.clock.advance(1);
    const ended = observe();
    await settle();
    assert.ok(isOptional || gate === undefined, `there was no ${stage}`);
    gate = undefined;
    return async () => {
      open?.();
      await settle();
      // Ends the wait for a group commit.
      fixture.clock.advance(500);
      await ended;
    };
  }

  /** Uses "d/f" as a reader does one sync interval after `sinceMs`. */
  async function revalidateSince(sinceMs: number): Promise<void> {
    await observer.loadName(at("/d").id, "f", never);
    const request = { name: "f", maxAgeMs: fixture.clock.monotonicMs() - sinceMs, isStrict: true };
    await observer.revalidate(at("/d").id, request, never);
  }

  const observations = {
    lookup: () => observer.syncName(at("/d").id, "f", never),
    listing: () => observer.syncDirectory(at("/d").id, never),
    "lookup in the parent": () => observer.syncName(at("").id, "d", never),
    "list of paths": () =>
      observer.loadPaths([{ path: "/m/d/f" }], { caller: "superuser", isBackground: true }, never),
  };
  const { lookup, listing } = observations;

  beforeEach(() => {
    [bucket, tasks, gate] = [{ mode: 0o700, size: 0 }, [], undefined];
    fixture = new LeaderFixture();
    const { machine, dispatcher, leaderTerm, clock } = fixture;
    observer = new UfsObserver({
      ...syncDefaults,
      reader: machine.state,
      appliedIndex: () => machine.index,
      dispatcher,
      // A proposal that waits for the recall of a lease is passed by later ones.
      propose: (commands, signal) => {
        const passed = commands[0]!.kind.startsWith("load") ? pass("proposal") : Promise.resolve();
        return abortable(
          passed.then(() => fixture.propose(commands)),
          signal,
          "Cannot propose",
        );
      },
      moveOf: () => undefined,
      leaderTerm,
      clock,
      clusterTimeMs: () => Math.floor(clock.monotonicMs()),
      ahead: { directories: 0, names: 0 },
    });
    fixture.worker("lister", async (task) => {
      tasks.push(task);
      const result = respond(task);
      await pass("after" in task && task.after !== undefined ? "second page" : "response");
      return result;
    });
    const store = { uri: "s3://bucket", readOnly: false, options: {} };
    machine.done({ kind: "mount", parent: rootInodeId, name: "m", ...store });
  });
  afterEach(() => fixture.end());

  describe("for a directory with expired rights", () => {
    beforeEach(async () => {
      await observer.load(at("").id, never);
      fixture.clock.advance(maxAgeMs + 1);
    });

    const races = [
      ["response", undefined],
      ["proposal", undefined],
      ["response", "proposal"],
    ] as const;
    for (const [first, earlier] of Object.entries(observations))
      for (const [second, later] of Object.entries(observations))
        for (const [stage, laterStage] of races) {
          // These share one request.
          if (first === second && first.startsWith("list")) continue;
          if (first === "lookup" && second === "list of paths") continue;
          const race = async (changes: Partial<typeof bucket>[]) => {
            Object.assign(bucket, changes[0]);
            const finishEarlier = await start(earlier, stage);
            Object.assign(bucket, changes[1]);
            const changedAtMs = fixture.clock.monotonicMs() + 1;
            const finishLater = await start(later, laterStage);
            // The earlier response arrives while the later one is proposed, and is applied last.
            const finishLast = laterStage
              ? await start(finishEarlier, "proposal", { isOptional: true })
              : finishEarlier;
            await Promise.all([finishLater(), settle().then(finishLast)]);
            // A list of paths leaves contested names to the lookups that follow it.
            if (second === "list of paths") await revalidateSince(changedAtMs);
          };
          const title = `a ${first}'s slow ${stage} and a ${second}${laterStage ? " in flight" : ""}`;

          it(`keep the later rights after ${title}`, async () => {
            await race([{ mode: 0o777 }, { mode: laterStage ? 0o750 : 0o700 }]);
            assert.equal(at("/d").mode, bucket.mode);
          });

          if ([first, second].includes("lookup in the parent")) continue;
          it(`keep the later file after ${title}`, async () => {
            await race([{ size: 1 }, { size: laterStage ? 2 : 0 }]);
            assert.equal(sizeInWeir(), bucket.size);
          });
        }

    it("do not undo an earlier page of a running listing", async () => {
      await listing();
      bucket.size = 1;
      const finishLookup = await start(lookup, "response");
      Object.assign(bucket, { size: 0, hasTwoPages: true });
      const finishListing = await start(listing, "second page");
      await finishLookup();
      await finishListing();
      assert.equal(sizeInWeir(), 0);
    });

    it("wait for a proposal whose caller has left", async () => {
      const caller = new AbortController();
      bucket.size = 1;
      const abandoned = () => assert.rejects(observer.syncName(at("/d").id, "f", caller.signal));
      const finishEarlier = await start(abandoned, "proposal");
      caller.abort();
      bucket.size = 0;
      const finishLater = await start(lookup);
      await finishEarlier();
      await finishLater();
      assert.equal(sizeInWeir(), 0);
    });

    it("do not confirm a tree against a proposal in flight", async () => {
      await listing();
      fixture.clock.advance(maxAgeMs + 1);
      bucket.size = 1;
      const finishLookup = await start(lookup, "proposal");
      bucket.size = 0;
      fixture.clock.advance(1);
      const use = { name: undefined, sinceMs: fixture.clock.monotonicMs() - 1 };
      for (const path of ["", "/d"]) observer.refreshAhead(at(path), use);
      await settle();
      assert.equal(tasks.at(-1)!.kind, "listTree");
      await finishLookup();
      await revalidateSince(use.sinceMs + 1);
      assert.equal(sizeInWeir(), 0);
    });

    it("cost no wait and no request if they agree", async () => {
      [bucket, tasks] = [{ mode: 0o750, size: 1 }, []];
      const finishLookup = await start(lookup, "response");
      const finishListing = await start(listing, "proposal");
      await finishLookup();
      await lookup();
      await finishListing();
      assert.deepEqual([tasks.length, sizeInWeir()], [3, 1]);
    });
  });

  it("replace a directory's first attributes that were still in flight", async () => {
    Object.assign(bucket, { hidesRights: true, mode: 0o777 });
    await observer.load(at("").id, never);
    const finishEarlier = await start(
      () => observer.loadAttributes([at("/d").id], never),
      "proposal",
    );
    bucket.mode = 0o700;
    const finishLater = await start(observations["lookup in the parent"], "proposal", {
      isOptional: true,
    });
    await finishEarlier();
    await finishLater();
    assert.equal(at("/d").mode, 0o700);
  });
});
