/** Tests TTL expiry in the state machine, including protection against a wrong clock. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { type InodeId, rootInodeId } from "../../../../src/lib/ids.ts";
import { effectiveOf } from "../../../../src/master/state/core/path-policies.ts";
import { clockToleranceMs } from "../../../../src/master/state/policies/ttl.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { maxExpired } from "../../../../src/rpc/protocol/leader-commands.ts";
import { noPolicy, type PathPolicy } from "../../../../src/rpc/protocol/path-policy.ts";
import { createCommand, entryOf, Machine, pageOf, requestOf } from "../machine-fixture.ts";

const day = 24 * 3600;

function set(machine: Machine, path: string, ttl: PathPolicy["ttl"]): void {
  const inode = machine.at(path).id;
  machine.done({ kind: "setPathPolicy", inode, policy: { ...noPolicy, ttl } });
}

/** Advances wall time and cluster time equally. */
function pass(machine: Machine, seconds: number): void {
  machine.wallSeconds += seconds;
  machine.clusterTimeMs += seconds * 1000;
}

function expire(machine: Machine, directory: string, ...names: string[]): Command {
  return { kind: "expire", directory: machine.at(directory).id, names };
}

function begin(): Machine {
  const machine = Machine.make();
  machine.mkdir("/a");
  machine.done({ kind: "setTtlClock", accept: false });
  return machine;
}

describe("a TTL", () => {
  it("expires unchanged files exactly on time", () => {
    const machine = begin();
    set(machine, "/a", { seconds: 100, action: "delete" });
    machine.create("/a/x");
    pass(machine, 97);
    assert.equal(machine.done(expire(machine, "/a", "x")).count, 0);
    pass(machine, 1);
    assert.equal(machine.done(expire(machine, "/a", "x")).count, 1);
    assert.equal(machine.exists("/a/x"), false);
  });

  it("A18: removes nothing unless it was asked to delete", () => {
    const machine = begin();
    set(machine, "/a", { seconds: 1, action: "free" });
    machine.create("/a/x");
    pass(machine, 1000);
    assert.equal(machine.done(expire(machine, "/a", "x")).count, 0);
    assert.equal(machine.pending().filter(({ action }) => action.kind === "delete").length, 0);
  });

  it("is the nearest one, that of a file before that of its directory", () => {
    const machine = begin();
    set(machine, "/a", { seconds: 1, action: "delete" });
    machine.mkdir("/a/b");
    set(machine, "/a/b", { seconds: day, action: "delete" });
    machine.create("/a/b/x");
    machine.create("/a/y");
    set(machine, "/a/y", { seconds: day, action: "free" });
    pass(machine, 1000);
    assert.equal(machine.done(expire(machine, "/a/b", "x")).count, 0);
    assert.equal(machine.done(expire(machine, "/a", "y", "none")).count, 0);
  });

  it("counts from the last change of the content", () => {
    const machine = begin();
    set(machine, "/a", { seconds: 100, action: "delete" });
    const { inode } = machine.create("/a/x");
    pass(machine, 90);
    machine.done({ kind: "truncate", inode, size: 7 });
    pass(machine, 50);
    assert.equal(machine.done(expire(machine, "/a", "x")).count, 0);
  });

  it("counts from a file's arrival, even with a preserved mtime", () => {
    const machine = begin();
    for (const path of ["/home", "/home/moved", "/a/store"]) machine.mkdir(path);
    machine.create("/home/moved/x");
    machine.done({ kind: "setTtlClock", accept: false });
    pass(machine, 60 * day);
    set(machine, "/a", { seconds: 30 * day, action: "delete" });
    const mtime = { sec: machine.wallSeconds - 400 * day, nsec: 0 };
    const { inode } = machine.create("/a/copied");
    const none = { mode: undefined, uid: undefined, gid: undefined, atime: undefined };
    machine.done({ kind: "setAttributes", inode, ...none, mtime });
    const { id: store } = machine.at("/a/store");
    machine.unload(store);
    const link = entryOf("link", { kind: "symlink", target: "x", mtime });
    machine.done(pageOf(store, [link, entryOf("x", { mtime })]));
    const [sourceParent, targetParent] = [machine.at("/home").id, machine.at("/a").id];
    const names = { sourceName: "moved", targetName: "moved", noReplace: true };
    machine.done({ kind: "rename", sourceParent, targetParent, ...names });
    const all = [expire(machine, "/a", "copied"), expire(machine, "/a/store", "x")];
    all.push(expire(machine, "/a/moved", "x"), expire(machine, "/a/store", "link"));
    const ended = () => all.map((command) => machine.done(command).count);
    assert.deepEqual(ended(), [0, 0, 0, 0]);
    pass(machine, 30 * day);
    assert.deepEqual(ended(), [1, 1, 1, 1]);
  });

  it("does not delete across a mount point unless set there", () => {
    const machine = begin();
    set(machine, "/a", { seconds: 1, action: "delete" });
    const at = { parent: machine.at("/a").id, name: "papers" };
    machine.done({ kind: "mount", ...at, uri: "file:///papers", readOnly: false, options: {} });
    const papers = machine.at("/a/papers").id;
    machine.done(pageOf(papers, [entryOf("x")]));
    pass(machine, 1000);
    assert.equal(effectiveOf(machine.state, papers).policy.ttl, undefined);
    assert.equal(machine.done(expire(machine, "/a/papers", "x")).count, 0);
    set(machine, "/a/papers", { seconds: 1, action: "delete" });
    assert.equal(machine.done(expire(machine, "/a/papers", "x")).count, 1);
  });

  it("skips open files and directories that are nonempty or have policies", () => {
    const machine = begin();
    const session = machine.openSession();
    machine.create("/a/x", { lease: true }, session);
    for (const name of ["full", "said", "empty", "unloaded"]) machine.mkdir(`/a/${name}`);
    machine.create("/a/full/y");
    machine.unload(machine.at("/a/unloaded").id);
    const holders = { ...noPolicy, writeReplicas: 2 };
    machine.done({ kind: "setPathPolicy", inode: machine.at("/a/said").id, policy: holders });
    set(machine, "/", { seconds: 1, action: "delete" });
    pass(machine, 1000);
    const names = ["x", "full", "said", "empty", "unloaded"];
    assert.equal(machine.done(expire(machine, "/a", ...names)).count, 1);
    assert.equal(machine.exists("/a/empty"), false);
  });

  it("keeps empty directories that their owner might be unable to recreate", () => {
    const machine = begin();
    set(machine, "/a", { seconds: 1, action: "delete" });
    for (const path of ["/a/ann", "/a/ann/own"]) machine.mkdir(path);
    machine.mkdir("/a/ann/bobs", { uid: 7 });
    pass(machine, 1000);
    assert.equal(machine.done(expire(machine, "/a/ann", "own", "bobs")).count, 1);
    assert.ok(machine.exists("/a/ann/bobs"));
    machine.done({ kind: "rmdir", parent: machine.at("/a/ann").id, name: "bobs" });
    pass(machine, 1000);
    assert.equal(machine.done(expire(machine, "/a", "ann")).count, 0);
  });

  it("that deletes cannot be overridden by owners of descendants", () => {
    const machine = begin();
    const ann = { uid: 1000, gid: 1000, groups: [] };
    const inode = machine.mkdir("/a/ann").inode;
    const ttl = { seconds: 9999 * day, action: "free" as const };
    const outdo: Command = { kind: "setPathPolicy", inode, policy: { ...noPolicy, ttl } };
    const clear: Command = { kind: "clearPathPolicy", inode, keys: [] };
    for (const command of [outdo, clear]) assert.ok(machine.runAs(ann, command).ok);
    set(machine, "/a", { seconds: day, action: "delete" });
    assert.equal(machine.runAs(ann, outdo).ok, false);
    set(machine, "/a/ann", { seconds: day, action: "delete" });
    for (const command of [outdo, clear]) assert.equal(machine.runAs(ann, command).ok, false);
    machine.done(outdo);
  });

  it("deletes from the UFS as unlink does", () => {
    const machine = begin();
    const session = machine.openSession();
    const holders = [machine.worker("w")];
    set(machine, "/a", { seconds: 1, action: "delete" });
    machine.write("/a/x", 10, { holders, session });
    machine.settle();
    pass(machine, 1000);
    machine.done(expire(machine, "/a", "x"));
    const [op] = machine.pending();
    assert.equal(op!.action.kind, "delete");
    assert.deepEqual(op!.tombstone, { directory: machine.at("/a").id, name: "x" });
  });

  it("deletes nothing after a wall clock jump until it is accepted", () => {
    const machine = begin();
    set(machine, "/a", { seconds: 100, action: "delete" });
    machine.create("/a/x");
    machine.wallSeconds += clockToleranceMs / 1000 + 10;
    machine.refused("Unavailable", expire(machine, "/a", "x"));
    machine.refused("Unavailable", { kind: "setTtlClock", accept: false });
    const caller = { uid: 5, gid: 5, groups: [] };
    const accept: Command = { kind: "setTtlClock", accept: true };
    const byUser = machine.apply(requestOf([accept], { caller })).results[0]![0]!;
    assert.equal(!byUser.ok && byUser.code, "NotPermitted");
    machine.done(accept);
    assert.equal(machine.done(expire(machine, "/a", "x")).count, 1);
  });

  it("deletes nothing either when the cluster's time has moved further", () => {
    const machine = begin();
    set(machine, "/a", { seconds: 1, action: "delete" });
    machine.create("/a/x");
    machine.clusterTimeMs += clockToleranceMs + 60_000;
    machine.refused("Unavailable", expire(machine, "/a", "x"));
  });

  it("tolerates gradual clock drift", () => {
    const machine = begin();
    set(machine, "/a", { seconds: 1, action: "delete" });
    machine.create("/a/x");
    for (let i = 0; i < 5; i++) {
      machine.wallSeconds += clockToleranceMs / 2000;
      machine.done({ kind: "setTtlClock", accept: false });
    }
    assert.equal(machine.done(expire(machine, "/a", "x")).count, 1);
  });

  it("deletes nothing before a clock check, in a removed tree, or in oversized batches", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    set(machine, "/a", { seconds: 1, action: "delete" });
    machine.refused("Unavailable", expire(machine, "/a", "x"));
    machine.done({ kind: "setTtlClock", accept: false });
    const names = Array.from({ length: maxExpired + 1 }, (_, i) => String(i));
    machine.refused("InvalidArgument", expire(machine, "/a", ...names));
    machine.create("/a/x");
    const late = expire(machine, "/a", "x");
    machine.removeTree(rootInodeId, "a");
    machine.refused("NotFound", late);
    machine.done(createCommand(rootInodeId, "b"));
    machine.refused("NotDirectory", { ...late, directory: machine.at("/b").id } as Command);
  });

  it("matches a full scan under random changes [slow]", async function () {
    this.timeout(60_000);
    const directory = fc.constantFrom("/a", "/b", "/a/c");
    const file = fc.constantFrom("x", "y");
    const step = fc.oneof(
      fc.record({ kind: fc.constant("make"), at: directory, file }),
      fc.record({ kind: fc.constant("touch"), at: directory, file }),
      fc.record({ kind: fc.constant("pass"), seconds: fc.integer({ min: 1, max: 60 }) }),
      fc.record({
        kind: fc.constant("set"),
        at: directory,
        seconds: fc.integer({ min: 5, max: 90 }),
        action: fc.constantFrom("free", "delete"),
      }),
      fc.record({ kind: fc.constant("clear"), at: directory }),
      fc.record({ kind: fc.constant("move"), at: directory, file, to: directory }),
      fc.record({ kind: fc.constant("look") }),
    );
    interface Known {
      at: string;
      file: string;
      changed: number;
    }
    await fc.assert(
      fc.property(fc.array(step, { maxLength: 40 }), (steps) => {
        const machine = begin();
        machine.mkdir("/b");
        machine.mkdir("/a/c");
        const ttls = new Map<string, NonNullable<PathPolicy["ttl"]>>();
        let files: Known[] = [];
        const find = (at: string, name: string) =>
          files.find((each) => each.at === at && each.file === name);
        const idOf = (path: string): InodeId => machine.at(path).id;
        for (const step of steps) {
          if ("seconds" in step && !("action" in step)) pass(machine, step.seconds);
          else if ("action" in step) {
            const ttl = { seconds: step.seconds, action: step.action };
            set(machine, step.at, ttl);
            ttls.set(step.at, ttl);
          } else if (step.kind === "clear" && "at" in step) {
            machine.done({ kind: "clearPathPolicy", inode: idOf(step.at), keys: ["ttl"] });
            ttls.delete(step.at);
          } else if ("to" in step) {
            const known = find(step.at, step.file);
            if (known === undefined || find(step.to, step.file) !== undefined) continue;
            machine.done({
              kind: "rename",
              sourceParent: idOf(step.at),
              sourceName: step.file,
              targetParent: idOf(step.to),
              targetName: step.file,
              noReplace: true,
            });
            known.at = step.to;
            // A rename sets the ctime, from which the time to live counts.
            known.changed = machine.wallSeconds;
          } else if ("file" in step) {
            const known = find(step.at, step.file);
            if (step.kind === "make" && known === undefined) {
              machine.create(`${step.at}/${step.file}`);
              files.push({ at: step.at, file: step.file, changed: machine.wallSeconds });
            } else if (step.kind === "touch" && known !== undefined) {
              const inode = idOf(`${step.at}/${step.file}`);
              machine.done({ kind: "truncate", inode, size: machine.inode(inode).size + 1 });
              known.changed = machine.wallSeconds;
            }
          } else {
            for (const at of ["/a", "/b", "/a/c"]) {
              machine.done(expire(machine, at, "x", "y"));
              const ttl = ttls.get(at) ?? (at === "/a/c" ? ttls.get("/a") : undefined);
              if (ttl?.action !== "delete") continue;
              files = files.filter(
                (each) => each.at !== at || each.changed + ttl.seconds > machine.wallSeconds,
              );
            }
          }
          for (const at of ["/a", "/b", "/a/c"]) {
            for (const name of ["x", "y"]) {
              assert.equal(machine.exists(`${at}/${name}`), find(at, name) !== undefined);
            }
          }
        }
      }),
      { numRuns: 100 },
    );
  });
});
