import assert from "node:assert/strict";
import {
  type InodeId,
  type LineageId,
  rootInodeId,
  type SessionId,
  type WorkerId,
  type WriteId,
} from "../../../src/lib/ids.ts";
import { extentsOf, lineagesPage } from "../../../src/master/reads/listings.ts";
import { edgeOf, inodeOf } from "../../../src/master/state/core/queries.ts";
import { blockFileOf, blockFileUse } from "../../../src/master/state/core/block-file-queries.ts";
import {
  isAsRecorded,
  isUncomputed,
  lineageInfoOf,
  lineageOf,
} from "../../../src/master/state/core/lineage-queries.ts";
import type { Command } from "../../../src/rpc/protocol/commands.ts";
import type { Job } from "../../../src/rpc/protocol/lineage/jobs.ts";
import {
  commitCommand,
  createCommand,
  entryOf,
  extentsOver,
  Machine,
  pageOf,
} from "./machine-fixture.ts";
import { isLost } from "../support/lost-files.ts";
import { persistenceOf } from "../../../src/master/state/core/file-states.ts";

type CommandOf<K extends Command["kind"]> = Extract<Command, { kind: K }>;

const job: Job = { argv: ["sort"], environment: {}, timeoutMs: 1000, captureStdout: true };

/** A machine with a persisted input "/in". */
function prepared() {
  const machine = Machine.make();
  const workers: [WorkerId, WorkerId] = [machine.worker("w1"), machine.worker("w2")];
  const session = machine.openSession();
  const { inode } = machine.write("/in", 50, { holders: workers, session });
  machine.settle();
  return { machine, workers, session, input: inode };
}

function recordCommand(
  machine: Machine,
  inputs: readonly string[],
  outputs: readonly string[],
): CommandOf<"recordLineage"> {
  return {
    kind: "recordLineage",
    inputs: inputs.map((path) => {
      const { id, version } = machine.at(path);
      return { path, inode: id, version };
    }),
    outputs: outputs.map((name) => ({ path: `/${name}`, parent: rootInodeId, name })),
    job,
    uid: 1,
    gid: 2,
  };
}

function record(machine: Machine, inputs: readonly string[], outputs: readonly string[]) {
  return machine.done(recordCommand(machine, inputs, outputs)).lineage!;
}

function start(machine: Machine, lineage: LineageId, worker: WorkerId): WriteId {
  return machine.done({ kind: "startAttempt", lineage, worker }).writeId!;
}

function attemptCommit(
  machine: Machine,
  of: { lineage: LineageId; epoch: WriteId; worker: WorkerId; hash?: string; size?: number },
): CommandOf<"commitAttempt"> {
  const { lineage, epoch, worker } = of;
  const size = of.size ?? 120;
  const outputs = lineageOf(machine.state, lineage)!.outputs.map(({ inode }) => ({
    inode,
    size,
    hash: of.hash ?? "hash",
    extents: extentsOver(epoch, 0, size),
  }));
  return { kind: "commitAttempt", lineage, epoch, worker, outputs, durationMs: 5 };
}

function failure(
  of: { lineage: LineageId; epoch: WriteId } & Partial<CommandOf<"failAttempt">>,
): CommandOf<"failAttempt"> {
  return {
    kind: "failAttempt",
    exitCode: 1,
    error: "exit 1",
    durationMs: 3,
    blameless: false,
    final: undefined,
    ...of,
  };
}

describe("recording a lineage", () => {
  it("makes its outputs as empty files that it owns", () => {
    const { machine } = prepared();
    const id = record(machine, ["/in"], ["x", "y"]);
    for (const path of ["/x", "/y"]) {
      const { lineage, size, kind, uid, gid, writeback } = machine.at(path);
      assert.deepEqual(
        [lineage?.producer, size, kind, uid, gid, writeback.kind],
        [id, 0, "file", 1, 2, "unqueued"],
      );
      assert.ok(isUncomputed(machine.state, machine.at(path)));
    }
    assert.deepEqual(machine.pending(), []);
    const info = lineageInfoOf(id, lineageOf(machine.state, id)!);
    assert.deepEqual([info.state, info.failures, info.attempts], ["recorded", 0, []]);
  });

  it("L8: makes all of its outputs or none", () => {
    const { machine } = prepared();
    machine.create("/y");
    machine.refused("AlreadyExists", recordCommand(machine, ["/in"], ["x", "y"]));
    machine.refused("AlreadyExists", recordCommand(machine, ["/in"], ["x", "x"]));
    const command = recordCommand(machine, ["/in"], ["x"]);
    const lost = { path: "/gone/z", parent: 999 as InodeId, name: "z" };
    machine.refused("NotFound", { ...command, outputs: [...command.outputs, lost] });
    assert.ok(!machine.exists("/x"));
    assert.deepEqual(machine.state.entries("lineage/"), []);
  });

  it("binds input versions and rejects unrecoverable inputs", () => {
    const { machine, workers, session } = prepared();
    machine.write("/fragile", 10, { holders: workers, session, writeType: "MUST_CACHE" });
    const said = machine.refused("InvalidArgument", recordCommand(machine, ["/fragile"], ["x"]));
    assert.match(said, /neither persisted nor derived/);
    // This file awaits write-back and could be lost before it is persisted.
    machine.write("/late", 10, { holders: workers, session, writeType: "ASYNC_THROUGH" });
    machine.refused("InvalidArgument", recordCommand(machine, ["/late"], ["x"]));
    machine.settle();
    record(machine, ["/late"], ["from late"]);
    const command = recordCommand(machine, ["/in"], ["x"]);
    machine.done({ kind: "truncate", inode: machine.at("/in").id, size: 1 });
    machine.refused("VersionConflict", command);
    machine.refused("InvalidArgument", {
      ...recordCommand(machine, [], ["x"]),
      inputs: [],
      outputs: [],
    });
    machine.mkdir("/d");
    machine.refused("InvalidArgument", recordCommand(machine, ["/d"], ["x"]));
  });

  it("accepts other jobs' outputs as inputs, computed or not", () => {
    const { machine } = prepared();
    record(machine, ["/in"], ["x"]);
    record(machine, ["/x"], ["y"]);
    assert.ok(machine.exists("/y"));
  });
});

describe("attempts", () => {
  it("L4: are one at a time, each with an epoch of its own", () => {
    const { machine, workers } = prepared();
    const lineage = record(machine, ["/in"], ["x"]);
    const epoch = start(machine, lineage, workers[0]);
    machine.refused("Busy", { kind: "startAttempt", lineage, worker: workers[1] });
    const inode = machine.at("/x").id;
    assert.equal(blockFileUse(machine.state, { inode, writeId: epoch }), "writing");
    const info = lineageInfoOf(lineage, lineageOf(machine.state, lineage)!);
    assert.equal(info.state, "running");
    assert.deepEqual(
      info.attempts.map((each) => [each.epoch, each.worker]),
      [[epoch, workers[0]]],
    );
    machine.done(failure({ lineage, epoch }));
    assert.notEqual(start(machine, lineage, workers[1]), epoch);
  });

  it("publish all outputs at once, kept by their worker", async () => {
    const { machine, workers } = prepared();
    const lineage = record(machine, ["/in"], ["x", "y"]);
    const epoch = start(machine, lineage, workers[0]);
    const commit = attemptCommit(machine, { lineage, epoch, worker: workers[0] });
    machine.refused("InvalidArgument", { ...commit, outputs: commit.outputs.slice(1) });
    machine.done(commit);
    for (const path of ["/x", "/y"]) {
      const file = machine.at(path);
      assert.deepEqual([file.size, file.version, file.lineage?.producer], [120, 2, lineage]);
      assert.deepEqual(blockFileOf(machine.state, file.id, epoch)!.holders, [workers[0]]);
      assert.deepEqual(
        await extentsOf(machine.state, file.id, { from: 0, to: 120 }),
        extentsOver(epoch, 0, 120),
      );
    }
    const info = lineageOf(machine.state, lineage)!;
    assert.equal(info.state, "done");
    assert.deepEqual(
      info.outputs.map((each) => [each.size, each.hash]),
      [
        [120, "hash"],
        [120, "hash"],
      ],
    );
  });

  it("that rebuild equal bytes keep the version, and heal the file", async () => {
    const { machine, workers } = prepared();
    const lineage = record(machine, ["/in"], ["x"]);
    const first = start(machine, lineage, workers[0]);
    machine.done(attemptCommit(machine, { lineage, epoch: first, worker: workers[0] }));
    const before = machine.at("/x");
    machine.done({ kind: "workerLost", worker: workers[0] });
    assert.ok(await isLost(machine.state, before.id));
    const second = start(machine, lineage, workers[1]);
    machine.done(attemptCommit(machine, { lineage, epoch: second, worker: workers[1] }));
    assert.ok(!(await isLost(machine.state, before.id)));
    const after = machine.at("/x");
    assert.deepEqual([after.version, after.mtime], [before.version, before.mtime]);
  });

  it("L11: that come late change nothing", () => {
    const { machine, workers } = prepared();
    const lineage = record(machine, ["/in"], ["x"]);
    const first = start(machine, lineage, workers[0]);
    machine.done(failure({ lineage, epoch: first, blameless: true }));
    const second = start(machine, lineage, workers[1]);
    machine.refused("Stale", attemptCommit(machine, { lineage, epoch: first, worker: workers[0] }));
    machine.done(attemptCommit(machine, { lineage, epoch: second, worker: workers[1] }));
    machine.refused("Stale", attemptCommit(machine, { lineage, epoch: first, worker: workers[0] }));
    machine.refused("Stale", failure({ lineage, epoch: first }));
    assert.ok(blockFileOf(machine.state, machine.at("/x").id, second));
  });

  it("that differ from the first result publish nothing", () => {
    const { machine, workers } = prepared();
    const lineage = record(machine, ["/in"], ["x"]);
    const first = start(machine, lineage, workers[0]);
    machine.done(attemptCommit(machine, { lineage, epoch: first, worker: workers[0] }));
    const before = machine.at("/x");
    const epoch = start(machine, lineage, workers[1]);
    const other = { lineage, epoch, worker: workers[1], hash: "other" };
    machine.refused("Corrupt", attemptCommit(machine, other));
    assert.deepEqual(machine.at("/x"), before);
    const info = lineageOf(machine.state, lineage)!;
    assert.deepEqual([info.state, info.running, info.failures], ["done", undefined, 1]);
    assert.equal(info.attempts.at(-1)!.epoch, epoch);
  });

  it("L1: that fail are counted and remembered, until the leader gives up or resets", () => {
    const { machine, workers } = prepared();
    const lineage = record(machine, ["/in"], ["x"]);
    for (let i = 0; i < 10; i++) {
      const epoch = start(machine, lineage, workers[0]);
      machine.done(failure({ lineage, epoch, blameless: i === 0, final: i === 9 }));
    }
    const failed = lineageOf(machine.state, lineage)!;
    assert.deepEqual([failed.state, failed.failures, failed.attempts.length], ["failed", 9, 8]);
    assert.equal(failed.attempts[0]!.exitCode, 1);
    machine.refused("JobFailed", { kind: "startAttempt", lineage, worker: workers[0] });
    machine.done({ kind: "resetLineage", lineage });
    assert.equal(lineageOf(machine.state, lineage)!.failures, 0);
    start(machine, lineage, workers[0]);
  });

  it("L10: pass over outputs that were deleted or overwritten meanwhile", () => {
    const { machine, workers, session } = prepared();
    const lineage = record(machine, ["/in"], ["x", "y", "z"]);
    const epoch = start(machine, lineage, workers[0]);
    const commit = attemptCommit(machine, { lineage, epoch, worker: workers[0] });
    machine.done({ kind: "unlink", parent: rootInodeId, name: "x", held: false });
    const keys = machine.state.entries("garbage/").map(([key]) => key);
    machine.done({ kind: "reapGarbage", keys });
    overwrite(machine, "/y", session, workers);
    machine.done(commit);
    assert.equal(machine.at("/y").size, 7);
    assert.equal(machine.at("/z").size, 120);
    assert.equal(blockFileOf(machine.state, machine.at("/y").id, epoch), undefined);
  });
});

describe("an output that was never computed", () => {
  it("is not computed during a client's write, whose lease is recalled", () => {
    const { machine, workers, session } = prepared();
    const lineage = record(machine, ["/in"], ["x", "y"]);
    const epoch = start(machine, lineage, workers[0]);
    const commit = attemptCommit(machine, { lineage, epoch, worker: workers[0] });
    machine.done({ kind: "lease", inode: machine.at("/x").id }, session);
    machine.refused("LeaseConflict", commit);
    assert.notEqual(machine.at("/x").lease?.recalledAtMs, undefined);
    overwrite(machine, "/x", session, workers);
    machine.done(commit);
    assert.deepEqual([machine.at("/x").size, machine.at("/y").size], [7, 120]);
  });

  it("belongs to the client that truncates it", () => {
    const { machine, workers } = prepared();
    const lineage = record(machine, ["/in"], ["x"]);
    const epoch = start(machine, lineage, workers[0]);
    machine.done({ kind: "truncate", inode: machine.at("/x").id, size: 0 });
    machine.done(attemptCommit(machine, { lineage, epoch, worker: workers[0] }));
    const { size, lineage: role } = machine.at("/x");
    assert.deepEqual([size, role?.producer], [0, undefined]);
  });
});

function overwrite(
  machine: Machine,
  path: string,
  session: SessionId,
  holders: readonly WorkerId[],
): void {
  const { id: inode, version: baseVersion } = machine.at(path);
  const writeId = machine.done({ kind: "lease", inode }, session).writeId!;
  const extents = extentsOver(writeId, 0, 7);
  machine.done(
    commitCommand({ inode, writeId, baseVersion, size: 7, extents, holders, release: true }),
    session,
  );
}

describe("the link between an output and its lineage", () => {
  it("is broken by any other commit", () => {
    const { machine, workers, session } = prepared();
    record(machine, ["/in"], ["x"]);
    overwrite(machine, "/x", session, workers);
    assert.equal(machine.at("/x").lineage?.producer, undefined);
  });

  it("is broken by an external change in the UFS", () => {
    const { machine, workers } = prepared();
    const lineage = record(machine, ["/in"], ["x"]);
    const reader = record(machine, ["/x"], ["y"]);
    const epoch = start(machine, lineage, workers[0]);
    machine.done(attemptCommit(machine, { lineage, epoch, worker: workers[0] }));
    machine.done({ kind: "persist", inode: machine.at("/x").id });
    machine.settle("made");
    const isInput = () => {
      return isAsRecorded(machine.at("/x"), lineageOf(machine.state, reader)!.inputs[0]!);
    };
    assert.equal(isInput(), true);
    machine.done(
      pageOf(rootInodeId, [entryOf("x", { fingerprint: "uploaded", hasDefaultRights: true })]),
    );
    assert.deepEqual([machine.at("/x").lineage?.producer, isInput()], [undefined, false]);
  });

  it("is deleted with the lineage, leaving computed outputs", () => {
    const { machine, workers } = prepared();
    const lineage = record(machine, ["/in"], ["x"]);
    const epoch = start(machine, lineage, workers[0]);
    machine.done(attemptCommit(machine, { lineage, epoch, worker: workers[0] }));
    const said = machine.refused("NotEmpty", { kind: "deleteLineage", lineage });
    assert.match(said, /"\/x" is not persisted, and only this job can recompute it/);
    machine.done({ kind: "persist", inode: machine.at("/x").id });
    machine.settle();
    machine.done({ kind: "deleteLineage", lineage });
    const { lineage: role, size } = machine.at("/x");
    assert.deepEqual([role?.producer, size], [undefined, 120]);
    machine.refused("NotFound", { kind: "deleteLineage", lineage });
  });

  it("can be deleted despite dependent jobs once the output is persisted", () => {
    const { machine, workers } = prepared();
    const lineage = record(machine, ["/in"], ["x"]);
    const child = record(machine, ["/x", "/in", "/x"], ["y"]);
    const said = machine.refused("NotEmpty", { kind: "deleteLineage", lineage });
    assert.match(said, /other recorded jobs need "\/x"/);
    const epoch = start(machine, lineage, workers[0]);
    machine.done(attemptCommit(machine, { lineage, epoch, worker: workers[0] }));
    machine.done({ kind: "persist", inode: machine.at("/x").id });
    machine.settle();
    machine.done({ kind: "deleteLineage", lineage });
    assert.equal(machine.at("/x").lineage?.readers, 1);
    machine.done({ kind: "deleteLineage", lineage: child });
    assert.deepEqual(
      [machine.at("/x").lineage?.readers, machine.at("/in").lineage?.readers],
      [undefined, undefined],
    );
  });

  it("deletes all links of uncomputed outputs, but not their replacements", () => {
    const { machine, workers, session } = prepared();
    const lineage = record(machine, ["/in"], ["x", "y", "z"]);
    const { id: inode } = machine.at("/x");
    machine.done({ kind: "link", inode, parent: rootInodeId, name: "x2" });
    overwrite(machine, "/y", session, workers);
    machine.done({ kind: "persist", inode: machine.at("/z").id });
    const epoch = start(machine, lineage, workers[0]);
    const late = attemptCommit(machine, { lineage, epoch, worker: workers[0] });
    machine.done({ kind: "deleteLineage", lineage });
    for (const name of ["x", "x2", "z"]) {
      assert.equal(edgeOf(machine.state, rootInodeId, name), undefined, name);
    }
    assert.equal(inodeOf(machine.state, inode)?.nlink ?? 0, 0);
    assert.equal(machine.at("/y").lineage?.producer, undefined);
    machine.refused("NotFound", late);
    machine.settle();
  });

  it("survives a persist, after which the output needs no holder", () => {
    const { machine, workers } = prepared();
    const lineage = record(machine, ["/in"], ["x"]);
    const epoch = start(machine, lineage, workers[0]);
    machine.done(attemptCommit(machine, { lineage, epoch, worker: workers[0] }));
    machine.done({ kind: "persist", inode: machine.at("/x").id });
    machine.settle();
    const file = machine.at("/x");
    assert.deepEqual(
      [file.lineage?.producer, persistenceOf[file.writeback.kind], file.content.kind],
      [lineage, "persisted", "object"],
    );
    const again = start(machine, lineage, workers[1]);
    machine.done(attemptCommit(machine, { lineage, epoch: again, worker: workers[1] }));
    assert.deepEqual(machine.at("/x"), file);
  });
});

describe("a lineage that has not run", () => {
  it("honors a persist requested before its output was computed", () => {
    const { machine, workers } = prepared();
    const lineage = record(machine, ["/in"], ["x"]);
    machine.done({ kind: "persist", inode: machine.at("/x").id });
    const epoch = start(machine, lineage, workers[0]);
    machine.done(attemptCommit(machine, { lineage, epoch, worker: workers[0], hash: "one" }));
    machine.settle();
    assert.equal(persistenceOf[machine.at("/x").writeback.kind], "persisted");
  });
});

describe("a job specification", () => {
  const recorded = (machine: Machine, overrides: Partial<Job>): CommandOf<"recordLineage"> => {
    const command = recordCommand(machine, ["/in"], ["x"]);
    return { ...command, job: { ...command.job, ...overrides } };
  };

  it("is rejected with a hint if it cannot run", () => {
    const { machine } = prepared();
    const refusal = (overrides: Partial<Job>) =>
      machine.refused("InvalidArgument", recorded(machine, overrides));
    for (const directory of ["/etc", "a/../../b", ""]) {
      assert.match(refusal({ directory }), /expected a relative path/);
    }
    assert.match(refusal({ attempts: 101 }), /expected 1 to 100/);
    assert.match(refusal({ labels: { "": "x" } }), /has no name/);
    machine.done(recorded(machine, { shell: true, argv: ["awk '{print}'"], directory: "a/b" }));
  });

  it("causes irreproducible outputs to be persisted immediately", () => {
    const { machine, workers } = prepared();
    const lineage = machine.done(recorded(machine, { deterministic: false })).lineage!;
    assert.equal(persistenceOf[machine.at("/x").writeback.kind], "none");
    const epoch = start(machine, lineage, workers[0]);
    machine.done(attemptCommit(machine, { lineage, epoch, worker: workers[0] }));
    assert.equal(persistenceOf[machine.at("/x").writeback.kind], "pending");
  });
});

describe("the list of lineages", () => {
  it("filters by label and returns a cursor", async () => {
    const { machine } = prepared();
    const ids = ["a", "b", "c"].map((name, i) => {
      const labels = { stage: i === 1 ? "map" : "reduce" };
      const command = recordCommand(machine, ["/in"], [name]);
      return machine.done({ ...command, job: { ...job, labels } }).lineage!;
    });
    const found = await lineagesPage(machine.state, {
      after: undefined,
      limit: 2,
      labels: { stage: "reduce" },
    });
    assert.deepEqual([found.lineages.map(({ id }) => id), found.next], [[ids[0]], ids[1]]);
  });

  it("comes in pages, in the order of recording", async () => {
    const { machine } = prepared();
    const ids = ["a", "b", "c"].map((name) => record(machine, ["/in"], [name]));
    const first = await lineagesPage(machine.state, { after: undefined, limit: 2 });
    assert.deepEqual([first.lineages.map((each) => each.id), first.more], [ids.slice(0, 2), true]);
    const rest = await lineagesPage(machine.state, { after: ids[1]!, limit: 2 });
    assert.deepEqual([rest.lineages.map((each) => each.id), rest.more], [ids.slice(2), false]);
  });
});

describe("an output", () => {
  it("can be opened only by a non-exclusive create", () => {
    const { machine } = prepared();
    record(machine, ["/in"], ["x"]);
    machine.refused("AlreadyExists", createCommand(rootInodeId, "x"));
  });
});
