/** Tests POSIX timestamp updates and the relatime rule. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { type InodeId, rootInodeId } from "../../../../src/lib/ids.ts";
import type { Inode } from "../../../../src/master/state/core/model.ts";
import { accessAclName, aclOfMode, encodeAcl } from "../../../../src/rpc/inode-rules/acl.ts";
import { maxAtimes } from "../../../../src/rpc/protocol/client-commands.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import type { Caller, Timestamp } from "../../../../src/rpc/protocol/namespace.ts";
import { isLater, needsAtimeUpdate, minus } from "../../../../src/rpc/inode-rules/relatime.ts";
import {
  commitCommand,
  createCommand,
  entryOf,
  extentsOver,
  Machine,
  pageOf,
  requestOf,
} from "../machine-fixture.ts";

type CommandOf<K extends Command["kind"]> = Extract<Command, { kind: K }>;

function attributes(
  inode: InodeId,
  overrides: Partial<CommandOf<"setAttributes">>,
): CommandOf<"setAttributes"> {
  const none = { mode: undefined, uid: undefined, gid: undefined };
  return {
    kind: "setAttributes",
    inode,
    ...none,
    atime: undefined,
    mtime: undefined,
    ...overrides,
  };
}

function renameOf(
  from: InodeId,
  to: InodeId,
  overrides: Partial<CommandOf<"rename">> = {},
): CommandOf<"rename"> {
  const names = { sourceName: "file", targetName: "other" };
  const places = { sourceParent: from, targetParent: to };
  return { kind: "rename", ...places, ...names, noReplace: false, ...overrides };
}

/** The times that changed, by path: a, m, c. */
type Touched = Readonly<Record<string, string>>;

/** Each command with its effect on the times of /, /d, /d/file, /d/other, /d/empty and /e. */
const table: [string, (at: (path: string) => Inode, machine: Machine) => Command, Touched][] = [
  ["create", (at) => createCommand(at("/d").id, "new"), { "/d": "mc" }],
  [
    "create of a directory",
    (at) => createCommand(at("/d").id, "new", { fileKind: "directory" }),
    { "/d": "mc" },
  ],
  ["create of what exists", (at) => createCommand(at("/d").id, "file", { exclusive: false }), {}],
  [
    "link",
    (at) => ({ kind: "link", inode: at("/d/file").id, parent: at("/e").id, name: "l" }),
    { "/d/file": "c", "/e": "mc" },
  ],
  [
    "unlink",
    (at) => ({ kind: "unlink", parent: at("/d").id, name: "file", held: true }),
    { "/d/file": "c", "/d": "mc" },
  ],
  ["rmdir", (at) => ({ kind: "rmdir", parent: at("/d").id, name: "empty" }), { "/d": "mc" }],
  [
    "deleteTree",
    (at) => ({ kind: "deleteTree", parent: at("/d").id, name: "empty" }),
    { "/d": "mc" },
  ],
  [
    "rename in a directory",
    (at) => renameOf(at("/d").id, at("/d").id, { targetName: "new" }),
    { "/d": "mc", "/d/file": "c" },
  ],
  [
    "rename over a file",
    (at) => renameOf(at("/d").id, at("/d").id),
    { "/d": "mc", "/d/file": "c", "/d/other": "c" },
  ],
  [
    "rename to another directory",
    (at) => renameOf(at("/d").id, at("/e").id),
    { "/d": "mc", "/e": "mc", "/d/file": "c" },
  ],
  ["rename to itself", (at) => renameOf(at("/d").id, at("/d").id, { targetName: "file" }), {}],
  [
    "an exchange",
    (at) => renameOf(at("/d").id, at("/d").id, { exchange: true }),
    { "/d": "mc", "/d/file": "c", "/d/other": "c" },
  ],
  ["chmod", (at) => attributes(at("/d/file").id, { mode: 0o600 }), { "/d/file": "c" }],
  ["chown", (at) => attributes(at("/d/file").id, { uid: 5, gid: 6 }), { "/d/file": "c" }],
  [
    "utimensat of the atime",
    (at) => attributes(at("/d/file").id, { atime: { sec: 1, nsec: 2 } }),
    { "/d/file": "ac" },
  ],
  [
    "utimensat of the mtime",
    (at) => attributes(at("/d/file").id, { mtime: { sec: 1, nsec: 2 } }),
    { "/d/file": "mc" },
  ],
  ["touch", (at) => attributes(at("/d/file").id, { touch: true }), { "/d/file": "amc" }],
  [
    "truncate",
    (at) => ({ kind: "truncate", inode: at("/d/file").id, size: 7 }),
    { "/d/file": "mc" },
  ],
  [
    "truncate to the same size",
    (at) => ({ kind: "truncate", inode: at("/d/file").id, size: 0 }),
    { "/d/file": "mc" },
  ],
  [
    "setXattr",
    (at) => ({
      kind: "setXattr",
      inode: at("/d/file").id,
      name: "user.a",
      value: new Uint8Array(1),
      how: "set",
    }),
    { "/d/file": "c" },
  ],
  [
    "removeXattr",
    (at) => ({ kind: "removeXattr", inode: at("/d/other").id, name: "user.b" }),
    { "/d/other": "c" },
  ],
  [
    "an access list",
    (at) => ({
      kind: "setXattr",
      inode: at("/d/file").id,
      name: accessAclName,
      value: encodeAcl(aclOfMode(0o600)),
      how: "set",
    }),
    { "/d/file": "c" },
  ],
  [
    "touchAtimes",
    (at) => ({
      kind: "touchAtimes",
      reads: [
        { inode: at("/d/file").id, at: { sec: 2 ** 40, nsec: 0 }, previous: at("/d/file").atime },
      ],
    }),
    { "/d/file": "a" },
  ],
  ["persist", (at) => ({ kind: "persist", inode: at("/d/file").id }), {}],
  ["release", (at) => ({ kind: "release", inode: at("/d/file").id }), {}],
  [
    "mount",
    (at) => ({
      kind: "mount",
      parent: at("/e").id,
      name: "m",
      uri: "file:///n",
      readOnly: false,
      options: {},
    }),
    { "/e": "mc" },
  ],
  ["loadPage", (at) => pageOf(at("/m").id, [entryOf("x")]), {}],
];

describe("the times of inodes", () => {
  for (const [name, commandOf, wanted] of table) {
    it(`are changed by ${name} as POSIX says`, () => {
      const machine = Machine.make();
      const session = machine.openSession();
      machine.done({
        kind: "mount",
        parent: rootInodeId,
        name: "m",
        uri: "file:///m",
        readOnly: false,
        options: {},
      });
      for (const path of ["/d", "/e", "/d/empty"]) machine.mkdir(path);
      machine.create("/d/file");
      machine.create("/d/other");
      const value = new Uint8Array(1);
      const other = machine.at("/d/other").id;
      machine.done({ kind: "setXattr", inode: other, name: "user.b", value, how: "set" });
      const paths = ["/", "/m", "/d", "/e", "/d/empty", "/d/file", "/d/other"];
      const before = new Map(paths.map((path) => [path, machine.at(path)]));
      machine.wallSeconds += 1000;
      const command = commandOf((path) => before.get(path)!, machine);
      machine.done(command, command.kind === "unlink" ? session : undefined);
      const touched: Record<string, string> = {};
      for (const [path, old] of before) {
        const now = machine.inode(old.id);
        if (now === undefined) continue;
        const changed = (["atime", "mtime", "ctime"] as const).filter((time) => {
          if (now[time].sec === old[time].sec) return false;
          const isGiven = now[time].sec === 1 && now[time].nsec === 2;
          assert.ok(isGiven || now[time].sec === machine.wallSeconds, `${path} ${time}`);
          return true;
        });
        if (changed.length > 0) touched[path] = changed.map((time) => time[0]).join("");
      }
      assert.deepEqual(touched, wanted);
    });
  }

  it("all start at the creation time", () => {
    const machine = Machine.make();
    const { atime, mtime, ctime } = machine.create("/f");
    assert.deepEqual([atime.sec, mtime, ctime], [machine.wallSeconds, atime, atime]);
  });

  it("change on commit only if the content changes", () => {
    const machine = Machine.make();
    const session = machine.openSession();
    const worker = machine.worker("w");
    const { inode } = machine.create("/f");
    const { writeId } = machine.done({ kind: "lease", inode }, session);
    const before = machine.inode(inode);
    const commit = { inode, writeId: writeId!, holders: [worker] };
    machine.done(commitCommand(commit), session);
    assert.deepEqual(machine.inode(inode).mtime, before.mtime);
    const extents = extentsOver(writeId!, 0, 10);
    machine.done(commitCommand({ ...commit, size: 10, extents }), session);
    const { mtime, ctime, atime } = machine.inode(inode);
    assert.deepEqual([mtime.sec, ctime.sec], [machine.wallSeconds, machine.wallSeconds]);
    assert.deepEqual(atime, before.atime);
  });

  it("keep nanoseconds and reject out-of-range ones", () => {
    const machine = Machine.make();
    const { inode } = machine.create("/f");
    const times = { atime: { sec: -5, nsec: 999_999_999 }, mtime: { sec: 2 ** 40, nsec: 1 } };
    const { atime, mtime } = machine.done(attributes(inode, times)).status!;
    assert.deepEqual({ atime, mtime }, times);
    machine.refused("InvalidArgument", attributes(inode, { atime: { sec: 0, nsec: 1e9 } }));
    machine.refused("InvalidArgument", attributes(inode, { mtime: { sec: 0, nsec: 1e9 } }));
  });

  it("are also validated in commits", () => {
    const machine = Machine.make();
    const session = machine.openSession();
    const { inode } = machine.create("/f");
    const writeId = machine.done({ kind: "lease", inode }, session).writeId!;
    const commit = commitCommand({ inode, writeId, mtime: { sec: 0, nsec: 1e9 } });
    machine.refused("InvalidArgument", commit, session);
  });

  it("can be set by owners and touched by writers", () => {
    const machine = Machine.make();
    const { inode } = machine.create("/f", { mode: 0o622 });
    const stranger: Caller = { uid: 7, gid: 7, groups: [] };
    const codeOf = (overrides: Partial<CommandOf<"setAttributes">>) => {
      const request = requestOf([attributes(inode, overrides)], { caller: stranger });
      const result = machine.apply(request).results[0]![0]!;
      return result.ok ? undefined : result.code;
    };
    assert.equal(codeOf({ touch: true }), undefined);
    assert.equal(codeOf({ mtime: { sec: 1, nsec: 0 } }), "NotPermitted");
    assert.equal(codeOf({ touch: true, mode: 0o777 }), "NotPermitted");
    machine.done(attributes(inode, { mode: 0o644 }));
    assert.equal(codeOf({ touch: true }), "PermissionDenied");
  });
});

describe("access times", () => {
  const touch = (...reads: CommandOf<"touchAtimes">["reads"]): Command => ({
    kind: "touchAtimes",
    reads,
  });

  const readOf = (machine: Machine, inode: InodeId, agoSeconds = 0) => {
    const at = { sec: machine.wallSeconds - agoSeconds, nsec: 5 };
    return { inode, at, previous: machine.inode(inode).atime };
  };

  it("advance to the read time, unless they were set since the read", () => {
    const machine = Machine.make();
    const { inode } = machine.create("/f");
    machine.wallSeconds += 100;
    const first = readOf(machine, inode, 3);
    machine.done(attributes(inode, { mode: 0o600 }));
    assert.equal(machine.done(touch(first)).count, 1);
    assert.deepEqual(machine.inode(inode).atime, first.at);
    const second = readOf(machine, inode);
    machine.done(attributes(inode, { atime: { sec: 1, nsec: 0 } }));
    assert.equal(machine.done(touch(second)).count, 0);
  });

  it("never go back, and change nothing else", () => {
    const machine = Machine.make();
    const { inode } = machine.create("/f");
    const before = machine.inode(inode);
    assert.equal(machine.done(touch(readOf(machine, inode, 10))).count, 0);
    machine.done(touch(readOf(machine, inode)));
    assert.deepEqual({ ...machine.inode(inode), atime: before.atime }, before);
  });

  it("skip deleted inodes, in bounded batches", () => {
    const machine = Machine.make();
    const read = readOf(machine, machine.create("/f").inode);
    assert.equal(machine.done(touch({ ...read, inode: 999 as InodeId }, read)).count, 1);
    const many = Array.from({ length: maxAtimes + 1 }, () => read);
    machine.refused("InvalidArgument", touch(...many));
  });

  it("follow relatime for any sequence of reads", async () => {
    const time = fc.record({
      sec: fc.integer({ min: 0, max: 200_000 }),
      nsec: fc.nat(999_999_999),
    });
    await fc.assert(
      fc.property(time, time, time, time, (atime, mtime, ctime, now) => {
        const nanos = ({ sec, nsec }: Timestamp) => BigInt(sec) * 1_000_000_000n + BigInt(nsec);
        const wanted =
          nanos(atime) <= nanos(mtime) ||
          nanos(atime) <= nanos(ctime) ||
          nanos(now) - nanos(atime) >= 86_400_000_000_000n;
        assert.equal(needsAtimeUpdate({ atime, mtime, ctime }, now), wanted);
        assert.equal(isLater(atime, mtime), nanos(atime) > nanos(mtime));
        const ms = now.nsec % 100_000;
        assert.equal(nanos(minus(now, ms)), nanos(now) - BigInt(ms) * 1_000_000n);
      }),
    );
  });
});
