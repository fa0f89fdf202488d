import assert from "node:assert/strict";
import { rootInodeId, rootMountId, type SessionId } from "../../../../src/lib/ids.ts";
import { sourceOf } from "../../../../src/master/state/core/file-states.ts";
import {
  leaseOf,
  leaseSummaryOf,
  recallOf,
} from "../../../../src/master/state/directory-leases/table.ts";
import { aclOfMode, defaultAclName, encodeAcl } from "../../../../src/rpc/inode-rules/acl.ts";
import type { Command, Request } from "../../../../src/rpc/protocol/commands.ts";
import { contendedMs, type LeaseMode } from "../../../../src/rpc/protocol/directory-leases.ts";
import { noPolicy } from "../../../../src/rpc/protocol/path-policy.ts";
import { createCommand, entryOf, Machine, pageOf, requestOf } from "../machine-fixture.ts";

describe("directory leases in the state machine", () => {
  let machine: Machine;
  let holder: SessionId;
  let other: SessionId;
  let sequence = 10;
  const user = { caller: { uid: 5, gid: 5, groups: [] }, isUntrusted: true };

  beforeEach(() => {
    machine = Machine.make();
    [holder, other] = [machine.openSession(), machine.openSession()];
    for (const path of ["/a", "/a/d", "/a/d/sub", "/b"]) machine.mkdir(path, { mode: 0o755 });
    machine.write("/a/d/f", 10, { holders: [machine.worker("w")], session: holder });
  });

  const id = (path: string) => machine.at(path).id;
  const held = (path = "/a/d") => leaseOf(machine.state, { directory: id(path), session: holder });
  const send = (command: Command, session = other, fields: Partial<Request> = {}) =>
    machine.apply(requestOf([command], { session, sequence: sequence++, ...fields }));
  const acquire = (mode: LeaseMode, fields: Partial<Request> = {}, path = "/a/d") => {
    send({ kind: "acquireDirectories", inodes: [id(path)], mode }, holder, fields);
    return held(path);
  };
  const release = (lease = held()!) =>
    send({ kind: "releaseDirectories", leases: [recallOf(lease, false)] }, holder);
  const chmod = (path: string): Command => ({
    kind: "setAttributes",
    inode: id(path),
    mode: 0o700,
    uid: undefined,
    gid: undefined,
    atime: undefined,
    mtime: undefined,
  });
  const quota = (): Command => ({
    kind: "setPathPolicy",
    inode: id("/a"),
    policy: { ...noPolicy, quota: { bytes: 1000, inodes: undefined } },
  });
  const moveAncestor = (): Command => ({
    kind: "rename",
    sourceParent: rootInodeId,
    sourceName: "a",
    targetParent: id("/b"),
    targetName: "a",
    noReplace: false,
  });

  const cases: [name: string, command: () => Command, recall?: "release" | "downgrade"][] = [
    ["a create", () => createCommand(id("/a/d"), "g"), "release"],
    ["a chmod of the directory", () => chmod("/a/d"), "release"],
    ["a chmod of a file", () => chmod("/a/d/f"), "release"],
    ["a truncation", () => ({ kind: "truncate", inode: id("/a/d/f"), size: 1 }), "release"],
    [
      "a link elsewhere",
      () => ({ kind: "link", inode: id("/a/d/f"), parent: id("/b"), name: "l" }),
      "release",
    ],
    [
      "an xattr",
      () => ({
        kind: "setXattr",
        inode: id("/a/d/f"),
        name: "user.a",
        value: Buffer.of(1),
        how: "set",
      }),
      "release",
    ],
    ["a quota above", quota, "release"],
    [
      "a mount option",
      () => ({
        kind: "updateMount",
        mount: rootMountId,
        set: { syncIntervalMs: "0" },
        unset: [],
        readOnly: undefined,
        shared: undefined,
        overlap: undefined,
      }),
      "release",
    ],
    [
      "a failing unlink",
      () => ({ kind: "unlink", parent: id("/a/d"), name: "no", held: false }),
      "downgrade",
    ],
    ["a failing rmdir", () => ({ kind: "rmdir", parent: id("/a"), name: "d" }), "downgrade"],
    ["a move of an ancestor", moveAncestor, "downgrade"],
    ["a create in a subdirectory", () => createCommand(id("/a/d/sub"), "g")],
    ["a chmod of an ancestor", () => chmod("/a")],
    [
      "an access time",
      () => ({
        kind: "touchAtimes",
        reads: [
          { inode: id("/a/d/f"), at: { sec: 2 ** 40, nsec: 0 }, previous: { sec: 0, nsec: 0 } },
        ],
      }),
    ],
  ];
  for (const [name, command, recall] of cases) {
    it(`asks for ${recall ?? "nothing"} before ${name}`, () => {
      assert.equal(acquire("exclusive")?.isExclusive, true);
      // The check must not rely on a new ctime.
      machine.wallSeconds = 0;
      const before = machine.state.entries("inode/");
      const { blockedBy, changes } = send(command());
      assert.equal(held()?.recall, recall);
      assert.equal(blockedBy![0] !== undefined, recall !== undefined);
      if (recall === undefined) return;
      assert.deepEqual(changes.leaseRecalls, [recallOf(held()!, recall === "downgrade")]);
      assert.deepEqual(machine.state.entries("inode/"), before);
    });
  }

  for (const mover of ["the holder", "another session"]) {
    it(`is recalled when ${mover} moves an ancestor under another sync interval`, () => {
      send({ kind: "setPathPolicy", inode: id("/b"), policy: { ...noPolicy, syncIntervalMs: 0 } });
      acquire("shared");
      const { changes } = send(moveAncestor(), mover === "the holder" ? holder : other);
      assert.deepEqual(changes.leaseRecalls, [recallOf(held("/b/a/d")!, false)]);
    });
  }

  it("executes a blocked request once, and keeps new leases out of its way", () => {
    acquire("shared");
    const commands = [createCommand(id("/b"), "g"), createCommand(id("/a/d"), "g")];
    const request = requestOf(commands, { session: other, sequence: 16 });
    machine.apply(request, requestOf([createCommand(id("/b"), "unrelated")]));
    assert.deepEqual([machine.exists("/b/g"), machine.exists("/b/unrelated")], [false, true]);
    assert.ok(send(createCommand(id("/a/d"), "deferred"), holder).results[0]![0]!.ok);
    release();
    assert.equal(acquire("shared"), undefined);
    const { results, replayed } = machine.apply(request, request);
    assert.ok(results.flat().every(({ ok }) => ok));
    assert.deepEqual(replayed, [false, true]);
    machine.clusterTimeMs += contendedMs;
    assert.ok(acquire("shared"));
  });

  it("is recalled by a change in the UFS, but not by write-back, loading or an idle sync", () => {
    const entry = entryOf("s3", { attributesPending: true });
    machine.done(pageOf(id("/a/d"), [entry]));
    acquire("exclusive");
    machine.settle();
    machine.done({
      kind: "loadAttributes",
      inodes: [{ inode: id("/a/d/s3"), rights: entry, mtime: entry.mtime }],
    });
    machine.done(pageOf(id("/a/d"), [entry], { startedAtMs: 1000 }));
    assert.equal(held()!.recall, undefined);
    machine.refused("Busy", pageOf(id("/a/d"), [{ ...entry, fingerprint: "new" }]));
  });

  it("is recalled, without a wait, only by a load that finds a file's owner full", () => {
    machine.done(pageOf(id("/a/d"), [entryOf("s3")]));
    const { id: inode } = machine.at("/a/d/s3");
    const { writeId } = sourceOf(machine.at("/a/d/s3"))!;
    acquire("shared");
    for (const overflows of [false, true]) {
      machine.done({ kind: "setLastHolders", inode, writeId, holders: [], overflows });
      assert.equal(held()!.recall, overflows ? "release" : undefined);
    }
  });

  for (const [name, command] of [
    ["closed", () => chmod("/a")],
    ["moved", moveAncestor],
  ] as const) {
    it(`recalls a user's lease before an ancestor is ${name}`, () => {
      acquire("shared", user);
      send(command());
      assert.equal(held()?.recall, "release");
    });
  }

  describe("that are wide", () => {
    const directory = (name: string) => entryOf(name, { kind: "directory", mode: 0o755 });
    const widen = (session = holder) => {
      const lease = { session, directory: id("/b"), mode: "shared", isWide: true } as const;
      machine.done({ kind: "grantDirectory", ...lease });
      return held("/b");
    };

    beforeEach(() => {
      machine.mkdir("/b/made");
      machine.done(pageOf(id("/b"), [directory("d"), directory("out")]));
      machine.done(pageOf(id("/b/out"), []));
      assert.equal(widen()?.isWide, true);
      machine.done(pageOf(id("/b/d"), [directory("e"), entryOf("f")], { last: false }));
    });

    const changes: [name: string, command: () => Command, recall?: "release"][] = [
      ["a chmod of a subdirectory", () => chmod("/b/d"), "release"],
      ["a truncation there", () => ({ kind: "truncate", inode: id("/b/d/f"), size: 1 }), "release"],
      ["a change further down", () => chmod("/b/d/e")],
      ["a create in a directory that Weir has made", () => createCommand(id("/b/made"), "g")],
    ];
    for (const [name, command, recall] of changes) {
      it(`ask for ${recall ?? "nothing"} before ${name}`, () => {
        // This must not narrow the lease.
        acquire("shared", {}, "/b");
        send(command());
        assert.equal(held("/b")!.recall, recall);
      });
    }

    it("keep other sessions from deferring changes in a subdirectory", () => {
      send({ kind: "acquireDirectories", inodes: [id("/b/out")], mode: "exclusive" });
      const lease = leaseOf(machine.state, { directory: id("/b/out"), session: other });
      assert.equal(lease?.isExclusive, false);
    });

    it("are recalled only once by the writers of a subdirectory", () => {
      const create = (name: string) => send(createCommand(id("/b/out"), name)).results[0]![0]!.ok;
      assert.deepEqual([create("1"), create("1")], [false, false]);
      release(held("/b"));
      assert.equal(widen(), undefined);
      assert.ok(create("1"));
      machine.clusterTimeMs += contendedMs;
      assert.ok(widen());
      assert.ok(create("2"));
    });

    it("are recalled only once by a writer that has one itself", () => {
      const create = (name: string) => send(createCommand(id("/b/out"), name)).results[0]![0]!.ok;
      widen(other);
      assert.equal(create("1"), false);
      release(held("/b"));
      assert.ok(create("1"));
      const own = leaseOf(machine.state, { directory: id("/b"), session: other })!;
      assert.equal(own.recall, "release");
      send({ kind: "releaseDirectories", leases: [recallOf(own, false)] });
      assert.ok(create("2"));
      machine.clusterTimeMs += contendedMs;
      assert.ok(widen());
      assert.ok(create("3"));
    });
  });

  it("grants no more than the user's permissions allow", () => {
    assert.equal(acquire("exclusive", user)?.isExclusive, false);
    release();
    send(chmod("/a"));
    assert.equal(acquire("shared", user), undefined);
    assert.equal(acquire("shared", user, "/a"), undefined);
  });

  it("does not let a user recall the lease on a hidden directory", () => {
    send(chmod("/a"));
    acquire("exclusive");
    send(createCommand(id("/a/d"), "g"), other, user);
    assert.equal(held()!.recall, undefined);
  });

  it("grants only shared leases on the root, under a quota and beside another holder", () => {
    send(quota());
    send({ kind: "acquireDirectories", inodes: [id("/b")], mode: "shared" });
    for (const path of ["/", "/a/d", "/b"])
      assert.equal(acquire("exclusive", {}, path)?.isExclusive, false);
  });

  it("grants a lease with mkdir, and asks for a downgrade when the holder adds a default ACL", () => {
    send(createCommand(id("/b"), "n", { fileKind: "directory", leaseDirectory: true }), holder);
    assert.equal(held("/b/n")?.isExclusive, true);
    const value = encodeAcl(aclOfMode(0o700));
    send({ kind: "setXattr", inode: id("/b/n"), name: defaultAclName, value, how: "set" }, holder);
    assert.equal(held("/b/n")?.recall, "downgrade");
  });

  it("ignores a late release, and the revocation of a lease that was not recalled", () => {
    const [first, second] = [acquire("shared"), acquire("shared")];
    release(first);
    machine.done({ kind: "revokeDirectories", recalls: [recallOf(second!, false)] });
    assert.deepEqual(held(), second);
  });

  it("honours the leases of an expired session until they are revoked", () => {
    acquire("shared");
    machine.done({ kind: "closeSession", session: holder });
    const recalls = send(chmod("/a/d/f")).blockedBy![0]!;
    machine.done({ kind: "revokeDirectories", recalls });
    assert.equal(leaseSummaryOf(machine.state).count, 0);
  });

  it("ends the leases of a session that a new process resumes", () => {
    acquire("exclusive");
    send({ kind: "resumeSession", keptDrafts: [] }, holder);
    assert.equal(held(), undefined);
  });

  it("allow exclusive leases in a tree again once the blocked request has run", () => {
    const lease = acquire("exclusive")!;
    send(moveAncestor());
    release(lease);
    assert.equal(acquire("exclusive")?.isExclusive, false);
    send(moveAncestor());
    assert.equal(acquire("exclusive", {}, "/b/a/d")?.isExclusive, true);
  });
});
