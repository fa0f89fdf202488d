import assert from "node:assert/strict";
import { type InodeId, rootInodeId } from "../../../../src/lib/ids.ts";
import { blockFileOf, blockFileUse } from "../../../../src/master/state/core/block-file-queries.ts";
import { noPolicy } from "../../../../src/rpc/protocol/path-policy.ts";
import {
  inodesPerReservation,
  maxReservationsPerSession,
} from "../../../../src/rpc/protocol/reserved-inodes.ts";
import { createFileCommand as file } from "../../../support/new-files.ts";
import { blockSizeBytes, createCommand, Machine } from "../machine-fixture.ts";
import { abandonedAmong } from "../../../../src/master/state/cluster/abandoned-writes.ts";

function prepared() {
  const machine = Machine.make();
  const content = { size: 50, holders: [machine.worker("a"), machine.worker("b")], wanted: 2 };
  const session = machine.openSession();
  const { inode: first, writeId } = machine.done({ kind: "reserveInodes" }, session);
  const id = (offset: number) => ({ inode: (first! + offset) as InodeId, writeId: writeId! });
  return { machine, session, content, id };
}

const chown = { kind: "setAttributes", mode: 0o600, uid: 9, gid: undefined } as const;
const xattr = { kind: "setXattr", name: "user.x", value: Buffer.from("v"), how: "set" } as const;

describe("A reserved inode id", () => {
  it("is used once, even if its inode is gone", () => {
    const { machine, session, id } = prepared();
    machine.done(
      createCommand(rootInodeId, "d", { fileKind: "directory", reserved: id(0) }),
      session,
    );
    machine.done({ kind: "rmdir", parent: rootInodeId, name: "d" });
    machine.refused("LeaseLost", file("f", id(0)), session);
    assert.equal(machine.create("/g").inode, id(inodesPerReservation).inode);
  });

  it("counts as abandoned only if it is unused, and its session ends in a later term", () => {
    const abandonedAfter = (hasElection: boolean) => {
      const { machine, session, id } = prepared();
      machine.done(file("f", id(0)), session);
      if (hasElection) machine.done({ kind: "beginTerm", term: 2, startedMs: 2 });
      machine.done({ kind: "closeSession", session });
      return abandonedAmong(machine.state, [id(0), id(1)]).map(({ inode }) => inode - id(0).inode);
    };
    assert.deepEqual(abandonedAfter(true), [1]);
    assert.deepEqual(abandonedAfter(false), []);
  });

  it("stays abandoned however many other sessions end", () => {
    const { machine, session, id } = prepared();
    machine.isChecked = false;
    const reserve = Array.from(
      { length: maxReservationsPerSession },
      () => ({ kind: "reserveInodes" }) as const,
    );
    const others = Array.from({ length: 70 }, () => machine.openSession());
    for (const other of others) machine.allDone(reserve, other);
    machine.done({ kind: "beginTerm", term: 2, startedMs: 2 });
    for (const each of [session, ...others]) machine.done({ kind: "closeSession", session: each });
    assert.equal(abandonedAmong(machine.state, [id(0)]).length, 1);
  });

  it("belongs to its session and its range", () => {
    const { machine, session, id } = prepared();
    const other = machine.openSession();
    machine.refused("LeaseLost", file("f", id(0)), other);
    machine.done({ kind: "releaseInodes", writeId: id(0).writeId }, other);
    for (const offset of [-1, inodesPerReservation, 2 ** 32]) {
      machine.refused("LeaseLost", file("f", id(offset)), session);
    }
    machine.done(file("f", id(inodesPerReservation - 1)), session);
  });

  it("is limited per session", () => {
    const { machine, session } = prepared();
    const command = { kind: "reserveInodes" } as const;
    machine.allDone(
      Array.from({ length: maxReservationsPerSession - 1 }, () => command),
      session,
    );
    machine.refused("QuotaExceeded", command, session);
  });

  for (const kind of ["releaseInodes", "resumeSession", "closeSession"] as const) {
    it(`protects its data until ${kind}`, () => {
      const { machine, session, content, id } = prepared();
      const uses = () => [0, 1].map((offset) => blockFileUse(machine.state, id(offset)));
      machine.done(file("f", id(0), { content }), session);
      machine.refused("AlreadyExists", file("f", id(1), { content }), session);
      assert.deepEqual(uses(), ["dirty", "writing"]);
      const command = { kind, writeId: id(0).writeId, keptDrafts: [], session };
      machine.done(command, kind === "closeSession" ? undefined : session);
      assert.deepEqual(uses(), ["dirty", "unknown"]);
      assert.equal(machine.run(file("g", id(1), { content }), session).ok, false);
    });
  }
});

describe("createFile", () => {
  it("stores content, attributes and times, and queues one upload", () => {
    const { machine, session, content, id } = prepared();
    const ctime = { sec: machine.wallSeconds, nsec: 1 };
    const times = { atime: { sec: 1, nsec: 0 }, mtime: { sec: 2, nsec: 0 }, ctime };
    machine.done(file("f", id(3), { content, times, changes: [chown, xattr] }), session);
    const made = machine.at("/f");
    const expected = { id: id(3).inode, size: 50, mode: 0o600, uid: 9, xattrCount: 1, ...times };
    assert.deepEqual({ ...made }, { ...made, ...expected });
    assert.deepEqual(blockFileOf(machine.state, made.id, id(3).writeId)?.holders, content.holders);
    assert.deepEqual(
      machine.pending().map(({ action }) => action.kind),
      ["persist"],
    );
  });

  it("can leave a draft with a lease of its own", () => {
    const { machine, session, id } = prepared();
    const { status, writeId } = machine.done(file("f", id(0), { staysOpen: true }), session);
    assert.equal(status?.draft, "new");
    assert.ok(writeId! > id(0).writeId);
    assert.deepEqual(machine.pending(), []);
  });

  it("checks permissions as the separate commands do", () => {
    const { machine, session, content, id } = prepared();
    const parent = machine.mkdir("/open", { mode: 0o777 }).inode;
    const closed = machine.mkdir("/closed", { mode: 0o555 }).inode;
    const run = (overrides: Parameters<typeof file>[2]) => {
      const command = file("f", id(0), { parent, uid: 8, gid: 8, content, ...overrides });
      const result = machine.runAs({ uid: 8, gid: 8, groups: [] }, command, session);
      return result.ok ? result.status?.mode : result.code;
    };
    assert.equal(run({ parent: closed }), "PermissionDenied");
    assert.equal(run({ uid: 0 }), "NotPermitted");
    assert.equal(run({ changes: [chown] }), "NotPermitted");
    assert.equal(run({ changes: [{ ...xattr, name: "trusted.x" }] }), "NotPermitted");
    assert.equal(run({ name: "a/b" }), "InvalidArgument");
    assert.equal(run({ mode: 0o4755 }), 0o755);
  });

  for (const [code, policy] of [
    ["QuotaExceeded", { quota: { bytes: 49, inodes: undefined } }],
    ["Stale", { writeReplicas: 3 }],
    ["Stale", { writeType: "THROUGH" }],
  ] as const) {
    it(`fails with ${code} under the policy ${JSON.stringify(policy)}`, () => {
      const { machine, session, content, id } = prepared();
      const { inode } = machine.mkdir("/d");
      machine.done({ kind: "setPathPolicy", inode, policy: { ...noPolicy, ...policy } });
      machine.refused(code, file("f", id(0), { parent: inode, content }), session);
    });
  }

  it("refuses several blocks, and a draining holder", () => {
    const { machine, session, content, id } = prepared();
    const long = { ...content, size: blockSizeBytes + 1 };
    machine.refused("Stale", file("f", id(0), { content: long }), session);
    machine.done({ kind: "drainWorker", worker: content.holders[0]!, end: false });
    machine.refused("Stale", file("f", id(0), { content }), session);
  });

  it("lets a later command of the entry scan the new extents", () => {
    const { machine, session, content, id } = prepared();
    const truncate = { kind: "truncate", inode: id(0).inode, size: 10 } as const;
    machine.allDone([file("f", id(0), { content }), truncate], session);
    assert.equal(machine.at("/f").size, 10);
  });
});
