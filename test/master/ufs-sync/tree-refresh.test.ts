import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { UfsObserver } from "../../../src/master/ufs-sync/observer.ts";
import { noPolicy } from "../../../src/rpc/protocol/path-policy.ts";
import type { Task } from "../../../src/rpc/protocol/tasks.ts";
import type { TaskResult } from "../../../src/rpc/protocol/worker/task-results.ts";
import { eventually } from "../../support/eventually.ts";
import { entryOf } from "../state/machine-fixture.ts";
import { LeaderFixture, ObservedMachine } from "../support/leader-fixture.ts";
import { syncDefaults } from "../support/sync-options.ts";

describe("Refreshing an expired tree", () => {
  const never = new AbortController().signal;
  const leaves = "abcdefghijkl".split("");
  const maxAgeMs = syncDefaults.syncIntervalMs;
  let fixture: LeaderFixture;
  let observer: UfsObserver;
  /** The listed directories, with `*` for a tree. */
  let asked: string[];
  /** How the next listing of a tree ends. */
  let fault: "Unavailable" | "NotSupported" | "PermissionDenied" | "oversized" | undefined;
  let held: (() => void)[] | undefined;
  /** The number of files in the last directory. */
  let fileCount: number;

  const entriesAt = (path: string) =>
    path === ""
      ? leaves.map((name) => entryOf(name, { kind: "directory" }))
      : Array.from({ length: path === "l" ? fileCount : 0 }, (_, i) => entryOf(`f${1000 + i}`));
  const idOf = (name: string) => fixture.machine.at(`/m/${name}`).id;
  async function walk(names: Iterable<string>): Promise<void> {
    for (const name of names) await observer.revalidate(idOf(name), { maxAgeMs }, never);
  }

  async function list(task: Task): Promise<TaskResult> {
    assert(task.kind === "listDirectory" || task.kind === "listTree");
    const { taskId } = task;
    asked.push(task.kind === "listTree" ? "*" : task.path);
    if (held) await new Promise<void>((resolve) => held!.push(resolve));
    if (task.kind === "listDirectory")
      return { kind: "listed", taskId, entries: entriesAt(task.path), last: true };
    const code = fault;
    fault = undefined;
    if (code === "oversized") return { kind: "listedTree", taskId, directories: undefined };
    if (code !== undefined) return { kind: "failed", taskId, code, message: "no" };
    const unmarked = { hasMarker: undefined, self: undefined };
    const directories = task.directories!.map(({ path }) => ({
      ...unmarked,
      path,
      entries: entriesAt(path),
    }));
    return { kind: "listedTree", taskId, directories };
  }

  async function mount(more = {}): Promise<void> {
    [asked, fault, held] = [[], undefined, undefined];
    fixture = new LeaderFixture(ObservedMachine.start());
    const { machine, dispatcher, propose, leaderTerm, clock } = fixture;
    observer = new UfsObserver({
      ...syncDefaults,
      reader: machine.state,
      appliedIndex: () => machine.index,
      dispatcher,
      propose,
      moveOf: () => undefined,
      leaderTerm,
      clock,
      clusterTimeMs: () => Math.floor(clock.monotonicMs()),
      ahead: { directories: 0, names: 0 },
    });
    fixture.worker("lister", list);
    const store = { uri: "s3://b", readOnly: false, options: {}, ...more };
    machine.done({ kind: "mount", parent: rootInodeId, name: "m", ...store });
    await observer.load(machine.at("/m").id, never);
    for (const name of leaves) await observer.load(idOf(name), never);
    clock.advance(maxAgeMs + 1);
    asked = [];
  }

  beforeEach(() => {
    fileCount = 0;
  });

  afterEach(() => {
    for (const release of held ?? []) release();
    fixture.end();
  });

  it("lists it again soon after a failure", async () => {
    await mount();
    fault = "Unavailable";
    await walk(leaves);
    assert.deepEqual(asked, "a*bc*".split(""));
  });

  for (const reason of ["oversized", "NotSupported", "PermissionDenied"] as const) {
    it(`lists its directories ahead of a walk after the result ${reason}`, async () => {
      await mount();
      fault = reason;
      await walk("abcde");
      await eventually("the last directory", () => asked.includes("l"));
      await walk(leaves);
      assert.deepEqual(asked.sort(), ["", "*", ...leaves]);
    });
  }

  it("lists a union's directories concurrently, but none that never expires", async () => {
    const layers = ["hot", "cold"].map((name) => ({
      name,
      uri: `s3://${name}`,
      readOnly: false,
      options: {},
    }));
    await mount({ uri: "", layers, writeLayer: "hot" });
    fixture.machine.done({
      kind: "setPathPolicy",
      inode: idOf("d"),
      policy: { ...noPolicy, syncIntervalMs: -1 },
    });
    await walk("ab");
    held = [];
    const reading = walk("c");
    await eventually("concurrent listings", () => held!.length >= 4);
    for (const release of held) release();
    held = undefined;
    await reading;
    await eventually("the last directory", () => asked.includes("l"));
    assert.deepEqual(asked.sort(), ["", ...leaves.filter((name) => name !== "d")]);
  });

  it("lets a reader wait for the tree and its own directory within one limit", async () => {
    await mount();
    await walk("a");
    held = [];
    const reading = walk("b");
    for (const request of "*b") {
      await eventually(`the request ${request}`, () => asked.includes(request));
      fixture.clock.advance(syncDefaults.syncWaitMs / 2);
    }
    await reading;
  });

  it("leaves the whole limit to the listing of a large directory", async () => {
    fileCount = 1001;
    await mount();
    await walk("ab");
    held = [];
    const reading = walk("l");
    await eventually("both listings", () => asked.includes("*") && asked.includes("l"));
    for (const release of held) release();
    await reading;
  });

  it("remembers no marker that may have been read in the second of its write, by any clock", async () => {
    await mount();
    const { freshness } = observer;
    const marker = entryOf("", { markerSec: Math.floor(Date.now() / 1000) - 20 });
    const firstMs = fixture.clock.monotonicMs();
    for (const name of ["a", "b"]) freshness.noteRights(idOf(name), firstMs, marker);
    assert.equal(freshness.markers.size, 0);
    fixture.clock.advance(20_000);
    // A long listing may have read the marker at its very start.
    freshness.noteRights(idOf("a"), firstMs, marker);
    freshness.noteRights(idOf("b"), firstMs + 20_000, marker);
    assert.deepEqual([...freshness.markers.keys()], [idOf("b")]);
  });

  it("still counts the UFS as silent after a check that has sent no request", async () => {
    await mount();
    const { mountId } = fixture.machine.at("/m");
    held = [];
    const reading = walk("a");
    fixture.clock.advance(syncDefaults.syncWaitMs);
    await reading;
    const request = { parent: idOf("b"), below: [], names: [] };
    await observer.observeNames({ ...request, mode: "lenient", caller: "superuser" }, never);
    assert(observer.waits.isSilent(mountId));
  });
});
