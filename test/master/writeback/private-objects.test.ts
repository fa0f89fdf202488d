/** Checks after every step of write-back that other users cannot read a secret in the UFS. */
import assert from "node:assert/strict";
import { seededRandom } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { done } from "../../../src/master/writeback/task-builder.ts";
import { isHidden } from "../../support/fakes/memory-ufs.ts";
import { checkInvariants } from "../state/invariants.ts";
import { createCommand } from "../state/machine-fixture.ts";
import { World } from "../support/writeback-world.ts";

for (const store of ["file system", "bucket"]) {
  describe(`private objects in a ${store}`, () => {
    let world: World;
    let outer: InodeId;
    let inner: InodeId;
    let secret: string;

    const file = () => world.machine.child(inner, "f")!;
    const mkdir = (parent: InodeId, name: string, mode: number) =>
      world.machine.done(createCommand(parent, name, { fileKind: "directory", mode })).status!
        .inode;
    function chmod(inode: InodeId, mode: number): void {
      const none = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
      world.machine.done({ kind: "setAttributes", inode, mode, ...none });
    }
    function move(
      sourceParent: InodeId,
      sourceName: string,
      targetParent: InodeId,
      targetName = sourceName,
    ) {
      const names = { sourceParent, sourceName, targetParent, targetName };
      world.machine.done({ kind: "rename", ...names, noReplace: false });
    }
    const pathsWith = (bytes: string) =>
      [...world.ufs.nodes].flatMap(([path, { content }]) =>
        !isHidden(path) && String(content) === bytes ? [path] : [],
      );
    const modeAt = (path: string) => world.ufs.nodes.get(path)!.stat.mode;
    const isPublic = (path: string): boolean =>
      path === "" || ((modeAt(path) & 4) !== 0 && isPublic(path.replace(/\/?[^/]*$/, "")));
    const runUntil = (isOver: () => boolean) =>
      world.runUntil(() => {
        assert.deepEqual(pathsWith(secret).filter(isPublic), []);
        return isOver();
      });
    async function drain(inode = file()): Promise<void> {
      await runUntil(() => world.machine.pending().length === 0);
      assert.deepEqual(pathsWith(world.contentOf(inode)).map(modeAt), [
        world.machine.inode(inode).mode,
      ]);
      assert.deepEqual(world.machine.state.entries("conflict/"), []);
      checkInvariants(world.machine.state);
    }
    /** Makes the UFS refuse one kind of operation on the file. */
    function refuse(kind: "write" | "setAttributes") {
      const refusals = { count: 0, isOver: false };
      const run = world.ufs[kind].bind(world.ufs) as (...all: unknown[]) => Promise<never>;
      world.ufs[kind] = (path: string, ...rest: unknown[]) => {
        if (refusals.isOver || !path.endsWith("f")) return run(path, ...rest);
        refusals.count++;
        return Promise.reject(new WeirError("UfsRejected", "refused"));
      };
      return refusals;
    }
    function idle(): Promise<void> {
      let rounds = 100;
      return runUntil(() => rounds-- === 0);
    }
    const hasFailed = () => world.machine.pending().some((op) => op.failed);

    beforeEach(async () => {
      world = new World(seededRandom(1));
      if (store === "bucket") world.mountAsBucket();
      outer = mkdir(world.top, "d", 0o700);
      inner = mkdir(outer, "e", 0o755);
      world.write(inner, "f");
      secret = world.contentOf(file());
      await drain();
    });
    afterEach(() => world.end());

    const edit = () => world.write(inner, "f");
    const changes = {
      edit,
      "edit and chmod": () => {
        edit();
        chmod(file(), world.machine.inode(file()).mode ^ 0o20);
      },
      overwrite: () => {
        world.machine.done({ kind: "truncate", inode: file(), size: 0 }, world.session);
        edit();
      },
      save: () => {
        world.write(inner, "tmp");
        move(inner, "tmp", inner, "f");
      },
    };

    const editOpen = (inode = file()) => world.writeEnd(inode, { from: 0, to: 24, release: false });
    const cacheOnly = () => {
      world.machine.done({ kind: "unlink", parent: inner, name: "f", held: false });
      world.machine.done(createCommand(inner, "f", { writeType: "MUST_CACHE" }));
      edit();
      secret = world.contentOf(file());
      world.machine.done({ kind: "persist", inode: file() });
      return drain();
    };
    const unqueuedChanges: Record<string, () => unknown> = {
      "an open file": editOpen,
      "a MUST_CACHE file": () => cacheOnly().then(edit),
      "an overwritten MUST_CACHE file": () => cacheOnly().then(changes.overwrite),
      "a file that an open one replaces": () => {
        const create = createCommand(inner, "tmp", { lease: true, draft: true });
        editOpen(world.machine.done(create, world.session).status!.inode);
        move(inner, "tmp", inner, "f");
      },
    };

    for (const [event, open] of Object.entries({
      "is opened": () => chmod(outer, 0o755),
      "moves out": () => move(outer, "e", world.top),
      "moves out and back": () => {
        move(outer, "e", world.top);
        move(world.top, "e", outer);
      },
    })) {
      for (const [name, change] of Object.entries(changes)) {
        it(`hides the object of a skipped ${name} before its directory ${event}`, async () => {
          change();
          open();
          change();
          await drain();
        });
      }

      for (const [name, change] of Object.entries(unqueuedChanges)) {
        it(`hides the stored version of ${name} before its directory ${event}`, async () => {
          await change();
          assert.deepEqual(world.machine.pending(), []);
          open();
          await runUntil(() => world.machine.pending().length === 0);
          const { id: inode, version } = world.machine.inode(file());
          world.close(inode);
          world.machine.done(
            { kind: "endDraft", inode, version, outcome: "complete" },
            world.session,
          );
          world.machine.done({ kind: "persist", inode });
          await drain();
        });
      }

      for (const [kind, change] of [
        ["write", edit],
        ["setAttributes", () => chmod(file(), 0o600)],
      ] as const) {
        it(`waits for a failed ${kind} before its directory ${event}`, async () => {
          const refusals = refuse(kind);
          change();
          await runUntil(hasFailed);
          open();
          await idle();
          refusals.isOver = true;
          world.decide();
          await drain();
        });

        it(`waits for a ${kind} that failed in public before its directory closes and ${event}`, async () => {
          const bytes = secret;
          secret = "none";
          chmod(outer, 0o755);
          const refusals = refuse(kind);
          change();
          await runUntil(hasFailed);
          chmod(outer, 0o700);
          await runUntil(() => modeAt("d") === 0o700);
          secret = bytes;
          open();
          world.newLeader();
          await idle();
          refusals.isOver = true;
          world.decide();
          await drain();
        });
      }
    }

    it("keeps a hidden version private when its file reverts to it", async () => {
      await cacheOnly();
      edit();
      chmod(outer, 0o755);
      await world.settle();
      world.revert(file());
      assert.equal(world.machine.inode(file()).mode, 0o600);
    });

    it("hides nothing for a file that has only grown", () => {
      world.writeEnd(file(), { from: 24, to: 40, release: false });
      chmod(outer, 0o755);
      assert.equal(world.machine.pending().length, 1);
    });

    it("does not apply a chmod to the object that a skipped upload has left", async () => {
      chmod(file(), 0o600);
      chmod(outer, 0o755);
      edit();
      chmod(file(), 0o644);
      edit();
      await drain();
    });

    it("does not take a late skip of a failed upload for the chmod in its place", async () => {
      const refusals = refuse("write");
      edit();
      await runUntil(hasFailed);
      refusals.isOver = true;
      const skip = done(world.machine.pending()[0]!, {});
      chmod(outer, 0o755);
      edit();
      assert.equal(world.machine.run(skip).ok, false);
      await drain();
    });

    it("needs no chmod for a skipped upload if another directory is opened", async () => {
      const refusals = refuse("setAttributes");
      edit();
      chmod(mkdir(world.top, "other", 0o700), 0o755);
      edit();
      await drain();
      assert.equal(refusals.count, 0);
    });

    it("lets the next upload pass a refused chmod", async () => {
      refuse("setAttributes");
      chmod(file(), 0o600);
      edit();
      await runUntil(() => pathsWith(secret).length === 0);
    });

    it("lets an operator discard a refused chmod", async () => {
      refuse("setAttributes");
      chmod(file(), 0o600);
      await runUntil(hasFailed);
      world.machine.done({ kind: "discardWriteback", op: world.machine.pending()[0]!.id });
    });

    for (const [event, close] of Object.entries<(directory: InodeId) => void>({
      "the file has moved": (directory) => move(directory, "log", outer),
      "its directory has moved": () => move(world.top, "public", outer),
      "its directory is private": (directory) => chmod(directory, 0o700),
    })) {
      it(`stores later bytes for the owner alone until ${event}`, async () => {
        const directory = mkdir(world.top, "public", 0o755);
        world.write(directory, "log");
        await drain();
        const log = world.machine.child(directory, "log")!;
        world.write(directory, "log");
        chmod(log, 0o664);
        close(directory);
        world.writeEnd(log, { from: 24, to: 40, release: false });
        secret = world.contentOf(log);
        await drain(log);
      });
    }
  });
}
