import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import {
  type InodeId,
  rootInodeId,
  type SessionId,
  type WorkerId,
  type WriteId,
} from "../../../../src/lib/ids.ts";
import { stagingPath } from "../../../../src/lib/reserved-names.ts";
import type { Timestamp } from "../../../../src/rpc/protocol/namespace.ts";
import {
  visibleSource,
  isHolder,
  isBlockFileLost,
  blockFileOf,
  blockFileUse,
} from "../../../../src/master/state/core/block-file-queries.ts";
import {
  blockFilesOf,
  extentsOf,
  garbageBefore,
  heldBlockFilesPage,
  lostFilesOf,
} from "../../../../src/master/reads/listings.ts";
import {
  commitCommand,
  createCommand,
  entryOf,
  extentsOver,
  Machine,
  pageOf,
  requestOf,
  blockSizeBytes,
} from "../machine-fixture.ts";
import { withSource } from "../../../../src/master/state/extents/extents.ts";
import { isLost } from "../../support/lost-files.ts";
import { sourceOf } from "../../../../src/master/state/core/file-states.ts";

interface Written {
  readonly machine: Machine;
  readonly session: SessionId;
  readonly worker: WorkerId;
  readonly inode: InodeId;
  readonly writeId: WriteId;
}

/** A file under a lease, empty at version 1. */
function opened(): Written {
  const machine = Machine.make();
  const worker = machine.worker("w1");
  const session = machine.openSession();
  const made = machine.done(createCommand(rootInodeId, "a", { lease: true }), session);
  return { machine, session, worker, inode: made.status!.inode, writeId: made.writeId! };
}

const openOrMake = { lease: true, exclusive: false };
const everything = { from: 0, to: 10_000 };

/** The content as "offset+length@write.block.offset", for comparisons. */
async function shownExtents(machine: Machine, inode: InodeId): Promise<string[]> {
  const stored = await extentsOf(machine.state, inode, everything);
  const range = { ...everything, blockSizeBytes };
  const extents = withSource(stored, visibleSource(machine.inode(inode)), range);
  return extents.map(
    (each) =>
      `${String(each.fileOffset)}+${String(each.length)}@${String(each.writeId)}.${String(each.blockIndex)}.${String(each.offset)}`,
  );
}

describe("the status of a file", () => {
  it("shows a run of writes in place through appends, until the file is emptied", () => {
    const { machine, session, worker, inode, writeId } = opened();
    const write = (from: number, to: number) => {
      const { version: baseVersion, size } = machine.inode(inode);
      const change = { baseVersion, size: Math.max(size, to), release: false };
      const extents = extentsOver(writeId, from, to);
      const commit = commitCommand({ inode, writeId, extents, holders: [worker], ...change });
      return machine.done(commit, session).status!.edits;
    };
    assert.deepEqual([write(0, 4), write(4, 8)], [undefined, undefined]);
    assert.deepEqual(write(0, 2), { from: 2, until: 4 });
    assert.deepEqual(write(8, 12), { from: 2, until: 4 });
    assert.deepEqual(write(2, 4), { from: 2, until: 6 });
    machine.done({ kind: "truncate", inode, size: 0 }, session);
    assert.equal(write(0, 4), undefined);
    assert.deepEqual(write(0, 2), { from: 8, until: 9 });
  });
});

describe("the write lease", () => {
  it("lets a sealed block file spill before its commit, but not grow", () => {
    const { machine, session, worker, inode, writeId } = opened();
    const commit = (size: number) =>
      commitCommand({
        inode,
        writeId,
        size,
        extents: extentsOver(writeId, 0, size),
        holders: [worker],
      });
    const object = { inode, writeId, path: stagingPath(randomUUID(), "cluster") };
    machine.refused("Busy", { kind: "startStaging", ...object });
    assert.equal(machine.done({ ...commit(5), sealOnly: true }, session).status!.size, 0);
    machine.done({ kind: "startStaging", ...object });
    machine.refused("Stale", commit(6), session);
    machine.done({ kind: "finishStaging", ...object, fingerprint: "f" });
    assert.equal(machine.done({ ...commit(5), release: true }, session).status!.size, 5);
    assert.equal(blockFileOf(machine.state, inode, writeId)!.staged?.path, object.path);
  });

  it("is exclusive per file and idempotent per session", () => {
    const { machine, session, inode, writeId } = opened();
    const other = machine.openSession();
    assert.equal(machine.done({ kind: "lease", inode }, session).writeId, writeId);
    machine.refused("LeaseConflict", { kind: "lease", inode }, other);
    machine.refused("LeaseConflict", { kind: "truncate", inode, size: 5 }, other);
    machine.done({ kind: "releaseLease", inode, writeId }, session);
    const next = machine.done({ kind: "lease", inode }, other);
    assert.notEqual(next.writeId, writeId);
    machine.refused("LeaseLost", { kind: "releaseLease", inode, writeId }, session);
  });

  it("is recalled once on conflict, even by part of a request", () => {
    const { machine, session, inode, writeId } = opened();
    const [second, third] = [machine.openSession(), machine.openSession()];
    const asked = machine.clusterTimeMs;
    const truncate = { kind: "truncate", inode, size: 5 } as const;
    const request = requestOf([{ kind: "lease", inode }, truncate], {
      session: second,
      atomic: true,
    });
    const applied = machine.apply(request);
    assert.deepEqual(
      applied.results[0]!.map((result) => !result.ok && result.code),
      ["LeaseConflict", "Cancelled"],
    );
    assert.deepEqual(applied.changes.recalled, [inode]);
    machine.clusterTimeMs += 1000;
    machine.refused("LeaseConflict", truncate, third);
    machine.refused("LeaseConflict", createCommand(rootInodeId, "a", openOrMake), third);
    assert.equal(machine.inode(inode).lease?.recalledAtMs, asked, "the time counts from the first");
    assert.equal(machine.done({ kind: "lease", inode }, session).writeId, writeId);
    machine.done(commitCommand({ inode, writeId, release: true }), session);
    machine.done({ kind: "closeSession", session: second });
    machine.done({ kind: "lease", inode }, third);
    assert.equal(machine.inode(inode).lease?.recalledAtMs, undefined);
  });

  it("is revoked if a recall is ignored, which fences its holder", () => {
    const { machine, session, worker, inode, writeId } = opened();
    const other = machine.openSession();
    machine.done({ kind: "fenceLease", inode, writeId });
    assert.equal(machine.inode(inode).lease?.writeId, writeId, "nobody waits for it");
    machine.refused("LeaseConflict", { kind: "lease", inode }, other);
    machine.done({ kind: "fenceLease", inode, writeId: (writeId + 1) as WriteId });
    assert.equal(machine.inode(inode).lease?.writeId, writeId, "that was another one");
    machine.done({ kind: "fenceLease", inode, writeId });
    const extents = extentsOver(writeId, 0, 10);
    const late = commitCommand({ inode, writeId, size: 10, extents, holders: [worker] });
    machine.refused("LeaseLost", late, session);
    machine.done({ kind: "lease", inode }, other);
    machine.refused("NotPermitted", { kind: "fenceLease", inode, writeId }, session);
  });

  it("ends with its session", () => {
    const { machine, session, inode, writeId } = opened();
    const other = machine.openSession();
    machine.done({ kind: "closeSession", session });
    machine.refused("SessionExpired", commitCommand({ inode, writeId, size: 0 }), session);
    machine.done({ kind: "lease", inode }, other);
  });

  it("requires a file and a session", () => {
    const { machine, session } = opened();
    const directory = machine.mkdir("/d").inode;
    const pipe = machine.create("/p", { fileKind: "fifo" }).inode;
    machine.refused("IsDirectory", { kind: "lease", inode: directory }, session);
    machine.refused("InvalidArgument", { kind: "lease", inode: pipe }, session);
    machine.refused("InvalidArgument", createCommand(rootInodeId, "b", { lease: true }));
  });

  it("is refused on a read-only mount", () => {
    const { machine, session } = opened();
    const mounted = machine.done({
      kind: "mount",
      parent: rootInodeId,
      name: "ro",
      uri: "file:///ro",
      readOnly: true,
      options: {},
    });
    machine.done(pageOf(mounted.status!.inode, [entryOf("x")]));
    machine.refused("ReadOnly", { kind: "lease", inode: machine.at("/ro/x").id }, session);
    machine.refused("ReadOnly", { kind: "truncate", inode: machine.at("/ro/x").id, size: 0 });
    machine.refused("ReadOnly", createCommand(mounted.status!.inode, "y"));
    machine.refused("ReadOnly", { kind: "deleteTree", parent: mounted.status!.inode, name: "x" });
  });
});

describe("commit", () => {
  it("publishes the next version with its holders", async () => {
    const { machine, session, worker, inode, writeId } = opened();
    const extents = extentsOver(writeId, 0, 250);
    const { status } = machine.done(
      commitCommand({ inode, writeId, size: 250, extents, holders: [worker], wanted: 2 }),
      session,
    );
    assert.deepEqual([status!.version, status!.size], [2, 250]);
    assert.deepEqual(await extentsOf(machine.state, inode, everything), extents);
    assert.deepEqual(await extentsOf(machine.state, inode, { from: 100, to: 200 }), [extents[1]]);
    assert.deepEqual(blockFileOf(machine.state, inode, writeId), {
      references: 3,
      size: 250,
      holders: [worker],
      since: 1,
      until: undefined,
      staged: undefined,
      wanted: 2,
    });
    assert.ok(isHolder(machine.state, { worker, inode, writeId }));
    assert.deepEqual(
      await heldBlockFilesPage(machine.state, worker, { after: undefined, limit: 9 }),
      [{ inode, writeId }],
    );
  });

  it("is fenced by lease and version", () => {
    const { machine, session, worker, inode, writeId } = opened();
    const other = machine.openSession();
    const commit = commitCommand({
      inode,
      writeId,
      size: 10,
      extents: extentsOver(writeId, 0, 10),
      holders: [worker],
    });
    machine.refused("LeaseLost", commit, other);
    machine.refused("VersionConflict", { ...commit, baseVersion: 2 }, session);
    machine.done(commit, session);
    machine.refused("VersionConflict", commit, session);
    machine.done({ ...commit, baseVersion: 2, release: true }, session);
    machine.refused("LeaseLost", { ...commit, baseVersion: 3 }, session);
  });

  it("rejects invalid extents", () => {
    const { machine, session, worker, inode, writeId } = opened();
    const [good] = extentsOver(writeId, 0, 10);
    const bad = [
      [{ ...good!, length: 0 }],
      [{ ...good!, writeId: (writeId + 1) as WriteId }],
      [{ ...good!, offset: 95 }],
      [good!, { ...good!, fileOffset: 5 }],
      [{ ...good!, fileOffset: 20 }, good!],
      [{ ...good!, fileOffset: 95 }],
    ];
    for (const extents of bad) {
      const command = commitCommand({ inode, writeId, size: 100, extents, holders: [worker] });
      machine.refused("InvalidArgument", command, session);
    }
    const kept = commitCommand({ inode, writeId, size: 100, extents: [good!] });
    machine.refused("InvalidArgument", kept, session);
    machine.refused("InvalidArgument", { ...kept, holders: [9 as WorkerId] }, session);
  });

  it("splits what it overwrites, and leaves holes where nothing was written", async () => {
    const { machine, session, worker, inode, writeId } = opened();
    const holders = [worker];
    const first = extentsOver(writeId, 0, 300);
    machine.done(
      commitCommand({ inode, writeId, size: 300, extents: first, holders, release: true }),
      session,
    );
    const second = machine.done({ kind: "lease", inode }, session).writeId!;
    const extents = [
      { fileOffset: 50, length: 100, writeId: second, blockIndex: 0, offset: 0 },
      { fileOffset: 400, length: 10, writeId: second, blockIndex: 1, offset: 0 },
    ];
    machine.done(
      commitCommand({ inode, writeId: second, baseVersion: 2, size: 500, extents, holders }),
      session,
    );
    const [w, v] = [String(writeId), String(second)];
    assert.deepEqual(await shownExtents(machine, inode), [
      `0+50@${w}.0.0`,
      `50+100@${v}.0.0`,
      `150+50@${w}.1.50`,
      `200+100@${w}.2.0`,
      `400+10@${v}.1.0`,
    ]);
    assert.equal(blockFileOf(machine.state, inode, writeId)!.references, 3);
  });

  it("frees an unreferenced block file after the grace period", async () => {
    const { machine, session, worker, inode, writeId } = opened();
    const holders = [worker];
    const extents = extentsOver(writeId, 0, 100);
    machine.done(
      commitCommand({ inode, writeId, size: 100, extents, holders, release: true }),
      session,
    );
    const second = machine.done({ kind: "lease", inode }, session).writeId!;
    machine.clusterTimeMs = 2000;
    machine.done(
      commitCommand({
        inode,
        writeId: second,
        baseVersion: 2,
        size: 100,
        extents: extentsOver(second, 0, 100),
        holders,
      }),
      session,
    );
    assert.deepEqual(await garbageBefore(machine.state, 1999, 10), []);
    const keys = await garbageBefore(machine.state, 2000, 10);
    assert.equal(keys.length, 1);
    assert.ok(isHolder(machine.state, { worker, inode, writeId }), "readers of the old version");
    machine.done({ kind: "reapGarbage", keys: [...keys, "garbage/nonsense", "inode/x"] });
    assert.ok(!isHolder(machine.state, { worker, inode, writeId }));
    assert.equal(blockFileUse(machine.state, { inode, writeId }), "unknown");
    assert.equal(blockFileUse(machine.state, { inode, writeId: second }), "dirty");
  });

  it("does not reap a block file that is written again under the same lease", async () => {
    const { machine, session, worker, inode, writeId } = opened();
    const holders = [worker];
    const commit = commitCommand({
      inode,
      writeId,
      size: 10,
      extents: extentsOver(writeId, 0, 10),
      holders,
    });
    machine.done(commit, session);
    machine.done({ kind: "truncate", inode, size: 0 }, session);
    assert.deepEqual(await garbageBefore(machine.state, 9999, 9), [], "it may still be written");
    machine.done({ ...commit, baseVersion: 3 }, session);
    machine.done({ kind: "truncate", inode, size: 0 }, session);
    machine.done({ kind: "releaseLease", inode, writeId }, session);
    const keys = await garbageBefore(machine.state, 9999, 9);
    assert.equal(keys.length, 1);
    machine.done({ kind: "reapGarbage", keys });
    assert.deepEqual(await blockFilesOf(machine.state, inode), []);
  });

  it("still references the rest of a partly overwritten UFS object", async () => {
    const { machine, session, worker } = opened();
    const directory = unloadedDirectory(machine);
    machine.done(pageOf(directory, [entryOf("x", { size: 250 })]));
    const file = machine.at("/m/x");
    const source = sourceOf(file)!;
    const writeId = machine.done({ kind: "lease", inode: file.id }, session).writeId!;
    const extents = [{ fileOffset: 120, length: 30, writeId, blockIndex: 0, offset: 0 }];
    machine.done(
      commitCommand({ inode: file.id, writeId, size: 250, extents, holders: [worker] }),
      session,
    );
    const [s, w] = [String(source.writeId), String(writeId)];
    assert.deepEqual(await shownExtents(machine, file.id), [
      `0+100@${s}.0.0`,
      `100+20@${s}.1.0`,
      `120+30@${w}.0.0`,
      `150+50@${s}.1.50`,
      `200+50@${s}.2.0`,
    ]);
    assert.deepEqual(sourceOf(machine.inode(file.id)), source);
    assert.equal(visibleSource(machine.inode(file.id))?.end, 250);
    assert.equal(machine.inode(file.id).extentCount, 1, "what shows of the object has no rows");
    assert.equal(
      blockFileUse(machine.state, { inode: file.id, writeId: source.writeId }),
      "source",
    );
  });

  it("sees what another commit of the same entry left", async () => {
    const { machine, session, worker, inode, writeId } = opened();
    const first = commitCommand({
      inode,
      writeId,
      size: 100,
      extents: extentsOver(writeId, 0, 100),
      holders: [worker],
    });
    const extents = [{ fileOffset: 50, length: 10, writeId, blockIndex: 1, offset: 0 }];
    const { results } = machine.apply(
      requestOf([first], { session, sequence: 100 }),
      requestOf([{ ...first, baseVersion: 2, extents }], { session, sequence: 101 }),
    );
    assert.ok(results.flat().every((result) => result.ok));
    const w = String(writeId);
    assert.deepEqual(await shownExtents(machine, inode), [
      `0+50@${w}.0.0`,
      `50+10@${w}.1.0`,
      `60+40@${w}.0.60`,
    ]);
  });

  it("uses the client's write time unless too old or far in the future", () => {
    const { machine, session, worker, inode, writeId } = opened();
    const made = machine.inode(inode).ctime;
    machine.wallSeconds += 50;
    const timesAfter = (seenAt: Timestamp) => {
      const { version: baseVersion } = machine.inode(inode);
      const content = { size: 10, extents: extentsOver(writeId, 0, 10), holders: [worker] };
      const command = commitCommand({ inode, writeId, baseVersion, seenAt, ...content });
      const { mtime, ctime } = machine.done(command, session).status!;
      return [mtime, ctime];
    };
    const seen = { sec: made.sec + 40, nsec: 7 };
    assert.deepEqual(timesAfter(seen), [seen, seen]);
    const early = { sec: made.sec + 20, nsec: 0 };
    assert.deepEqual(timesAfter(early), [early, seen]);
    const ahead = { sec: machine.wallSeconds + 10, nsec: 3 };
    assert.deepEqual(timesAfter(ahead), [ahead, ahead]);
    machine.wallSeconds += 60;
    for (const sec of [made.sec + 45, made.sec + 1e6]) {
      const [mtime, ctime] = timesAfter({ sec, nsec: 0 });
      assert.deepEqual([mtime!.sec, ctime!.sec], [machine.wallSeconds, machine.wallSeconds]);
    }
  });

  it("changes attributes alone without a new version", () => {
    const { machine, session, inode, writeId } = opened();
    const mtime = { sec: 3, nsec: 4 };
    const { status } = machine.done(commitCommand({ inode, writeId, mtime }), session);
    assert.deepEqual([status!.version, status!.mtime], [1, mtime]);
  });
});

function unloadedDirectory(machine: Machine): InodeId {
  return machine.done({
    kind: "mount",
    parent: rootInodeId,
    name: "m",
    uri: "file:///m",
    readOnly: false,
    options: {},
  }).status!.inode;
}

describe("truncate", () => {
  it("cuts extents, and grows by a hole that reads as zeros", async () => {
    const { machine, session, worker, inode, writeId } = opened();
    const extents = extentsOver(writeId, 0, 250);
    machine.done(
      commitCommand({ inode, writeId, size: 250, extents, holders: [worker], release: true }),
      session,
    );
    assert.equal(machine.done({ kind: "truncate", inode, size: 130 }).status!.version, 3);
    const grown = machine.done({ kind: "truncate", inode, size: 1000 }).status!;
    assert.deepEqual([grown.version, grown.size], [4, 1000]);
    const w = String(writeId);
    assert.deepEqual(await shownExtents(machine, inode), [`0+100@${w}.0.0`, `100+30@${w}.1.0`]);
  });

  it("A25: to zero leaves an empty file", async () => {
    const machine = Machine.make();
    const directory = unloadedDirectory(machine);
    machine.done(pageOf(directory, [entryOf("x", { size: 250 })]));
    const { id } = machine.at("/m/x");
    const { status } = machine.done({ kind: "truncate", inode: id, size: 0 });
    assert.deepEqual([status!.size, status!.version, status!.nlink], [0, 2, 1]);
    assert.deepEqual(await shownExtents(machine, id), []);
    assert.equal(sourceOf(machine.inode(id)), undefined);
  });

  it("keeps the caller's lease and returns the new version", () => {
    const { machine, session, inode, writeId } = opened();
    const { status } = machine.done({ kind: "truncate", inode, size: 7 }, session);
    assert.equal(status!.version, 2);
    machine.done(commitCommand({ inode, writeId, baseVersion: 2, size: 7 }), session);
  });

  it("to the present size keeps the version", () => {
    const { machine, inode, session } = opened();
    assert.equal(machine.done({ kind: "truncate", inode, size: 0 }, session).status!.version, 1);
  });
});

describe("unlinked files", () => {
  it("stay while a session holds them, and become garbage when it lets go", async () => {
    const { machine, session, inode, writeId } = opened();
    machine.done({ kind: "releaseLease", inode, writeId }, session);
    machine.done({ kind: "unlink", parent: rootInodeId, name: "a", held: true }, session);
    assert.deepEqual(await garbageBefore(machine.state, 9999, 9), []);
    machine.done({ kind: "release", inode }, session);
    machine.done({ kind: "release", inode }, session);
    assert.equal((await garbageBefore(machine.state, 9999, 9)).length, 1);
  });

  it("are released when the session ends", async () => {
    const { machine, session } = opened();
    machine.done({ kind: "unlink", parent: rootInodeId, name: "a", held: true }, session);
    machine.done({ kind: "closeSession", session });
    assert.equal((await garbageBefore(machine.state, 9999, 9)).length, 1);
  });

  it("may still be written under the lease, and are not reaped meanwhile", async () => {
    const { machine, session, worker, inode, writeId } = opened();
    machine.done({ kind: "unlink", parent: rootInodeId, name: "a", held: false });
    assert.deepEqual(await garbageBefore(machine.state, 9999, 9), []);
    const extents = extentsOver(writeId, 0, 10);
    machine.done(
      commitCommand({ inode, writeId, size: 10, extents, holders: [worker], release: true }),
      session,
    );
    const keys = await garbageBefore(machine.state, 9999, 9);
    const other = machine.done({ kind: "lease", inode }, session).writeId!;
    machine.done({ kind: "reapGarbage", keys });
    assert.ok(machine.inode(inode), "it was opened for writing again");
    machine.done({ kind: "releaseLease", inode, writeId: other }, session);
    machine.done({ kind: "reapGarbage", keys: await garbageBefore(machine.state, 9999, 9) });
    assert.equal(machine.inode(inode), undefined);
    for (const prefix of ["extent/", "blockFile/", "dirty/", "garbage/", "lease/"]) {
      assert.deepEqual(machine.state.entries(prefix), [], prefix);
    }
  });
});

describe("held versions", () => {
  /** Writes successive one-byte versions, each under its own lease. */
  function writer() {
    const { machine, session, worker, inode, writeId } = opened();
    machine.done({ kind: "releaseLease", inode, writeId }, session);
    return {
      machine,
      session,
      inode,
      write: (): WriteId => {
        const leased = machine.done({ kind: "lease", inode }, session);
        const id = leased.writeId!;
        const command = commitCommand({ inode, writeId: id, size: 1, holders: [worker] });
        const extents = extentsOver(id, 0, 1);
        const baseVersion = leased.status!.version;
        machine.done({ ...command, extents, baseVersion, release: true }, session);
        return id;
      },
      reap: () => {
        machine.clusterTimeMs += 1000;
        const keys = machine.state.entries("garbage/").map(([key]) => key);
        machine.done({ kind: "reapGarbage", keys });
      },
      blockFiles: async () =>
        (await blockFilesOf(machine.state, inode)).map(({ writeId: id }) => id),
    };
  }

  it("retain their block files until released, but not intermediate versions", async () => {
    const { machine, inode, write, reap, blockFiles } = writer();
    const reader = machine.openSession();
    write();
    const read = write();
    const { version } = machine.inode(inode);
    for (let i = 0; i < 5; i++) write();
    machine.done({ kind: "retain", inode, version }, reader);
    machine.done({ kind: "retain", inode, version }, reader);
    for (let i = 0; i < 20; i++) write();
    const last = write();
    reap();
    // The version after the held one is also retained, because a commit does not know the readers.
    const kept = await blockFiles();
    assert.ok(kept.includes(read) && kept.includes(last) && kept.length <= 3, String(kept));
    reap();
    assert.deepEqual(await blockFiles(), kept);
    machine.done({ kind: "release", inode, version }, reader);
    reap();
    assert.deepEqual(await blockFiles(), [last]);
    assert.equal(machine.inode(inode).holds, 1, "the file stays held");
    machine.done({ kind: "release", inode }, reader);
    assert.equal(machine.inode(inode).holds, 0);
  });

  it("are released with an unlinked file when the session ends", async () => {
    const { machine, inode, write, reap, blockFiles } = writer();
    const reader = machine.openSession();
    const read = write();
    machine.done({ kind: "retain", inode, version: 2 }, reader);
    const last = write();
    machine.done({ kind: "unlink", parent: rootInodeId, name: "a", held: false });
    reap();
    assert.deepEqual(await blockFiles(), [read, last]);
    machine.done({ kind: "closeSession", session: reader });
    reap();
    assert.equal(machine.inode(inode), undefined);
    assert.deepEqual(machine.state.entries("blockFile/"), []);
    assert.deepEqual(machine.state.entries("reading/"), []);
  });

  it("require a session and a current or past file version", () => {
    const { machine, inode, session } = writer();
    machine.refused("InvalidArgument", { kind: "retain", inode, version: 2 }, session);
    machine.refused("InvalidArgument", { kind: "retain", inode, version: 0 }, session);
    machine.refused("InvalidArgument", { kind: "retain", inode, version: 1 });
    machine.refused("IsDirectory", { kind: "retain", inode: rootInodeId, version: 1 }, session);
    machine.refused("NotFound", { kind: "retain", inode: 99 as InodeId, version: 1 }, session);
  });
});

describe("lost files", () => {
  it("L9: are lost with the last holder and recover when one returns", async () => {
    const machine = Machine.make();
    const holders = [machine.worker("w1"), machine.worker("w2")];
    const session = machine.openSession();
    const { inode, writeId } = machine.write("/a", 50, { holders, session });
    const [first, second] = holders as [WorkerId, WorkerId];
    machine.done({ kind: "workerLost", worker: first });
    assert.equal(await isLost(machine.state, inode), false);
    machine.done({ kind: "workerLost", worker: second });
    assert.equal(await isLost(machine.state, inode), true);
    assert.ok(isBlockFileLost(machine.state, blockFileOf(machine.state, inode, writeId)!));
    const lost: InodeId[] = [];
    for await (const each of lostFilesOf(machine.state, second)) lost.push(each);
    assert.deepEqual(lost, [inode]);
    assert.equal(machine.worker("w2"), second, "one uuid, one id");
    assert.equal(await isLost(machine.state, inode), false);
  });
});

describe("live holders that lack the data", () => {
  function prepared() {
    const machine = Machine.make();
    const holders = [machine.worker("w1"), machine.worker("w2")] as [WorkerId, WorkerId];
    const session = machine.openSession();
    return { machine, holders, session, ...machine.write("/a", 50, { holders, session }) };
  }
  const holdersOf = (machine: Machine, inode: InodeId, writeId: WriteId) =>
    blockFileOf(machine.state, inode, writeId)?.holders;

  it("are removed, and the file stays lost even if they register again", async () => {
    const { machine, holders, inode, writeId } = prepared();
    const blockFiles = [{ inode, writeId }];
    machine.done({ kind: "holderGone", worker: holders[0], blockFiles });
    assert.deepEqual(holdersOf(machine, inode, writeId), [holders[1]]);
    assert.equal(isHolder(machine.state, { worker: holders[0], inode, writeId }), false);
    assert.equal(await isLost(machine.state, inode), false);
    machine.done({ kind: "holderGone", worker: holders[1], blockFiles });
    assert.deepEqual(holdersOf(machine, inode, writeId), []);
    assert.equal(await isLost(machine.state, inode), true);
    machine.worker("w2");
    assert.equal(await isLost(machine.state, inode), true);
    machine.done({ kind: "truncate", inode, size: 0 });
    assert.equal(await isLost(machine.state, inode), false, "nothing names the bytes any more");
  });

  it("remain holders of open writes", () => {
    const { machine, holders, session, inode } = prepared();
    const writeId = machine.done({ kind: "lease", inode }, session).writeId!;
    const extents = extentsOver(writeId, 0, 50);
    const commit = { inode, writeId, baseVersion: 2, size: 50, extents, holders };
    machine.done(commitCommand(commit), session);
    const blockFiles = [{ inode, writeId }];
    machine.done({ kind: "holderGone", worker: holders[0], blockFiles });
    assert.deepEqual(holdersOf(machine, inode, writeId), holders);
    machine.done({ kind: "releaseLease", inode, writeId }, session);
    machine.done({ kind: "holderGone", worker: holders[0], blockFiles });
    assert.deepEqual(holdersOf(machine, inode, writeId), [holders[1]]);
  });

  it("are removed only by bounded leader commands that skip unrelated data", () => {
    const { machine, holders, session, inode, writeId } = prepared();
    const others = [
      { inode, writeId: (writeId + 1) as WriteId },
      { inode: 999 as InodeId, writeId },
    ];
    const gone = { kind: "holderGone", worker: holders[0], blockFiles: others } as const;
    machine.done(gone);
    const third = machine.worker("w3");
    machine.done({ ...gone, worker: third, blockFiles: [{ inode, writeId }] });
    assert.deepEqual(holdersOf(machine, inode, writeId), holders);
    machine.refused("NotFound", { ...gone, worker: 99 as WorkerId });
    const many = Array.from({ length: 501 }, () => ({ inode, writeId }));
    machine.refused("InvalidArgument", { ...gone, blockFiles: many });
    machine.refused("NotPermitted", gone, session);
  });
});
