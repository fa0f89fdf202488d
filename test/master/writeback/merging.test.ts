/** Counts the operations that workers execute for changes that precede their write-back. */
import assert from "node:assert/strict";
import { seededRandom } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";
import { minBacklog } from "../../../src/master/state/writeback/merging.ts";
import { pathsOf } from "../../../src/master/writeback/mount-queue/op-paths.ts";
import { pendingChangesAt } from "../../../src/master/writeback/pending-changes.ts";
import type { CommandOf } from "../../../src/rpc/protocol/commands.ts";
import { isHidden } from "../../support/fakes/memory-ufs.ts";
import { turn } from "../../support/manual-clock.ts";
import { checkInvariants } from "../state/invariants.ts";
import { createCommand } from "../state/machine-fixture.ts";
import { World } from "../support/writeback-world.ts";
import { uploadOpOf } from "../../../src/master/state/core/file-states.ts";

describe("merging of write-back operations", () => {
  const mtime = { sec: 1000, nsec: 0 };
  let world: World;
  let executed: string[];

  beforeEach(() => {
    world = new World(seededRandom(1));
    world.mountAsBucket();
    executed = [];
    world.execute = (task, run) => {
      for (const { action } of task.kind === "writebackOp" ? [task, ...(task.others ?? [])] : [])
        executed.push("path" in action ? `${action.kind} ${action.path}` : action.kind);
      return run();
    };
  });
  afterEach(() => world.end());

  /** Drains the queue, and returns what was executed since the last call. */
  async function drain(): Promise<string[]> {
    await world.settle();
    checkInvariants(world.machine.state);
    return executed.splice(0);
  }
  function write(name: string, parent = world.top): InodeId {
    world.write(parent, name);
    return world.machine.child(parent, name)!;
  }
  function set(inode: InodeId, change: Partial<CommandOf<"setAttributes">>): void {
    const none = { mode: undefined, uid: undefined, gid: undefined, atime: undefined };
    world.machine.done({ kind: "setAttributes", inode, ...none, mtime: undefined, ...change });
  }
  function rename(sourceName: string, targetName: string, targetParent = world.top): void {
    const names = { sourceParent: world.top, sourceName, targetParent, targetName };
    world.machine.done({ kind: "rename", ...names, noReplace: false });
  }
  const unlink = (name: string) =>
    world.machine.done({ kind: "unlink", parent: world.top, name, held: false });
  const mkdir = (name: string, parent = world.top) =>
    world.machine.done(createCommand(parent, name, { fileKind: "directory", mode: 0o700 })).status!
      .inode;
  const stat = (path: string) => world.ufs.nodes.get(path)!.stat;
  const content = (path: string) => world.ufs.nodes.get(path)?.content.toString();
  const stored = () => [...world.ufs.nodes.keys()].filter((path) => path && !isHidden(path));
  function save(name: string): InodeId {
    const file = write("tmp");
    rename("tmp", name);
    return file;
  }

  it("uploads once for write, chmod, utimes and rename", async () => {
    write("tmp");
    const file = write("tmp");
    set(file, { mode: 0o640 });
    set(file, { mtime });
    rename("tmp", "f");
    assert.deepEqual(pathsOf(world.machine.pending()[0]!), ["f", "tmp"]);
    assert.deepEqual(await drain(), ["persist f"]);
    assert.deepEqual([stat("f").mode, stat("f").mtime], [0o640, mtime]);
    assert.equal(content("f"), world.contentOf(file));
  });

  it("uploads once for link and unlink", async () => {
    world.machine.done({ kind: "link", inode: write("tmp"), parent: world.top, name: "f" });
    unlink("tmp");
    assert.deepEqual(await drain(), ["persist f"]);
  });

  it("queues nothing for a file that is removed again", () => {
    save("f");
    unlink("f");
    assert.deepEqual(world.machine.pending(), []);
  });

  it("uploads only the last of three links", async () => {
    const inode = write("tmp");
    for (const name of ["e", "f"])
      world.machine.done({ kind: "link", inode, parent: world.top, name });
    set(inode, { mode: 0o640 });
    for (const name of ["tmp", "e"]) unlink(name);
    assert.deepEqual(await drain(), ["persist f"]);
  });

  it("queues nothing for a tree that is removed again", () => {
    const inner = mkdir("e", mkdir("d"));
    world.machine.done(createCommand(inner, "link", { fileKind: "symlink", target: "f" }));
    for (const name of ["f", "f", "g"]) {
      write("tmp");
      rename("tmp", name, inner);
    }
    world.machine.removeTree(world.top, "d");
    assert.deepEqual(world.machine.pending(), []);
    checkInvariants(world.machine.state);
  });

  it("creates and removes a directory that a stored file has passed through", async () => {
    write("f");
    await drain();
    rename("f", "f", mkdir("d"));
    world.machine.removeTree(world.top, "d");
    assert.deepEqual(await drain(), ["mkdir d", "rename", "delete d/f", "delete d"]);
  });

  it("keeps a caller waiting for an upload that is queued again", async () => {
    const { machine, leader, top } = world;
    const poll = (lastOp?: number) =>
      pendingChangesAt(machine.state, leader.queue, top, lastOp, "");
    write("e");
    const { lastOp } = await poll();
    rename("e", "f");
    save("f");
    write("later");
    assert.equal((await poll(lastOp)).count, 1);
  });

  it("renames in the UFS once an attempt is committed", async () => {
    write("tmp");
    await world.runUntil(() => executed.length > 0);
    world.newLeader();
    rename("tmp", "f");
    assert.equal((await drain()).at(-1), "rename");
    assert.deepEqual(stored(), ["f"]);
  });

  for (const count of [1, 20]) {
    it(`discards tasks that were built before a change, with ${count} of each kind`, async () => {
      const names = Array.from({ length: count }, (_, i) => `n${i}`);
      const changes = new Map<number | undefined, () => void>();
      const opOf = (inode: InodeId) => uploadOpOf(world.machine.inode(inode));
      for (const name of names) {
        for (const inode of [write(name), mkdir(`${name}.d`)])
          changes.set(opOf(inode), () => set(inode, { mode: 0o750 }));
        changes.set(opOf(write(`${name}.tmp`)), () => unlink(`${name}.tmp`));
      }
      const propose = world.propose.bind(world);
      world.propose = (leader, commands) => {
        for (const command of commands) {
          if (command.kind !== "ufsAttempt") continue;
          changes.get(command.op)?.();
          changes.delete(command.op);
        }
        return propose(leader, commands);
      };
      assert.equal((await drain()).length, 2 * count);
      assert.deepEqual(
        stored().map((path) => stat(path).mode),
        Array(2 * count).fill(0o750),
      );
    });
  }

  describe("of a new file that is renamed over an object", () => {
    let old: InodeId;
    beforeEach(async () => {
      old = write("f");
      await drain();
    });

    it("overwrites the object with the last such file", async () => {
      save("f");
      const last = save("f");
      assert.deepEqual(await drain(), ["persist f"]);
      assert.equal(content("f"), world.contentOf(last));
    });

    it("deletes the object if the file is unlinked", async () => {
      save("f");
      unlink("f");
      assert.deepEqual(await drain(), ["delete f"]);
      assert.deepEqual(stored(), []);
    });

    it("stores later attributes with the upload", async () => {
      const file = save("f");
      for (const change of [{ mode: 0o640 }, { mtime }]) set(file, change);
      assert.deepEqual(await drain(), ["persist f"]);
      assert.deepEqual([stat("f").mode, stat("f").mtime], [0o640, mtime]);
    });

    it("never moves the object to the file's next name", async () => {
      const file = save("f");
      rename("f", "g");
      write("g");
      assert.deepEqual(await drain(), ["delete f", "persist g"]);
      assert.deepEqual(stored().map(content), [world.contentOf(file)]);
    });

    it("finds the object for a reader while its directory moves", async () => {
      const directory = mkdir("d");
      rename("f", "f", directory);
      await drain();
      write("tmp");
      rename("tmp", "f", directory);
      rename("d", "e");
      write("f", directory);
      await world.runUntil(() => world.machine.pending().length === 1);
      assert.equal(world.leader.layouts.objectOf(world.machine.inode(old))!.path, "e/f");
    });

    it("spares an outside version", async () => {
      const file = save("f");
      world.ufs.writeFromOutside("f", "theirs");
      await drain();
      assert.deepEqual(stored().sort().map(content), [world.contentOf(file), "theirs"]);
    });

    for (const [fate, act] of Object.entries<() => unknown>({
      stays: () => undefined,
      "is replaced": () => save("f"),
      "is rewritten": () => write("f"),
      "is renamed and rewritten": () => {
        rename("f", "g");
        write("g");
      },
      "is unlinked": () => unlink("f"),
    })) {
      it(`retains the object for a reader if the file ${fate}`, async () => {
        const { machine, session } = world;
        save("f");
        act();
        machine.done({ kind: "retain", inode: old, version: machine.inode(old).version }, session);
        await drain();
        const { path } = world.leader.layouts.objectOf(machine.inode(old))!;
        assert.equal(content(path), world.contentOf(old));
      });
    }
  });

  describe("behind the backlog of a file system", () => {
    const queued = () =>
      world.machine
        .pending()
        .slice(minBacklog)
        .map(({ action }) => action.kind);
    beforeEach(async () => {
      world.top = rootInodeId;
      write("stored");
      await drain();
      for (let i = 0; i < minBacklog; i++) write(`${i}`);
    });

    it("uploads a new file once, but renames over a stored one", () => {
      save("f");
      set(save("f"), { mode: 0o600 });
      assert.deepEqual(queued(), ["persist"]);
      save("stored");
      assert.deepEqual(queued(), ["persist", "persist", "rename"]);
    });

    it("gives a directory its final attributes only after its entries", () => {
      const directory = mkdir("d");
      set(directory, { uid: 7 });
      write("f", directory);
      for (const change of [{ mtime }, { mode: 0o555 }]) set(directory, change);
      assert.deepEqual(queued(), ["mkdir", "persist", "setAttributes"]);
    });
  });

  for (const uploadMs of [0, 1200]) {
    it(`stores a file that is saved twice a second, if an upload takes ${uploadMs} ms`, async () => {
      // Only the leaders of even terms delay operations.
      world.newLeader();
      write("f");
      await drain();
      world.execute = async (_, run) => {
        await new Promise<void>((resolve) => void world.clock.after(uploadMs, resolve));
        return run();
      };
      const random = seededRandom(1);
      const versions = new Set<string | undefined>();
      for (let ms = 0; ms < 20_000; ms += 10) {
        if (ms % 500 === 0) {
          const file = write(`tmp${ms}`);
          rename(`tmp${ms}`, "f");
          for (const change of [{ mode: 0o640 }, { uid: 7 }, { mtime }]) set(file, change);
        }
        await turn();
        for (let left = world.steps.size; left > 0; left--) world.steps.runOne(random);
        world.land();
        world.pass(10);
        versions.add(content("f"));
      }
      assert.ok(versions.size > 3, `the UFS has had ${versions.size} versions`);
    });
  }

  for (const [event, hide] of Object.entries<(directory: InodeId) => void>({
    "is private": (directory) => set(directory, { mode: 0o700 }),
    "has moved into a private one": () => rename("d", "d", mkdir("private")),
  })) {
    it(`opens a new file only after its directory ${event}`, async () => {
      const directory = mkdir("d");
      set(directory, { mode: 0o755 });
      await drain();
      const file = write("f", directory);
      set(file, { mode: 0o600 });
      hide(directory);
      set(file, { mode: 0o644 });
      await world.runUntil(() => stored().includes("d/f"));
      assert.equal(stat("d/f").mode, 0o600);
      await drain();
      assert.equal(stat(stored().find((path) => path.endsWith("d/f"))!).mode, 0o644);
    });
  }

  for (const code of ["PermissionDenied", "UfsRejected"] as const) {
    it(`uploads past a chmod that gets ${code} only if that revokes nothing`, async () => {
      const [closed, opened] = [mkdir("closed"), mkdir("opened")];
      set(closed, { mode: 0o755 });
      await drain();
      let refusals = 0;
      world.ufs.setAttributes = () => {
        refusals++;
        return Promise.reject(new WeirError(code, "refused"));
      };
      for (const change of [{ mtime }, { mode: 0o700 }, { mode: 0o500 }]) set(closed, change);
      set(opened, { mode: 0o755 });
      for (const directory of [closed, opened]) write("f", directory);
      await world.runUntil(() => refusals > 12 || stored().includes("closed/f"));
      assert.deepEqual(stored().sort(), ["closed", "opened", "opened/f"]);
      world.machine.done({ kind: "discardWriteback", op: world.machine.pending()[0]!.id });
      await world.runUntil(() => stored().includes("closed/f"));
    });
  }

  it("uploads nothing into a private directory whose marker is refused", async () => {
    let refusals = 0;
    world.ufs.mkdir = () => {
      refusals++;
      return Promise.reject(new WeirError("UfsRejected", "refused"));
    };
    write("f", mkdir("closed"));
    await world.runUntil(() => refusals > 24 || executed.includes("persist closed/f"));
    assert.ok(!executed.includes("persist closed/f"));
  });

  for (const isOwn of [true, false]) {
    it(`hides ${isOwn ? "its old" : "a replaced"} object when a file leaves a private directory`, async () => {
      const { machine, session, top } = world;
      const sourceParent = mkdir("d");
      let inode = write("f", sourceParent);
      await drain();
      const secret = content("d/f");
      if (isOwn) machine.done({ kind: "truncate", inode, size: 0, draft: true }, session);
      else {
        const draft = createCommand(top, "tmp", { lease: true, draft: true });
        inode = machine.done(draft, session).status!.inode;
        rename("tmp", "f", sourceParent);
      }
      write("f", sourceParent);
      const { version, mode } = machine.inode(inode);
      machine.done({ kind: "endDraft", inode, version, outcome: "complete" }, session);
      const names = { sourceParent, sourceName: "f", targetParent: top, targetName: "f" };
      machine.done({ kind: "rename", ...names, noReplace: false });
      write("f");
      await world.runUntil(() => stored().includes("f"));
      assert.ok(content("f") !== secret || stat("f").mode === 0o600, "the old content is public");
      await drain();
      assert.deepEqual(stored().sort(), ["d", "f"]);
      assert.deepEqual([content("f"), stat("f").mode], [world.contentOf(inode), mode]);
    });
  }

  it("opens a new directory only after the one above it is private", async () => {
    const outer = mkdir("d");
    set(outer, { mode: 0o755 });
    await drain();
    const inner = mkdir("e", outer);
    write("f", inner);
    set(outer, { mode: 0o700 });
    set(inner, { mode: 0o755 });
    assert.deepEqual((await drain()).slice(-2), ["setAttributes d", "setAttributes d/e"]);
  });

  it("creates a directory with its final attributes, and updates them together", async () => {
    const directory = mkdir("d");
    write("f", directory);
    for (const change of [{ mtime }, { uid: 7 }, { mode: 0o755 }]) set(directory, change);
    const { action } = world.machine.pending()[0]!;
    assert.ok(action.kind === "mkdir");
    assert.deepEqual([action.mtime, action.rights.uid, action.rights.mode], [mtime, 7, 0o755]);
    assert.deepEqual(await drain(), ["mkdir d", "persist d/f"]);
    for (const change of [{ uid: 8 }, { mode: 0o750 }]) set(directory, change);
    assert.deepEqual(await drain(), ["setAttributes d"]);
    assert.deepEqual([stat("d").uid, stat("d").mode], [8, 0o750]);
  });

  for (const isNew of [true, false]) {
    it(`opens ${isNew ? "a new" : "an old"} directory only after its file is private`, async () => {
      const file = write("f");
      await drain();
      const outer = mkdir("d");
      const inner = mkdir("e", outer);
      if (!isNew) await drain();
      set(outer, { mtime });
      rename("f", "f", inner);
      set(file, { mode: 0o600 });
      set(outer, { mode: 0o755 });
      assert.deepEqual((await drain()).slice(-2), ["setAttributes d/e/f", "setAttributes d"]);
    });
  }
});
