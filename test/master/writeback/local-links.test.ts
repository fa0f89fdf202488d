/** Like local-files.test.ts, for hard links that are not one inode on both sides. */
import assert from "node:assert/strict";
import * as fs from "node:fs/promises";
import { seededRandom } from "../../../src/lib/clock.ts";
import { unlinkedDirectory } from "../../../src/lib/reserved-names.ts";
import { baseKey } from "../../../src/master/state/core/keys.ts";
import { baseOf } from "../../../src/master/state/writeback/base-versions.ts";
import { ownChanges } from "../../../src/ufs/local/own-changes.ts";
import { baseVersion } from "../../../src/rpc/protocol/conflicts.ts";
import { nextCtime } from "../../support/ctime.ts";
import { lostResult, old, theirs, useLocalFiles } from "../support/local-files.ts";

for (const isUnion of [false, true]) {
  describe(`write-back of a hard-linked file in ${isUnion ? "a union's local layer" : "a local directory"}`, function () {
    this.timeout(60_000);
    const {
      t,
      host,
      inode,
      versionOf,
      at,
      fill,
      sync,
      write,
      unlink,
      link,
      rename,
      chmod,
      expect,
      forgetHints,
    } = useLocalFiles(isUnion);

    describe("whose hard links are separate inodes", () => {
      const names = ["a", "b", "c"];
      const stored = async () =>
        (await t.ufs.list("", { limit: 100 })).entries.map((each) => each.name);
      const rewrite = async () => fill((await stored())[0]!, theirs);
      async function expectRewrite() {
        await t.world.settle();
        const contents = (await stored()).map((name) => fs.readFile(host(name), "utf8"));
        assert((await Promise.all(contents)).includes(theirs));
      }

      beforeEach(async () => {
        for (const name of ["b", "c"]) await fs.link(host("a"), host(name));
        for (const name of names) {
          forgetHints();
          await sync(name);
        }
        assert.equal(new Set(names.map(inode)).size, 3);
      });

      /** Each takes one name from the file. */
      const removals: Record<string, (name: string) => unknown> = {
        deleted: unlink,
        "changed and deleted": (name) => (chmod(name), unlink(name)),
        "renamed and deleted": (name) => (rename(name, `${name}2`), unlink(`${name}2`)),
        "deleted and created again": (name) => (unlink(name), write(name)),
        "replaced by a rename": (name) => rename(`${name}-new`, name),
      };
      for (const [how, remove] of Object.entries(removals)) {
        const prepare = async () => {
          if (how.startsWith("replaced")) for (const name of names) write(`${name}-new`);
          await t.world.settle();
        };

        for (const times of [1, 2]) {
          for (const isAtOnce of [true, false]) {
            it(`is ${how} ${isAtOnce ? "at once" : "name by name"}${lostResult(times)}`, async () => {
              await prepare();
              t.runs = times;
              for (const name of names) {
                await nextCtime();
                remove(name);
                if (!isAtOnce) await t.world.settle();
              }
              await t.world.settle();
              const left = names.filter((name) => t.world.machine.child(t.world.top, name));
              await expect(
                Object.fromEntries(left.map((name) => [name, t.world.contentOf(inode(name))])),
              );
            });
          }
        }

        it(`is ${how} across restarts of the workers and the leader`, async () => {
          await prepare();
          for (const name of names) {
            await nextCtime();
            remove(name);
            await t.world.settle();
            ownChanges.clear();
            t.world.newLeader();
          }
          assert.deepEqual(t.world.machine.state.entries("conflict/"), []);
        });

        it(`keeps a rewrite that follows a crash while a name is ${how}`, async () => {
          await prepare();
          [t.runs, t.crashes] = [2, true];
          remove("a");
          await t.world.settle();
          for (const name of ["b", "c"]) remove(name);
          await fill("c", theirs);
          await expectRewrite();
        });

        for (const gone of [0, 1, 2]) {
          it(`keeps a rewrite that follows after ${gone} names were ${how}`, async () => {
            await prepare();
            for (const name of names.slice(0, gone)) remove(name);
            await t.world.settle();
            for (const name of names.slice(gone)) remove(name);
            await fill("c", theirs);
            await expectRewrite();
          });
        }
      }

      for (let seed = 1; seed <= Number(process.env["WEIR_TEST_RUNS"] ?? 2); seed++) {
        it(`is deleted after random changes and elections (seed ${seed})`, async () => {
          const random = seededRandom(seed);
          const all = [...names, "d", "e"];
          const present = () => all.filter((name) => t.world.machine.child(t.world.top, name));
          for (let step = 0; present().length > 0; step++) {
            const [one, other] = [
              present()[random.below(present().length)]!,
              all[random.below(5)]!,
            ];
            const changes = [
              () => unlink(one),
              () => chmod(one),
              () => rename(one, other),
              () => present().includes(other) || link(one, other),
              () => (t.runs = 3 - t.runs),
              () => t.world.newLeader(),
            ];
            changes[step < 15 ? random.below(changes.length) : 0]!();
            let rounds = random.below(2) * random.below(20);
            await t.world.runUntil(() => rounds-- === 0);
          }
          await expect({});
        });
      }

      it("counts on no other link while a delete that a crash has ended awaits its retry", async () => {
        const ours = write("new");
        await t.world.settle();
        const { execute } = t.world;
        let [isHidden, isOvertaken] = [false, false];
        t.world.execute = async (task, run) => {
          if (task.kind !== "writebackOp" || isOvertaken) return execute(task, run);
          if (task.action.kind === "rename")
            return execute(task, run).finally(() => (isOvertaken = true));
          if (!isHidden) await execute(task, run).then(() => ownChanges.clear());
          isHidden = true;
          return { kind: "failed", taskId: task.taskId, code: "Cancelled", message: "crashed" };
        };
        unlink("a");
        await t.world.runUntil(() => isHidden);
        await fill("b", theirs);
        rename("new", "b");
        await expect({ b: theirs, "b~": ours, c: theirs }, ["copy"]);
      });

      it("leaves no record in the UFS", async () => {
        for (const name of names) unlink(name);
        await expect({});
        const hidden = await fs.readdir(host(""));
        assert.deepEqual(
          hidden.filter((name) => name !== unlinkedDirectory),
          [],
        );
      });

      it("notices a rewrite between the same chmod of two names", async () => {
        const version = versionOf("b");
        chmod("a");
        await t.world.settle();
        chmod("b");
        await rewrite();
        await t.world.settle();
        forgetHints();
        await sync("b");
        assert.equal(versionOf("b"), version + 1);
      });
    });

    describe("with a further hard link that is stored as a copy", () => {
      beforeEach(async () => {
        if (!isUnion) t.ufs.link = () => Promise.resolve(undefined);
        link("a", "b");
        await t.world.settle();
      });

      const changes: Record<string, () => string> = {
        "its upload": () => "b",
        "a chmod": () => (chmod("a"), "b"),
        "its rename": () => (rename("b", "c"), "c"),
      };
      for (const [what, change] of Object.entries(changes)) {
        it(`stays one file after ${what}, until the copy is rewritten`, async () => {
          t.runs = 2;
          const name = change();
          await t.world.settle();
          await sync();
          assert.equal(inode(name), inode("a"));
          await fill(name, theirs);
          await sync();
          assert.deepEqual(
            [await t.world.read(inode("a")), await t.world.read(inode(name))],
            [old, theirs],
          );
        });
      }

      it("stays one file if a sync comes between a chmod and its result", async () => {
        const { promise: isSynced, resolve } = Promise.withResolvers<undefined>();
        const execute = t.world.execute;
        let changed = 0;
        t.world.execute = async (task, run) => {
          const result = await execute(task, run);
          if (
            task.kind === "writebackOp" &&
            task.action.kind === "setAttributes" &&
            task.action.path === "b"
          ) {
            changed++;
            await isSynced;
          }
          return result;
        };
        await nextCtime();
        chmod("a");
        await t.world.runUntil(() => changed > 0);
        await sync().finally(() => resolve(undefined));
        await t.world.settle();
        await sync();
        assert.equal(inode("b"), inode("a"));
      });

      it("notices a file of the same size and mtime that is renamed over the copy", async () => {
        await fill("new", theirs);
        await fs.rename(host("new"), host("b"));
        await sync();
        assert.equal(await t.world.read(inode("b")), theirs);
      });

      it("begins to compare a copy from an earlier release at its first sync", async () => {
        const { state } = t.world.machine;
        const untracked = { ...baseOf(state, at("b")), hasLatestCtime: undefined };
        state.write(baseVersion, baseKey(t.world.top, "b"), untracked);
        await fill("b", old);
        await sync();
        assert.equal(inode("b"), inode("a"));
        await fill("b", theirs);
        await sync();
        assert.equal(await t.world.read(inode("b")), theirs);
      });

      const losses: Record<string, () => unknown> = {
        "a write": () => write("a"),
        "its deletion": () => unlink("b"),
        "the deletion of the first link": () => unlink("a"),
      };
      for (const [what, change] of Object.entries(losses)) {
        it(`keeps a rewrite of the copy through ${what}`, async () => {
          change();
          await fill("b", theirs);
          await t.world.settle();
          assert.equal(await fs.readFile(host("b"), "utf8"), theirs);
        });
      }
    });
  });
}
