import assert from "node:assert/strict";
import * as fc from "fast-check";
import { type LineageId, rootInodeId } from "../../../../src/lib/ids.ts";
import { CheckpointBatches } from "../../../../src/master/lineage/checkpoints/batches.ts";
import { unpersistedJobOf } from "../../../../src/master/lineage/checkpoints/unpersisted-jobs.ts";
import { isHidden } from "../../../../src/master/state/access/visibility.ts";
import { inodeOf, xattrOf } from "../../../../src/master/state/core/queries.ts";
import { canBeRecomputed } from "../../../../src/master/state/core/lineage-queries.ts";
import {
  lineageByName,
  outputFilesOf,
  outputHashOf,
} from "../../../../src/master/state/lineage/outputs.ts";
import {
  accessAclName,
  aclOfMode,
  defaultAclName,
  encodeAcl,
} from "../../../../src/rpc/inode-rules/acl.ts";
import { noPolicy } from "../../../../src/rpc/protocol/path-policy.ts";
import { checkRows } from "../../../support/check-rows.ts";
import { cacheOnly, Machine, nameOf, parentOf } from "../machine-fixture.ts";
import { Jobs, recording } from "./jobs-fixture.ts";
import { persistenceOf } from "../../../../src/master/state/core/file-states.ts";

describe("publishing a job's outputs", () => {
  let machine: Machine;
  let jobs: Jobs;
  let first: LineageId;
  const tree = ["a", "d/", "d/b", "empty/"];
  const user = { uid: 7, gid: 7, groups: [] };

  const prepare = async () => {
    machine = Machine.make();
    jobs = new Jobs(machine);
    first = jobs.record(["out/", "log"], { name: "split" });
    assert.equal(await jobs.run(first, tree), "ok");
  };
  beforeEach(prepare);

  const update = (replaces = first) => jobs.record(["out/", "log"], { replaces });
  const names = (path = "/out") => jobs.names(machine.at(path).id);
  const numbered = (length: number) => Array.from({ length }, (_, i) => `f${i}`);
  const named = () => lineageByName(machine.state, { uid: 0, isAdmin: true }, "split");
  const truncate = (path: string) =>
    machine.done({ kind: "truncate", inode: machine.at(path).id, size: 3 });
  const rename = (from: string, to: string) =>
    machine.done({
      kind: "rename",
      sourceParent: machine.at(parentOf(from)).id,
      sourceName: nameOf(from),
      targetParent: machine.at(parentOf(to)).id,
      targetName: nameOf(to),
      noReplace: false,
    });
  const chmod = (path: string, mode: number) => {
    const rest = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    machine.done({ kind: "setAttributes", inode: machine.at(path).id, mode, ...rest });
  };
  const setAcl = (path: string, name: string, value: Uint8Array) =>
    machine.done({ kind: "setXattr", inode: machine.at(path).id, name, value, how: "set" });
  const setQuota = (path: string, bytes?: number, inodes?: number) => {
    const policy = { ...noPolicy, quota: { bytes, inodes } };
    machine.done({ kind: "setPathPolicy", inode: machine.at(path).id, policy });
  };
  const recordIn = (directory: string, name: string) => {
    const parent = machine.at(directory).id;
    return jobs.record([], { outputs: [{ ...recording([name]).outputs[0]!, parent }] });
  };
  const persist = async (id: LineageId) => {
    for (const { inode } of outputFilesOf(machine.state, jobs.get(id).outputs)) {
      machine.run({ kind: "persist", inode });
    }
    machine.settle();
    await jobs.cleanUp();
    machine.settle();
  };
  const fail = (lineage: LineageId) => {
    const { running } = jobs.get(lineage);
    const outcome = { exitCode: 1, error: "no", durationMs: 1, blameless: false, final: false };
    if (running) machine.done({ kind: "failAttempt", lineage, epoch: running.epoch, ...outcome });
  };
  const reader = (path: string, output = "sum") => {
    const { id: inode, version } = machine.at(path);
    return jobs.record([output], { inputs: [{ path, inode, version }] });
  };

  it("refuses to give a job the name of another", () => {
    const lineage = jobs.record(["other"], { name: "other" });
    const result = machine.run({
      kind: "configureLineage",
      lineage,
      name: "split",
      labels: {},
      timeoutMs: 2000,
      attempts: undefined,
      checkpoint: "lazy",
    });
    assert.equal(result.ok || result.code, "AlreadyExists");
    assert.equal(named(), first);
  });

  it("shows the old outputs until an update commits, and then only the new ones", async () => {
    const second = update();
    jobs.stage(second, ["failed"]);
    fail(second);
    const commit = jobs.stage(second, ["x"], 20);
    assert.deepEqual([names(), machine.at("/log").size], [["a", "d", "empty"], 10]);
    assert.equal(await jobs.publish(commit), "ok");
    assert.deepEqual([names(), machine.at("/log").size], [["x"], 20]);
    assert.equal(outputHashOf(machine.state, machine.at("/out/x")), "20");
    await jobs.cleanUp();
    assert.equal(jobs.get(first).history?.isArchived, true);
    assert.equal(machine.state.entries("outputEntry/").length, 1);
  });

  it("switches, uploads and releases a large directory in small entries", async () => {
    await persist(first);
    machine.isChecked = false;
    const second = update();
    const commit = jobs.stage(
      second,
      Array.from({ length: 2000 }, (_, i) => `f${i}`),
    );
    const from = machine.index;
    assert.equal(await jobs.publish(commit), "ok");
    await jobs.cleanUp();
    machine.settle();
    machine.done({ kind: "deleteLineage", lineage: second });
    assert.deepEqual(checkRows(machine.state.all(), { index: machine.index }), []);
    await jobs.cleanUp();
    assert(machine.applied.slice(from).every(({ changes }) => changes.size < 300));
    assert.equal(machine.at("/out/f0").lineage?.producer, undefined);
    assert.deepEqual(machine.state.entries("output"), []);
  });

  for (const [what, path, change] of [
    ["a new file", "/out/d/mine", (path: string) => machine.create(path)],
    ["a modified file", "/out/d/b", truncate],
    [
      "a file that is being written",
      "/out/a",
      (path: string) =>
        machine.create(path, { exclusive: false, lease: true }, machine.openSession()),
    ],
  ] as const) {
    it(`keeps and names ${what}, even if it appears after the check`, async () => {
      const commit = jobs.stage(update(), ["x"]);
      assert.match(await jobs.publish(commit, () => change(path)), /^Busy/);
      assert.match(await jobs.publish(commit), new RegExp(`^AlreadyExists: "${path}"`));
      assert(machine.exists(path));
    });
  }

  it("keeps a user's file that is renamed between two pages of the check", async () => {
    machine.isChecked = false;
    const second = update();
    await jobs.run(second, numbered(500));
    machine.create("/out/z");
    const commit = jobs.stage(update(second), ["x"]);
    machine.state.readAhead = () => {
      if (machine.exists("/out/z")) rename("/out/z", "/out/a");
    };
    assert.match(await jobs.publish(commit), /^Busy/);
    assert.match(await jobs.publish(commit), /^AlreadyExists: "\/out\/a"/);
  });

  for (const [from, count] of [
    ["/out", 21],
    ["/out/d", 1],
    ["/out/d/b", 1],
  ] as const) {
    it(`still checkpoints ${from} if it was moved away before an update`, async () => {
      const second = update();
      await jobs.run(second, ["d/", "d/b", ...numbered(20)]);
      rename(from, "/kept");
      assert.equal(await jobs.run(update(second), ["x"]), "ok");
      const batch = await new CheckpointBatches(machine.state).next(second, async () => {});
      await jobs.cleanUp();
      const job = unpersistedJobOf(machine.state, second, false);
      assert.deepEqual([job?.bytes, job?.mounts], [10 * count, [machine.at("/kept").mountId]]);
      assert.equal(batch.length, count, "files in a removed tree are not uploaded");
    });
  }

  it("publishes nothing if one output cannot be replaced", async () => {
    const commit = jobs.stage(update(), ["x"]);
    truncate("/log");
    assert.match(await jobs.publish(commit), /^AlreadyExists: "\/log"/);
    assert(machine.exists("/out/a"));
  });

  it("rejects paths that leave the directory, and files without content", () => {
    const commit = jobs.stage(update(), ["x"]);
    const stage = (path: string) =>
      ({
        ...commit,
        kind: "stageOutputs",
        output: 0,
        from: 1,
        entries: [{ path, kind: "file" }],
      }) as const;
    for (const path of ["..", "../y", "/y", "x/y", "x", "", ".weir-tmp-y"]) {
      assert(!machine.run(stage(path)).ok, path);
    }
    machine.done(stage("y"));
    assert.match(machine.refused("InvalidArgument", commit), /incomplete/);
  });

  it("keeps the mode and the quota of a replaced directory", async () => {
    chmod("/out", 0o700);
    setQuota("/out", 50);
    const second = update();
    assert.equal(await jobs.run(second, ["x"], 50), "ok");
    assert.equal(machine.at("/out").mode, 0o700);
    assert.throws(() => jobs.stage(update(second), ["x"], 51), /is 50 bytes/);
    const commit = jobs.stage(update(second), ["x"], 50);
    setQuota("/out", 49);
    assert.match(await jobs.publish(commit), /^QuotaExceeded/);
  });

  it("counts the staged outputs of all jobs against a quota, until they are discarded", () => {
    machine.mkdir("/q");
    setQuota("/q", undefined, 5);
    const [one, two] = [recordIn("/q", "one/"), recordIn("/q", "two/")];
    jobs.stage(one, numbered(3));
    assert.throws(() => jobs.stage(two, numbered(3)), /is 5 inodes/);
    for (const id of [one, two]) fail(id);
    jobs.stage(two, numbered(3));
  });

  for (const output of ["one", "one/"]) {
    it(`counts a differing result for "${output}" against a quota, except in its own rerun`, async () => {
      machine.mkdir("/q");
      setQuota("/q", 50);
      const [one, two] = [recordIn("/q", output), recordIn("/q", "two/")];
      assert.equal(await jobs.run(one, ["x"], 1), "ok");
      assert.match(await jobs.run(one, ["x"], 40), /^Corrupt/);
      assert.throws(() => jobs.stage(two, ["x"], 11), /is 50 bytes/);
      fail(two);
      machine.done({ kind: "resetLineage", lineage: one });
      assert.match(await jobs.run(one, ["x"], 41), /^Corrupt/);
      assert.equal(await jobs.accept(one), "ok");
      assert.deepEqual(machine.state.entries("outputUsage/"), []);
    });
  }

  it("keeps the modes of replaced entries, and applies their default ACLs to new ones", async () => {
    chmod("/out/a", 0o4700);
    chmod("/out/d", 0o750);
    setAcl("/out/d", defaultAclName, encodeAcl(aclOfMode(0o700)));
    assert.equal(await jobs.run(update(), [...tree, "d/new"]), "ok");
    const modes = ["a", "d", "d/b", "d/new"].map((path) => machine.at(`/out/${path}`).mode);
    assert.deepEqual(modes, [0o700, 0o750, 0o644, 0o600]);
  });

  it("keeps a mode or an ACL that is changed after the check", async () => {
    const denying = (id: number) => {
      const [owner, group, other] = aclOfMode(0o644);
      const mask = { tag: "mask", permissions: 4 } as const;
      return encodeAcl([owner!, { tag: "user", id, permissions: 0 }, group!, mask, other!]);
    };
    setAcl("/out/a", accessAclName, denying(7));
    const commit = jobs.stage(update(), tree);
    assert.match(
      await jobs.publish(commit, () => setAcl("/out/a", accessAclName, denying(8))),
      /^Busy/,
    );
    assert.match(await jobs.publish(commit, () => chmod("/out/d/b", 0o600)), /^Busy/);
    assert.equal(await jobs.publish(commit), "ok");
    assert.equal(machine.at("/out/d/b").mode, 0o600);
    const acl = xattrOf(machine.state, machine.at("/out/a").id, accessAclName);
    assert.deepEqual([...acl!], [...denying(8)]);
  });

  it("keeps a mode that is changed while a differing result is kept for review", async () => {
    assert.match(await jobs.run(first, ["a"]), /^Corrupt/);
    chmod("/out/a", 0o600);
    assert.equal(await jobs.accept(first), "ok");
    assert.equal(machine.at("/out/a").mode, 0o600);
  });

  it("does not forge an entry that now belongs to another user", async () => {
    chmod("/", 0o777);
    assert(machine.runAs(user, recording(["own/"])).ok);
    const replaces = machine.at("/own").lineage!.producer!;
    await jobs.run(replaces, ["a"]);
    const rest = { mode: undefined, atime: undefined, mtime: undefined };
    machine.done({
      kind: "setAttributes",
      inode: machine.at("/own/a").id,
      uid: 9,
      gid: 9,
      ...rest,
    });
    const second = jobs.record(["own/"], { replaces });
    assert.match(await jobs.run(second, ["a"]), /^PermissionDenied: "\/own\/a"/);
  });

  it("checkpoints a moved file after its output and that one's parent were deleted", async () => {
    machine.mkdir("/parent", cacheOnly);
    const id = recordIn("/parent", "parts/");
    await jobs.run(id, numbered(20));
    const parent = machine.at("/parent").id;
    rename("/parent/parts/f0", "/kept");
    machine.removeTree(rootInodeId, "parent");
    await jobs.cleanUp();
    assert.equal(inodeOf(machine.state, parent), undefined);
    const job = unpersistedJobOf(machine.state, id, false);
    assert.deepEqual([job?.isStorable, job?.mounts], [true, [machine.at("/kept").mountId]]);
  });

  it("deletes a job whose unpersisted output is empty, unless that is a deleted input", async () => {
    const [kept, gone] = [jobs.record(["kept"]), jobs.record(["gone"])];
    for (const id of [kept, gone]) assert.equal(await jobs.run(id, [], 0), "ok");
    reader("/kept");
    reader("/gone", "other");
    machine.removeTree(rootInodeId, "gone");
    assert.notEqual(persistenceOf[machine.at("/kept").writeback.kind], "persisted");
    machine.done({ kind: "deleteLineage", lineage: kept });
    assert.equal(machine.at("/kept").lineage?.producer, undefined);
    machine.refused("NotEmpty", { kind: "deleteLineage", lineage: gone });
  });

  it("keeps a superseded version for as long as a job reads its files", async () => {
    await persist(first);
    const { id } = machine.at("/out/d/b");
    const dependent = reader("/out/d/b");
    assert.equal(await jobs.run(update(), ["x"]), "ok");
    machine.refused("NotEmpty", { kind: "deleteLineage", lineage: first });
    await jobs.cleanUp();
    assert.equal(await jobs.run(first, tree), "ok");
    assert.deepEqual([machine.inode(id).extentCount, names()], [1, ["x"]]);
    machine.done({ kind: "deleteLineage", lineage: dependent });
    await jobs.cleanUp();
    assert.equal(jobs.get(first).history?.isArchived, true);
  });

  it("does not let an older version that finishes late take the path back", async () => {
    const slow = jobs.record(["race/"]);
    const late = jobs.stage(slow, ["old"]);
    assert.equal(await jobs.run(jobs.record(["race/"], { replaces: slow }), ["new"]), "ok");
    assert.equal(await jobs.publish(late), "ok");
    assert.deepEqual(names("/race"), ["new"]);
  });

  it("gives the name to the newest version, and back if that is deleted", () => {
    machine.refused("AlreadyExists", recording(["other"], { name: "split" }));
    const second = update();
    const third = update(second);
    assert.equal(named(), third);
    machine.refused("VersionConflict", recording(["log"], { replaces: second }));
    machine.done({ kind: "deleteLineage", lineage: third });
    assert.deepEqual([named(), jobs.get(first).replacedBy], [first, undefined]);
  });

  it("acts with the owner's permissions, also after an admin's update", async () => {
    chmod("/", 0o777);
    assert(!machine.runAs(user, recording(["log"], { replaces: first })).ok);
    assert(machine.runAs(user, recording(["own/"])).ok);
    const second = jobs.record(["own/"], { replaces: machine.at("/own").lineage?.producer });
    assert.deepEqual(jobs.get(second).owner, { ...user, isAdmin: false });
    chmod("/", 0o755);
    assert.match(await jobs.run(second, ["x"]), /^PermissionDenied/);
  });

  for (const output of ["own", "own/"]) {
    it(`does not replace "${output}" once it belongs to another user`, async () => {
      chmod("/", 0o777);
      assert(machine.runAs(user, recording([output])).ok);
      const replaces = machine.at("/own").lineage!.producer!;
      assert.equal(await jobs.run(replaces, ["approved"]), "ok");
      const rest = { mode: undefined, atime: undefined, mtime: undefined };
      machine.done({
        kind: "setAttributes",
        inode: machine.at("/own").id,
        uid: 9,
        gid: 9,
        ...rest,
      });
      const commit = jobs.stage(jobs.record([output], { replaces }), ["forged"]);
      assert.match(await jobs.publish(commit), /^PermissionDenied/);
      const owner = { uid: 9, gid: 9, mode: undefined, umask: undefined };
      machine.done({ kind: "setPathPolicy", inode: rootInodeId, policy: { ...noPolicy, owner } });
      assert.equal(await jobs.publish(commit), "ok");
    });
  }

  it("refuses declared paths that exceed PATH_MAX", () => {
    const path = "/a".repeat(2048);
    const inputs = [{ path, inode: rootInodeId, version: 0, kind: "directory" as const }];
    const outputs = [{ ...recording(["new/"]).outputs[0]!, path }];
    machine.refused("InvalidArgument", recording(["new/"], { inputs }));
    machine.refused("InvalidArgument", recording([], { outputs }));
  });

  it("shows a differing result only to its owner until it is accepted", async () => {
    chmod("/", 0o777);
    assert(machine.runAs(user, recording(["own/"])).ok);
    const id = machine.at("/own").lineage!.producer!;
    await jobs.run(id, ["old"]);
    const old = machine.at("/own/old").id;
    assert.match(await jobs.run(id, ["new"]), /^Corrupt/);
    const [diverged] = outputFilesOf(machine.state, [jobs.get(id).diverged!.outputs[0]!.output]);
    assert(!isHidden(machine.state, user, diverged!.inode));
    assert(isHidden(machine.state, { ...user, uid: 8 }, diverged!.inode));
    assert.deepEqual(names("/own"), ["old"]);
    assert.equal(await jobs.accept(id), "ok");
    assert.equal(persistenceOf[machine.at("/own/new").writeback.kind], "pending");
    assert(!canBeRecomputed(machine.state, machine.inode(old)));
  });

  it("does not accept a result in the place of an output that was moved away", async () => {
    assert.match(await jobs.run(first, ["new"]), /^Corrupt/);
    rename("/out", "/saved");
    assert.match(await jobs.accept(first), /was moved/);
    assert.deepEqual(names("/saved"), ["a", "d", "empty"]);
    rename("/saved", "/out");
    assert.equal(await jobs.accept(first), "ok");
  });

  it("lets fsck find a missing row", () => {
    for (const table of ["outputEntry/", "outputTree/", "jobName/", "jobVersions/"]) {
      const [missing] = machine.state.entries(table)[0]!;
      const rows = [...machine.state.all()].filter(([key]) => key !== missing);
      assert.equal(checkRows(rows, { index: machine.index })[0]?.check, "lineages", table);
    }
  });

  it("never loses a user's file or leaks a row in random histories [slow]", async () => {
    const steps = fc.array(fc.tuple(fc.nat(12), fc.nat(5)), { minLength: 25, maxLength: 40 });
    const property = fc.property(steps, async (history) => {
      await prepare();
      setQuota("/", 1_000_000);
      let own: ReturnType<Machine["create"]> | undefined;
      for (const [i, [action, n]] of history.entries()) {
        const newest = named();
        if (newest === undefined) break;
        const id = n === 0 ? (jobs.get(newest).replaces ?? newest) : newest;
        const outputs = [["out/"], ["out", "log/"]][n] ?? ["out/", "log"];
        if (jobs.get(id) === undefined) continue;
        if (action < 2) machine.run(recording(outputs, { replaces: id }));
        else if (action < 6) {
          fail(id);
          machine.done({ kind: "resetLineage", lineage: id });
          const stage = () => jobs.stage(id, tree, n % 2);
          if (jobs.get(id).history?.isArchived === true) assert.throws(stage, /no longer kept/);
          else if (action > 2) await jobs.publish(stage());
          else stage();
        } else if (action === 6 && jobs.get(id).diverged) await jobs.accept(id);
        else if (action === 7) await persist(id);
        else if (action === 8) machine.run({ kind: "deleteLineage", lineage: id });
        else if (action === 9 && machine.exists("/out/a")) reader("/out/a", `sum${i}`);
        else if (action === 10 && machine.exists("/out/d"))
          own ??= machine.create("/out/d/own", cacheOnly);
        else if (action === 11) {
          machine.removeTree(rootInodeId, "out");
          own = undefined;
        } else await jobs.cleanUp();
        if (own) assert.deepEqual(machine.at("/out/d/own"), inodeOf(machine.state, own.inode));
      }
    });
    await fc.assert(property, { numRuns: 25 });
  }).timeout(240_000);
});
