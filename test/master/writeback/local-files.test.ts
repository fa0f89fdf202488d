/**
 * Write-back against outside changes that keep a local file's inode, with the real queue and workers.
 * Nothing is written back before `settle`, so each race has a fixed order.
 */
import assert from "node:assert/strict";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { seededRandom } from "../../../src/lib/clock.ts";
import { decode } from "../../../src/lib/codec/schema.ts";
import { conflict } from "../../../src/master/state/core/records/writeback.ts";
import { UfsObserver } from "../../../src/master/ufs-sync/observer.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { UnionFileSystem } from "../../../src/ufs/union/union.ts";
import { nextCtime } from "../../support/ctime.ts";
import { checkInvariants } from "../state/invariants.ts";
import { pageOf } from "../state/machine-fixture.ts";
import { syncDefaults } from "../support/sync-options.ts";
import { layerNames, World } from "../support/writeback-world.ts";

const [old, theirs] = ["o".repeat(24), "t".repeat(24)];
const lostResult = (times: number) => (times > 1 ? " whose first result is lost" : "");

for (const isUnion of [false, true]) {
  describe(`write-back of a file in ${isUnion ? "a union's local layer" : "a local directory"}`, function () {
    this.timeout(60_000);
    let directory: string;
    let ufs: UnderFileSystem;
    let world: World;
    let observer: UfsObserver;
    let nowMs = 0;
    /** How often each task runs. All results but the last are lost. */
    let runs: number;
    /** Called when an upload has read its last byte. */
    let onUploaded: (() => Promise<void>) | undefined;

    async function openLayer(name: string) {
      await fs.mkdir(join(directory, name));
      const layer = await openUfs({
        uri: `file://${directory}/${name}`,
        readOnly: false,
        options: {},
      });
      const write = layer.write.bind(layer);
      layer.write = (path, source, options) => {
        async function* bytes() {
          yield* source;
          await onUploaded?.();
          onUploaded = undefined;
        }
        return write(path, bytes(), options);
      };
      return { name, ufs: layer };
    }

    /** Replaces the observer, as an election does. */
    function forgetHints() {
      const { machine, leader, clock } = world;
      observer = new UfsObserver({
        ...syncDefaults,
        reader: machine.state,
        clock,
        leaderTerm: { signal: AbortSignal.any([]) },
        dispatcher: leader.dispatcher,
        appliedIndex: () => machine.index,
        clusterTimeMs: () => nowMs,
        moveOf: () => undefined,
        propose: (commands) => world.propose(leader, commands),
      });
    }

    beforeEach(async () => {
      directory = await fs.mkdtemp(join(tmpdir(), "weir-local-files-"));
      const layers = await Promise.all(layerNames.map(openLayer));
      ufs = isUnion
        ? new UnionFileSystem({ uri: "union", layers, writeLayer: layerNames[0] })
        : layers[0]!.ufs;
      world = new World(seededRandom(1), { real: ufs, isUnion });
      [runs, onUploaded] = [1, undefined];
      world.execute = (_, run) => {
        const result = runs === 1 ? run() : run().then(run);
        world.realWork = Promise.all([world.realWork, result]);
        return result;
      };
      forgetHints();
      await fill("a", old);
      await sync();
    });
    afterEach(async () => {
      world.end();
      await world.realWork;
      await ufs.close();
      await fs.rm(directory, { recursive: true, force: true });
    });

    const host = (name: string) => join(directory, layerNames[0], name);
    const inode = (name: string) => world.machine.child(world.top, name)!;
    const versionOf = (name: string) => world.machine.inode(inode(name)).version;
    const at = (name: string) => ({ parent: world.top, name });

    /** Writes a file in place as `cp -p` does, always with the same mtime. */
    async function fill(name: string, content: string) {
      await nextCtime();
      await fs.writeFile(host(name), content);
      await fs.utimes(host(name), 1000, 1000);
    }
    async function sync(name?: string) {
      nowMs++;
      const signal = AbortSignal.any([]);
      const work =
        name === undefined
          ? observer.syncDirectory(world.top, signal)
          : observer.syncName(world.top, name, signal);
      let isOver = false;
      await Promise.all([work.finally(() => (isOver = true)), world.runUntil(() => isOver)]);
    }
    function write(name: string) {
      world.machine.wallSeconds++;
      world.write(world.top, name);
      return world.contentOf(inode(name));
    }
    const unlink = (name: string) =>
      world.machine.done({ kind: "unlink", ...at(name), held: false });
    const link = (from: string, to: string) =>
      world.machine.done({ kind: "link", inode: inode(from), ...at(to) });
    const rename = (sourceName: string, targetName: string) =>
      world.machine.done({
        kind: "rename",
        sourceParent: world.top,
        sourceName,
        targetParent: world.top,
        targetName,
        noReplace: false,
      });
    const chmod = (name: string) =>
      world.machine.done({
        kind: "setAttributes",
        inode: inode(name),
        mode: 0o600,
        ...{ mtime: undefined, uid: undefined, gid: undefined, atime: undefined },
      });

    /** Compares all files of the UFS, with `NAME~` for a copy of `NAME`, and the kinds reported. */
    async function expect(files: Record<string, string>, reported: string[] = []) {
      await world.settle();
      const found: Record<string, string> = {};
      for (const { name } of (await ufs.list("", { limit: 100 })).entries)
        found[name.replace(/^\.(.+)\.conflict-\d+$/, "$1~")] = await fs.readFile(
          host(name),
          "utf8",
        );
      const rows = world.machine.state.entries("conflict/");
      const kinds = rows.map(([key, value]) => decode(conflict, value, key).kind);
      assert.deepEqual([found, kinds], [files, reported]);
      checkInvariants(world.machine.state);
    }

    describe("that was rewritten with its size and mtime", () => {
      it("does not overwrite it", async () => {
        const ours = write("a");
        await fill("a", theirs);
        await expect({ a: theirs, "a~": ours }, ["copy"]);
      });

      it("does not overwrite it if that happens during the upload", async () => {
        const ours = write("a");
        onUploaded = () => fill("a", theirs);
        await expect({ a: theirs, "a~": ours }, ["copy"]);
      });

      it("does not overwrite a part of it", async () => {
        world.writeEnd(inode("a"), { from: 20, to: 24, release: true });
        const end = world.contentOf(inode("a")).slice(20);
        await fill("a", theirs);
        await expect({ a: theirs, "a~": theirs.slice(0, 20) + end }, ["copy"]);
      });

      it("does not rename another file over it", async () => {
        const ours = write("b");
        await world.settle();
        rename("b", "a");
        await fill("a", theirs);
        await expect({ a: theirs, "a~": ours }, ["copy"]);
      });

      for (const others of [0, 5]) {
        it(`does not delete it along with ${others} other files`, async () => {
          const names = Array.from({ length: others }, (_, i) => `f${i}`);
          for (const name of names) write(name);
          await world.settle();
          for (const name of ["a", ...names]) unlink(name);
          await fill("a", theirs);
          await expect({ a: theirs }, ["notDeleted"]);
        });
      }

      it("does not delete it after changes of its own have hidden that ctime", async () => {
        chmod("a");
        rename("a", "b");
        await fill("a", theirs);
        await world.settle();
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
        await world.settle();
        rename("b", "c");
        chmod("a");
        return "a";
      },
      "the removal of a further link": async () => {
        link("a", "b");
        await world.settle();
        unlink("b");
        return "a";
      },
      "the removal of the first link": async () => {
        link("a", "b");
        await world.settle();
        unlink("a");
        return "b";
      },
    };
    for (const [what, change] of Object.entries(ownChanges)) {
      for (const times of [1, 2]) {
        it(`sees no outside change in ${what}${lostResult(times)}`, async () => {
          runs = times;
          const name = await change();
          await world.settle();
          await sync();
          assert.equal(versionOf(name), 1);
        });
      }

      it(`deletes it right after ${what}`, async () => {
        await change();
        for (const name of ["c", "b", "a"]) if (world.machine.child(world.top, name)) unlink(name);
        await expect({});
      });

      it(`overwrites it after ${what}`, async () => {
        const name = await change();
        await world.settle();
        const ours = write(name);
        await world.settle();
        assert.equal(await fs.readFile(host(name), "utf8"), ours);
      });

      it(`notices a rewrite after ${what}`, async () => {
        const name = await change();
        await world.settle();
        await fill(name, theirs);
        await sync();
        assert.equal(versionOf(name), 2);
      });

      it(`notices a rewrite before ${what}`, async () => {
        const name = await change();
        await fill("a", theirs);
        await world.settle();
        await sync();
        assert.equal(versionOf(name), 2);
      });
    }

    for (let seed = 1; seed <= Number(process.env["WEIR_TEST_RUNS"] ?? 3); seed++) {
      it(`has no conflict with its own random changes (seed ${seed})`, async () => {
        const random = seededRandom(seed);
        const names = ["a", "b", "c", "d"];
        const exists = (name: string) => world.machine.child(world.top, name) !== undefined;
        for (let step = 0; step < 40; step++) {
          const [one, other] = [names[random.below(4)]!, names[random.below(4)]!];
          const changes = [
            () => write(one),
            () => unlink(one),
            () => chmod(one),
            () => rename(one, other),
            () => exists(other) || link(one, other),
            () => exists(other) || link(one, other),
            () => world.writeEnd(inode(one), { from: 20, to: 24, release: true }),
            () => (random.below(3) === 0 ? world.newLeader() : (runs = 3 - runs)),
          ];
          changes[exists(one) ? random.below(changes.length) : 0]!();
          let rounds = random.below(2) * random.below(20);
          await world.runUntil(() => rounds-- === 0);
        }
        await world.settle();
        for (const name of names) if (exists(name)) unlink(name);
        await expect({});
      });
    }

    it("deletes the links of a file that it has never seen together", async () => {
      await fs.link(host("a"), host("b"));
      await sync("a");
      unlink("a");
      // Only this delete has been queued when the other name is loaded.
      const entry = { ...(await ufs.stat("b"))!, name: "b" };
      world.machine.done(pageOf(world.top, [entry], { listedAtIndex: world.machine.index }));
      await world.settle();
      unlink("b");
      await expect({});
    });

    if (isUnion) return;

    it("does not write through a hard link to a file that was rewritten", async () => {
      link("a", "b");
      await world.settle();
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
        assert.equal(await world.read(separate), old);
        world.machine.refused("Stale", { kind: "lease", inode: separate }, world.session);
        const ours = write("b");
        await expect({ a: ours, b: ours });
      });

      it("shows a write that came through the new name before that", async () => {
        forgetHints();
        await sync("b");
        const ours = write("b");
        await world.settle();
        await sync("a");
        assert.equal(inode("a"), inode("b"));
        assert.equal(await world.read(inode("a")), ours);
      });
    });

    describe("that another program appends to", () => {
      for (const times of [1, 2]) {
        it(`is rotated with its inode by a rename${lostResult(times)}`, async () => {
          runs = times;
          await using log = await fs.open(host("a"), "a");
          rename("a", "b");
          const fresh = write("a");
          await log.write("before");
          await world.settle();
          await log.write("after");
          await sync();
          await expect({ a: fresh, b: `${old}beforeafter` });
          assert.equal(await world.read(inode("b")), `${old}beforeafter`);
        });
      }

      it("is rotated although it grows between the comparison and the rename", async () => {
        const move = ufs.rename.bind(ufs);
        let appended = old;
        ufs.rename = async (...args) => {
          await fs.appendFile(host("a"), "+");
          appended += "+";
          return move(...args);
        };
        rename("a", "b");
        await world.settle();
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
