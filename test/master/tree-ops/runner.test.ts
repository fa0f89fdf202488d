import assert from "node:assert/strict";
import type { InodeId, TreeOpId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { scheduleDataPolicies } from "../../../src/master/tree-ops/policy-schedule.ts";
import { TreeOps } from "../../../src/master/tree-ops/runner.ts";
import { dataPoliciesOf, treeOpOf } from "../../../src/master/state/core/queries.ts";
import { treeOpInfoOf } from "../../../src/master/state/tree-ops/info.ts";
import type { Migration } from "../../../src/rpc/protocol/types/tree-ops.ts";
import { eventually } from "../../support/eventually.ts";
import { entryOf, pageOf } from "../state/machine-fixture.ts";
import { day, migrationOf, union } from "../state/union-fixture.ts";
import { LeaderFixture, ObservedMachine } from "../support/leader-fixture.ts";
import { turn } from "../../support/manual-clock.ts";

const noJobs = () => assert.fail("no job on files was begun");

describe("operations on trees", () => {
  let fixture: LeaderFixture;
  let loaded: InodeId[];
  let load: (directory: InodeId) => Promise<void>;

  beforeEach(() => {
    fixture = new LeaderFixture();
    loaded = [];
    load = async (directory) => void loaded.push(directory);
  });
  afterEach(() => fixture.end());

  const leaderTerm = (of = fixture) => {
    const { machine, propose, clock } = of;
    const service = new TreeOps({
      loadAttributes: () => Promise.resolve(),
      reader: machine.state,
      propose,
      load: (directory) => load(directory),
      runDataJob: noJobs,
      leaderTerm: of.leaderTerm,
      clock,
      logger: silentLogger,
    });
    machine.onApplied = ({ events }) => service.applied(events);
  };

  const start = (path: string) => {
    const change = { mode: undefined, uid: 9, gid: undefined };
    const { machine } = fixture;
    return machine.done({ kind: "startTreeOp", inode: machine.at(path).id, change }).treeOp!;
  };
  const isOver = (id: TreeOpId) =>
    eventually("the end", () => treeOpOf(fixture.machine.state, id)?.state === "done");

  it("run concurrently, including over multi-page directories [slow]", async () => {
    const { machine } = fixture;
    machine.isChecked = false;
    machine.mkdir("/wide");
    machine.mkdir("/deep");
    for (let i = 0; i < 1000; i++) machine.create(`/wide/${i}`);
    let path = "/deep";
    for (let i = 0; i < 50; i++) machine.mkdir((path += "/d"));
    leaderTerm();
    const ids = [start("/wide"), start("/deep")];
    for (const id of ids) await isOver(id);
    assert.deepEqual(
      ids.map((id) => treeOpOf(machine.state, id)!.done),
      [1001, 51],
    );
    assert.equal(machine.at(path).uid, 9);
  });

  it("pause for a backlogged UFS without blocking others", async () => {
    const { machine, clock } = fixture;
    const slow = fixture.mountBehind("slow");
    machine.done(pageOf(slow.root, []));
    const paths = Array.from({ length: 30 }, (_, i) => `/slow/${i}`);
    for (const path of paths) machine.mkdir(path, { writeType: "MUST_CACHE" });
    for (const path of ["/t", "/t/a", "/t/a/b", "/t/a/b/c"]) machine.mkdir(path);
    leaderTerm();
    const waiting = paths.map(start);
    await isOver(start("/t"));
    assert.ok(waiting.every((id) => treeOpOf(machine.state, id)!.state === "running"));
    slow.catchUp();
    clock.advance(1000);
    for (const id of waiting) await isOver(id);
  });

  it("are resumed even if the new leader's first read fails", async () => {
    const { machine, clock } = fixture;
    machine.mkdir("/t");
    const id = start("/t");
    const iterate = machine.state.iterate.bind(machine.state);
    machine.state.iterate = () => Promise.reject(new Error("read failed"));
    leaderTerm();
    await turn();
    machine.state.iterate = iterate;
    clock.advance(1000);
    await isOver(id);
  });

  it("of an earlier leader are finished by the next one, each inode once", async () => {
    const { machine } = fixture;
    machine.mkdir("/t");
    machine.isChecked = false;
    for (let i = 0; i < 300; i++) machine.create(`/t/${i}`);
    machine.isChecked = true;
    const id = start("/t");
    // The previous leader completed one step.
    const [{ directory, after } = assert.fail()] = machine.openTreeDirectories();
    machine.done({
      kind: "stepTreeOp",
      treeOp: id,
      directory,
      after,
      error: undefined,
      names: ["0", "1", "10"],
      upTo: "10",
      scanned: 3,
      last: false,
    });
    leaderTerm();
    await isOver(id);
    assert.equal(treeOpOf(machine.state, id)?.done, 301);
  });

  it("hold up no others while a directory is loaded, however long that takes", async () => {
    const { machine } = fixture;
    machine.mkdir("/t");
    const { inode } = machine.mkdir("/huge");
    machine.unload(inode);
    let endLoad: (() => void) | undefined;
    load = () => new Promise((resolve) => (endLoad = resolve));
    leaderTerm();
    const waiting = start("/huge");
    await eventually("the load to begin", () => endLoad !== undefined);
    await isOver(start("/t"));
    machine.done(pageOf(inode, [entryOf("x")]));
    endLoad!();
    await isOver(waiting);
    assert.equal(machine.at("/huge/x").uid, 9);
  });

  it("finish if a directory has vanished from the UFS", async () => {
    const { inode } = fixture.machine.mkdir("/gone");
    fixture.machine.unload(inode);
    leaderTerm();
    await isOver(start("/gone"));
    assert.deepEqual(loaded, [inode]);
  });

  it("load directories on demand and skip those that fail", async () => {
    const { machine } = fixture;
    machine.mkdir("/t");
    const unloaded = machine.mkdir("/t/store");
    machine.unload(unloaded.inode);
    load = (directory) => {
      loaded.push(directory);
      return Promise.reject(new Error("the store is away"));
    };
    leaderTerm();
    const id = start("/t");
    await isOver(id);
    assert.deepEqual(loaded, [unloaded.inode]);
    const { done, failed, failures } = treeOpOf(machine.state, id)!;
    assert.deepEqual({ done, failed }, { done: 2, failed: 1 });
    assert.match(failures[0]!.detail, /the store is away/);
  });
});

describe("runs of migration policies", () => {
  let fixture: LeaderFixture;

  beforeEach(() => {
    const machine = ObservedMachine.start();
    union(machine);
    fixture = new LeaderFixture(machine);
  });
  afterEach(() => fixture.end());

  const set = (overrides: Partial<Migration>, everyMs?: number) => {
    const { machine } = fixture;
    const inode = machine.at("/u").id;
    const migration = migrationOf(overrides);
    machine.done({ kind: "setDataPolicy", name: "cool", inode, migration, everyMs });
  };
  const policy = () => dataPoliciesOf(fixture.machine.state)[0]!;

  const serve = () => {
    const { machine, propose, clock, leaderTerm } = fixture;
    const service = new TreeOps({
      loadAttributes: () => Promise.resolve(),
      reader: machine.state,
      propose,
      load: () => Promise.resolve(),
      runDataJob: noJobs,
      leaderTerm,
      clock,
      logger: silentLogger,
    });
    machine.onApplied = ({ events }) => service.applied(events);
  };

  it("respect the rate limit and stop immediately when cancelled", async () => {
    const { machine, clock } = fixture;
    serve();
    set({ bytesPerSecond: 10 });
    const id = machine.done({ kind: "runDataPolicy", name: "cool", isDryRun: false }).treeOp!;
    const isQueued = (files: number) =>
      eventually("files to go", () => machine.pending().length === files);
    const of = () => treeOpInfoOf(machine.state, id, treeOpOf(machine.state, id)!);
    // 100 bytes take 10 s, 1,000 bytes 100 s.
    await isQueued(1);
    clock.advance(9000);
    await turn();
    assert.equal(machine.pending().length, 1);
    machine.ufsDone(machine.pending()[0]!.id, { fingerprint: "cold:new" });
    assert.deepEqual([of().movedBytes, of().matchedBytes], [100, 100]);
    clock.advance(1000);
    await isQueued(1);
    machine.done({ kind: "cancelTreeOp", treeOp: id });
    await eventually("no directory to be left", () => of().openDirectories === 0);
    assert.equal(of().matched, 2);
  });

  it("find files by their path, their age and their size, and nothing else", async () => {
    const { machine } = fixture;
    serve();
    const found = async (overrides: Partial<Migration>) => {
      set(overrides);
      machine.done({ kind: "runDataPolicy", name: "cool", isDryRun: true });
      await eventually("the end of the trial", () => policy().running === undefined);
      return policy().runs.at(-1)!.samples;
    };
    assert.deepEqual(await found({}), ["/u/new", "/u/old", "/u/older", "/u/sub/deep"]);
    assert.deepEqual(await found({ pattern: "old*" }), ["/u/old", "/u/older"]);
    assert.deepEqual(await found({ pattern: "sub/**" }), ["/u/sub/deep"]);
    assert.deepEqual(await found({ pattern: "/u/**" }), []);
    assert.deepEqual(await found({ olderThanMs: 45 * day }), ["/u/older", "/u/sub/deep"]);
    assert.deepEqual(await found({ atLeastBytes: 1000 }), ["/u/old"]);
    assert.deepEqual(await found({ from: "cold", to: "hot" }), ["/u/there"]);
  });

  it("start only on schedule", async () => {
    const { machine, propose, clock, leaderTerm } = fixture;
    set({}, day);
    void scheduleDataPolicies({
      reader: machine.state,
      propose,
      leaderTerm,
      clock,
      logger: silentLogger,
    });
    const passes = async (ms: number) => {
      clock.advance(ms);
      await turn();
    };
    await passes(day / 2);
    for (let i = 0; i < 4; i++) await passes(5000);
    assert.equal(policy().running, undefined);
    clock.advance(day / 2);
    await eventually("the run", async () => {
      await passes(5000);
      return policy().running !== undefined;
    });
  });
});
