import assert from "node:assert/strict";
import { WeirError } from "../../../../src/lib/errors.ts";
import { inputPageKey, lineageKey } from "../../../../src/master/state/core/keys.ts";
import { lineage as lineageSchema } from "../../../../src/master/state/core/records/lineage.ts";
import { lineageOf } from "../../../../src/master/state/core/lineage-queries.ts";
import { droppedManifestReason } from "../../../../src/master/state/lineage/inputs.ts";
import { replayOf } from "../../../../src/master/state/lineage/runs.ts";
import { inputPageFiles } from "../../../../src/rpc/protocol/lineage/inputs.ts";
import { checkRows } from "../../../support/check-rows.ts";
import { checkInvariants } from "../../state/invariants.ts";
import { Jobs } from "../../state/lineage/jobs-fixture.ts";
import type { Machine } from "../../state/machine-fixture.ts";
import { World } from "./world.ts";

describe("directory and glob inputs", () => {
  let world: World;
  let machine: Machine;
  beforeEach(() => {
    world = new World();
    ({ machine } = world);
    world.write("/raw/a.csv", "/raw/b.txt", "/raw/sub/c.csv");
    world.mkdir("/out");
  });
  afterEach(() => world.close());

  const all = ["/raw/a.csv", "/raw/b.txt", "/raw/sub/c.csv"];
  const stranger = { uid: 7, gid: 7, groups: [] };
  const unlink = (path: string) =>
    machine.done({ kind: "unlink", held: false, ...world.place(path) });
  const symlink = (target: string, path: string) =>
    machine.create(path, { fileKind: "symlink", target });

  for (const [input, wanted] of Object.entries({
    "/raw": all,
    "/raw/*.csv": ["/raw/a.csv"],
    "/raw/**/*.csv": ["/raw/a.csv", "/raw/sub/c.csv"],
    "/r?w/[b-z]*": ["/raw/b.txt", "/raw/sub/c.csv"],
  })) {
    it(`retain and persist exactly the files that ${input} selects`, async () => {
      assert.deepEqual(await world.expand(world.record([input], "/out/x")), wanted);
      for (const path of all) {
        const { lineage, writeback } = machine.at(path);
        assert.equal(lineage?.readers === 1, wanted.includes(path));
        assert.equal(writeback.kind === "persisted", wanted.includes(path));
      }
    });
  }

  it("follow symbolic links, except dangling and looping ones", async () => {
    world.mkdir("/links");
    for (const [name, target] of Object.entries({
      a: "/raw/a.csv",
      d: "../raw/sub",
      loop: ".",
      no: "x",
    })) {
      symlink(target, `/links/${name}`);
    }
    assert.deepEqual(await world.expand(world.record(["/links"], "/out/x")), [
      "/links/a",
      "/links/d/c.csv",
    ]);
  });

  it("give the job's owner no access that the user lacks", async () => {
    const id = world.record(["/raw"], "/out/x", { as: stranger });
    const isDenied = (message: RegExp) =>
      assert.rejects(world.expand(id), { code: "PermissionDenied", message });
    await isDenied(/its owner must persist it/);
    await world.expand(world.record(["/raw"], "/out/admin"));
    assert.deepEqual(await world.expand(id), all);
    machine.create("/raw/secret", { mode: 0o600 });
    await isDenied(/"\/raw\/secret": user 7/);
    machine.mkdir("/private", { mode: 0o700 });
    world.write("/private/name");
    for (const target of ["/private", "/private/name"]) {
      unlink("/raw/secret");
      symlink(target, "/raw/secret");
      await isDenied(/"\/raw\/secret": user 7/);
    }
  });

  it("run their producers first, but require a new version for a later one", async () => {
    world.record([], "/out/first");
    const id = world.record(["/out"], "/sum");
    assert.deepEqual(await world.expand(id), ["/out/first/part"]);
    world.record([], "/out/second");
    await assert.rejects(world.expand(id), /a later job produces it/);
    assert.deepEqual(await world.changes(id), ["added /out/second"]);
  });

  it("omit the outputs of the job and of its dependents", async () => {
    const id = world.record(["/raw"], "/raw/sum");
    await world.run(world.record(["/raw/sum"], "/raw/plot"));
    assert.deepEqual(await world.changes(id), []);
    assert.deepEqual(await world.expand(world.record(["/raw"], "/raw/sum", { replaces: id })), all);
  });

  it("are listed again if a file disappears before it is recorded", async () => {
    world.beforeCommand = ({ kind }) => {
      if (kind === "expandInputs" && machine.exists(all[0]!)) unlink(all[0]!);
    };
    assert.deepEqual(await world.expand(world.record(["/raw"], "/out/x")), all.slice(1));
  });

  it("are listed again if a directory is replaced during the listing", async () => {
    const replaces = world.record([], "/parts");
    await world.run(replaces, { old: "1" });
    const update = world.record([], "/parts", { replaces });
    world.beforeRead = async (name) => {
      if (name === undefined && machine.exists("/parts/old")) await world.run(update, { new: "2" });
    };
    assert.deepEqual(await world.expand(world.record(["/parts"], "/out/x")), ["/parts/new"]);
  });

  it("replace a manifest that a failover interrupted, and leave no rows behind", async () => {
    const names = Array.from({ length: 2 * inputPageFiles + 1 }, (_, i) => [`f${i}`, "1"] as const);
    await world.run(world.record([], "/parts"), Object.fromEntries(names));
    const lineage = world.record(["/parts"], "/out/x");
    world.beforeCommand = (command) => {
      if (command.kind === "expandInputs" && command.isLast) throw new WeirError("NotLeader", "");
    };
    await assert.rejects(world.expand(lineage), { code: "NotLeader" });
    machine.refused("Stale", { kind: "startAttempt", lineage, worker: world.worker });
    world.beforeCommand = () => undefined;
    assert.equal((await world.expand(lineage)).length, names.length);
    machine.done({ kind: "deleteLineage", lineage });
    await world.expander.sweep();
    assert.deepEqual(machine.state.entries("input"), []);
    assert.equal(machine.at("/parts/f0").lineage?.readers, undefined);
  });

  for (const [count, hasVersions, isKept] of [
    [201, false, true],
    [1001, false, false],
    [1001, true, true],
  ] as const) {
    const name = `${count} files ${hasVersions ? "with" : "without"} version ids`;
    it(`${isKept ? "stay" : "do not stay"} listed in an archived run of ${name}`, async () => {
      const names = Array.from({ length: count }, (_, i) => [`f${i}`, "1"] as const);
      await world.run(world.record([], "/parts"), Object.fromEntries(names));
      const lineage = world.record(["/parts"], "/out/x");
      await world.run(lineage);
      const get = () => lineageOf(machine.state, lineage)!;
      if (hasVersions) {
        const expansion = { ...get().expansion!, hasVersions };
        machine.state.write(lineageSchema, lineageKey(lineage), { ...get(), expansion });
      }
      await world.run(world.record([], "/out/x", { replaces: lineage }));
      await new Jobs(machine, world.worker).cleanUp(2e9);
      assert.equal(get().history!.isArchived, true);
      assert.deepEqual(checkRows(machine.state.all(), { index: machine.index }), []);
      await world.expander.sweep();
      assert.deepEqual(checkRows(machine.state.all(), { index: machine.index }), []);
      const pages = isKept ? Math.ceil(count / inputPageFiles) : 0;
      assert.equal(machine.state.entries("input").length, pages);
      assert.equal(droppedManifestReason(replayOf(machine.state, get())!) === undefined, isKept);
      assert.equal(machine.at("/parts/f0").lineage?.readers, undefined);
    });
  }

  it("are checked by fsck", async () => {
    const id = world.record(["/raw"], "/out/x");
    await world.expand(id);
    machine.state.delete(inputPageKey(lineageOf(machine.state, id)!.expansion!.manifest, 1));
    assert.throws(() => checkInvariants(machine.state), /input manifest/);
  });

  it("report added, removed and modified files, and keep the recorded ones", async () => {
    const id = world.record(["/raw/**/*.csv"], "/out/x");
    await world.run(id);
    world.write("/raw/other.txt");
    assert.deepEqual(await world.changes(id), []);
    world.write("/raw/new.csv");
    unlink("/raw/a.csv");
    machine.done({ kind: "truncate", inode: machine.at(all[2]!).id, size: 0 }, world.session);
    assert.deepEqual(await world.changes(id), [
      "removed /raw/a.csv",
      "modified /raw/sub/c.csv",
      "added /raw/new.csv",
    ]);
    assert.deepEqual(await world.expand(id), ["/raw/a.csv", "/raw/sub/c.csv"]);
  });

  it("are read for a comparison only once, and only if they were written and kept their size", async () => {
    const id = world.record(["/raw"], "/out/x");
    await world.run(id);
    assert.deepEqual([await world.changes(id), world.filesHashed], [[], 3]);
    unlink("/raw/a.csv");
    world.write("/raw/a.csv");
    machine.done({ kind: "truncate", inode: machine.at(all[2]!).id, size: 0 }, world.session);
    for (let i = 0; i < 2; i++) {
      assert.deepEqual([await world.changes(id), world.filesHashed], [[`modified ${all[2]!}`], 4]);
    }
  });

  it("are not compared by hash for a user who may no longer read them", async () => {
    await world.expand(world.record(["/raw"], "/out/admin"));
    const id = world.record(["/raw"], "/out/x", { as: stranger });
    await world.run(id);
    unlink("/raw/a.csv");
    world.write("/raw/a.csv");
    assert.deepEqual(await world.changes(id), []);
    const rest = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    machine.done({ kind: "setAttributes", inode: machine.at(all[0]!).id, mode: 0o600, ...rest });
    assert.deepEqual(await world.changes(id), ["modified /raw/a.csv"]);
  });

  it("compare another job's outputs by hash", async () => {
    const replaces = world.record([], "/parts");
    await world.run(replaces, { a: "1", b: "2" });
    const [tree, file] = [world.record(["/parts"], "/out/x"), world.record(["/parts/a"], "/out/y")];
    for (const id of [tree, file]) await world.run(id);
    await world.run(world.record([], "/parts", { replaces }), { a: "1", b: "3" });
    assert.deepEqual(await world.changes(tree), ["modified /parts/b"]);
    assert.deepEqual(await world.changes(file), []);
  });
});
