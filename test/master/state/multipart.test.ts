import assert from "node:assert/strict";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { batchesOf } from "../../../src/lib/collections/batches.ts";
import { isVisible } from "../../../src/master/state/access/visibility.ts";
import { isInodeUnused } from "../../../src/master/state/extents/block-files.ts";
import { decodeExtent } from "../../../src/master/state/extents/extent-rows.ts";
import {
  clearingOfKey,
  extentRange,
  writeIdOfBlockFile,
} from "../../../src/master/state/core/keys.ts";
import { blockFileOf, blockFileUse } from "../../../src/master/state/core/block-file-queries.ts";
import { joinTimeoutMs } from "../../../src/master/state/commands/multipart/join.ts";
import { uploadOf } from "../../../src/master/state/multipart/rows.ts";
import { maxJoinedExtents, maxPartNumber } from "../../../src/rpc/protocol/multipart.ts";
import { noPolicy } from "../../../src/rpc/protocol/path-policy.ts";
import { checkInvariants } from "./invariants.ts";
import { blockSizeBytes, commitCommand, Machine } from "./machine-fixture.ts";
import { appended, Upload } from "./upload-fixture.ts";
import { compactionThreshold } from "../../../src/master/state/extents/compaction.ts";

const ann = { uid: 7, gid: 7, groups: [] };
const bob = { uid: 1000, gid: 1000, groups: [] };

/** Starts an upload of Ann's under a quota of `bytes` and two inodes. */
function started(bytes = 1000) {
  const machine = Machine.make();
  const session = machine.openSession();
  const worker = machine.worker("one");
  const { inode: directory } = machine.mkdir("/b", { mode: 0o777 });
  const policy = { ...noPolicy, quota: { bytes, inodes: 2 } };
  machine.done({ kind: "setPathPolicy", inode: directory, policy });
  const upload = new Upload(machine, { session, holders: [worker], directory, owner: ann });
  const keysOf = (prefix: string) => machine.state.entries(prefix).map(([key]) => key);
  /** Runs the leader's cleanup until nothing is left to do. */
  const collect = () => {
    for (let round = 0; round < 3; round++) {
      for (const key of keysOf("clearing/")) {
        machine.done({ kind: "clearExtents", ...clearingOfKey(key) });
      }
      for (const keys of batchesOf(keysOf("garbage/"), 64)) {
        machine.done({ kind: "reapGarbage", keys });
      }
    }
  };
  const extents = () =>
    machine.state
      .entries(extentRange(machine.inode(upload.file)).from.slice(0, -8))
      .map(decodeExtent);
  const abort = { kind: "abortUpload", upload: upload.id } as const;
  const release = { kind: "release", inode: upload.file } as const;
  return { machine, session, worker, upload, keysOf, collect, extents, abort, release };
}

describe("a multipart upload", function () {
  this.timeout(60_000);

  it("keeps its parts after the session ends, and leaves nothing after it expires", () => {
    const { machine, session, upload, keysOf, collect } = started();
    const inodes = keysOf("inode/").length;
    const parts = [upload.part(1, 10), upload.part(1, 20), upload.part(2, 30)];
    machine.done({ ...upload.beginPart(40), release: false }, session);
    const unused = () => parts.map(({ inode }) => isInodeUnused(machine.inode(inode)));
    const outdated = upload.reap();
    machine.clusterTimeMs += 1000;
    machine.allDone(parts, session);
    machine.refused("Stale", outdated);
    machine.done({ kind: "closeSession", session });
    assert.deepEqual(unused(), [true, false, false]);
    assert.equal(machine.at("/b").childCount, 0);
    collect();
    assert.equal(keysOf("blockFile/").length, 2);
    for (const numbers of [[], [1, 1], [2]]) machine.done(upload.reap(...numbers));
    collect();
    assert.deepEqual([...keysOf("upload"), ...keysOf("blockFile/"), ...keysOf("extent")], []);
    assert.equal(keysOf("inode/").length, inodes - 1);
  });

  it("ends only together with a successful publish, and only once", () => {
    const { machine, session, upload, abort } = started();
    const late = upload.part(2, 1);
    const unfinished = upload.beginPart(1);
    const publish = upload.join([upload.put(1, 1)]);
    const expected = { inode: rootInodeId, version: 1 };
    machine.refused("VersionConflict", { ...publish, expected }, session);
    machine.refused("NotPermitted", { ...publish, completes: undefined }, session);
    machine.done(publish, session);
    for (const command of [
      upload.create("joins"),
      upload.create("partOf"),
      late,
      unfinished,
      abort,
    ]) {
      machine.refused("Conflict", command, session);
    }
    machine.done(upload.reap(1));
    assert.equal(uploadOf(machine.state, upload.id, "superuser")?.result, "done");
    machine.done(upload.reap());
    assert.equal(uploadOf(machine.state, upload.id, "superuser"), undefined);
  });

  it("fits the quota, which its object can fill", () => {
    const { machine, session, upload } = started(100);
    upload.put(1, 60);
    const parts = [upload.put(1, 70), upload.put(2, 30)];
    machine.done(upload.start);
    machine.refused("QuotaExceeded", upload.part(3, 1), session);
    machine.refused("QuotaExceeded", upload.start, session);
    machine.allDone([upload.join(parts), upload.start], session);
  });

  it("is private, and takes only the session's own parts", () => {
    const { machine, session, worker, upload, abort } = started();
    const first = upload.part(1, 1);
    for (const command of [first, upload.create("partOf"), upload.create("joins"), abort]) {
      assert.equal(machine.runAs(bob, command, session).ok, false);
    }
    machine.refused("LeaseLost", first, machine.openSession());
    const { inode } = machine.write("/b/k", 1, { session, holders: [worker], unnamed: true });
    const foreign = new Upload(machine, { session, holders: [worker], directory: rootInodeId });
    for (const each of [inode, foreign.part(1, 1).inode]) {
      machine.refused("LeaseLost", { ...first, inode: each }, session);
    }
    machine.done(first, session);
    for (const each of [first.inode, upload.file]) {
      const sees = (user: typeof ann) => isVisible(machine.state, user, machine.inode(each));
      assert.deepEqual([ann, bob].map(sees), [true, false]);
    }
    upload.startJoin();
    machine.refused("Lost", upload.joinStep([foreign.put(1, 1)]), session);
    machine.refused("LeaseLost", { ...upload.publish(), inode }, session);
  });

  it("lets nobody change its parts or its file in any other way", () => {
    const { machine, session, upload } = started();
    const commit = upload.beginPart(10);
    const { writeId, inode: unfinished } = commit;
    const skipping = commit.extents.map((extent) => ({ ...extent, offset: 5 }));
    for (const change of [appended(writeId, 1, 10), { size: 11 }, { extents: skipping }]) {
      machine.refused("InvalidArgument", { ...commit, ...change }, session);
    }
    machine.done(commit, session);
    const stored = upload.put(1, 10).inode;
    const publish = { ...upload.join([]), completes: undefined, inode: unfinished };
    machine.refused("NotPermitted", publish, session);
    machine.refused("LeaseLost", { kind: "lease", inode: unfinished }, machine.openSession());
    machine.refused("LeaseLost", { kind: "lease", inode: stored }, session);
    machine.refused("NotPermitted", { kind: "lease", inode: upload.file }, session);
    for (const inode of [unfinished, stored, upload.file]) {
      machine.refused("NotPermitted", { kind: "truncate", inode, size: 1 }, session);
      machine.refused("NotPermitted", { kind: "punch", inode, from: 0, to: 1 }, session);
    }
  });

  it("protects each block file of its concurrent writers", () => {
    const { machine, session, worker, upload } = started();
    const other = machine.openSession();
    const [one, two] = [upload.beginPart(10), upload.beginPart(10, other)];
    const [first, second] = [one, two].map(({ writeId }) => ({ inode: upload.file, writeId }));
    const uses = () => [first!, second!].map((each) => blockFileUse(machine.state, each));
    assert.deepEqual(uses(), ["writing", "writing"]);
    machine.done({ kind: "closeSession", session: other });
    machine.done({ ...one, release: false }, session);
    assert.deepEqual(uses(), ["dirty", "unknown"]);
    machine.done({ kind: "holderGone", worker, blockFiles: [first!] });
    assert.deepEqual(blockFileOf(machine.state, upload.file, one.writeId)?.holders, [worker]);
  });

  it("joins the listed parts' block files, and frees the others", () => {
    const { machine, session, upload, keysOf, collect, extents, release } = started();
    upload.put(1, 30);
    const parts = [upload.put(1, 150), upload.put(2, 70), upload.put(3, 20)];
    machine.allDone([upload.join([parts[0]!, parts[2]!]), release], session);
    machine.done(upload.reap(1, 2, 3));
    collect();
    assert.deepEqual(
      extents().map(({ fileOffset, length, blockIndex }) => [fileOffset, length, blockIndex]),
      [
        [0, 100, 0],
        [100, 50, 1],
        [150, 20, 0],
      ],
    );
    assert.deepEqual([machine.at("/b/k").size, keysOf("blockFile/").length], [170, 2]);
    machine.settle();
    collect();
    assert.deepEqual(keysOf("blockFile/"), []);
  });

  it("keeps a single block file cached after write-back, although its part still exists", () => {
    const { machine, session, upload, collect, extents } = started();
    machine.done(upload.join([upload.put(1, 150)]), session);
    const { writeId } = extents()[0]!;
    machine.settle();
    machine.done(upload.reap(1));
    collect();
    assert.equal(blockFileUse(machine.state, { inode: upload.file, writeId }), "source");
  });

  it("refuses a join without a session, whose end would release the file", () => {
    const { machine, upload } = started();
    machine.refused("InvalidArgument", upload.create("joins"));
  });

  it("refuses to join a replaced or lost part", () => {
    const { machine, session, worker, upload } = started();
    const [replaced, current] = [upload.put(1, 10), upload.put(1, 10)];
    upload.startJoin();
    machine.refused("Lost", upload.joinStep([replaced]), session);
    machine.done({ kind: "workerLost", worker });
    machine.refused("Lost", upload.joinStep([current]), session);
  });

  it("is joined by one request at a time, and again after that one has died or stalled", () => {
    const { machine, session, upload, keysOf, collect } = started();
    const [dying, stalling] = [machine.openSession(), machine.openSession()];
    upload.join([upload.put(1, 10)], dying);
    const part = upload.put(1, 20);
    for (const each of [dying, session]) machine.refused("Busy", upload.create("joins"), each);
    machine.done({ kind: "closeSession", session: dying });
    collect();
    assert.equal(keysOf("blockFile/").length, 1);
    const stalled = [upload.join([part], stalling), upload.joinStep([part])];
    for (const next of [stalling, session]) {
      machine.clusterTimeMs += joinTimeoutMs;
      machine.done({ kind: "touchSessions", sessions: [stalling, session] });
      upload.join([part], next);
      for (const command of stalled) machine.refused("LeaseLost", command, stalling);
    }
    machine.done({ kind: "closeSession", session: stalling });
    assert.equal(machine.done(upload.publish(), session).status?.size, 20);
  });

  it("can be completed with other parts and rights after the UFS rejected a conditional write", () => {
    const { machine, session, upload, release } = started();
    machine.create("/b/k", { uid: bob.uid, mode: 0o666 });
    machine.settle();
    const parts = [upload.put(1, 10), upload.put(2, 20)];
    machine.done({ ...upload.join(parts), isConditional: true }, session);
    machine.clusterTimeMs += joinTimeoutMs;
    machine.refused("Busy", upload.create("joins"), session);
    const op = machine.pending()[0]!.id;
    machine.done({ kind: "ufsDone", op, fingerprint: undefined, error: undefined, skipped: true });
    assert.equal(isVisible(machine.state, bob, machine.inode(upload.file)), false);
    const unlink = { kind: "unlink", parent: machine.at("/b").id, name: "k", held: false } as const;
    machine.allDone([release, unlink], session);
    machine.settle();
    machine.done({ ...upload.join(parts.slice(1)), isConditional: true }, session);
    machine.settle();
    const { size, mode, writeback } = machine.at("/b/k");
    assert.deepEqual([size, mode, writeback.kind], [20, 0o644, "persisted"]);
    assert.equal(uploadOf(machine.state, upload.id, "superuser")?.result, "done");
  });

  it("joins many parts in bounded steps, without asking for compaction", () => {
    const { machine, session, upload, keysOf, extents } = started(2 ** 30);
    machine.isChecked = false;
    const count = compactionThreshold;
    const firstSize = (maxJoinedExtents + 1) * blockSizeBytes;
    const parts = Array.from({ length: count }, (_, i) =>
      upload.put(i + 1, i === 0 ? firstSize : 1),
    );
    upload.startJoin();
    const total = firstSize + count - 1;
    for (let size = 0; size < total;) {
      const step =
        size < firstSize
          ? upload.joinStep(parts, size)
          : upload.joinStep(parts.slice(size - firstSize + 1));
      size = machine.done(step, session).status!.size;
      assert.ok(machine.applied.at(-1)!.rows[0]! < 30 * maxJoinedExtents);
    }
    machine.done(upload.publish(), session);
    assert.equal(new Set(extents().map(({ writeId }) => writeId)).size, count);
    const { status, writeId } = machine.done({ kind: "lease", inode: upload.file }, session);
    const append = { inode: upload.file, writeId: writeId!, baseVersion: status!.version };
    const holders = [machine.worker("two")];
    machine.done(commitCommand({ ...append, ...appended(writeId!, total, 1), holders }), session);
    assert.deepEqual(keysOf("compact/"), []);
  });

  it("completes 10,000 parts after a request died midway, and frees them after write-back [slow]", () => {
    const { machine, session, upload, keysOf, collect, extents, release } = started(maxPartNumber);
    machine.isChecked = false;
    const parts = Array.from({ length: maxPartNumber }, (_, i) => upload.put(i + 1, 1));
    const writeIds = keysOf("blockFile/").map(writeIdOfBlockFile);
    const steps = [...batchesOf(parts, maxJoinedExtents)];
    let maxRowsUsed = 0;
    const applyEntry = machine.applyEntry.bind(machine);
    machine.applyEntry = (entry) => {
      machine.state.rowsUsed = 0;
      const applied = applyEntry(entry);
      maxRowsUsed = Math.max(maxRowsUsed, machine.state.rowsUsed);
      return applied;
    };

    const dying = machine.openSession();
    upload.startJoin(dying);
    for (const step of steps.slice(0, -1)) machine.done(upload.joinStep(step), dying);
    machine.done({ kind: "closeSession", session: dying });
    // The leader deletes the first attempt's extents while the second one runs.
    upload.startJoin();
    for (const step of steps) {
      collect();
      machine.done(upload.joinStep(step), session);
    }
    machine.allDone([upload.publish(), release], session);
    for (const page of batchesOf(parts, 64)) {
      machine.done(upload.reap(...page.map(({ number }) => number)));
    }
    collect();
    checkInvariants(machine.state);
    assert.equal(machine.at("/b/k").size, maxPartNumber);
    assert.deepEqual(
      extents().map(({ writeId }) => writeId),
      writeIds,
    );
    assert.deepEqual(keysOf("blockFile/").map(writeIdOfBlockFile), writeIds);

    machine.settle();
    while (keysOf("clearing/").length + keysOf("garbage/").length > 0) collect();
    checkInvariants(machine.state);
    assert.deepEqual(["blockFile/", "extent/", "extents/", "uploadPart/"].flatMap(keysOf), []);
    assert.ok(maxRowsUsed < 10 * maxJoinedExtents, `one entry used ${maxRowsUsed} rows`);
  }).timeout(300_000);
});
