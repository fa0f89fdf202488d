import assert from "node:assert/strict";
import * as fc from "fast-check";
import {
  type DataPolicyId,
  rootInodeId,
  type InodeId,
  type TreeOpId,
} from "../../../../src/lib/ids.ts";
import { edgeRange, nameOfEdge } from "../../../../src/master/state/core/keys.ts";
import { treeOpOf } from "../../../../src/master/state/core/queries.ts";
import { treeOpInfoOf } from "../../../../src/master/state/tree-ops/info.ts";
import {
  maxRunningTreeOps,
  rememberedTreeOps,
} from "../../../../src/master/state/tree-ops/progress.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { type FilesDone, maxTreeStep } from "../../../../src/rpc/protocol/leader-commands.ts";
import { parseModeChange } from "../../../../src/rpc/inode-rules/mode-change.ts";
import type { DataJob, TreeChange } from "../../../../src/rpc/protocol/types/tree-ops.ts";
import { Machine } from "../machine-fixture.ts";
import { migrationOf } from "../union-fixture.ts";

type Step = Extract<Command, { kind: "stepTreeOp" }>;

const changeOf = (overrides: Partial<TreeChange>): TreeChange => ({
  mode: undefined,
  uid: undefined,
  gid: undefined,
  ...overrides,
});

function start(machine: Machine, inode: InodeId, change: Partial<TreeChange>): TreeOpId {
  return machine.done({ kind: "startTreeOp", inode, change: changeOf(change) }).treeOp!;
}

/** Returns the open directories and their cursors. */
function openOf(machine: Machine): { directory: InodeId; after: string | undefined }[] {
  return machine.openTreeDirectories();
}

/** Builds a step of at most `limit` names, as the leader would. */
function stepOf(machine: Machine, treeOp: TreeOpId, limit = maxTreeStep): Step {
  const [first] = openOf(machine);
  assert.ok(first, "no directory is open");
  const { directory, after } = first;
  const names = machine.state
    .entries(edgeRange(directory).from)
    .map(([key]) => nameOfEdge(key))
    .filter((name) => after === undefined || name > after);
  return {
    kind: "stepTreeOp",
    treeOp,
    directory,
    after,
    error: undefined,
    names: names.slice(0, limit),
    upTo: names.slice(0, limit).at(-1),
    scanned: Math.min(names.length, limit),
    last: names.length <= limit,
  };
}

function finish(machine: Machine, treeOp: TreeOpId, limit = maxTreeStep): void {
  while (openOf(machine).length > 0) machine.done(stepOf(machine, treeOp, limit));
}

function tree(): Machine {
  const machine = Machine.make();
  for (const path of ["/t", "/t/a", "/t/a/b", "/t/c", "/other"]) machine.mkdir(path);
  for (const path of ["/t/1", "/t/a/2", "/t/a/b/3", "/t/c/4", "/other/5"]) machine.create(path);
  return machine;
}

describe("an operation on a tree", () => {
  it("changes its root immediately and only its descendants in steps", () => {
    const machine = tree();
    const id = start(machine, machine.at("/t").id, { mode: parseModeChange("u=rwX,go=") });
    assert.equal(machine.at("/t").mode, 0o700);
    assert.equal(machine.at("/t/1").mode, 0o644);
    finish(machine, id, 1);
    for (const path of ["/t/a", "/t/a/b", "/t/c"]) assert.equal(machine.at(path).mode, 0o700, path);
    for (const path of ["/t/1", "/t/a/2", "/t/a/b/3", "/t/c/4"]) {
      assert.equal(machine.at(path).mode, 0o600, path);
    }
    assert.equal(machine.at("/other/5").mode, 0o644);
    const { state, done, failed } = treeOpOf(machine.state, id)!;
    assert.deepEqual({ state, done, failed }, { state: "done", done: 8, failed: 0 });
  });

  it("finishes immediately for a single file", () => {
    const machine = tree();
    const id = start(machine, machine.at("/t/1").id, { uid: 7, gid: 8 });
    assert.equal(treeOpOf(machine.state, id)?.state, "done");
    assert.deepEqual([machine.at("/t/1").uid, machine.at("/t/1").gid], [7, 8]);
  });

  it("changes the owner of symbolic links but not their mode", () => {
    const machine = tree();
    const link = machine.create("/t/link", { fileKind: "symlink", target: "1", mode: 0o777 });
    const id = start(machine, machine.at("/t").id, { mode: parseModeChange("700"), uid: 9 });
    finish(machine, id);
    const { mode, uid } = machine.inode(link.inode);
    assert.deepEqual({ mode, uid }, { mode: 0o777, uid: 9 });
  });

  it("skips symbolic links for a chmod", () => {
    const machine = Machine.make();
    const ann = { uid: 1, gid: 10, groups: [] };
    machine.mkdir("/t", { uid: 1, gid: 10 });
    const link = machine.create("/t/link", { fileKind: "symlink", target: "1", uid: 2, gid: 20 });
    const change = changeOf({ mode: parseModeChange("700") });
    const inode = machine.at("/t").id;
    const started = machine.runAs(ann, { kind: "startTreeOp", inode, change });
    assert.ok(started.ok);
    finish(machine, started.treeOp!);
    assert.deepEqual(machine.inode(link.inode).ctime, link.ctime);
  });

  it("ignores duplicate and stale steps", () => {
    const machine = tree();
    const id = start(machine, machine.at("/t").id, { uid: 9 });
    const step = stepOf(machine, id, 1);
    machine.done(step);
    const { done } = treeOpOf(machine.state, id)!;
    machine.refused("Stale", step);
    assert.equal(treeOpOf(machine.state, id)?.done, done);
    machine.refused("InvalidArgument", {
      ...step,
      names: Array.from({ length: maxTreeStep + 1 }, String),
    });
  });

  it("counts failures, reports the first few, and continues", () => {
    const machine = tree();
    const id = start(machine, machine.at("/t").id, { uid: 9 });
    const [{ directory, after } = assert.fail()] = openOf(machine);
    machine.done({
      kind: "stepTreeOp",
      treeOp: id,
      directory,
      after,
      names: [],
      upTo: undefined,
      scanned: 0,
      last: true,
      error: "the store is away",
    });
    const info = treeOpInfoOf(machine.state, id, treeOpOf(machine.state, id)!);
    assert.equal(info.state, "done");
    assert.equal(info.failed, 1);
    assert.deepEqual(info.failures, [
      { path: "/t", code: "Unavailable", detail: "the store is away" },
    ]);
  });

  it("ends if the tree is removed", () => {
    const machine = tree();
    const id = start(machine, machine.at("/t").id, { uid: 9 });
    machine.done(stepOf(machine, id));
    machine.removeTree(rootInodeId, "t");
    const info = treeOpInfoOf(machine.state, id, treeOpOf(machine.state, id)!);
    assert.equal(info.path, undefined);
    finish(machine, id);
    assert.equal(treeOpOf(machine.state, id)?.state, "done");
  });

  it("that was cancelled changes nothing more, and leaves nothing behind", () => {
    const machine = tree();
    const id = start(machine, machine.at("/t").id, { uid: 9 });
    machine.done(stepOf(machine, id, 1));
    machine.done({ kind: "cancelTreeOp", treeOp: id });
    const changed = () => machine.state.entries("inode/").toString();
    const before = changed();
    finish(machine, id);
    assert.equal(changed(), before);
    assert.equal(treeOpOf(machine.state, id)?.state, "cancelled");
    machine.done({ kind: "cancelTreeOp", treeOp: id });
    machine.refused("NotFound", { kind: "cancelTreeOp", treeOp: 99 as TreeOpId });
  });

  it("is remembered for a while; too many at once are refused", () => {
    const machine = tree();
    const file = machine.at("/t/1").id;
    for (let i = 0; i < rememberedTreeOps + 20; i++) start(machine, file, { uid: i });
    assert.equal(machine.state.entries("treeop/").length, rememberedTreeOps);
    for (let i = 0; i < maxRunningTreeOps; i++) start(machine, machine.at("/t").id, { uid: i });
    const change = changeOf({ uid: 1 });
    machine.refused("Busy", { kind: "startTreeOp", inode: machine.at("/t").id, change });
  });

  it("rejects empty changes, invalid modes and missing inodes", () => {
    const machine = tree();
    const inode = machine.at("/t").id;
    const refused = (change: Partial<TreeChange>, inodeId = inode) =>
      machine.run({ kind: "startTreeOp", inode: inodeId, change: changeOf(change) });
    const codes = [
      refused({}),
      refused({ mode: { absolute: 0o10000, clauses: [] } }),
      refused({ uid: 1 }, 99 as InodeId),
    ].map((result) => !result.ok && result.code);
    assert.deepEqual(codes, ["InvalidArgument", "InvalidArgument", "NotFound"]);
  });

  it("visits every inode of a static tree with any step size [slow]", async () => {
    await fc.assert(
      fc.property(
        fc.array(fc.tuple(fc.nat(30), fc.boolean()), { minLength: 1, maxLength: 40 }),
        fc.array(fc.integer({ min: 1, max: 5 }), { minLength: 1 }),
        (places, limits) => {
          const machine = Machine.make();
          const directories = ["/t"];
          machine.mkdir("/t");
          const all = ["/t"];
          places.forEach(([at, isDirectory], i) => {
            const path = `${directories[at % directories.length]!}/${i}`;
            all.push(path);
            if (!isDirectory) return void machine.create(path);
            machine.mkdir(path);
            directories.push(path);
          });
          const id = start(machine, machine.at("/t").id, { gid: 77 });
          for (let i = 0; openOf(machine).length > 0; i++) {
            machine.done(stepOf(machine, id, limits[i % limits.length]));
          }
          for (const path of all) assert.equal(machine.at(path).gid, 77, path);
          const { done, state } = treeOpOf(machine.state, id)!;
          assert.deepEqual({ done, state }, { done: all.length, state: "done" });
        },
      ),
      { numRuns: 60 },
    );
  });

  it("enters directories that the caller owns or can read and search", () => {
    const machine = Machine.make();
    const ann = { uid: 1, gid: 10, groups: [] };
    const own = { uid: 1, gid: 10 };
    machine.mkdir("/t", { mode: 0o755, ...own });
    machine.mkdir("/t/closed", { mode: 0o100, ...own });
    machine.create("/t/closed/f", own);
    for (const [name, mode] of [
      ["open", 0o755],
      ["listed", 0o744],
      ["searched", 0o711],
    ] as const) {
      machine.mkdir(`/t/${name}`, { mode, uid: 2, gid: 20 });
      machine.create(`/t/${name}/f`, own);
    }
    const change = changeOf({ mode: parseModeChange("600") });
    const started = machine.runAs(ann, {
      kind: "startTreeOp",
      inode: machine.at("/t").id,
      change,
    });
    assert.ok(started.ok);
    finish(machine, started.treeOp!);
    const modeOf = (path: string) => machine.at(path).mode;
    assert.deepEqual([modeOf("/t/closed/f"), modeOf("/t/open/f")], [0o600, 0o600]);
    assert.deepEqual([modeOf("/t/listed/f"), modeOf("/t/searched/f")], [0o644, 0o644]);
    const { done, failed } = treeOpOf(machine.state, started.treeOp!)!;
    assert.deepEqual([done, failed], [4, 3]);
  });
});

describe("a data job", () => {
  const jobOf = (overrides: Partial<DataJob> = {}): DataJob => ({
    what: "load",
    pattern: undefined,
    bytesPerSecond: undefined,
    ...overrides,
  });
  const nothing: FilesDone = {
    matched: 0,
    matchedBytes: 0,
    done: 0,
    movedBytes: 0,
    failed: 0,
    failures: [],
  };

  it("only opens directories and totals the leader's reports", () => {
    const machine = tree();
    const inode = machine.at("/t").id;
    const treeOp = machine.done({ kind: "startDataJob", inode, job: jobOf() }).treeOp!;
    const before = machine.state.entries("inode/").toString();
    const file = machine.at("/t/1").id;
    const failures = [{ inode: file, code: "NoSpace", detail: "too large" }];
    const first = { ...stepOf(machine, treeOp), names: ["a", "c"], upTo: undefined };
    machine.done(first);
    assert.equal(openOf(machine).length, 3);
    machine.refused("Stale", first);
    machine.done({
      ...first,
      names: [],
      upTo: "c",
      files: { ...nothing, matched: 12, matchedBytes: 70, failed: 10, failures },
    });
    assert.equal(openOf(machine).length, 2);
    while (openOf(machine).length > 0) {
      const files = { ...nothing, matched: 1, matchedBytes: 5, done: 1, movedBytes: 3 };
      machine.done({ ...stepOf(machine, treeOp), names: [], files });
    }
    assert.equal(machine.state.entries("inode/").toString(), before);
    const treeOpRow = treeOpInfoOf(machine.state, treeOp, treeOpOf(machine.state, treeOp)!);
    const { state, done, failed, matched, matchedBytes, movedBytes } = treeOpRow;
    assert.deepEqual(
      { state, done, failed, matched, matchedBytes, movedBytes },
      { state: "done", done: 2, failed: 10, matched: 14, matchedBytes: 80, movedBytes: 6 },
    );
    assert.deepEqual(treeOpRow.failures, [{ path: "/t/1", code: "NoSpace", detail: "too large" }]);
  });

  it("counts bytes reported later exactly once", () => {
    const machine = tree();
    const inode = machine.at("/t/1").id;
    const treeOp = machine.done({ kind: "startDataJob", inode, job: jobOf() }).treeOp!;
    const step = {
      ...stepOf(machine, treeOp),
      names: [],
      upTo: undefined,
      scanned: 0,
      last: false,
    };
    const tell = (was: number, is: number) => {
      const bytes = { matchedBytes: is - was, movedBytes: is - was };
      return { ...step, files: { ...nothing, ...bytes, ahead: { was, is } } };
    };
    machine.done(tell(0, 70));
    machine.refused("Stale", tell(0, 70));
    machine.done(tell(70, 90));
    const end = { ...nothing, matched: 1, matchedBytes: 10, done: 1, movedBytes: 10 };
    machine.done({ ...step, last: true, files: { ...end, ahead: { was: 90, is: 0 } } });
    const { state, matchedBytes, movedBytes } = treeOpOf(machine.state, treeOp)!;
    assert.deepEqual([state, matchedBytes, movedBytes], ["done", 100, 100]);
  });

  it("limits replicas to the number of workers", () => {
    const machine = tree();
    const inode = machine.at("/t").id;
    machine.worker("u");
    const start = (replicas: number) => {
      const job = jobOf({ what: "replicate", replicas });
      return { kind: "startDataJob", inode, job } as const;
    };
    machine.refused("InvalidArgument", start(0));
    machine.refused("InvalidArgument", start(2));
    machine.done(start(1));
  });

  it("estimates the remaining time if the tree is fully loaded", () => {
    const machine = Machine.make();
    machine.mkdir("/t");
    const holders = [machine.worker("w")];
    const session = machine.openSession();
    for (const name of ["a", "b", "c", "d"]) machine.write(`/t/${name}`, 100, { holders, session });
    const inode = machine.at("/t").id;
    const treeOp = machine.done({ kind: "startDataJob", inode, job: jobOf() }).treeOp!;
    const leftMs = () =>
      treeOpInfoOf(machine.state, treeOp, treeOpOf(machine.state, treeOp)!).leftMs;
    assert.equal(leftMs(), undefined);
    machine.wallSeconds += 59;
    machine.done({
      ...stepOf(machine, treeOp, 1),
      names: [],
      files: { ...nothing, matched: 1, matchedBytes: 100, done: 1 },
    });
    assert.equal(leftMs(), 180_000);
    machine.unload(machine.mkdir("/t/store").inode);
    assert.equal(leftMs(), undefined);
  });

  it("counts the files that a cancelled job has left, and never calls it complete", () => {
    const machine = Machine.make();
    const inode = machine.mkdir("/t").inode;
    const writer = { holders: [machine.worker("w")], session: machine.openSession() };
    for (const name of ["a", "b"]) machine.write(`/t/${name}`, 100, writer);
    const treeOp = machine.done({ kind: "startDataJob", inode, job: jobOf() }).treeOp!;
    const files = { ...nothing, matched: 1, matchedBytes: 100, done: 1 };
    machine.done({ ...stepOf(machine, treeOp, 1), names: [], files });
    machine.done({ kind: "cancelTreeOp", treeOp });
    const totals = () => {
      const info = treeOpInfoOf(machine.state, treeOp, treeOpOf(machine.state, treeOp)!);
      return [info.totalFiles, info.totalBytes, info.leftMs];
    };
    assert.deepEqual(totals(), [2, 200, undefined]);
    machine.done({ kind: "unlink", parent: inode, name: "b", held: false });
    assert.deepEqual(totals(), [undefined, undefined, undefined]);
  });

  it("estimates a migration's remaining time from unmoved bytes", () => {
    const machine = Machine.make();
    const inode = machine.mkdir("/t").inode;
    const treeOp = machine.done({ kind: "startDataJob", inode, job: jobOf() }).treeOp!;
    machine.wallSeconds += 59;
    machine.mkdir("/other");
    const migration = migrationOf();
    const work = {
      kind: "migrate",
      policy: 1 as DataPolicyId,
      migration,
      isDryRun: false,
    } as const;
    const { leftMs, totalBytes } = treeOpInfoOf(machine.state, treeOp, {
      ...treeOpOf(machine.state, treeOp)!,
      work: { ...work, after: undefined, before: undefined },
      openDirectories: 0,
      pendingFiles: 3,
      matchedBytes: 400,
      movedBytes: 100,
    });
    assert.deepEqual([leftMs, totalBytes], [180_000, 400]);
  });

  it("honors permissions and rejects invalid targets", () => {
    const machine = Machine.make();
    const ann = { uid: 1, gid: 10, groups: [] };
    machine.mkdir("/t", { mode: 0o755 });
    for (const [name, mode] of [
      ["closed", 0o700],
      ["open", 0o755],
    ] as const) {
      machine.mkdir(`/t/${name}`, { mode });
    }
    const begin = (path: string, overrides: Partial<DataJob> = {}) =>
      machine.runAs(ann, {
        kind: "startDataJob",
        inode: machine.at(path).id,
        job: jobOf(overrides),
      });
    const begun = begin("/t");
    assert.ok(begun.ok);
    machine.done(stepOf(machine, begun.treeOp!));
    const treeOp = treeOpOf(machine.state, begun.treeOp!)!;
    assert.deepEqual(
      treeOp.failures.map(({ path, code }) => [path, code]),
      [["/t/closed", "PermissionDenied"]],
    );
    assert.deepEqual(
      openOf(machine).map(({ directory }) => directory),
      [machine.at("/t").id, machine.at("/t/open").id],
    );
    machine.create("/t/link", { fileKind: "symlink", target: "x" });
    const codes = [begin("/t/closed"), begin("/t/link"), begin("/t", { bytesPerSecond: 0 })];
    assert.deepEqual(
      codes.map((result) => !result.ok && result.code),
      ["PermissionDenied", "InvalidArgument", "InvalidArgument"],
    );
  });
});
