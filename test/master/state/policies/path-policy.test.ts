/** Tests path policies: permissions, inheritance and their effect on new files. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { type InodeId, rootInodeId } from "../../../../src/lib/ids.ts";
import { effectiveOf } from "../../../../src/master/state/core/path-policies.ts";
import { treeOf } from "../../../../src/master/state/core/queries.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import {
  noPolicy,
  type PathPolicy,
  type PolicyKey,
} from "../../../../src/rpc/protocol/path-policy.ts";
import { leader, Machine, nameOf, parentOf, requestOf } from "../machine-fixture.ts";

function setCommand(machine: Machine, path: string, policy: Partial<PathPolicy>): Command {
  return { kind: "setPathPolicy", inode: machine.at(path).id, policy: { ...noPolicy, ...policy } };
}

function set(machine: Machine, path: string, policy: Partial<PathPolicy>): void {
  machine.done(setCommand(machine, path, policy));
}

function clear(machine: Machine, path: string, ...keys: PolicyKey[]): void {
  machine.done({ kind: "clearPathPolicy", inode: machine.at(path).id, keys });
}

function effective(machine: Machine, path: string): Partial<PathPolicy> {
  const { policy } = effectiveOf(machine.state, machine.at(path).id);
  return Object.fromEntries(Object.entries(policy).filter(([, value]) => value !== undefined));
}

describe("policies on paths", () => {
  it("are inherited, and the nearest value of each key wins", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    machine.mkdir("/a/b");
    machine.create("/a/b/x");
    set(machine, "/", { writeType: "THROUGH", writeReplicas: 3 });
    set(machine, "/a/b", { writeType: "MUST_CACHE" });
    set(machine, "/a/b/x", { ttl: { seconds: 9, action: "free" } });
    assert.deepEqual(effective(machine, "/a/b/x"), {
      writeType: "MUST_CACHE",
      writeReplicas: 3,
      ttl: { seconds: 9, action: "free" },
    });
    const { sources } = effectiveOf(machine.state, machine.at("/a/b/x").id);
    assert.deepEqual(
      sources.map(({ key, path }) => [key, path]),
      [
        ["ttl", "/a/b/x"],
        ["writeType", "/a/b"],
        ["writeReplicas", "/"],
      ],
    );
    assert.deepEqual(effective(machine, "/a"), { writeType: "THROUGH", writeReplicas: 3 });
  });

  it("keep their other keys when one is set or cleared, and are gone with the last", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    set(machine, "/a", { writeReplicas: 2, quota: { bytes: 5, inodes: undefined } });
    set(machine, "/a", { writeReplicas: 3 });
    clear(machine, "/a", "quota");
    assert.deepEqual(effective(machine, "/a"), { writeReplicas: 3 });
    assert.equal(treeOf(machine.state)!.quotas, 0);
    clear(machine, "/a");
    assert.equal(machine.state.entries("policy/").length, 0);
    assert.equal(machine.at("/a").policies, undefined);
  });

  it("go with a directory that moves, and die with their inode", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    machine.mkdir("/b");
    const { inode } = machine.create("/a/x");
    set(machine, "/a/x", { pin: {} });
    set(machine, "/b", { writeType: "THROUGH" });
    machine.done({ kind: "unlink", parent: machine.at("/a").id, name: "x", held: false });
    machine.done({
      kind: "reapGarbage",
      keys: machine.state.entries("garbage/").map(([key]) => key),
    });
    assert.equal(machine.inode(inode), undefined);
    machine.done({ kind: "rmdir", parent: rootInodeId, name: "b" });
    assert.equal(machine.state.entries("policy/").length, 0);
    assert.equal(treeOf(machine.state)!.defaults, 0);
  });

  it("set the write type unless the creator specifies one", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    machine.mkdir("/a/b");
    set(machine, "/a", { writeType: "MUST_CACHE" });
    assert.equal(machine.create("/a/b/x").writeType, "MUST_CACHE");
    assert.equal(machine.create("/a/y", { writeType: "THROUGH" }).writeType, "THROUGH");
    assert.equal(machine.create("/z").writeType, "ASYNC_THROUGH");
  });

  it("override client defaults", () => {
    const byDefault = { writeType: "THROUGH", byDefault: true } as const;
    const typeAt = (path: string) => {
      const machine = Machine.make();
      machine.mkdir("/a");
      set(machine, "/a", { writeType: "MUST_CACHE" });
      return machine.create(path, byDefault).writeType;
    };
    assert.equal(typeAt("/a/x"), "MUST_CACHE");
    assert.equal(typeAt("/x"), "THROUGH");
  });

  it("set the owner of new files and drop the creator's set-id bits", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    set(machine, "/a", { owner: { uid: 7, gid: 8, mode: 0o020, umask: 0o007 } });
    const made = machine.create("/a/x", { mode: 0o6747 });
    assert.deepEqual([made.uid, made.gid, made.mode], [7, 8, 0o760]);
    const directory = machine.mkdir("/a/d", { mode: 0o755 });
    assert.deepEqual([directory.uid, directory.mode], [7, 0o770]);
    const link = machine.create("/a/l", { fileKind: "symlink", target: "x", mode: 0o777 });
    assert.equal(link.mode, 0o777);
  });

  it("reject unsatisfiable values", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    machine.create("/a/x");
    const bad: [string, Partial<PathPolicy>][] = [
      ["/a", {}],
      ["/a/x", { quota: { bytes: 1, inodes: undefined } }],
      ["/a/x", { owner: { uid: 1, gid: undefined, mode: undefined, umask: undefined } }],
      ["/a", { replication: { min: 3, max: 2 } }],
      ["/a", { replication: { min: 9, max: undefined } }],
      ["/a", { replication: { min: 0, max: 0 } }],
      ["/a", { writeReplicas: 0 }],
      ["/a", { writeReplicas: 9 }],
      ["/a", { ttl: { seconds: 0, action: "free" } }],
      ["/a", { syncIntervalMs: -2 }],
      ["/a", { owner: { uid: undefined, gid: undefined, mode: 0o10000, umask: undefined } }],
      ["/a", { quota: { bytes: undefined, inodes: undefined } }],
    ];
    for (const [path, policy] of bad) {
      machine.refused("InvalidArgument", setCommand(machine, path, policy));
    }
  });

  it("can be set by owners, but require the superuser to restrict others", () => {
    const machine = Machine.make();
    machine.mkdir("/a", { uid: 5 });
    const by = (uid: number, command: Command) => {
      const caller = { uid, gid: uid, groups: [] };
      const result = machine.apply(requestOf([command], { session: leader, caller }))
        .results[0]![0]!;
      return result.ok ? "done" : result.code;
    };
    const holders = setCommand(machine, "/a", { writeReplicas: 2 });
    assert.equal(by(6, holders), "NotPermitted");
    assert.equal(by(5, holders), "done");
    const forSuperuser: Partial<PathPolicy>[] = [
      { quota: { bytes: 1, inodes: undefined } },
      { pin: {} },
      { owner: { uid: 5, gid: undefined, mode: undefined, umask: undefined } },
      { ttl: { seconds: 5, action: "delete" } },
    ];
    for (const policy of forSuperuser) {
      assert.equal(by(5, setCommand(machine, "/a", policy)), "NotPermitted");
    }
    set(machine, "/a", { quota: { bytes: 1, inodes: undefined } });
    const all: Command = { kind: "clearPathPolicy", inode: machine.at("/a").id, keys: [] };
    assert.equal(by(5, all), "NotPermitted");
    assert.equal(by(5, { ...all, keys: ["writeReplicas"] }), "done");
  });
});

describe("effective policies", () => {
  it("match a naive ancestor walk under random changes [slow]", async function () {
    this.timeout(180_000);
    const place = fc.constantFrom("/a", "/b", "/a/c", "/b/d");
    const key = fc.constantFrom("writeReplicas", "ttl");
    const step = fc.oneof(
      fc.record({
        kind: fc.constant("set"),
        at: place,
        key,
        value: fc.integer({ min: 1, max: 8 }),
      }),
      fc.record({ kind: fc.constant("clear"), at: place, keys: fc.array(key, { maxLength: 2 }) }),
      fc.record({ kind: fc.constant("move"), at: place, to: fc.constantFrom("/", "/a", "/b") }),
    );
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 30 }), (steps) => {
        const machine = Machine.make();
        const session = machine.openSession();
        interface Node {
          parent: Node | undefined;
          values: Map<string, number>;
          inode: InodeId;
          name: string;
        }
        const root: Node = { parent: undefined, values: new Map(), inode: rootInodeId, name: "" };
        const nodes = new Map<string, Node>([["/", root]]);
        for (const path of ["/a", "/b", "/a/c", "/b/d"]) {
          const { inode } = machine.mkdir(path);
          const parent = nodes.get(parentOf(path))!;
          nodes.set(path, { parent, values: new Map(), inode, name: nameOf(path) });
        }
        for (const [sequence, step] of steps.entries()) {
          const node = nodes.get(step.at)!;
          const { inode } = node;
          let command: Command;
          if ("value" in step) {
            const ttl = { seconds: step.value, action: "free" } as const;
            const said = step.key === "ttl" ? { ttl } : { writeReplicas: step.value };
            const policy = { ...noPolicy, ...said };
            command = { kind: "setPathPolicy", inode, policy };
          } else if ("keys" in step) {
            command = { kind: "clearPathPolicy", inode, keys: step.keys };
          } else {
            const names = { sourceName: node.name, targetName: node.name, noReplace: true };
            const target = nodes.get(step.to)!;
            const parents = { sourceParent: node.parent!.inode, targetParent: target.inode };
            command = { kind: "rename", ...parents, ...names };
          }
          const request = requestOf([command], { session, sequence, acknowledgedBelow: sequence });
          const [result] = machine.apply(request).results[0]!;
          assert.deepEqual(machine.apply(request).replayed, [true]);
          if (!result!.ok) {
            assert.equal(command.kind, "rename");
            continue;
          }
          if ("value" in step) node.values.set(step.key, step.value);
          else if ("to" in step) node.parent = nodes.get(step.to)!;
          else if (step.keys.length === 0) node.values.clear();
          else for (const each of step.keys) node.values.delete(each);
          for (const each of nodes.values()) {
            const { policy } = effectiveOf(machine.state, each.inode);
            for (const name of ["writeReplicas", "ttl"] as const) {
              let at: Node | undefined = each;
              while (at !== undefined && !at.values.has(name)) at = at.parent;
              const found = name === "ttl" ? policy.ttl?.seconds : policy.writeReplicas;
              assert.equal(found, at?.values.get(name));
            }
          }
        }
        const other = new Machine();
        for (const entry of machine.entries) other.applyEntry(entry);
        assert.equal(other.state.hash(), machine.state.hash());
      }),
      { numRuns: 80 },
    );
  });
});
