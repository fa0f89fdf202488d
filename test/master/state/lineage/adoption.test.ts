import assert from "node:assert/strict";
import { batchesOf } from "../../../../src/lib/collections/batches.ts";
import type { LineageId } from "../../../../src/lib/ids.ts";
import { isVisible } from "../../../../src/master/state/access/visibility.ts";
import {
  contentFact,
  digestOf,
  maxAdoptedEntries,
  versionFact,
} from "../../../../src/rpc/protocol/lineage/job-outputs.ts";
import { noPolicy } from "../../../../src/rpc/protocol/path-policy.ts";
import { checkRows } from "../../../support/check-rows.ts";
import { cacheOnly, createCommand, Machine } from "../machine-fixture.ts";
import { Jobs, recording } from "./jobs-fixture.ts";
import { persistenceOf, sourceOf } from "../../../../src/master/state/core/file-states.ts";

describe("a job whose output path has other files", () => {
  let machine: Machine;
  let jobs: Jobs;

  beforeEach(() => {
    machine = Machine.make();
    jobs = new Jobs(machine);
  });
  afterEach(() => assert.deepEqual(checkRows(machine.state.all(), { index: machine.index }), []));

  const store = (path: string) => {
    machine.write(path, 10, { holders: [jobs.worker], session: machine.openSession() });
    machine.settle();
    assert.equal(persistenceOf[machine.at(path).writeback.kind], "persisted");
  };
  /** Records a job, describing the entries at `paths` below its output as a client does. */
  const record = (output: string, paths: string[], force: boolean, replaces?: LineageId) => {
    const entries = paths.map((below) => [below, machine.at(`/out${below}`)] as const);
    const versions = digestOf(entries.map(([below, node]) => [below, versionFact(node.id, node)]));
    const facts = entries.map(
      ([below, node]) => [below, contentFact(node, node.kind === "file" ? "10" : "")] as const,
    );
    const existing = { versions, content: force ? undefined : digestOf(facts) };
    const outputs = [{ ...recording([output]).outputs[0]!, existing }];
    return jobs.record([], { outputs, replaces });
  };
  /** Returns the queued operations on files. A hidden directory is shown as "~". */
  const fileOps = () =>
    machine.pending().flatMap(({ action }) => {
      if (action.kind === "persist") return `upload ${action.path}`;
      if (!("of" in action) || action.of !== "file") return [];
      if (action.kind === "rename" && action.from === action.to) return [];
      const text = action.kind === "rename" ? `${action.from} ${action.to}` : action.path;
      return `${action.kind} ${text.replace(/^\.weir[^/]*(\/\d+)?/, "~")}`;
    });

  for (const force of [false, true]) {
    it(`leaves an adopted file in the UFS for the upload to overwrite (force: ${force})`, async () => {
      store("/out");
      assert.equal(await jobs.run(record("out", [""], force), []), "ok");
      await jobs.cleanUp();
      assert.deepEqual(fileOps(), ["upload out"]);
    });

    it(`leaves the objects of an adopted directory at their paths (force: ${force})`, async () => {
      machine.mkdir("/out");
      machine.mkdir("/out/d");
      store("/out/d/a");
      assert.equal(await jobs.run(record("out/", ["", "/d", "/d/a"], force), ["d/", "d/a"]), "ok");
      await jobs.cleanUp();
      assert.deepEqual(fileOps(), ["upload out/d/a"]);
      for (const { action } of machine.pending())
        assert.ok(action.kind === "rename" ? action.from === action.to : action.kind === "persist");
      machine.settle();
    });
  }

  for (const [first, second] of [
    ["out", "other"],
    ["other", "out"],
  ] as const) {
    it(`leaves a hard-linked file in the UFS (first name: ${first})`, async () => {
      store(`/${first}`);
      const [inode, parent] = [machine.at(`/${first}`).id, machine.at("/").id];
      machine.done({ kind: "link", inode, parent, name: second });
      for (const { id: op } of machine.pending()) {
        const stored = { fingerprint: "copy", size: 10, mtime: { sec: 1, nsec: 0 } };
        machine.done({ kind: "ufsDone", op, fingerprint: "copy", error: undefined, stored });
      }
      assert.equal(await jobs.run(record("out", [""], true), []), "ok");
      assert.deepEqual(fileOps(), ["upload out"]);
      assert.equal(sourceOf(machine.at("/other"))!.fingerprint === "copy", first === "out");
    });
  }

  it("leaves the input of another job in the UFS", async () => {
    store("/out");
    const { id: inode, version } = machine.at("/out");
    jobs.record(["next"], { inputs: [{ path: "/out", inode, version }] });
    assert.equal(await jobs.run(record("out", [""], true), []), "ok");
    assert.deepEqual(fileOps(), ["upload out"]);
  });

  it("deletes only the entries that have no successor of their kind", async () => {
    for (const path of ["/out", "/out/d"]) machine.mkdir(path);
    for (const path of ["/out/a", "/out/b", "/out/d/c"]) store(path);
    const id = record("out/", ["", "/a", "/b", "/d", "/d/c"], true);
    assert.equal(await jobs.run(id, ["a", "b/", "d"]), "ok");
    await jobs.cleanUp();
    assert.deepEqual(fileOps(), ["delete out/d/c", "delete out/b", "upload out/a", "upload out/d"]);
  });

  it("leaves what it moves to the trash behind the directories above the output", async () => {
    const inode = machine.at("/").id;
    machine.done({ kind: "setPathPolicy", inode, policy: { ...noPolicy, trashSeconds: 60 } });
    machine.mkdir("/out", { mode: 0o755 });
    store("/out/b");
    const { id } = machine.at("/out/b");
    assert.equal(await jobs.run(record("out/", ["", "/b"], true), ["a"]), "ok");
    const same = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
    const visible = [0o755, 0o700].map((mode) => {
      machine.done({ kind: "setAttributes", inode, mode, ...same });
      return isVisible(machine.state, { uid: 7, gid: 7, groups: [] }, machine.inode(id));
    });
    assert.deepEqual(visible, [true, false]);
  });

  for (const keeps of [false, true]) {
    it(`adopts a file that was added to its own output (history: ${keeps})`, async () => {
      const first = jobs.record(["out/"]);
      await jobs.run(first, ["d/"]);
      store("/out/a");
      const commit = jobs.stage(record("out/", ["/a"], false, first), ["a"]);
      assert.equal(await jobs.publish({ ...commit, keeps }), "ok");
      await jobs.cleanUp();
      assert.deepEqual(fileOps(), ["rename ~/a out/a", "upload out/a"]);
    });
  }

  it("does not force the removal of more entries than the commit can verify", async () => {
    machine.mkdir("/out", cacheOnly);
    const paths = Array.from({ length: maxAdoptedEntries }, (_, i) => `/f${i}`);
    const { id } = machine.at("/out");
    machine.isChecked = false;
    for (const batch of batchesOf(paths, 1000))
      machine.allDone(batch.map((path) => createCommand(id, path.slice(1), cacheOnly)));
    const result = await jobs.run(record("out/", ["", ...paths], true), ["a"]);
    assert.match(result, /^AlreadyExists: more than 10000 files/);
    assert.equal(machine.at("/out").childCount, maxAdoptedEntries);
  });
});
