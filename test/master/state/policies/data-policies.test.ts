import assert from "node:assert/strict";
import { systemClock } from "../../../../src/lib/clock.ts";
import { rootInodeId, type TreeOpId } from "../../../../src/lib/ids.ts";
import { edgeRange, nameOfEdge } from "../../../../src/master/state/core/keys.ts";
import { dataPoliciesOf, treeOpOf } from "../../../../src/master/state/core/queries.ts";
import { workOf } from "../../../../src/master/writeback/task-builder.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import type { Caller } from "../../../../src/rpc/protocol/namespace.ts";
import type { Migration } from "../../../../src/rpc/protocol/types/tree-ops.ts";
import { commitCommand, entryOf, type Machine, pageOf, requestOf } from "../machine-fixture.ts";
import { day, migrationOf, union } from "../union-fixture.ts";
import { sourceOf } from "../../../../src/master/state/core/file-states.ts";

function set(machine: Machine, overrides: Partial<Migration> = {}, everyMs?: number): void {
  const inode = machine.at("/u").id;
  machine.done({
    kind: "setDataPolicy",
    name: "cool",
    inode,
    migration: migrationOf(overrides),
    everyMs,
  });
}

function run(machine: Machine, isDryRun = false): TreeOpId {
  return machine.done({ kind: "runDataPolicy", name: "cool", isDryRun }).treeOp!;
}

/** Runs the operation to completion, as if every name matched. */
function walk(machine: Machine, treeOp: TreeOpId): void {
  for (;;) {
    const [first] = machine.openTreeDirectories();
    if (first === undefined) return;
    const { directory, after } = first;
    const names = machine.state.entries(edgeRange(directory).from).map(([key]) => nameOfEdge(key));
    machine.done({
      kind: "stepTreeOp",
      treeOp,
      directory,
      after,
      names,
      upTo: names.at(-1),
      scanned: names.length,
      last: true,
      error: undefined,
    });
  }
}

const going = (machine: Machine) =>
  machine.pending().flatMap(({ action }) => (action.kind === "migrate" ? [action.path] : []));

const policy = (machine: Machine) => dataPoliciesOf(machine.state)[0]!;

describe("migration policies", () => {
  it("migrate old files and record run results", () => {
    const machine = union();
    set(machine, { olderThanMs: 30 * day });
    const id = run(machine);
    walk(machine, id);
    assert.deepEqual(going(machine), ["old", "older", "sub/deep"]);
    assert.equal(treeOpOf(machine.state, id)!.state, "running");
    for (const { id: op, action } of machine.pending()) {
      assert.ok(action.kind === "migrate");
      machine.ufsDone(op, { fingerprint: `cold:${action.path}` });
    }
    assert.equal(sourceOf(machine.at("/u/old"))!.fingerprint, "cold:old");
    const { running, runs } = policy(machine);
    assert.equal(running, undefined);
    const [{ state, scanned, matched, matchedBytes, done, failed } = assert.fail()] = runs;
    assert.deepEqual(
      { state, scanned, matched, matchedBytes, done, failed },
      { state: "done", scanned: 6, matched: 3, matchedBytes: 1200, done: 3, failed: 0 },
    );
    // Migrated files are not looked up in the source layer again.
    walk(machine, run(machine));
    assert.deepEqual(going(machine), []);
  });

  it("tell the worker which version to move", async () => {
    const machine = union();
    set(machine, { olderThanMs: 60 * day });
    walk(machine, run(machine));
    const context = { reader: machine.state, clock: systemClock, isNeeded: () => false };
    const work = await workOf(context, machine.pending()[0]!, () => Promise.resolve(undefined));
    assert.ok(work?.action.kind === "migrate");
    const { size, mtime } = machine.at("/u/sub/deep");
    const unknown = { writtenSec: undefined, checksum: undefined };
    const expected = { fingerprint: "hot:deep", size, mtime, ...unknown };
    assert.deepEqual(work.action.base?.object, expected);
  });

  it("change nothing in a dry run", () => {
    const machine = union();
    set(machine, { atLeastBytes: 500 });
    const id = run(machine, true);
    walk(machine, id);
    assert.deepEqual(going(machine), []);
    const [{ isDryRun, matched, samples, done } = assert.fail()] = policy(machine).runs;
    assert.deepEqual(
      { isDryRun, matched, samples, done },
      { isDryRun: true, matched: 1, samples: ["/u/old"], done: 0 },
    );
  });

  it("skip open, unpersisted and concurrently changed files", () => {
    const machine = union();
    const session = machine.openSession();
    machine.done({ kind: "lease", inode: machine.at("/u/new").id }, session);
    machine.create("/u/unwritten");
    set(machine);
    const id = run(machine);
    walk(machine, id);
    assert.deepEqual(going(machine), ["old", "older", "sub/deep"]);
    const ops = machine.pending().filter(({ action }) => action.kind === "migrate");
    machine.done({ kind: "truncate", inode: machine.at("/u/old").id, size: 5 });
    // The previous version's object has still moved, and its remaining bytes are read there.
    machine.ufsDone(ops[0]!.id, { fingerprint: "cold:old" });
    assert.equal(sourceOf(machine.at("/u/old"))?.fingerprint, "cold:old");
    machine.done({ kind: "truncate", inode: machine.at("/u/older").id, size: 5 });
    machine.ufsDone(ops[1]!.id, {});
    machine.ufsDone(ops[2]!.id, { error: "the layer is away" });
    const [last = assert.fail()] = policy(machine).runs;
    assert.deepEqual([last.done, last.failed], [1, 1]);
    assert.deepEqual(last.failures, [
      { path: "/u/sub/deep", code: "Unavailable", detail: "the layer is away" },
    ]);
  });

  it("copy files modified since the last complete run", () => {
    const machine = union();
    set(machine, { keep: true, olderThanMs: 30 * day });
    const finish = () => {
      for (const { id, action } of machine.pending()) {
        if (action.kind === "migrate") machine.ufsDone(id, { fingerprint: `hot:${action.path}` });
      }
    };
    walk(machine, run(machine));
    assert.equal(going(machine).length, 3);
    finish();
    walk(machine, run(machine));
    assert.deepEqual(going(machine), []);
    machine.wallSeconds += 40 * 86_400;
    walk(machine, run(machine));
    assert.deepEqual(going(machine), ["new"]);
  });

  it("copy an open file in the next run, even with a backdated mtime", () => {
    const machine = union();
    const session = machine.openSession();
    const { id: inode } = machine.at("/u/new");
    set(machine, { keep: true });
    const finish = () => {
      for (const { id } of machine.pending()) machine.ufsDone(id, { fingerprint: "hot:other" });
    };
    walk(machine, run(machine));
    finish();
    machine.wallSeconds += 100;
    const { writeId } = machine.done({ kind: "lease", inode }, session);
    const seenAt = { sec: machine.wallSeconds, nsec: 0 };
    machine.wallSeconds += 10;
    walk(machine, run(machine));
    const { version: baseVersion } = machine.at("/u/new");
    const commit = commitCommand({ inode, writeId: writeId!, baseVersion, size: 5, seenAt });
    machine.done({ ...commit, release: true }, session);
    assert.deepEqual(machine.at("/u/new").ctime, seenAt);
    finish();
    machine.wallSeconds += 10;
    walk(machine, run(machine));
    assert.deepEqual(going(machine), ["new"]);
  });

  it("copy skipped and backdated files in the next run", () => {
    const machine = union();
    const session = machine.openSession();
    set(machine, { keep: true });
    machine.done({ kind: "lease", inode: machine.at("/u/new").id }, session);
    walk(machine, run(machine));
    assert.deepEqual(going(machine), ["old", "older", "sub/deep"]);
    const finish = () => {
      for (const { id, action } of machine.pending()) {
        machine.ufsDone(id, action.kind === "migrate" ? { fingerprint: `hot:${action.path}` } : {});
      }
    };
    finish();
    const { id, lease } = machine.at("/u/new");
    machine.done({ kind: "releaseLease", inode: id, writeId: lease!.writeId }, session);
    machine.wallSeconds += 100;
    const inode = machine.at("/u/old").id;
    const none = { mode: undefined, uid: undefined, gid: undefined, atime: undefined };
    machine.done({ kind: "setAttributes", inode, ...none, mtime: { sec: 1, nsec: 0 } });
    finish();
    walk(machine, run(machine));
    assert.deepEqual(going(machine), ["new", "old"]);
    finish();
    machine.wallSeconds += 100;
    walk(machine, run(machine));
    assert.deepEqual(going(machine), ["old"], "it changed less than a minute before a run");
    finish();
    walk(machine, run(machine));
    assert.deepEqual(going(machine), []);
  });

  it("copy newly discovered files regardless of age", () => {
    const machine = union();
    set(machine, { keep: true });
    const finish = () => {
      for (const { id, action } of machine.pending()) {
        if (action.kind === "migrate") machine.ufsDone(id, { fingerprint: `hot:${action.path}` });
      }
    };
    const restored = (name: string) =>
      entryOf(name, { fingerprint: `hot:${name}`, mtime: { sec: 1, nsec: 0 } });
    const directory = machine.at("/u").id;
    walk(machine, run(machine));
    machine.done(pageOf(directory, [restored("passed")]));
    finish();
    machine.done(pageOf(directory, [restored("restored")]));
    machine.done(pageOf(directory, [entryOf("tree", { kind: "directory", fingerprint: "hot:" })]));
    machine.done(pageOf(machine.at("/u/tree").id, [restored("below")]));
    walk(machine, run(machine));
    assert.deepEqual(going(machine), ["passed", "restored", "tree/below"]);
    finish();
    walk(machine, run(machine));
    assert.deepEqual(going(machine), []);
  });

  it("apply a new rule to all files even if an old run ends later", () => {
    const machine = union();
    set(machine, { keep: true, atLeastBytes: 500 });
    const first = run(machine);
    set(machine, { keep: true });
    walk(machine, first);
    for (const { id } of machine.pending()) machine.ufsDone(id, { fingerprint: "hot:old" });
    assert.equal(treeOpOf(machine.state, first)!.state, "done");
    walk(machine, run(machine));
    assert.deepEqual(going(machine), ["new", "old", "older", "sub/deep"]);
  });

  it("run one at a time and repeat on schedule", () => {
    const machine = union();
    set(machine, {}, day);
    const { sec } = policy(machine).nextRunAt!;
    assert.equal(sec, machine.wallSeconds + 86_400);
    const id = run(machine, true);
    assert.equal(policy(machine).nextRunAt!.sec, sec);
    machine.refused("Busy", { kind: "runDataPolicy", name: "cool", isDryRun: false });
    walk(machine, id);
    machine.wallSeconds += 100;
    run(machine);
    assert.equal(policy(machine).nextRunAt!.sec, machine.wallSeconds + 86_400);
  });

  it("that are deleted or cancelled end their run, whatever is in flight", () => {
    const machine = union();
    set(machine);
    const id = run(machine);
    walk(machine, id);
    const [op] = machine.pending();
    machine.done({ kind: "deleteDataPolicy", name: "cool" });
    assert.equal(treeOpOf(machine.state, id)!.state, "cancelled");
    assert.deepEqual(dataPoliciesOf(machine.state), []);
    machine.ufsDone(op!.id, { fingerprint: "cold:x" });
    for (const each of machine.pending()) machine.ufsDone(each.id, {});
    assert.equal(treeOpOf(machine.state, id)!.pendingFiles, 0);
    machine.refused("NotFound", { kind: "runDataPolicy", name: "cool", isDryRun: true });
  });

  it("reject invalid names, layers and paths with a hint", () => {
    const machine = union();
    const inode = machine.at("/u").id;
    const refusals: readonly [Partial<Extract<Command, { kind: "setDataPolicy" }>>, RegExp][] = [
      [{ name: "a b" }, /"a b" is not a valid name, expected 1 to 64/],
      [{ name: "" }, /is not a valid name/],
      [{ everyMs: 59_999 }, /expected at least 60000/],
      [{ inode: rootInodeId }, /expected a mount with layers/],
      [
        { migration: migrationOf({ from: "warm" }) },
        /the mount has no layer "warm", expected one of hot, c/,
      ],
      [{ migration: migrationOf({ to: "hot" }) }, /"hot" is both the source and the target layer/],
      [{ migration: migrationOf({ to: "frozen" }) }, /"frozen" is read-only/],
      [{ migration: migrationOf({ from: "frozen" }) }, /"frozen" is read-only/],
    ];
    for (const [overrides, message] of refusals) {
      const migration = migrationOf();
      const detail = machine.refused("InvalidArgument", {
        kind: "setDataPolicy",
        name: "cool",
        inode,
        migration,
        everyMs: undefined,
        ...overrides,
      });
      assert.match(detail, message);
    }
    set(machine, { from: "frozen", keep: true, to: "hot" });
  });

  it("require the superuser", () => {
    const machine = union();
    set(machine);
    const caller: Caller = { uid: 1000, gid: 1000, groups: [] };
    const commands: Command[] = [
      { kind: "runDataPolicy", name: "cool", isDryRun: true },
      { kind: "deleteDataPolicy", name: "cool" },
    ];
    const session = machine.openSession();
    const { results } = machine.apply(requestOf(commands, { session, sequence: 0, caller }));
    const codes = results[0]!.map((result) => !result.ok && result.code);
    assert.deepEqual(codes, ["NotPermitted", "NotPermitted"]);
  });

  it("remember their last twenty runs", () => {
    const machine = union();
    set(machine, { atLeastBytes: 10_000 });
    let last = 0 as TreeOpId;
    for (let i = 0; i < 25; i++) walk(machine, (last = run(machine)));
    const { runs } = policy(machine);
    assert.equal(runs.length, 20);
    assert.equal(runs.at(-1)!.treeOp, last);
  });
});
