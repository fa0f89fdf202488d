import assert from "node:assert/strict";
import * as fc from "fast-check";
import type { Inode } from "../../../../src/master/state/core/model.ts";
import { aclOf, defaultAclOf } from "../../../../src/master/state/core/queries.ts";
import { mayAccess, setGroupId } from "../../../../src/rpc/inode-rules/access.ts";
import {
  accessAclName,
  type Acl,
  aclOfMode,
  defaultAclName,
  encodeAcl,
} from "../../../../src/rpc/inode-rules/acl.ts";
import type { Caller } from "../../../../src/rpc/protocol/namespace.ts";
import { Machine } from "../machine-fixture.ts";
import { Jobs } from "./jobs-fixture.ts";

const id = fc.integer({ min: 1, max: 3 });
const permissions = fc.oneof(fc.nat(7), fc.constant(7));
const entry = <T extends string>(tag: T) => permissions.map((bits) => [{ tag, permissions: bits }]);
const named = <T extends string>(tag: T) =>
  fc.uniqueArray(fc.record({ tag: fc.constant(tag), id, permissions }), {
    selector: (each) => each.id,
    maxLength: 2,
  });
const acl = fc.option(
  fc
    .tuple(
      entry("userObj"),
      named("user"),
      entry("groupObj"),
      named("group"),
      entry("mask"),
      entry("other"),
    )
    .map((parts): Acl => parts.flat()),
  { nil: undefined, freq: 2 },
);
const rights = fc.record({ uid: id, gid: id, mode: fc.nat(0o3777), access: acl, defaults: acl });
type Given = typeof rights extends fc.Arbitrary<infer T> ? T : never;

const users = [1, 2, 3, 4].flatMap((uid) =>
  [[], [1], [2], [3], [1, 2], [1, 3], [2, 3], [1, 2, 3]].map((groups) => ({ uid, gid: 9, groups })),
);
const paths = ["/log", "/out", "/out/d", "/out/d/b"];

/** Returns a copy of the rights at each path: of the first run, of the second, and of a checkout. */
async function checkOut(
  kept: Given,
  present: Given | "removed",
  { placeholderMode, modes = {} }: { placeholderMode?: number; modes?: Jobs["modes"] } = {},
) {
  const machine = Machine.make();
  machine.isChecked = false;
  const jobs = new Jobs(machine);
  const [outputs, entries] = [
    ["out/", "log"],
    ["d/", "d/b"],
  ];
  const describe = (node: Inode) => {
    const { kind, uid, gid, mode } = node;
    return {
      kind,
      uid,
      gid,
      mode,
      access: aclOf(machine.state, node),
      defaults: defaultAclOf(machine.state, node),
    };
  };
  const set = ({ access, defaults, ...attributes }: Given, at = paths) =>
    at.map((path) => {
      const { id: inode, kind } = machine.at(path);
      for (const name of [accessAclName, defaultAclName])
        machine.run({ kind: "removeXattr", inode, name });
      const mode = attributes.mode & (kind === "file" ? 0o777 : 0o7777);
      machine.done({
        kind: "setAttributes",
        inode,
        ...attributes,
        mode,
        atime: undefined,
        mtime: undefined,
      });
      const put = (name: string, value: Acl) =>
        machine.done({ kind: "setXattr", inode, name, value: encodeAcl(value), how: "set" });
      if (access) put(accessAclName, access);
      if (defaults && kind === "directory") put(defaultAclName, defaults);
      return describe(machine.at(path));
    });
  const all = () => paths.map((path) => describe(machine.at(path)));
  jobs.modes = modes;
  const first = jobs.record(outputs);
  assert.equal(await jobs.run(first, entries), "ok");
  const created = all();
  const before = set(kept);
  const second = jobs.record(outputs, { replaces: first });
  assert.equal(await jobs.publish({ ...jobs.stage(second, entries, 20), keeps: true }), "ok");
  const updated = all();
  const replaced = present === "removed" ? [] : set(present);
  for (const path of present === "removed" ? paths.toReversed() : []) {
    const { link, kind } = machine.at(path);
    machine.done(
      kind === "file" ? { kind: "unlink", ...link!, held: false } : { kind: "rmdir", ...link! },
    );
  }
  const checkout = jobs.record(outputs, { replaces: second, checkout: first });
  if (placeholderMode !== undefined) set({ ...plain, mode: placeholderMode }, ["/log", "/out"]);
  assert.equal(await jobs.run(checkout, entries, 10, first), "ok");
  return { created, before, updated, replaced, copies: all() };
}
type Seen = Awaited<ReturnType<typeof checkOut>>["copies"][number];

const plain: Given = { uid: 1, gid: 2, mode: 0o755, access: undefined, defaults: undefined };
const mayUse = (user: Caller, node: Seen, wanted: number) =>
  mayAccess(user, node, wanted, node.access);

/** Checks an entry that user 2 of group 3 creates in the directory, with umask 077. */
function mayUseChild(user: Caller, directory: Seen, wanted: number): boolean {
  const child = { ...directory, uid: 2, gid: directory.mode & setGroupId ? directory.gid : 3 };
  return mayAccess(user, child, wanted, directory.defaults ?? aclOfMode(0o700));
}

/** The owner could have changed the mode, and a program may become executable. */
function hadAccess(user: Caller, old: Seen, wanted: number, may = mayUse): boolean {
  if (may !== mayUse) return may(user, old, wanted);
  const bits = old.kind === "file" ? wanted & 6 : wanted;
  return user.uid === old.uid || bits === 0 || may(user, old, bits);
}

describe("the output of a job", function () {
  this.timeout(120_000);
  const modesOf = (seen: Seen[]) => seen.map(({ mode }) => mode.toString(8)).join(" ");

  it("has the mode that its job gave it, without setuid and setgid", async () => {
    const { created } = await checkOut(plain, plain, {
      modes: { file: 0o6775, directory: 0o3700 },
    });
    assert.equal(modesOf(created), "775 1700 1700 775");
  });

  for (const [old, given, expected] of [
    [0o644, 0o755, "755"],
    [0o755, 0o644, "644"],
    [0o644, 0o600, "600"],
    [0o640, 0o755, "750"],
    [0o664, 0o644, "664"],
    [0o444, 0o666, "644"],
  ] as const) {
    it(`gets ${expected} from ${given.toString(8)} in the place of ${old.toString(8)}`, async () => {
      const { updated } = await checkOut({ ...plain, mode: old }, plain, {
        modes: { file: given },
      });
      assert.equal(modesOf([updated[0]!, updated[3]!]), `${expected} ${expected}`);
    });
  }

  it("lets nobody read or write more than the one that it replaces", () => {
    const modes = fc.record({ file: fc.nat(0o7777), directory: fc.nat(0o7777) });
    return fc.assert(
      fc.property(rights, modes, async (old, given) => {
        const { before, updated } = await checkOut({ ...old, uid: 1 }, plain, { modes: given });
        for (const [i, node] of updated.entries()) {
          const gained = (user: Caller) =>
            [1, 2, 4, 6].some(
              (bits) => mayUse(user, node, bits) && !hadAccess(user, before[i]!, bits),
            );
          assert.deepEqual(users.filter(gained), [], paths[i]);
        }
      }),
    );
  });
});

describe("the copy of a kept output", function () {
  this.timeout(120_000);

  it("grants nothing that the kept or the present entry denies", () =>
    fc.assert(
      fc.property(rights, rights, async (kept, present) => {
        const { before, replaced, copies } = await checkOut(kept, present);
        for (const [i, copy] of copies.entries()) {
          for (const user of users) {
            // An owner can change the mode. User 1 owns the job.
            if (user.uid === copy.uid && user.uid !== 1 && user.uid !== kept.uid)
              assert.ok(mayUse(user, before[i]!, 4));
            for (const may of [mayUse, mayUseChild]) {
              const gained = [1, 2, 3, 4, 5, 6, 7].filter(
                (bits) =>
                  may(user, copy, bits) &&
                  !(may(user, before[i]!, bits) && hadAccess(user, replaced[i]!, bits, may)),
              );
              assert.equal(
                gained.length,
                0,
                `${may.name} ${paths[i]} ${user.uid} ${user.groups.join()}`,
              );
            }
          }
        }
      }),
    ));

  it("has the kept rights if the present ones are the same, or the path is free", () =>
    fc.assert(
      fc.property(rights, fc.boolean(), async (kept, isRemoved) => {
        const { before, copies } = await checkOut(kept, isRemoved ? "removed" : kept);
        assert.deepEqual(copies, before);
      }),
    ));

  it("stays readable for a user whom both ACLs name", async () => {
    const sharedWith = (...ids: number[]): Given => {
      const [owner, group, other] = aclOfMode(0o700);
      const readers = ids.map((each) => ({ tag: "user", id: each, permissions: 5 }) as const);
      return {
        ...plain,
        access: [owner!, ...readers, group!, { tag: "mask", permissions: 5 }, other!],
      };
    };
    for (const copy of (await checkOut(sharedWith(2, 3), sharedWith(3, 4))).copies) {
      assert.deepEqual(
        [1, 2, 3, 4].filter((uid) => mayUse({ uid, gid: 9, groups: [] }, copy, 4)),
        [1, 3],
      );
    }
  });

  it("is executable again, for those who may read the present file", async () => {
    const { copies } = await checkOut(plain, { ...plain, mode: 0o440 });
    assert.deepEqual([copies[0]!.mode, copies[3]!.mode], [0o750, 0o750]);
  });

  it("respects a chmod of its placeholder", async () => {
    const { copies } = await checkOut(plain, "removed", { placeholderMode: 0o700 });
    assert.deepEqual([copies[0]!.mode, copies[1]!.mode], [0o700, 0o700]);
  });
});
