import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { UfsObserver } from "../../../src/master/ufs-sync/observer.ts";
import { entryOf, pageOf } from "../state/machine-fixture.ts";
import { LeaderFixture } from "../support/leader-fixture.ts";
import { syncDefaults } from "../support/sync-options.ts";

describe("UfsObserver.loadPaths", () => {
  let fixture: LeaderFixture;
  let observer: UfsObserver;
  let costs: { tasks: number; names: number; entries: number };
  let duringTask: () => void;

  const load = (paths: readonly string[]) =>
    observer.loadPaths(
      paths.map((path) => ({ path })),
      { caller: "superuser" },
      fixture.leaderTerm.signal,
    );

  beforeEach(async () => {
    fixture = new LeaderFixture();
    const { machine, dispatcher, leaderTerm, clock } = fixture;
    costs = { tasks: 0, names: 0, entries: 0 };
    duringTask = () => undefined;
    observer = new UfsObserver({
      ...syncDefaults,
      reader: machine.state,
      appliedIndex: () => machine.index,
      dispatcher,
      propose: (commands) => {
        costs.entries++;
        return fixture.propose(commands);
      },
      moveOf: () => undefined,
      leaderTerm,
      clock,
      clusterTimeMs: () => Math.floor(clock.monotonicMs()),
    });
    fixture.worker("lister", (task) => {
      assert(task.kind === "listDirectory" && task.paths !== undefined);
      costs.tasks++;
      costs.names += task.paths.length;
      duringTask();
      const entries = task.paths.map(({ path, isDirectory }) =>
        entryOf(path, { kind: isDirectory ? "directory" : "file" }),
      );
      return { kind: "listed", taskId: task.taskId, entries, last: true };
    });
    const bucket = { uri: "s3://bucket", readOnly: false, options: {} };
    machine.done({ kind: "mount", parent: rootInodeId, name: "m", ...bucket });
    await load(["/m/top/first"]);
    costs = { tasks: 0, names: 0, entries: 0 };
  });
  afterEach(() => fixture.end());

  it("looks up a path once if concurrent lists have it", async () => {
    await Promise.all([load(["/m/a/file", "/m/b/file"]), load(["/m/b/file", "/m/c/file"])]);
    assert.equal(costs.names, 6);
  });

  it("loads a deep path with one task and one entry", async () => {
    await load(["/m/a/b/c/file"]);
    assert(fixture.machine.exists("/m/a/b/c/file"));
    assert.deepEqual(costs, { tasks: 1, names: 4, entries: 1 });
  });

  it("loads a list with one file per directory in few tasks and entries", async () => {
    const paths = Array.from({ length: 160 }, (_, i) => `/m/d${i}/file`);
    await load(paths);
    assert(paths.every((path) => fixture.machine.exists(path)));
    assert.deepEqual(costs, { tasks: 20, names: 320, entries: 2 });
  });

  it("merges lists that find the same directories", async () => {
    const lists = ["a", "b"].map((name) => [`/m/d/e/${name}`, `/m/f/${name}`]);
    await Promise.all(lists.map(load));
    assert(lists.flat().every((path) => fixture.machine.exists(path)));
  });

  it("does not bring back a file that was removed meanwhile", async () => {
    const { machine } = fixture;
    const parent = machine.at("/m/top").id;
    duringTask = () => {
      machine.done(
        pageOf(parent, [entryOf("gone")], { listedAtIndex: machine.index, last: false }),
      );
      machine.done({ kind: "unlink", parent, name: "gone", held: false });
      machine.settle();
    };
    await load(["/m/top/gone"]);
    assert.deepEqual([costs.tasks, machine.exists("/m/top/gone")], [1, false]);
  });
});
