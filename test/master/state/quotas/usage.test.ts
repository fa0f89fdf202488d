/** Tests directory totals and quotas. The invariant checks verify all totals after every entry. */
import assert from "node:assert/strict";
import * as fc from "fast-check";
import { type InodeId, rootInodeId } from "../../../../src/lib/ids.ts";
import { decode } from "../../../../src/lib/codec/schema.ts";
import { inode, removedInodeId } from "../../../../src/master/state/core/model.ts";
import { inodeUsageOf, nextId, treeOf } from "../../../../src/master/state/core/queries.ts";
import { resolvePath } from "../../../../src/master/state/namespace/path-walk.ts";
import type { Command } from "../../../../src/rpc/protocol/commands.ts";
import { usageCarryBytes, wholeUsage } from "../../../../src/rpc/protocol/namespace.ts";
import { noPolicy } from "../../../../src/rpc/protocol/path-policy.ts";
import { followInMemory } from "../history/another-master.ts";
import {
  cacheOnly,
  createCommand,
  entryOf,
  Machine,
  nameOf,
  pageOf,
  parentOf,
  requestOf,
} from "../machine-fixture.ts";

function usageOf(machine: Machine, path: string) {
  return wholeUsage(inodeUsageOf(machine.state, machine.at(path).id)!.usage);
}

function quotaCommand(inode: InodeId, quota: { bytes?: number; inodes?: number }): Command {
  const { bytes, inodes } = quota;
  return { kind: "setPathPolicy", inode, policy: { ...noPolicy, quota: { bytes, inodes } } };
}

function limit(machine: Machine, path: string, quota: { bytes?: number; inodes?: number }): void {
  machine.done(quotaCommand(machine.at(path).id, quota));
}

function renameCommand(machine: Machine, from: string, to: string): Command {
  return {
    kind: "rename",
    sourceParent: machine.at(parentOf(from)).id,
    sourceName: nameOf(from),
    targetParent: machine.at(parentOf(to)).id,
    targetName: nameOf(to),
    noReplace: false,
  };
}

describe("the usage of directories", () => {
  it("lets a file shrink after losing its primary link put it over a quota", () => {
    const machine = Machine.make();
    const session = machine.openSession();
    machine.mkdir("/d");
    const { inode } = machine.write("/d/a", 250, { holders: [machine.worker("w")], session });
    machine.done({ kind: "link", inode, parent: machine.mkdir("/e").inode, name: "b" });
    limit(machine, "/e", { bytes: 100 });
    machine.removeTree(rootInodeId, "d");
    machine.done({ kind: "truncate", inode, size: 200 });
  });

  it("counts bytes, files and directories at any depth", () => {
    const machine = Machine.make();
    const session = machine.openSession();
    const holders = [machine.worker("w")];
    machine.mkdir("/a");
    machine.mkdir("/a/b");
    machine.write("/a/b/x", 250, { holders, session });
    machine.write("/a/y", 30, { holders, session });
    const both = { files: 2, directories: 1, unloadedDirectories: 0 };
    assert.deepEqual(usageOf(machine, "/a"), {
      bytes: 280,
      unpersistedBytes: 280,
      unpersistedInodes: 3,
      ...both,
    });
    machine.settle();
    assert.deepEqual(usageOf(machine, "/a"), {
      bytes: 280,
      unpersistedBytes: 0,
      unpersistedInodes: 0,
      ...both,
    });
    machine.done({ kind: "truncate", inode: machine.at("/a/y").id, size: 5 });
    assert.equal(usageOf(machine, "/").bytes, 255);
    assert.equal(usageOf(machine, "/a/b").bytes, 250);
  });

  it("survives totals beyond the safe integer range", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    machine.mkdir("/a/b");
    const largest = Number.MAX_SAFE_INTEGER;
    const files = ["/a/b/x", "/a/b/y", "/a/z"].map((path) => machine.create(path).inode);
    for (const inode of files) machine.done({ kind: "truncate", inode, size: largest });
    const { bytes, bytesAbove } = machine.at("/a").usage!;
    assert.deepEqual([bytes, bytesAbove], [usageCarryBytes - 3, 5]);
    machine.done(renameCommand(machine, "/a/b", "/b"));
    assert.equal(usageOf(machine, "/a").bytes, largest);
    for (const inode of files) machine.done({ kind: "truncate", inode, size: 7 });
    assert.deepEqual([usageOf(machine, "/").bytes, usageOf(machine, "/b").bytes], [21, 14]);
  });

  it("counts a hard-linked file once, at its primary link", () => {
    const machine = Machine.make();
    const session = machine.openSession();
    const holders = [machine.worker("w")];
    machine.mkdir("/a");
    machine.mkdir("/b");
    const { inode } = machine.write("/a/x", 40, { holders, session });
    machine.done({ kind: "link", inode, parent: machine.at("/b").id, name: "y" });
    assert.equal(usageOf(machine, "/").bytes, 40);
    assert.equal(usageOf(machine, "/b").files, 0);
    machine.done({ kind: "unlink", parent: machine.at("/a").id, name: "x", held: false });
    assert.equal(usageOf(machine, "/a").files, 0);
    assert.equal(usageOf(machine, "/b").bytes, 40);
  });

  it("excludes open, unlinked files", () => {
    const machine = Machine.make();
    const session = machine.openSession();
    const made = machine.create("/x", { lease: true }, session);
    machine.done({ kind: "unlink", parent: rootInodeId, name: "x", held: true }, session);
    machine.done({ kind: "truncate", inode: made.inode, size: 1000 }, session);
    assert.equal(usageOf(machine, "/").bytes, 0);
  });

  it("moves a deleted tree's total to the removed trees until reaped", () => {
    const machine = Machine.make();
    const session = machine.openSession();
    const holders = [machine.worker("w")];
    machine.mkdir("/a", cacheOnly);
    machine.mkdir("/a/b", cacheOnly);
    machine.write("/a/b/x", 70, { holders, session, ...cacheOnly });
    const gone = machine.at("/a").id;
    const below = machine.at("/a/b").id;
    machine.done({ kind: "deleteTree", parent: rootInodeId, name: "a" });
    const inRemoved = () => inodeUsageOf(machine.state, removedInodeId)!.usage;
    assert.equal(usageOf(machine, "/").bytes, 0);
    assert.equal(inRemoved().bytes, 70);
    assert.equal(inRemoved().directories, 2);
    machine.done({ kind: "reapRemoved", directory: below, names: ["x"] });
    machine.done({ kind: "reapRemoved", directory: gone, names: ["b"] });
    assert.deepEqual([inRemoved().bytes, inRemoved().files, inRemoved().directories], [0, 0, 1]);
  });

  it("is incomplete while UFS entries are not loaded", () => {
    const machine = Machine.make();
    const mounted = { uri: "file:///m", readOnly: false, options: {} };
    machine.done({ kind: "mount", parent: rootInodeId, name: "m", ...mounted });
    const complete = () => inodeUsageOf(machine.state, rootInodeId)!.complete;
    assert.equal(complete(), false);
    const entries = [entryOf("d", { kind: "directory", size: 0 }), entryOf("x", { size: 9 })];
    machine.done(pageOf(machine.at("/m").id, entries));
    assert.equal(complete(), false);
    machine.done(pageOf(machine.at("/m/d").id, []));
    assert.equal(complete(), true);
    assert.equal(usageOf(machine, "/").bytes, 9);
    assert.equal(usageOf(machine, "/").unpersistedBytes, 0);
  });
});

const place = fc.constantFrom("", "/a", "/b", "/a/a", "/a/b", "/b/a", "/a/b/c");
const name = fc.constantFrom("a", "b", "c");
const step = fc.oneof(
  fc.record({ kind: fc.constantFrom("create", "mkdir"), at: place, name }),
  fc.record({ kind: fc.constantFrom("unlink", "rmdir", "deleteTree"), at: place, name }),
  fc.record({ kind: fc.constantFrom("rename", "link"), at: place, name, to: place, toName: name }),
  fc.record({ kind: fc.constant("truncate"), at: place, name, size: fc.constantFrom(0, 7, 90) }),
  fc.record({ kind: fc.constant("quota"), at: place, bytes: fc.constantFrom(0, 50, 100) }),
  fc.record({ kind: fc.constant("quota"), at: place, inodes: fc.constantFrom(0, 1, 3) }),
  fc.record({ kind: fc.constant("unlimited"), at: place }),
);
type Step = typeof step extends fc.Arbitrary<infer T> ? T : never;

/** Resolves paths before the batch runs, so inodes may move or vanish within it. */
function commandOf(machine: Machine, step: Step): Command | undefined {
  const find = (path: string) => {
    const found = resolvePath(machine.state, path, { caller: "superuser" });
    return found.found ? found.inode : undefined;
  };
  const directory = find(step.at === "" ? "/" : step.at);
  if (directory?.kind !== "directory") return undefined;
  const parent = directory.id;
  if ("bytes" in step || "inodes" in step) return quotaCommand(parent, step);
  if (!("name" in step)) return { kind: "clearPathPolicy", inode: parent, keys: ["quota"] };
  if ("size" in step) {
    const inode = find(`${step.at}/${step.name}`)?.id;
    return inode === undefined ? undefined : { kind: "truncate", inode, size: step.size };
  }
  if ("to" in step) {
    const target = find(step.to === "" ? "/" : step.to)?.id;
    if (target === undefined) return undefined;
    if (step.kind === "link") {
      const inode = find(`${step.at}/${step.name}`)?.id;
      return inode === undefined
        ? undefined
        : { kind: "link", inode, parent: target, name: step.toName };
    }
    const names = { sourceName: step.name, targetName: step.toName, noReplace: false };
    return { kind: "rename", sourceParent: parent, targetParent: target, ...names };
  }
  switch (step.kind) {
    case "create":
      return createCommand(parent, step.name);
    case "mkdir":
      return createCommand(parent, step.name, { fileKind: "directory" });
    case "unlink":
      return { kind: "unlink", parent, name: step.name, held: false };
    case "rmdir":
    case "deleteTree":
      return { kind: step.kind, parent, name: step.name };
    default:
      return undefined;
  }
}

function totalsOf(machine: Machine): unknown[] {
  return machine.state.entries("inode/").map(([key, value]) => {
    const { id, usage } = decode(inode, value, key);
    return [id, usage];
  });
}

describe("commands of one entry", () => {
  it("add up, and meet quotas, as they would in entries of their own [slow]", async function () {
    this.timeout(120_000);
    const batches = fc.array(fc.array(step, { minLength: 1, maxLength: 8 }), { maxLength: 12 });
    await fc.assert(
      fc.property(batches, async (all) => {
        const [together, apart] = [Machine.make(), Machine.make()];
        for (const batch of all) {
          const commands = batch.flatMap((each) => commandOf(together, each) ?? []);
          if (commands.length === 0) continue;
          const wanted = commands.map((command) => apart.run(command));
          const [found] = together.apply(requestOf(commands)).results;
          const codes = (results: typeof wanted) =>
            results.map((result) => (result.ok ? "ok" : `${result.code}: ${result.detail}`));
          assert.deepEqual(codes([...found!]), codes(wanted));
          assert.deepEqual(totalsOf(together), totalsOf(apart));
        }
        await followInMemory(together);
      }),
      { numRuns: 150 },
    );
  });

  it("leave no usage after a rollback", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    const before = machine.state.entries("inode/");
    const parent = machine.at("/a").id;
    const commands = [createCommand(parent, "x"), createCommand(parent, "x")];
    const { results } = machine.apply(requestOf(commands, { atomic: true }));
    assert.deepEqual(
      results[0]!.map((result) => !result.ok && result.code),
      ["Cancelled", "AlreadyExists"],
    );
    assert.deepEqual(machine.state.entries("inode/"), before);
  });
});

describe("a quota", () => {
  it("applies to a directory whose id was reused after a rollback", () => {
    const machine = Machine.make();
    machine.mkdir("/q");
    limit(machine, "/q", { inodes: 2 });
    const id = nextId(machine.state, "Inode") as InodeId;
    const directory = (parent: InodeId) => createCommand(parent, "d", { fileKind: "directory" });
    const takenBack = [directory(rootInodeId), createCommand(id, "f"), directory(rootInodeId)];
    const files = ["a", "b"].map((name) => createCommand(id, name));
    const { results } = machine.apply(
      requestOf(takenBack, { atomic: true }),
      requestOf([directory(machine.at("/q").id), ...files]),
    );
    assert.deepEqual(
      results[1]!.map(({ ok }) => ok),
      [true, true, false],
    );
  });

  it("keeps an open, unlinked file from growing beyond the free space", () => {
    const machine = Machine.make();
    const session = machine.openSession();
    machine.mkdir("/q");
    const parent = machine.mkdir("/q/tmp").inode;
    limit(machine, "/q", { bytes: 100 });
    machine.done({ kind: "truncate", inode: machine.create("/q/a").inode, size: 30 });
    const { inode } = machine.create("/q/tmp/x", { lease: true }, session);
    machine.done({ kind: "unlink", parent, name: "x", held: true }, session);
    const fits = (size: number) => machine.run({ kind: "truncate", inode, size }, session).ok;
    assert.deepEqual([fits(70), fits(71)], [true, false]);
    limit(machine, "/q", { bytes: 10 });
    assert.ok(fits(60));
  });

  it("allows exactly its limit and is named in the error", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    const { inode } = machine.create("/a/x");
    limit(machine, "/a", { bytes: 100, inodes: 2 });
    machine.done({ kind: "truncate", inode, size: 100 });
    const detail = machine.refused("QuotaExceeded", { kind: "truncate", inode, size: 101 });
    assert.equal(detail, 'the quota of "/a" is 100 bytes, 100 are used, 1 more were requested');
    machine.create("/a/y");
    const more = machine.refused("QuotaExceeded", createCommand(machine.at("/a").id, "z"));
    assert.equal(more, 'the quota of "/a" is 2 inodes, 2 are used, 1 more were requested');
  });

  it("rejects numeric overflow", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    const limitBytes = Number.MAX_SAFE_INTEGER;
    limit(machine, "/a", { bytes: limitBytes });
    const [x, y] = ["/a/x", "/a/y"].map((path) => machine.create(path).inode) as [InodeId, InodeId];
    machine.done({ kind: "truncate", inode: x, size: limitBytes });
    machine.refused("QuotaExceeded", { kind: "truncate", inode: y, size: limitBytes });
    machine.refused("QuotaExceeded", { kind: "truncate", inode: y, size: 1 });
    machine.done({ kind: "truncate", inode: x, size: 1 });
    machine.done({ kind: "truncate", inode: y, size: limitBytes - 1 });
  });

  it("holds for growth by a commit", () => {
    const machine = Machine.make();
    const session = machine.openSession();
    const holders = [machine.worker("w")];
    machine.mkdir("/a");
    limit(machine, "/a", { bytes: 99 });
    machine.write("/a/x", 99, { holders, session });
    assert.throws(() => machine.write("/a/y", 1, { holders, session }), /QuotaExceeded/);
  });

  it("applies even if a nested quota allows more", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    machine.mkdir("/a/b");
    limit(machine, "/a", { bytes: 50 });
    limit(machine, "/a/b", { bytes: 500 });
    const { inode } = machine.create("/a/b/x");
    const detail = machine.refused("QuotaExceeded", { kind: "truncate", inode, size: 51 });
    assert.match(detail, /^the quota of "\/a" is 50 bytes/);
  });

  it("checks inbound moves, allows internal ones and credits outbound ones", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    machine.mkdir("/a/d");
    machine.mkdir("/b");
    machine.mkdir("/b/d");
    const inside = machine.create("/a/x").inode;
    const outside = machine.create("/b/d/y").inode;
    machine.done({ kind: "truncate", inode: inside, size: 60 });
    machine.done({ kind: "truncate", inode: outside, size: 60 });
    limit(machine, "/a", { bytes: 100 });
    machine.refused("QuotaExceeded", renameCommand(machine, "/b/d", "/a/e"));
    machine.done(renameCommand(machine, "/a/x", "/a/d/x"));
    machine.done(renameCommand(machine, "/a/d/x", "/b/x"));
    machine.done(renameCommand(machine, "/b/d", "/a/e"));
    assert.equal(usageOf(machine, "/a").bytes, 60);
  });

  it("below current usage allows only shrinking and internal moves", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    machine.mkdir("/a/d");
    const { inode } = machine.create("/a/x");
    machine.done({ kind: "truncate", inode, size: 60 });
    limit(machine, "/a", { bytes: 10, inodes: 1 });
    machine.done(renameCommand(machine, "/a/x", "/a/d/x"));
    machine.done({ kind: "truncate", inode, size: 50 });
    machine.refused("QuotaExceeded", { kind: "truncate", inode, size: 51 });
    machine.refused("QuotaExceeded", createCommand(machine.at("/a").id, "y"));
  });

  it("counts earlier commands of the entry unless rolled back", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    limit(machine, "/a", { inodes: 2 });
    const parent = machine.at("/a").id;
    const create = (of: string) => createCommand(parent, of);
    const { results } = machine.apply(
      requestOf([create("w"), create("w")], { atomic: true }),
      requestOf([create("x"), create("y"), create("z")]),
    );
    assert.deepEqual(
      results[1]!.map((result) => result.ok || result.code),
      [true, true, "QuotaExceeded"],
    );
    const whole = machine.apply(
      requestOf([{ kind: "unlink", parent, name: "x", held: false }, create("u"), create("v")], {
        atomic: true,
      }),
    ).results[0]!;
    assert.deepEqual(
      whole.map((result) => result.ok || result.code),
      ["Cancelled", "Cancelled", "QuotaExceeded"],
    );
    assert.ok(machine.exists("/a/x"));
  });

  it("never rejects an unlink that shifts usage to another link", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    machine.mkdir("/b");
    const { inode } = machine.create("/a/x");
    machine.done({ kind: "link", inode, parent: machine.at("/b").id, name: "y" });
    limit(machine, "/b", { inodes: 0 });
    machine.done({ kind: "unlink", parent: machine.at("/a").id, name: "x", held: false });
    assert.equal(usageOf(machine, "/b").files, 1);
  });

  it("counts files loaded from the UFS but never rejects them", () => {
    const machine = Machine.make();
    const mounted = { uri: "file:///m", readOnly: false, options: {} };
    machine.done({ kind: "mount", parent: rootInodeId, name: "m", ...mounted });
    limit(machine, "/m", { bytes: 100, inodes: 1 });
    const entries = [entryOf("x", { size: 90 }), entryOf("y", { size: 90 })];
    machine.done(pageOf(machine.at("/m").id, entries));
    assert.equal(usageOf(machine, "/m").bytes, 180);
    machine.refused("QuotaExceeded", createCommand(machine.at("/m").id, "z"));
  });

  it("goes with its directory", () => {
    const machine = Machine.make();
    machine.mkdir("/a");
    limit(machine, "/a", { inodes: 5 });
    machine.done({ kind: "rmdir", parent: rootInodeId, name: "a" });
    assert.equal(treeOf(machine.state)!.quotas, 0);
    assert.equal(machine.state.entries("policy/").length, 0);
  });
});
