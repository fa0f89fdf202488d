import assert from "node:assert/strict";
import { type LineageId, rootInodeId } from "../../../../src/lib/ids.ts";
import { unpersistedJobOf } from "../../../../src/master/lineage/checkpoints/unpersisted-jobs.ts";
import { RecoverySurvey } from "../../../../src/master/lineage/recovery/survey.ts";
import { Reuse } from "../../../../src/master/lineage/reuse.ts";
import { isVisible } from "../../../../src/master/state/access/visibility.ts";
import { runTagKey } from "../../../../src/master/state/core/keys.ts";
import { inodeOf } from "../../../../src/master/state/core/queries.ts";
import { lineageOf } from "../../../../src/master/state/core/lineage-queries.ts";
import { Experiments } from "../../../../src/master/state/lineage/experiments.ts";
import { runsOf } from "../../../../src/master/state/lineage/runs.ts";
import { surplusRunsOf } from "../../../../src/master/state/lineage/surplus-runs.ts";
import { maxRuns } from "../../../../src/rpc/protocol/lineage/history.ts";
import { noPolicy } from "../../../../src/rpc/protocol/path-policy.ts";
import { checkRows } from "../../../support/check-rows.ts";
import { Machine } from "../machine-fixture.ts";
import { Jobs, recording } from "./jobs-fixture.ts";
import { persistenceOf } from "../../../../src/master/state/core/file-states.ts";

describe("the history of a job", () => {
  let machine: Machine;
  let jobs: Jobs;
  let ids: LineageId[];
  const outputs = ["out/", "log"];

  /** Runs the job's next version. The fixture's policy keeps two replaced runs. */
  const next = async (keeps = true, settings = {}) => {
    const job = { ...recording([]).job, ...settings };
    const id = jobs.record(outputs, { replaces: ids.at(-1), job });
    const commit = jobs.stage(id, ["a", "d/", "d/b"], 10 + ids.length);
    assert.equal(await jobs.publish({ ...commit, keeps }), "ok");
    ids.push(id);
    return id;
  };
  const states = () =>
    ids.map(
      (id) =>
        new Experiments(machine.state, ids[0]!)
          .describe(id)
          ?.versions.find((each) => each.id === id)?.outputs,
    );
  const tag = (lineage: LineageId, name: string, isRemoved = false) =>
    ({ kind: "tagRun", lineage, tag: name, isRemoved }) as const;
  const codeOf = (command: Parameters<Machine["run"]>[0]) => {
    const result = machine.run(command);
    return result.ok ? "ok" : result.code;
  };
  const chmod = (path: string, mode: number, gid?: number) => {
    const same = { uid: undefined, atime: undefined, mtime: undefined };
    machine.done({ kind: "setAttributes", inode: machine.at(path).id, mode, gid, ...same });
  };
  const damage = (without?: string) =>
    checkRows(
      machine.state.all().filter(([key]) => key !== without),
      { index: machine.index },
    );

  beforeEach(async () => {
    machine = Machine.make();
    jobs = new Jobs(machine);
    ids = [];
    await next();
  });

  describe("with results that cannot be recomputed", () => {
    const ageMs = 1e9;
    const sweep = async (count: number, settings = {}) => {
      for (let i = 0; i < count; i++) await next(true, { deterministic: false, ...settings });
    };
    const surplus = (bytes: number) => [
      ...surplusRunsOf(machine.state, { id: ids[0]!, record: jobs.get(ids[0]!) }, bytes).keys(),
    ];

    it("keeps them all, however old", async () => {
      await sweep(5);
      await jobs.cleanUp(10 * ageMs);
      assert.deepEqual(states(), ["gone", "kept", "kept", "kept", "kept", "current"]);
    });

    it("announces the oldest untagged ones beyond its size, and removes them later", async () => {
      await sweep(5);
      machine.done(tag(ids[1]!, "best"));
      // The runs have 22, 24, 26 and 28 bytes.
      assert.deepEqual([surplus(78), surplus(77), surplus(53)], [[], [ids[2]], ids.slice(2, 4)]);
      await jobs.cleanUp(ageMs / 2, 77);
      assert.deepEqual(states().slice(1, 5), ["kept", "kept", "kept", "kept"]);
      await jobs.cleanUp(2 * ageMs, 77);
      assert.deepEqual(states().slice(1, 5), ["kept", "gone", "kept", "kept"]);
    });

    it("obeys a count that the user has set", async () => {
      await sweep(4, { keepRuns: 1 });
      await jobs.cleanUp(10 * ageMs);
      assert.deepEqual(states().slice(1), ["gone", "gone", "kept", "current"]);
    });

    it("drops other runs first when it is full", async () => {
      machine.isChecked = false;
      await sweep(1);
      for (let i = 0; i < maxRuns + 2; i++) await next(i === 0);
      assert.deepEqual(states().slice(0, 3), [undefined, "kept", undefined]);
    });
  });
  afterEach(() => assert.deepEqual(damage(), []));

  it("keeps the outputs of the last runs, and only the records of older ones", async () => {
    for (let i = 0; i < 3; i++) await next();
    await jobs.cleanUp();
    assert.deepEqual(states(), ["gone", "kept", "kept", "current"]);
    assert.equal(jobs.get(ids[0]!).history?.isArchived, true);
  });

  it("estimates the recovery of a reused result by the run that computed it", async () => {
    const slow = jobs.record(outputs, { replaces: ids[0] });
    await jobs.publish({ ...jobs.stage(slow, ["a"]), durationMs: 60_000, keeps: true });
    const copy = jobs.record(outputs, { replaces: slow, reuses: true });
    assert.equal(await jobs.publish({ ...jobs.stage(copy, ["a"], 10, slow), keeps: true }), "ok");
    assert.equal(unpersistedJobOf(machine.state, copy, false)?.durationMs, 60_000);
  });

  it("queues the upload of kept outputs that were not persisted", async () => {
    const files = [machine.at("/log"), machine.at("/out/d/b")];
    await next();
    const persistence = files.map(
      ({ id }) => persistenceOf[inodeOf(machine.state, id)!.writeback.kind],
    );
    assert.deepEqual(persistence, ["pending", "pending"]);
  });

  it("keeps a tagged run beyond both limits, until it is untagged", async () => {
    assert.equal(codeOf(tag(ids[0]!, "best")), "NotFound");
    await next();
    machine.done(tag(ids[0]!, "best"));
    await next();
    await jobs.cleanUp(2e9);
    assert.deepEqual(states(), ["kept", "gone", "current"]);
    for (const lineage of [ids[0]!, ids[2]!])
      assert.equal(codeOf({ kind: "deleteLineage", lineage }), "NotEmpty");
    assert.equal(codeOf({ kind: "expireRun", lineage: ids[0]! }), "NotEmpty");
    assert.equal(codeOf(tag(ids[2]!, "best")), "AlreadyExists");
    assert.equal(codeOf(tag(ids[2]!, "12")), "InvalidArgument");
    assert.equal(damage(runTagKey({ uid: 0, isAdmin: true }, "best")).length, 1);
    machine.done(tag(ids[0]!, "best", true));
    await jobs.cleanUp(2e9);
    assert.deepEqual(states(), ["gone", "gone", "current"]);
  });

  it("tags the current run in the commit of its copy, which needs no client", async () => {
    const tagging = { replaces: ids[0], checkout: ids[0], tagsReplaced: "best" };
    const tags = () => jobs.get(ids[0]!).history!.run!.tags;
    // The first client has crashed, and the command is repeated.
    jobs.record(outputs, tagging);
    const commit = jobs.stage(jobs.record(outputs, tagging), ["a", "d/", "d/b"], 10, ids[0]);
    assert.deepEqual(tags(), []);
    assert.equal(await jobs.publish({ ...commit, keeps: false }), "ok");
    await jobs.cleanUp(2e9);
    assert.deepEqual([tags(), states()], [["best"], ["kept"]]);
  });

  it("neither tags nor replaces a run that loses an output during the copy", async () => {
    const copy = jobs.record(outputs, { replaces: ids[0], checkout: ids[0], tagsReplaced: "best" });
    const commit = jobs.stage(copy, ["a", "d/", "d/b"], 10, ids[0]);
    machine.done({ kind: "unlink", parent: rootInodeId, name: "log", held: false });
    assert.match(await jobs.publish(commit), /"\/log" cannot be kept/);
    assert.deepEqual(
      [jobs.get(ids[0]!).history!.run!.tags, machine.at("/out").lineage?.producer],
      [[], ids[0]],
    );
  });

  it("refuses every change of a kept output", async () => {
    const session = machine.openSession();
    const [files, parent] = [[machine.at("/log"), machine.at("/out/d/b")], machine.at("/out/d").id];
    await next();
    const same = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    for (const { id: inode } of files) {
      machine.refused("NotPermitted", { kind: "lease", inode }, session);
      machine.refused("NotPermitted", { kind: "truncate", inode, size: 1 }, session);
      machine.refused("NotPermitted", { kind: "setAttributes", inode, mode: 0, ...same }, session);
    }
    machine.refused("NotPermitted", { kind: "unlink", parent, name: "b", held: false }, session);
    machine.refused("NotPermitted", { kind: "deleteTree", parent, name: "b" }, session);
  });

  it("protects files with a name outside a kept directory while the run is tagged", async () => {
    const [{ id: inode }, parent] = [machine.at("/out/a"), rootInodeId];
    machine.done({ kind: "link", inode, parent, name: "link" });
    const source = { sourceParent: machine.at("/out/d").id, sourceName: "b", noReplace: false };
    machine.done({ kind: "rename", ...source, targetParent: parent, targetName: "moved" });
    await next();
    machine.done(tag(ids[0]!, "best"));
    machine.refused("NotPermitted", { kind: "truncate", inode, size: 1 });
    machine.refused("NotPermitted", { kind: "unlink", parent, name: "moved", held: false });
    machine.done(tag(ids[0]!, "best", true));
    assert.equal(machine.done({ kind: "truncate", inode, size: 1 }).status!.lineageId, undefined);
  });

  it("protects a tagged run's file from the removal of a cache-only tree around it", async () => {
    const targetParent = machine.mkdir("/cached", { writeType: "MUST_CACHE" }).inode;
    const source = { sourceParent: machine.at("/out/d").id, sourceName: "b", noReplace: false };
    machine.done({ kind: "rename", ...source, targetParent, targetName: "moved" });
    await next();
    machine.done(tag(ids[0]!, "best"));
    machine.refused("NotEmpty", { kind: "deleteTree", parent: rootInodeId, name: "cached" });
  });

  it("does not reveal a private output through a link that was deleted earlier", async () => {
    const [{ id: inode }, { id: directory }] = [machine.at("/out/a"), machine.at("/out")];
    const link = { parent: rootInodeId, name: "link" };
    const isShownTo = (uid: number) =>
      isVisible(machine.state, { uid, gid: uid, groups: [] }, machine.inode(inode));
    machine.done({ kind: "setPathPolicy", inode, policy: { ...noPolicy, trashSeconds: 60 } });
    machine.done({ kind: "link", inode, ...link });
    machine.done({ kind: "unlink", ...link, held: false });
    chmod("/out", 0o700);
    await next(false);
    assert.equal(isShownTo(7), false);
    machine.done({ kind: "reapRemoved", directory, names: ["a"] });
    assert.deepEqual([7, machine.inode(inode).uid].map(isShownTo), [false, true]);
  });

  it("keeps an expired run while a checkout needs it", async () => {
    await next();
    const checkout = jobs.record(outputs, { replaces: ids[1], checkout: ids[0] });
    await jobs.cleanUp(2e9);
    assert.deepEqual(states(), ["kept", "current"]);
    assert.equal(codeOf({ kind: "deleteLineage", lineage: ids[0]! }), "Busy");
    machine.done({ kind: "deleteLineage", lineage: checkout });
    await jobs.cleanUp(2e9);
    assert.deepEqual(states(), ["gone", "current"]);
  });

  it("keeps an expired run recomputable while another job reads its output", async () => {
    const { id: inode, version } = machine.at("/log");
    const reader = jobs.record(["copy"], { inputs: [{ path: "/log", inode, version }] });
    await next();
    await jobs.cleanUp(2e9);
    assert.equal(inodeOf(machine.state, inode)?.lineage?.producer, ids[0]);
    machine.done({ kind: "deleteLineage", lineage: reader });
    await jobs.cleanUp(2e9);
    assert.equal(jobs.get(ids[0]!).history?.isArchived, true);
  });

  it("neither reruns nor copies an archived run", async () => {
    const current = await next(false);
    await jobs.cleanUp();
    const start = { kind: "startAttempt", worker: jobs.worker } as const;
    machine.refused("Stale", { ...start, lineage: ids[0]! });
    const lineage = jobs.record(outputs, { replaces: current });
    machine.refused("Stale", { ...start, lineage, source: ids[0] });
  });

  it("does not copy a kept output whose former directory the owner may not search", async () => {
    chmod("/", 0o777);
    const { inode: parent } = machine.mkdir("/team", { mode: 0o777 });
    const record = (directory: typeof parent, more = {}) => {
      const declared = [{ path: "/team/o", parent: directory, name: "o", kind: undefined }];
      const command = recording([], { outputs: declared, ...more });
      const result = machine.runAs({ uid: 7, gid: 7, groups: [] }, command);
      assert.ok(result.ok);
      return result.lineage!;
    };
    const first = record(parent);
    assert.equal(await jobs.run(first, []), "ok");
    const second = record(parent, { replaces: first });
    assert.equal(await jobs.publish({ ...jobs.stage(second, [], 20), keeps: true }), "ok");
    const checkout = record(rootInodeId, { replaces: second, checkout: first });
    const scanner = { reader: machine.state, rest: () => Promise.resolve() };
    const isMissing = () => Promise.resolve(false);
    const survey = new RecoverySurvey({ ...scanner, isMissing, formerLayoutOf: () => undefined });
    const reuse = new Reuse(scanner, survey, async () => true);
    const source = () => reuse.sourceOf(checkout, jobs.get(checkout), new Map());
    assert.equal(await source(), first);
    chmod("/team", 0o700);
    assert.equal(await source(), undefined);
  });

  for (const [mode, gid, expected] of [
    [0o640, 50, 0o640],
    [0o700, 2, 0o600],
    [0o660, 2, 0o640],
  ] as const) {
    it(`does not open a path of mode ${mode.toString(8)} by copying a public run`, async () => {
      await next();
      chmod("/log", mode, gid);
      const checkout = jobs.record(outputs, { replaces: ids[1], checkout: ids[0] });
      assert.equal(await jobs.run(checkout, ["a", "d/", "d/b"], 10, ids[0]), "ok");
      const copy = machine.at("/log");
      assert.deepEqual([copy.mode, copy.gid], [expected, gid]);
    });
  }

  it("refuses to check out another job's run", async () => {
    const other = jobs.record(["other"]);
    assert.equal(
      codeOf(recording(outputs, { replaces: other, checkout: ids[0] })),
      "InvalidArgument",
    );
  });

  it("holds a bounded number of records", async () => {
    machine.isChecked = false;
    ids = [];
    for (let i = 0; i < maxRuns + 2; i++) {
      ids.push(jobs.record(["one"], { replaces: ids.at(-1) }));
      assert.equal(await jobs.run(ids.at(-1)!, []), "ok");
    }
    await jobs.cleanUp();
    assert.deepEqual(runsOf(machine.state, ids.at(-1)!, jobs.get(ids.at(-1)!)), ids.slice(2));
    assert.equal(lineageOf(machine.state, ids[1]!), undefined);
  });
});
