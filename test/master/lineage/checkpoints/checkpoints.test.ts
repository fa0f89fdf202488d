/** Tests how the leader checkpoints job outputs to the UFS. */
import assert from "node:assert/strict";
import { type Clock } from "../../../../src/lib/clock.ts";
import type { InodeId, LineageId, WorkerId } from "../../../../src/lib/ids.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import { Checkpoints } from "../../../../src/master/lineage/checkpoints/checkpoints.ts";
import { proposePublishing } from "../../../../src/master/lineage/publishing.ts";
import { lineageOf } from "../../../../src/master/state/core/lineage-queries.ts";
import { entriesOf, stagedOutputOf } from "../../../../src/master/state/lineage/outputs.ts";
import { isStillRead } from "../../../../src/master/writeback/task-builder.ts";
import { LayoutBuilder } from "../../../../src/master/reads/layouts.ts";
import type { WritebackOp } from "../../../../src/master/state/core/records/writeback.ts";
import type { StateReader } from "../../../../src/master/metastore/types.ts";
import type { Job } from "../../../../src/rpc/protocol/lineage/jobs.ts";
import {
  commitCommand,
  extentsOver,
  nameOf,
  pageOf,
  parentOf,
} from "../../state/machine-fixture.ts";
import { recording } from "../../state/lineage/jobs-fixture.ts";
import { LeaderFixture } from "../../support/leader-fixture.ts";
import { turn } from "../../../support/manual-clock.ts";
import { persistenceOf } from "../../../../src/master/state/core/file-states.ts";
import { MoveIndex } from "../../../../src/master/reads/move-index.ts";

const job: Job = { argv: ["make"], environment: {}, timeoutMs: 1000, captureStdout: false };

describe("checkpoints", () => {
  let fixture: LeaderFixture;
  let worker: WorkerId;
  let checkpoint: Job["checkpoint"];

  beforeEach(() => {
    fixture = new LeaderFixture();
    worker = fixture.machine.worker("w");
    lostJobs = 0;
    checkpoint = undefined;
  });
  afterEach(() => fixture.end());

  /** Number of row reads. With `isSlow`, each takes a millisecond. */
  let reads = 0;
  let lostJobs = 0;

  function lead({
    bytesPerSecond = 1000,
    isSlow = false,
    isCrowded = (): boolean => false,
  } = {}): Checkpoints {
    const { machine, propose, leaderTerm, clock } = fixture;
    const { state } = machine;
    reads = 0;
    const read: typeof state.read = (kind, key) => {
      reads++;
      return state.read(kind, key);
    };
    const reader: StateReader = {
      read,
      get: (key) => state.get(key),
      iterate: (range, limit) => state.iterate(range, limit),
      readAhead: () => undefined,
      evictReadAhead: () => undefined,
    };
    const ownClock: Clock = {
      monotonicMs: () => clock.monotonicMs() + (isSlow ? reads : 0),
      wallMs: () => clock.wallMs(),
      after: (delayMs, callback) => clock.after(delayMs, callback),
    };
    const made = new Checkpoints({
      reader,
      propose,
      leaderTerm,
      clock: ownClock,
      logger: silentLogger,
      slots: () => 1,
      clusterTimeMs: () => machine.clusterTimeMs,
      lostJobs: () => lostJobs,
      isCrowded,
      recoveryTimeMaxMs: 10_000,
      checkpointBytesPerSecond: bytesPerSecond,
    });
    machine.onApplied = ({ events }) => made.applied(events);
    return made;
  }

  function record(path: string, ...inputs: string[]): LineageId {
    const { machine } = fixture;
    const outputs = [{ path, parent: machine.at(parentOf(path)).id, name: nameOf(path) }];
    const from = inputs.map((input) => {
      const { id: inode, version } = machine.at(input);
      return { path: input, inode, version };
    });
    const command = { kind: "recordLineage", inputs: from, outputs, job, uid: 0, gid: 0 } as const;
    return machine.done({ ...command, job: { ...job, checkpoint } }).lineage!;
  }

  /** Records a nondeterministic job. */
  function recordDrawing(path: string): LineageId {
    const { machine } = fixture;
    const outputs = [{ path, parent: machine.at("/").id, name: nameOf(path) }];
    const drawing = { ...job, deterministic: false };
    const command = { kind: "recordLineage", inputs: [], outputs, job: drawing } as const;
    return machine.done({ ...command, uid: 0, gid: 0 }).lineage!;
  }

  function run(lineage: LineageId, path: string, durationMs = 3000, size = 100): void {
    const { machine } = fixture;
    const epoch = machine.done({ kind: "startAttempt", lineage, worker }).writeId!;
    const inode: InodeId = machine.at(path).id;
    const outputs = [{ inode, size, hash: "h", extents: extentsOver(epoch, 0, size) }];
    machine.done({ kind: "commitAttempt", lineage, epoch, worker, outputs, durationMs });
  }

  function make(path: string, ...inputs: string[]): LineageId {
    const lineage = record(path, ...inputs);
    run(lineage, path);
    return lineage;
  }

  async function pass(ms: number): Promise<void> {
    for (let passedMs = 0; passedMs < ms; passedMs += 500) {
      fixture.clock.advance(500);
      await turn();
    }
  }

  const persistence = (...paths: string[]) =>
    paths.map((path) => persistenceOf[fixture.machine.at(path).writeback.kind]);

  it("make jobs wait until irreproducible inputs are persisted", async () => {
    const { machine } = fixture;
    const checkpoints = lead();
    run(recordDrawing("/drawn"), "/drawn", 10);
    const reader = record("/read", "/drawn");
    let mayRun = false;
    void checkpoints.untilMayRun(reader).then(() => (mayRun = true));
    await pass(2000);
    assert.deepEqual([mayRun, ...persistence("/drawn")], [false, "pending"]);
    machine.settle();
    await pass(2000);
    assert.equal(mayRun, true);
  });

  it("eventually persist every output, smallest first", async () => {
    run(record("/a"), "/a", 10, 100);
    run(record("/b", "/a"), "/b", 10, 4);
    run(record("/c", "/b"), "/c", 10, 50);
    fixture.machine.clusterTimeMs += 40_000;
    lead({ bytesPerSecond: 1 });
    await pass(2000);
    assert.deepEqual(persistence("/a", "/b", "/c"), ["none", "pending", "none"]);
    await pass(10_000);
    assert.deepEqual(persistence("/a", "/b", "/c"), ["none", "pending", "pending"]);
    await pass(60_000);
    assert.deepEqual(persistence("/a"), ["pending"]);
  });

  it("persist only the settled leaves of lazy jobs, and stop tracking them", async () => {
    checkpoint = "lazy";
    const checkpoints = lead();
    make("/a");
    const last = make("/b", "/a");
    await pass(2000);
    assert.deepEqual(persistence("/a", "/b"), ["none", "none"]);
    assert.equal(checkpoints.bound.longestMs, 6200);
    assert.equal(checkpoints.bound.lineage, last);
    fixture.machine.clusterTimeMs += 40_000;
    await pass(2000);
    assert.deepEqual(persistence("/a", "/b"), ["none", "pending"]);
    fixture.machine.settle();
    await pass(2000);
    const { longestMs, unpersistedJobs, inTransit } = checkpoints.bound;
    assert.deepEqual(
      { longestMs, unpersistedJobs, inTransit },
      { longestMs: 3100, unpersistedJobs: 1, inTransit: 0 },
    );
  });

  it("persist intermediate files under space pressure, regardless of bandwidth", async () => {
    let isCrowded = false;
    lead({ bytesPerSecond: 1, isCrowded: () => isCrowded });
    make("/a");
    make("/b", "/a");
    await pass(2000);
    assert.deepEqual(persistence("/a", "/b"), ["none", "none"]);
    isCrowded = true;
    await pass(2000);
    assert.deepEqual(persistence("/a", "/b"), ["pending", "pending"]);
  });

  it("persist expensive inputs before a new job runs", async () => {
    const checkpoints = lead();
    make("/a");
    make("/b", "/a");
    const third = record("/c", "/b");
    let mayRun = false;
    void checkpoints.untilMayRun(third).then(() => (mayRun = true));
    await pass(2000);
    assert.deepEqual([mayRun, ...persistence("/a", "/b")], [false, "pending", "none"]);
    fixture.machine.settle();
    await pass(2000);
    assert.equal(mayRun, true);
  });

  it("eventually let a job run if the UFS accepts nothing", async () => {
    const checkpoints = lead();
    make("/a");
    make("/b", "/a");
    let mayRun = false;
    void checkpoints.untilMayRun(record("/c", "/b")).then(() => (mayRun = true));
    await pass(90_000);
    assert.equal(mayRun, false);
    await pass(20_000);
    assert.equal(mayRun, true);
  });

  it("let a job run immediately if nothing upstream can be persisted", async () => {
    const checkpoints = lead();
    make("/a");
    make("/b", "/a");
    const third = record("/c", "/b");
    const { machine } = fixture;
    const parent = machine.at("/").id;
    for (const name of ["a", "b"]) machine.done({ kind: "unlink", parent, name, held: false });
    await pass(1000);
    let mayRun = false;
    void checkpoints.untilMayRun(third).then(() => (mayRun = true));
    await turn();
    assert.equal(mayRun, true);
  });

  it("cover jobs recorded before the leader's term", async () => {
    make("/a");
    make("/b", "/a");
    record("/c", "/b");
    const checkpoints = lead();
    await pass(2000);
    assert.deepEqual(persistence("/a", "/b"), ["pending", "none"]);
    assert.equal(checkpoints.bound.isComplete, true);
  });

  it("respect the rate limit", async () => {
    for (const path of ["/a", "/b", "/c"]) make(path);
    fixture.machine.clusterTimeMs += 40_000;
    lead({ bytesPerSecond: 10 });
    const pending = () => persistence("/a", "/b", "/c").filter((each) => each === "pending").length;
    await pass(5000);
    assert.equal(pending() > 0 && pending() < 3, true);
    await pass(30_000);
    assert.equal(pending(), 3);
  });

  it("start immediately if recovery would take too long", async () => {
    make("/a");
    fixture.machine.clusterTimeMs += 40_000;
    lead({ bytesPerSecond: 1 });
    await pass(1000);
    assert.deepEqual(persistence("/a"), ["pending"]);
    run(record("/b"), "/b", 20_000);
    await pass(1000);
    assert.deepEqual(persistence("/b"), ["pending"]);
  });

  it("proceed while another mount's UFS is stuck", async () => {
    const { machine } = fixture;
    machine.isChecked = false;
    for (let i = 0; i < 65; i++) make(`/dead${i}`);
    const parent = machine.at("/").id;
    const uri = "file:///other";
    machine.done({ kind: "mount", parent, name: "m", uri, readOnly: false, options: {} });
    machine.done(pageOf(machine.at("/m").id, []));
    make("/m/a");
    machine.clusterTimeMs += 40_000;
    lead({ bytesPerSecond: 1e9 });
    await pass(2000);
    assert.deepEqual(persistence("/dead63", "/dead64", "/m/a"), ["pending", "none", "pending"]);
  });

  it("proceed even if lost files fill all slots", async () => {
    const { machine } = fixture;
    machine.isChecked = false;
    for (let i = 0; i < 66; i++) make(`/a${i}`);
    machine.clusterTimeMs += 40_000;
    lead({ bytesPerSecond: 1e9 });
    await pass(2000);
    assert.deepEqual(persistence("/a63", "/a64", "/a65"), ["pending", "none", "none"]);
    lostJobs = 1;
    await pass(2000);
    assert.deepEqual(persistence("/a64", "/a65"), ["pending", "none"]);
  });

  it("keep two replicas of all but the cheap outputs of lazy jobs", () => {
    const checkpoints = lead();
    assert.equal(checkpoints.writeReplicasFor(record("/eager"), 3000), 2);
    checkpoint = "lazy";
    const first = make("/a");
    assert.equal(checkpoints.writeReplicasFor(first, 3000), 1);
    const second = record("/b", "/a");
    assert.equal(checkpoints.writeReplicasFor(second, 3000), 1);
    assert.equal(checkpoints.writeReplicasFor(second, 9000), 2);
  });

  it("keep two replicas of a quick copy of a slow job's outputs", () => {
    const { machine } = fixture;
    const checkpoints = lead();
    checkpoint = "lazy";
    const source = record("/slow");
    run(source, "/slow", 60_000);
    const update = recording(["slow"], { replaces: source, job: { ...job, checkpoint } });
    const lineage = machine.done(update).lineage!;
    machine.done({ kind: "startAttempt", lineage, worker, source });
    assert.equal(checkpoints.writeReplicasFor(lineage, 5), 2);
  });

  it("prioritize outputs of a changed input and delay its write-back", async () => {
    const checkpoints = lead();
    const { machine, locations } = fixture;
    const session = machine.openSession();
    const options = { holders: [worker], session, writeType: "CACHE_THROUGH" } as const;
    const { inode } = machine.write("/in", 50, options);
    machine.settle("former");
    const input = { version: machine.at("/in").version };
    make("/a", "/in");
    const { writeId } = machine.done({ kind: "lease", inode }, session);
    const extents = extentsOver(writeId!, 0, 50);
    const commit = {
      inode,
      writeId: writeId!,
      size: 50,
      extents,
      holders: [worker],
      release: true,
    };
    machine.done({ ...commitCommand(commit), baseVersion: input.version }, session);

    const replacing = machine.pending()[0]!;
    assert.equal(checkpoints.replacesJobInput(replacing), true);
    const reader = machine.state;
    const layouts = new LayoutBuilder({
      reader,
      locations,
      movesOf: () => new MoveIndex(),
      silentMs: () => 0,
    });
    const former = layouts.formerLayoutOf(inode, input, 100);
    assert.deepEqual([former?.ufs?.path, former?.ufs?.fingerprint], ["in", "former"]);
    assert.equal(former?.status.version, input.version);

    await pass(2000);
    const storing = machine.pending().find(({ id }) => id !== replacing.id)!;
    assert.deepEqual([storing.action.kind, persistence("/a")], ["persist", ["pending"]]);
    machine.ufsDone(storing.id, { fingerprint: "a" });
    await pass(1000);
    assert.equal(checkpoints.replacesJobInput(replacing), false);
    machine.ufsDone(replacing.id, { fingerprint: "new" });
    assert.equal(layouts.formerLayoutOf(inode, input, 100), undefined);
  });

  /**
   * Creates a persisted file. The returned function modifies it and returns the queued operation.
   */
  function stored(path: string): (size: number) => WritebackOp {
    const { machine } = fixture;
    const session = machine.openSession();
    const options = { holders: [worker], session, writeType: "CACHE_THROUGH" } as const;
    const { inode } = machine.write(path, 100, options);
    machine.settle();
    return (size) => {
      machine.done({ kind: "truncate", inode, size }, session);
      return machine.pending().at(-1)!;
    };
  }

  it("delay an input's write-back by at most a minute", () => {
    const change = stored("/in");
    const checkpoints = lead();
    make("/a", "/in");
    assert.equal(checkpoints.replacesJobInput(change(50)), true);
    fixture.machine.clusterTimeMs += 40_000;
    const later = change(40);
    assert.equal(checkpoints.replacesJobInput(later), true);
    fixture.machine.clusterTimeMs += 30_000;
    assert.equal(checkpoints.replacesJobInput(later), false);
    assert.equal(checkpoints.replacesJobInput(change(30)), false);
  });

  it("do not delay overwriting a version that no job read", async () => {
    const change = stored("/in");
    const checkpoints = lead();
    make("/a", "/in");
    change(50);
    fixture.machine.settle();
    await pass(1000);
    assert.equal(checkpoints.replacesJobInput(change(40)), false);
  });

  it("retain inputs until outputs are persisted, even through deleted files", async () => {
    const change = stored("/in");
    const checkpoints = lead();
    make("/a", "/in");
    make("/b", "/a");
    const { machine } = fixture;
    const unlink = (name: string) =>
      machine.done({ kind: "unlink", parent: machine.at("/").id, name, held: false });
    unlink("a");
    await pass(1000);
    const isNeeded = (inode: InodeId) => checkpoints.isNeeded(inode);
    const { id } = machine.at("/in");
    assert.deepEqual([isNeeded(id), persistence("/b")], [true, ["none"]]);
    change(50);
    await pass(1000);
    assert.deepEqual(persistence("/b"), ["pending"]);
    machine.settle();
    await pass(1000);
    assert.equal(isNeeded(id), false);
    unlink("in");
    const removal = machine.pending().at(-1)!;
    assert.equal(isStillRead({ reader: machine.state, isNeeded }, removal), false);
    assert.equal(isStillRead({ reader: machine.state, isNeeded: () => true }, removal), true);
  });

  it("protect the files of an input manifest like declared inputs", async () => {
    const { machine } = fixture;
    stored("/first");
    const change = stored("/second");
    const parent = machine.at("/").id;
    const lineage = machine.done({
      kind: "recordLineage",
      job,
      uid: 0,
      gid: 0,
      inputs: [{ path: "/*", kind: "glob", inode: parent, version: 0 }],
      outputs: [{ path: "/out", parent, name: "out" }],
    }).lineage!;
    let manifest: number | undefined;
    for (const path of ["/first", "/second"]) {
      const { id: inode, version } = machine.at(path);
      const page = { files: [{ input: 0, path, inode, version }], isLast: path === "/second" };
      manifest = machine.done({ kind: "expandInputs", lineage, manifest, ...page }).manifest;
    }
    run(lineage, "/out");
    const checkpoints = lead();
    await pass(1000);
    const { id } = machine.at("/second");
    assert.deepEqual([checkpoints.isNeeded(id), ...persistence("/out")], [true, "none"]);
    assert.equal(checkpoints.replacesJobInput(change(50)), true);
    await pass(2000);
    assert.deepEqual(persistence("/out"), ["pending"]);
    machine.settle();
    await pass(1000);
    assert.equal(checkpoints.isNeeded(id), false);
  });

  it("persist a large directory one batch at a time, including empty files", async () => {
    const { machine } = fixture;
    machine.isChecked = false;
    const lineage = machine.done({
      kind: "recordLineage",
      inputs: [],
      job,
      uid: 0,
      gid: 0,
      outputs: [{ path: "/d", parent: machine.at("/").id, name: "d", kind: "directory" }],
    }).lineage!;
    const epoch = machine.done({ kind: "startAttempt", lineage, worker }).writeId!;
    const empty = { size: 0, hash: "h", extents: [] };
    for (let from = 0; from < 1200; from += 200) {
      const entries = Array.from({ length: 200 }, (_, i) => ({
        path: `f${from + i}`,
        kind: "file" as const,
      }));
      machine.done({ kind: "stageOutputs", lineage, epoch, output: 0, from, entries });
      const staged = stagedOutputOf(lineageOf(machine.state, lineage)!, 0)!;
      const files = [...entriesOf(machine.state, staged, from)].map(({ inode }) => ({
        inode,
        ...empty,
      }));
      machine.done({ kind: "fillOutputs", lineage, epoch, files });
    }
    const outputs = [{ inode: machine.at("/d").id, ...empty }];
    await proposePublishing(
      { reader: machine.state, propose: async (command) => machine.done(command), sync: turn },
      { kind: "commitAttempt", lineage, epoch, worker, outputs, durationMs: 5 },
    );
    machine.clusterTimeMs += 40_000;
    const checkpoints = lead();
    for (const expected of [1000, 200, 0]) {
      await pass(20_000);
      assert.equal(
        machine.pending().filter(({ action }) => action.kind === "persist").length,
        expected,
      );
      machine.settle();
    }
    assert.equal(checkpoints.bound.unpersistedJobs, 0);
  });

  it("treat irreproducible outputs as source files", async () => {
    const { machine, locations } = fixture;
    const checkpoints = lead();
    const drawing = recordDrawing("/drawn");
    const { id: inode, version } = machine.at("/drawn");
    const reader = record("/read", "/drawn");
    run(drawing, "/drawn");
    machine.settle();
    run(reader, "/read");
    await pass(1000);
    assert.equal(checkpoints.isNeeded(inode), true);
    machine.done({ kind: "truncate", inode, size: 50 }, machine.openSession());
    machine.done({ kind: "persist", inode });
    assert.equal(checkpoints.replacesJobInput(machine.pending().at(-1)!), true);
    const layouts = new LayoutBuilder({
      reader: machine.state,
      locations,
      movesOf: () => new MoveIndex(),
      silentMs: () => 0,
    });
    assert.equal(layouts.formerLayoutOf(inode, { version }, 100)?.status.size, 100);
  });

  it("ignore deleted files that no job reads", async () => {
    const checkpoints = lead();
    await pass(1000);
    reads = 0;
    assert.equal(checkpoints.isNeeded(fixture.machine.at("/").id), false);
    assert.equal(reads, 0);
  });

  it("examine few jobs per event loop iteration", async () => {
    for (let i = 0; i < 12; i++) make(`/a${i}`);
    const checkpoints = lead({ isSlow: true });
    let max = 0;
    for (let turns = 0; turns < 200 && !checkpoints.bound.isComplete; turns++) {
      const before = reads;
      await pass(500);
      max = Math.max(max, reads - before);
    }
    assert.deepEqual([checkpoints.bound.isComplete, max < 20], [true, true], `${max} reads`);
  });
});
