/**
 * Write-back against outside changes that keep a local file's inode, with the real queue and workers.
 * Nothing is written back before `settle`, so each race has a fixed order.
 */
import assert from "node:assert/strict";
import * as fs from "node:fs/promises";
import { seededRandom } from "../../../src/lib/clock.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import { localVersionOf } from "../../../src/lib/own-ctimes.ts";
import { ownChanges as records } from "../../../src/ufs/local/own-changes.ts";
import { baseForTask } from "../../../src/master/writeback/change-times.ts";
import type { FileSources } from "../../../src/worker/writeback/actions.ts";
import { WritebackExecutor } from "../../../src/worker/writeback/executor.ts";
import { nextCtime } from "../../support/ctime.ts";
import { pageOf } from "../state/machine-fixture.ts";
import { lostResult, old, theirs, useLocalFiles } from "../support/local-files.ts";

for (const isUnion of [false, true]) {
  describe(`write-back of a file in ${isUnion ? "a union's local layer" : "a local directory"}`, function () {
    this.timeout(60_000);
    const {
      t,
      host,
      inode,
      versionOf,
      fill,
      rewrite,
      sync,
      write,
      unlink,
      link,
      rename,
      chmod,
      expect,
      forgetHints,
    } = useLocalFiles(isUnion);

    describe("that was rewritten with its size and mtime", () => {
      it("does not overwrite it", async () => {
        const ours = write("a");
        await fill("a", theirs);
        await expect({ a: theirs, "a~": ours }, ["copy"]);
      });

      it("does not overwrite it if that happens during the upload", async () => {
        const ours = write("a");
        t.onUploaded = () => fill("a", theirs);
        await expect({ a: theirs, "a~": ours }, ["copy"]);
      });

      it("does not overwrite a part of it", async () => {
        t.world.writeEnd(inode("a"), { from: 20, to: 24, release: true });
        const end = t.world.contentOf(inode("a")).slice(20);
        await fill("a", theirs);
        await expect({ a: theirs, "a~": theirs.slice(0, 20) + end }, ["copy"]);
      });

      it("does not rename another file over it", async () => {
        const ours = write("b");
        await t.world.settle();
        rename("b", "a");
        await fill("a", theirs);
        await expect({ a: theirs, "a~": ours }, ["copy"]);
      });

      for (const others of [0, 5]) {
        it(`does not delete it along with ${others} other files`, async () => {
          const names = Array.from({ length: others }, (_, i) => `f${i}`);
          for (const name of names) write(name);
          await t.world.settle();
          for (const name of ["a", ...names]) unlink(name);
          await fill("a", theirs);
          await expect({ a: theirs }, ["notDeleted"]);
        });
      }

      it("does not delete it after changes of its own have hidden that ctime", async () => {
        chmod("a");
        rename("a", "b");
        await fill("a", theirs);
        await t.world.settle();
        unlink("b");
        await expect({ b: theirs }, ["notDeleted"]);
      });

      it("replaces it once a sync has shown it", async () => {
        await fill("a", theirs);
        await sync();
        await expect({ a: write("a") });
      });
    });

    /** Weir's own changes of the file `a`. Each returns a name that the file has afterwards. */
    const ownChanges: Record<string, () => Promise<string> | string> = {
      "a chmod": () => (chmod("a"), "a"),
      "a rename": () => (rename("a", "b"), "b"),
      "a new link": () => (link("a", "b"), "a"),
      "the rename of a link": async () => {
        link("a", "b");
        await t.world.settle();
        rename("b", "c");
        chmod("a");
        return "a";
      },
      "the removal of a further link": async () => {
        link("a", "b");
        await t.world.settle();
        unlink("b");
        return "a";
      },
      "the removal of the first link": async () => {
        link("a", "b");
        await t.world.settle();
        unlink("a");
        return "b";
      },
    };
    for (const [what, change] of Object.entries(ownChanges)) {
      for (const times of [1, 2]) {
        it(`sees no outside change in ${what}${lostResult(times)}`, async () => {
          t.runs = times;
          const name = await change();
          await t.world.settle();
          await sync();
          assert.equal(versionOf(name), 1);
        });
      }

      it(`deletes it right after ${what}`, async () => {
        await change();
        for (const name of ["c", "b", "a"])
          if (t.world.machine.child(t.world.top, name)) unlink(name);
        await expect({});
      });

      it(`overwrites its own upload after a crash in ${what}`, async () => {
        write("a");
        await t.world.settle();
        t.world.writeEnd(inode("a"), { from: 24, to: 30, release: true });
        await t.world.settle();
        const version = versionOf("a");
        [t.runs, t.crashes] = [2, true];
        await nextCtime();
        const name = await change();
        await t.world.settle();
        t.runs = 1;
        assert.equal(await t.world.read(inode(name)), t.world.contentOf(inode(name), version));
        const ours = write(name);
        const left = ["a", "b", "c"].filter((each) => t.world.machine.child(t.world.top, each));
        await expect(Object.fromEntries(left.map((each) => [each, ours])));
      });

      it(`overwrites it after ${what}`, async () => {
        const name = await change();
        await t.world.settle();
        const ours = write(name);
        await t.world.settle();
        assert.equal(await fs.readFile(host(name), "utf8"), ours);
      });

      it(`notices a rewrite after ${what}`, async () => {
        const name = await change();
        await t.world.settle();
        await fill(name, theirs);
        await sync();
        assert.equal(versionOf(name), 2);
      });

      for (const times of [1, 2]) {
        it(`notices a rewrite before ${what}${lostResult(times)}`, async () => {
          const name = await change();
          [t.runs, t.crashes] = [times, true];
          await fill("a", theirs);
          await t.world.settle();
          await sync();
          assert.equal(versionOf(name), 2);
        });
      }
    }

    for (const what of ["a chmod", "a rename", ...(isUnion ? [] : ["a new link"])]) {
      for (const isUpload of [false, true]) {
        const whose = isUpload ? "its upload" : "a loaded file";
        it(`keeps a rewrite of ${whose} between ${what} whose result is lost and its retry`, async () => {
          if (isUpload) write("a");
          await t.world.settle();
          const name = await ownChanges[what]!();
          [t.runs, t.crashes] = [2, true];
          t.beforeRetry = async () => {
            t.beforeRetry = undefined;
            await rewrite(name);
          };
          await t.world.settle();
          t.runs = 1;
          if (what === "a new link") unlink("b");
          unlink(name);
          await expect({ [name]: theirs }, ["notDeleted"]);
        });
      }
    }

    it("saves a file atomically again after a crash in its rename", async () => {
      let ours = "";
      for (let save = 0; save < 2; save++) {
        ours = write("new");
        await t.world.settle();
        await nextCtime();
        [t.runs, t.crashes] = [2, true];
        rename("new", "a");
        await t.world.settle();
        t.runs = 1;
      }
      await expect({ a: ours });
    });

    it("keeps a rewrite between an upload whose result is lost and its retry", async () => {
      const { execute } = t.world;
      t.world.execute = async (task, run) => {
        t.world.execute = execute;
        await execute(task, run);
        await (t.world.realWork = rewrite("a"));
        return { kind: "failed", taskId: task.taskId, code: "Cancelled", message: "crashed" };
      };
      const ours = write("a");
      await expect({ a: theirs, "a~": ours }, ["copy"]);
    });

    it("retries a rename on the worker whose result an election has lost", async () => {
      const { execute } = t.world;
      const workers: number[] = [];
      t.world.execute = async (task, run) => {
        const result = await execute(task, run);
        workers.push(t.world.workers.findIndex(({ tasks }) => tasks.ids.includes(task.taskId)));
        if (workers.length % 2 === 1) t.world.newLeader();
        return result;
      };
      for (let round = 0; round < 8; round++) {
        rename(round === 0 ? "a" : `a${round}`, `a${round + 1}`);
        await t.world.settle();
        assert.deepEqual(workers.slice(2 * round), [workers.at(-1), workers.at(-1)]);
      }
    });

    it("notices a rewrite that has set the mode of a queued chmod", async () => {
      chmod("a");
      await fill("a", theirs);
      await fs.chmod(host("a"), 0o600);
      await t.world.settle();
      await sync();
      assert.equal(versionOf("a"), 2);
    });

    it("notices a rewrite before a chmod that changes nothing", async () => {
      chmod("a");
      await t.world.settle();
      chmod("a");
      await fill("a", theirs);
      await t.world.settle();
      await sync();
      assert.equal(versionOf("a"), 2);
    });

    describe("that is deleted while an update of its attributes is queued", () => {
      /** Removes the file, and ends the update as the leader does when the inode is gone. */
      function dropUpdate() {
        const [update] = t.world.machine.pending();
        unlink("a");
        t.world.machine.ufsDone(update!.id);
        // This leader may have built the update's task already.
        t.world.newLeader();
      }

      it("stays if it was rewritten", async () => {
        chmod("a");
        dropUpdate();
        await fill("a", theirs);
        await expect({ a: theirs }, ["notDeleted"]);
      });

      for (const mtime of [undefined, { sec: 2000, nsec: 0 }]) {
        describe(`after the update${mtime ? " of its mtime" : ""} has run and lost its result`, () => {
          async function runUpdate() {
            await t.world.settle();
            chmod("a", 0o600, mtime);
            const [{ id: op, revision } = assert.fail()] = t.world.machine.pending();
            t.world.machine.done({ kind: "ufsAttempt", op, revision });
            await nextCtime();
            await t.ufs.setAttributes("a", { mode: 0o600, mtime });
          }

          it("goes if the worker remembers that", async () => {
            await runUpdate();
            dropUpdate();
            await expect({});
          });

          it("goes after a crash if it has the bytes of its upload", async () => {
            write("a");
            await runUpdate();
            records.clear();
            dropUpdate();
            await expect({});
          });

          for (const isUpload of [false, true]) {
            it(`stays if ${isUpload ? "its upload" : "it"} was rewritten since`, async () => {
              if (isUpload) write("a");
              await runUpdate();
              await rewrite("a");
              dropUpdate();
              await expect({ a: theirs }, ["notDeleted"]);
            });
          }
        });
      }
    });

    for (let seed = 1; seed <= Number(process.env["WEIR_TEST_RUNS"] ?? 3); seed++) {
      it(`has no conflict with its own random changes (seed ${seed})`, async () => {
        const random = seededRandom(seed);
        const names = ["a", "b", "c", "d"];
        const exists = (name: string) => t.world.machine.child(t.world.top, name) !== undefined;
        for (let step = 0; step < 40; step++) {
          const [one, other] = [names[random.below(4)]!, names[random.below(4)]!];
          const changes = [
            () => write(one),
            () => unlink(one),
            () => chmod(one),
            () => rename(one, other),
            () => exists(other) || link(one, other),
            () => exists(other) || link(one, other),
            () => t.world.writeEnd(inode(one), { from: 20, to: 24, release: true }),
            () => (random.below(3) === 0 ? t.world.newLeader() : (t.runs = 3 - t.runs)),
          ];
          changes[exists(one) ? random.below(changes.length) : 0]!();
          let rounds = random.below(2) * random.below(20);
          await t.world.runUntil(() => rounds-- === 0);
        }
        await t.world.settle();
        for (const name of names) if (exists(name)) unlink(name);
        await expect({});
      });
    }

    it("deletes the links of a file that it has never seen together", async () => {
      await fs.link(host("a"), host("b"));
      await sync("a");
      unlink("a");
      // Only this delete has been queued when the other name is loaded.
      const entry = { ...(await t.ufs.stat("b"))!, name: "b" };
      t.world.machine.done(pageOf(t.world.top, [entry], { listedAtIndex: t.world.machine.index }));
      await t.world.settle();
      unlink("b");
      await expect({});
    });

    if (isUnion) {
      for (const when of ["before", "after"]) {
        it(`keeps a rewrite ${when} a rename that copies it from a lower layer`, async () => {
          await fs.rename(host("a"), host("../cold/x"));
          await sync();
          rename("x", "y");
          if (when === "before") await rewrite("../cold/x");
          await t.world.settle();
          if (when === "after") await rewrite("y");
          unlink("y");
          await expect({ y: theirs }, ["notDeleted"]);
        });
      }

      for (const when of ["before", "during"]) {
        it(`keeps a rewrite ${when} its move to another layer`, async () => {
          const { fingerprint } = (await t.ufs.stat("a"))!;
          const base = baseForTask(t.world.machine.state, { parent: t.world.top, name: "a" });
          if (when === "before") await rewrite("a");
          else t.onUploaded = () => rewrite("a");
          const signal = AbortSignal.any([]);
          const executor = new WritebackExecutor(t.ufs, {} as FileSources, { signal });
          const move = { path: "a", from: "hot", to: "cold", keep: false, fingerprint, base };
          await assert.rejects(executor.perform({ kind: "migrate", ...move }), { code: "Stale" });
          await expect({ a: theirs });
        });
      }
      return;
    }

    it("keeps a rewrite through a further link whose first link was removed outside", async () => {
      link("a", "b");
      await t.world.settle();
      await fs.unlink(host("a"));
      await rewrite("b");
      unlink("b");
      await expect({ b: theirs }, ["notDeleted"]);
    });

    it("keeps a rewrite through a new link whose delete overtakes the retry of another", async () => {
      await nextCtime();
      await fs.link(host("a"), host("b"));
      forgetHints();
      await sync("b");
      const { execute } = t.world;
      let [isLost, isOvertaken] = [false, false];
      t.world.execute = async (task, run) => {
        if (task.kind !== "writebackOp" || isOvertaken) return execute(task, run);
        if (task.action.kind === "rename")
          return execute(task, run).finally(() => (isOvertaken = true));
        if (task.action.kind !== "delete") return execute(task, run);
        if (!isLost) await execute(task, run).then(() => records.clear());
        isLost = true;
        return { kind: "failed", taskId: task.taskId, code: "Cancelled", message: "crashed" };
      };
      const ours = write("new");
      await t.world.settle();
      unlink("a");
      await t.world.runUntil(() => isLost);
      await rewrite("b");
      rename("new", "b");
      await t.world.settle();
      assert.equal(await fs.readFile(host("b"), "utf8"), theirs);
      assert.equal(
        await fs.readFile(
          host((await fs.readdir(host(""))).find((each) => each.startsWith(".b."))!),
          "utf8",
        ),
        ours,
      );
    });

    describe("whose link has failed after changing its ctime", () => {
      const attempts = { count: 0 };
      beforeEach(async () => {
        const hardLink = t.ufs.link!.bind(t.ufs);
        attempts.count = 0;
        t.ufs.link = async (path, from, options) => {
          await nextCtime();
          const permit = () => {
            attempts.count++;
            throw new WeirError("NoSpace", "Cannot make the link: the disk is full");
          };
          return hardLink(path, from, { ...options, permit });
        };
        link("a", "b");
        await t.world.runUntil(() => attempts.count > 1);
        await t.world.realWork;
      });

      it("keeps a rewrite that the record of a clone would cover", async () => {
        await rewrite("a");
        const { file, version, ctimeNs } = localVersionOf((await t.ufs.stat("a"))!.fingerprint)!;
        const spans = [{ version, fromNs: "0", toNs: String(ctimeNs + 10n ** 11n), device: "0-0" }];
        t.world.machine.done({ kind: "recordCtimes", records: [{ file, spans, isGone: false }] });
        const [cancelled] = t.world.machine.pending();
        unlink("b");
        t.world.machine.ufsDone(cancelled!.id);
        t.world.newLeader();
        await t.world.settle();
        const ours = write("a");
        await expect({ a: theirs, "a~": ours }, ["copy"]);
      });

      for (const isRewritten of [false, true]) {
        it(isRewritten ? "keeps a rewrite from the next write" : "is written again", async () => {
          unlink("b");
          await t.world.settle();
          if (isRewritten) await fill("a", theirs);
          const ours = write("a");
          await (isRewritten ? expect({ a: theirs, "a~": ours }, ["copy"]) : expect({ a: ours }));
        });
      }
    });

    it("does not write through a hard link to a file that was rewritten", async () => {
      link("a", "b");
      await t.world.settle();
      const ours = write("a");
      await fill("b", theirs);
      await expect({ a: theirs, "a~": ours, b: ours }, ["copy"]);
    });

    describe("that gets a hard link outside Weir", () => {
      beforeEach(() => nextCtime().then(() => fs.link(host("a"), host("b"))));

      it("is one file when the new name is looked up", async () => {
        await sync("b");
        assert.equal(inode("b"), inode("a"));
        const ours = write("b");
        await expect({ a: ours, b: ours });
      });

      it("keeps a rewrite that came with the outside removal of that link", async () => {
        await sync();
        await fs.unlink(host("b"));
        await fill("a", theirs);
        unlink("a");
        await expect({ a: theirs });
      });

      for (const isRewritten of [false, true]) {
        it(`loses both names ${isRewritten ? "unless it was rewritten" : "together"}`, async () => {
          await sync();
          for (const name of ["b", "a"]) unlink(name);
          if (isRewritten) await fill("b", theirs);
          await (isRewritten ? expect({ a: theirs }, ["notDeleted"]) : expect({}));
        });
      }

      it("becomes one file under a new leader, once the old name is synced", async () => {
        const id = inode("a");
        forgetHints();
        await sync("b");
        const separate = inode("b");
        await sync("a");
        assert.deepEqual([inode("a"), inode("b")], [id, id]);
        assert.equal(await t.world.read(separate), old);
        t.world.machine.refused("Stale", { kind: "lease", inode: separate }, t.world.session);
        const ours = write("b");
        await expect({ a: ours, b: ours });
      });

      it("shows a write that came through the new name before that", async () => {
        forgetHints();
        await sync("b");
        const ours = write("b");
        await t.world.settle();
        await sync("a");
        assert.equal(inode("a"), inode("b"));
        assert.equal(await t.world.read(inode("a")), ours);
      });
    });

    describe("that another program appends to", () => {
      for (const times of [1, 2]) {
        it(`is rotated with its inode by a rename${lostResult(times)}`, async () => {
          t.runs = times;
          await using log = await fs.open(host("a"), "a");
          rename("a", "b");
          const fresh = write("a");
          await log.write("before");
          await t.world.settle();
          await log.write("after");
          await sync();
          await expect({ a: fresh, b: `${old}beforeafter` });
          assert.equal(await t.world.read(inode("b")), `${old}beforeafter`);
        });
      }

      it("is rotated although it grows between the comparison and the rename", async () => {
        const move = t.ufs.rename.bind(t.ufs);
        let appended = old;
        t.ufs.rename = async (...args) => {
          await fs.appendFile(host("a"), "+");
          appended += "+";
          return move(...args);
        };
        rename("a", "b");
        await t.world.settle();
        await expect({ b: appended });
      });

      it("stays if it has also got other rights", async () => {
        rename("a", "b");
        await fs.chmod(host("a"), 0o600);
        await fs.appendFile(host("a"), "secret");
        await expect({ a: `${old}secret` }, ["notRenamed"]);
      });

      it("keeps the new lines from a delete after the rename", async () => {
        rename("a", "b");
        unlink("b");
        await fs.appendFile(host("a"), "+");
        await expect({ b: `${old}+` }, ["notDeleted"]);
      });
    });
  });
}
