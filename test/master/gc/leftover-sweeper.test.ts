/** Sweeps a real directory, with the real write-back queue and workers. */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { mkdtemp, readdir, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { seededRandom } from "../../../src/lib/clock.ts";
import type { InodeId, LineageId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { logPath, stagingPath, unlinkedPath } from "../../../src/lib/reserved-names.ts";
import { LeftoverSweeper } from "../../../src/master/gc/leftover-sweeper.ts";
import { StagingObjects } from "../../../src/master/writeback/staging-objects.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { replacedName } from "../../../src/ufs/paths.ts";
import { anyAge } from "../../contract/sweep.ts";
import { put } from "../../contract/ufs.ts";
import { blockFileRange, writeIdOfBlockFile } from "../../../src/master/state/core/keys.ts";
import { shellJob } from "../../support/shell-job.ts";
import { createCommand } from "../state/machine-fixture.ts";
import { World } from "../support/writeback-world.ts";

describe("LeftoverSweeper", function () {
  this.timeout(60_000);
  let root: string;
  let world: World;
  /** Whether the results of uploads are lost. */
  let isLosing: boolean;
  let uploads: number;
  let isSweepDenied: boolean;
  let warnings: Record<string, unknown>[];

  beforeEach(async () => {
    root = await mkdtemp(join(tmpdir(), "weir-leftovers-"));
    const real = await openUfs({ uri: `file://${root}`, readOnly: false, options: {} });
    world = new World(seededRandom(1), { real });
    [isLosing, uploads, isSweepDenied, warnings] = [false, 0, false, []];
    world.execute = async (task, run) => {
      const lost = { kind: "failed", taskId: task.taskId, code: "Busy", message: "lost" } as const;
      const action = task.kind === "writebackOp" ? task.action.kind : undefined;
      // As if the leader died right after each commit.
      if (action === "forgetReplaced") return lost;
      if (task.kind === "sweep" && task.path === "" && isSweepDenied)
        return { ...lost, code: "PermissionDenied", message: "access denied" };
      const work = run();
      world.realWork = Promise.all([world.realWork, work]);
      const result = await work;
      if (action === "persist") uploads++;
      return action === "persist" && isLosing ? lost : result;
    };
  });
  afterEach(async () => {
    world.end();
    await world.realWork;
    await rm(root, { recursive: true });
  });

  /** Runs one pass, and returns the hidden files that are left. */
  async function sweep(): Promise<string[]> {
    const { leader, clock, machine, moves } = world;
    const sweeper = new LeftoverSweeper({
      reader: machine.state,
      clock,
      logger: { ...silentLogger, warn: (fields) => warnings.push({ ...fields }) },
      leftoverAgeMs: anyAge.ageMs,
      leaderTerm: { term: leader.term, signal: AbortSignal.any([]), sinceMs: 0 },
      propose: (commands) => world.propose(leader, commands),
      run: leader.dispatcher.run.bind(leader.dispatcher),
      moveOf: (mount, path) => moves.moveOf(mount, path),
    });
    let isOver = false;
    await Promise.all([
      sweeper.pass().finally(() => (isOver = true)),
      world.runUntil(() => isOver),
    ]);
    const entries = await readdir(root, { recursive: true, withFileTypes: true });
    return entries
      .filter((entry) => entry.isFile())
      .map(({ parentPath, name }) => join(parentPath, name).slice(root.length + 1))
      .filter((path) => path.includes(".weir-tmp-"))
      .sort();
  }

  /** Deletes unused staging objects until `signal` aborts. */
  function cleanStaging(signal: AbortSignal): StagingObjects {
    const { leader, clock, machine } = world;
    return new StagingObjects({
      reader: machine.state,
      clock,
      logger: silentLogger,
      workerSuspectMs: 0,
      leaderTerm: { term: leader.term, signal, sinceMs: 0 },
      propose: (commands) => world.propose(leader, commands),
      run: leader.dispatcher.run.bind(leader.dispatcher),
      packedLayoutOf: () => assert.fail("nothing is uploaded"),
    });
  }

  it("keeps a staging object that holds a block file", async () => {
    const { machine, mounted } = world;
    const objects = [];
    for (const name of ["used", "unused"]) {
      const holders = world.workers.map(({ worker }) => worker);
      const options = { holders, session: world.session, writeType: "MUST_CACHE" } as const;
      const path = stagingPath(randomUUID(), "cluster");
      objects.push({ ...machine.write(`/${name}`, 10, options), path });
      machine.done({ kind: "startStaging", ...objects.at(-1)! });
      await put(mounted, path, "x");
    }
    machine.done({ kind: "finishStaging", ...objects[0]!, fingerprint: "print" });
    const ending = new AbortController();
    cleanStaging(ending.signal);
    await world.runUntil(() => machine.state.entries("staging/").length === 1);
    ending.abort();
    assert.deepEqual(await sweep(), [objects[0]!.path]);
  });

  it("warns of a directory that it cannot sweep", async () => {
    await sweep();
    assert.equal(warnings.length, 0);
    isSweepDenied = true;
    await sweep();
    assert.match(JSON.stringify(warnings), /"path":"".*access denied.*"hint":"Check that workers/);
  });

  it("deletes a previous version only after its upload is committed", async () => {
    const made = createCommand(world.top, "d", { fileKind: "directory", mode: 0o755 });
    const directory = world.machine.done(made).status!.inode;
    world.write(directory, "f");
    await world.settle();
    const file = world.machine.child(directory, "f")!;
    isLosing = true;
    world.writeEnd(file, { from: 24, to: 30, release: true });
    await world.runUntil(() => uploads > 1);
    assert.deepEqual(await sweep(), [`d/${replacedName("f")}`]);
    isLosing = false;
    await world.settle();
    assert.deepEqual(await sweep(), []);
    assert.equal(await world.read(file), world.contentOf(file));
  });

  it("keeps the staged and unlinked files that are in use, or another cluster's", async () => {
    const { machine, mounted } = world;
    world.write(world.top, "f");
    const inode = machine.child(world.top, "f")!;
    const [[key]] = machine.state.entries(blockFileRange(inode).from) as [[string, Uint8Array]];
    const staged = stagingPath(randomUUID(), "cluster");
    machine.done({ kind: "startStaging", inode, writeId: writeIdOfBlockFile(key), path: staged });
    const objects = [staged, ...["other", "cluster"].map((id) => stagingPath(randomUUID(), id))];
    for (const path of objects) await put(mounted, path, "x");
    const gone = 999 as InodeId;
    const unlinked = [
      unlinkedPath(inode, "cluster"),
      ...["other", "cluster"].map((id) => unlinkedPath(gone, id)),
    ];
    for (const path of unlinked) {
      await put(mounted, "g", "x");
      await mounted.delete("g", { of: "file", unlinked: { path, must: true } });
    }
    assert.deepEqual(await sweep(), [...objects.slice(0, 2), ...unlinked.slice(0, 2)].sort());
  });

  it("deletes its unlinked files from a mount that has become read-only", async () => {
    const { machine, mounted } = world;
    const paths = ["other", "cluster"].map((id) => unlinkedPath(999 as InodeId, id));
    for (const path of paths) {
      await put(mounted, "g", "x");
      await mounted.delete("g", { of: "file", unlinked: { path, must: true } });
    }
    const mount = machine.inode(world.top).mountId;
    const unchanged = { set: {}, unset: [], overlap: undefined, shared: undefined };
    machine.done({ kind: "updateMount", mount, readOnly: true, ...unchanged });
    assert.deepEqual(await sweep(), [paths[0]]);
  });

  it("keeps the logs that an attempt refers to, or another cluster's", async () => {
    const { machine, mounted } = world;
    const outputs = [{ path: "/out", parent: world.top, name: "out" }];
    const job = { inputs: [], outputs, job: shellJob("true"), uid: 0, gid: 0 };
    const lineage = machine.done({ kind: "recordLineage", ...job }).lineage!;
    const pathOf = (id: LineageId, owner = "cluster") => logPath(id, randomUUID(), owner);
    const gone = 999 as LineageId;
    const kept = [pathOf(lineage), pathOf(gone, "other")];
    machine.done({ kind: "startAttempt", lineage, worker: machine.worker("w"), logPath: kept[0] });
    for (const path of [...kept, pathOf(lineage), pathOf(gone)]) await put(mounted, path, "x");
    assert.deepEqual(await sweep(), kept.sort());
  });

  it("after a restore, reads the original cluster's hidden files but deletes none", async () => {
    const { machine, mounted } = world;
    for (const name of ["old", "new"]) world.write(world.top, name);
    await world.settle();
    const session = machine.openSession();
    const unlinkOpen = async (name: string) => {
      const inode = machine.child(world.top, name)!;
      machine.done({ kind: "unlink", parent: world.top, name, held: true }, session);
      await world.settle();
      return inode;
    };
    const old = await unlinkOpen("old");
    world.write(world.top, "f");
    const inode = machine.child(world.top, "f")!;
    const [[key]] = machine.state.entries(blockFileRange(inode).from) as [[string, Uint8Array]];
    const [inherited, later] = [0, 1].map(() => stagingPath(randomUUID(), "cluster")) as [
      string,
      string,
    ];
    machine.done({
      kind: "startStaging",
      inode,
      writeId: writeIdOfBlockFile(key),
      path: inherited,
    });
    for (const path of [inherited, later]) await put(mounted, path, "x");

    machine.done({ kind: "markRestored", restoredId: "restored", restoredAt: 1, firstInode: 0 });
    const fresh = await unlinkOpen("new");
    const original = [inherited, later, unlinkedPath(old, "cluster")];
    assert.deepEqual(await sweep(), [...original, unlinkedPath(fresh, "restored")].sort());
    for (const each of [old, fresh]) assert.equal(await world.read(each), world.contentOf(each));

    for (const each of [old, fresh]) machine.done({ kind: "release", inode: each }, session);
    machine.done({ kind: "reapGarbage", keys: machine.state.entries("garbage/").map(([k]) => k) });
    const ending = new AbortController();
    const staging = cleanStaging(ending.signal);
    await world.runUntil(() => machine.state.entries("staging/").length === 0);
    ending.abort();
    assert.equal(staging.errorOf(machine.inode(inode).mountId), undefined);
    await world.settle();
    assert.deepEqual(await sweep(), original.sort());
  });
});
