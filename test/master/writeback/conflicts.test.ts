/**
 * Write-back against outside changes, with the real queue and workers on real stores. Nothing is
 * written back before `settle`, so each race has a fixed order. Every task runs twice, as if its
 * first result had been lost.
 */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { appendFile, link as hardLink, mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { Readable } from "node:stream";
import { text } from "node:stream/consumers";
import { CreateBucketCommand, S3Client } from "@aws-sdk/client-s3";
import { seededRandom } from "../../../src/lib/clock.ts";
import { decode } from "../../../src/lib/codec/schema.ts";
import { findConflicts } from "../../../src/master/writeback/conflicts.ts";
import { UfsObserver } from "../../../src/master/ufs-sync/observer.ts";
import { conflict } from "../../../src/master/state/core/records/writeback.ts";
import { ownChanges } from "../../../src/ufs/local/own-changes.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { UnionFileSystem } from "../../../src/ufs/union/union.ts";
import { nextCtime } from "../../support/ctime.ts";
import { s3Server } from "../../support/servers/s3-server.ts";
import { checkInvariants } from "../state/invariants.ts";
import { commitCommand, createCommand, pageOf } from "../state/machine-fixture.ts";
import { layerNames, World } from "../support/writeback-world.ts";
import { syncDefaults } from "../support/sync-options.ts";
import { uploadOpOf } from "../../../src/master/state/core/file-states.ts";

let directory: string;

/** The layers of the most recently created union. */
let writeLayer: UnderFileSystem;
let lowerLayer: UnderFileSystem;

async function local(): Promise<UnderFileSystem> {
  const uri = `file://${await mkdtemp(join(directory, "ufs-"))}`;
  const ufs = await openUfs({ uri, readOnly: false, options: {} });
  // In a `World`, each version has other bytes throughout, also after an append.
  const write = ufs.write.bind(ufs);
  ufs.write = (path, source, options) => write(path, source, { ...options, unchanged: undefined });
  return ufs;
}

async function bucket(): Promise<UnderFileSystem> {
  const { endpoint, accessKey, secretKey } = await s3Server();
  const credentials = { accessKeyId: accessKey, secretAccessKey: secretKey };
  const client = new S3Client({ endpoint, region: "us-east-1", forcePathStyle: true, credentials });
  await client.send(new CreateBucketCommand({ Bucket: "weir-conflicts" }));
  client.destroy();
  const options = { endpoint, accessKey, secretKey };
  return openUfs({ uri: `s3://weir-conflicts/${randomUUID()}`, readOnly: false, options });
}

async function union(): Promise<UnderFileSystem> {
  const layers = await Promise.all(layerNames.map(async (name) => ({ name, ufs: await local() })));
  [writeLayer, lowerLayer] = [layers[0]!.ufs, layers[1]!.ufs];
  return new UnionFileSystem({ uri: "union", layers, writeLayer: layerNames[0] });
}

const stores = { "a local directory": local, "a bucket [needs: s3]": bucket, "a union": union };

for (const [title, open] of Object.entries(stores)) {
  describe(`write-back and outside changes in ${title}`, function () {
    this.timeout(60_000);
    let world: World;
    let ufs: UnderFileSystem;
    /** Called after a task ran; true turns its result into a failure. */
    let isLost: () => boolean;

    beforeEach(async () => {
      directory = await mkdtemp(join(tmpdir(), "weir-conflicts-"));
      ufs = await open();
      world = new World(seededRandom(1), { real: ufs, isUnion: open === union });
      isLost = () => false;
      world.execute = async ({ taskId }, run) => {
        const twice = run().then(run);
        world.realWork = Promise.all([world.realWork, twice]);
        const result = await twice;
        return isLost() ? { kind: "failed", taskId, code: "Busy", message: "lost" } : result;
      };
    });
    afterEach(async () => {
      world.end();
      await world.realWork;
      await ufs.close();
      await rm(directory, { recursive: true, force: true });
    });

    const inodeAt = (names: string[]) =>
      names.reduce((at, name) => world.machine.child(at, name)!, world.top);
    const inode = (path: string) => inodeAt(path.split("/"));
    const link = (path: string) => ({
      parent: inodeAt(path.split("/").slice(0, -1)),
      name: path.split("/").at(-1)!,
    });
    const write = (path: string) => {
      world.machine.wallSeconds++;
      world.write(link(path).parent, link(path).name);
      return world.contentOf(inode(path));
    };
    const stored = async (path: string) => {
      const content = write(path);
      await world.settle();
      return content;
    };
    const make = (path: string, fields: Parameters<typeof createCommand>[2]) =>
      world.machine.done(createCommand(link(path).parent, link(path).name, fields), world.session);
    const mkdir = (path: string) => make(path, { fileKind: "directory", mode: 0o755 });
    const unlink = (path: string) =>
      world.machine.done({ kind: "unlink", ...link(path), held: false });
    const rename = (from: string, to: string) => {
      const { parent: sourceParent, name: sourceName } = link(from);
      const { parent: targetParent, name: targetName } = link(to);
      world.machine.done({
        kind: "rename",
        sourceParent,
        sourceName,
        targetParent,
        targetName,
        noReplace: false,
      });
    };
    const touch = (path: string) =>
      world.machine.done({
        kind: "setAttributes",
        inode: inode(path),
        mode: 0o600,
        mtime: { sec: 5, nsec: 123_456_789 },
        uid: undefined,
        gid: undefined,
        atime: undefined,
      });
    const outside = (path: string) =>
      ufs.write(path, Readable.from([Buffer.from("theirs")]), { size: 6 });

    /** Compares all files of the UFS, with `NAME~` for a copy of `NAME`, and the kinds reported. */
    const expect = async (files: Record<string, string>, reported: string[]) => {
      await world.settle();
      const found: Record<string, string> = {};
      const walk = async (at: string) => {
        for (const { name } of (await ufs.list(at, { limit: 100 })).entries) {
          const path = at === "" ? name : `${at}/${name}`;
          const { kind, size, target } = (await ufs.stat(path))!;
          const short = path.replace(/(?<=^|\/)\.([^/]+)\.(conflict|partial)-\d+/, "$1~");
          if (short !== path) assert.ok(inode(path), `the namespace lacks ${path}`);
          if (kind === "directory") await walk(path);
          else found[short] = target ?? (await text(ufs.read(path, { offset: 0, length: size })));
        }
      };
      await walk("");
      assert.deepEqual(found, files);
      const rows = world.machine.state.entries("conflict/");
      assert.deepEqual(
        rows.map(([key, value]) => decode(conflict, value, key).kind),
        reported,
      );
      checkInvariants(world.machine.state);
    };

    it("keeps both versions of a new file, an overwritten file and a symbolic link", async () => {
      await stored("old");
      const files = { "new~": write("new"), "old~": write("old"), "link~": "target" };
      make("link", { fileKind: "symlink", target: "target" });
      for (const path of ["new", "old", "link"]) await outside(path);
      await expect({ ...files, new: "theirs", old: "theirs", link: "theirs" }, [
        "copy",
        "copy",
        "copy",
      ]);
    });

    /** Starts a truncating overwrite. The returned function ends it, and returns its content. */
    const overwrite = (path: string) => {
      const { machine, session } = world;
      const id = inode(path);
      machine.done({ kind: "truncate", inode: id, size: 0, draft: true }, session);
      world.writeEnd(id, { from: 0, to: 9, release: true });
      const { version } = machine.inode(id);
      return (outcome: "complete" | "interrupted" | "discarded") => {
        machine.done({ kind: "endDraft", inode: id, version, outcome }, session);
        return world.contentOf(id, version);
      };
    };

    for (const upload of ["first", "second"]) {
      it(`returns a failed overwrite to the ${upload} upload, which was in flight`, async () => {
        if (upload === "second") await stored("f");
        const whole = write("f");
        let partial = "";
        isLost = () => {
          partial ||= overwrite("f")("interrupted");
          return false;
        };
        await world.settle();
        await expect({ f: whole, "f~": partial }, ["interrupted"]);
        assert.equal(await world.read(inode("f")), whole);
      });
    }

    const unpersisted: Record<string, () => unknown> = {
      "a new file": () => write("f"),
      "a rewrite": () => stored("f").then(() => write("f")),
      "an append that is still open": async () => {
        await stored("f");
        world.writeEnd(inode("f"), { from: 24, to: 30, release: false });
      },
    };
    for (const [what, prepare] of Object.entries(unpersisted)) {
      it(`returns failed overwrites to ${what}, whose upload had not begun`, async () => {
        await prepare();
        const id = inode("f");
        const f = world.contentOf(id);
        const { mtime } = world.machine.inode(id);
        overwrite("f")("discarded");
        const partial = overwrite("f")("interrupted");
        world.machine.done({ kind: "clearExtents", inode: id, generation: 0 });
        await expect({ f, "f~": partial }, ["interrupted"]);
        assert.equal(await world.read(inode("f")), f);
        assert.deepEqual(world.machine.inode(inode("f")).mtime, mtime);
      });
    }

    it("keeps an append that awaits a rollback from the next overwrite", async () => {
      const f = write("f");
      const id = inode("f");
      overwrite("f")("discarded");
      world.writeEnd(id, { from: 9, to: 15, release: true });
      const appended = world.contentOf(id);
      const truncate = { kind: "truncate", inode: id, size: 0, draft: true } as const;
      world.machine.refused("Stale", truncate, world.session);
      await expect({ f, "f~": appended }, ["interrupted"]);
      await expect({ f: overwrite("f")("complete"), "f~": appended }, ["interrupted"]);
    });

    it("does not truncate a partial file in place of the name that it had", async () => {
      const f = await stored("f");
      const truncate = { kind: "truncate", inode: inode("f"), size: 0, draft: true } as const;
      const partial = overwrite("f")("interrupted");
      world.machine.refused("Stale", { ...truncate, movedIndex: 0 }, world.session);
      await expect({ f, "f~": partial }, ["interrupted"]);
    });

    it("refuses writes to a file that a rollback has unlinked", async () => {
      const f = await stored("f");
      const id = inode("f");
      const finish = overwrite("f");
      const unchanged = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
      world.machine.done({ kind: "setAttributes", inode: id, mode: 0o666, ...unchanged });
      finish("discarded");
      assert.notEqual(inode("f"), id);
      world.machine.refused("Stale", { kind: "lease", inode: id }, world.session);
      await expect({ f }, []);
    });

    it("returns all hard links to content whose upload had to be retried", async () => {
      await stored("f");
      world.machine.done({ kind: "link", inode: inode("f"), ...link("g") });
      await world.settle();
      const f = write("f");
      overwrite("f")("discarded");
      const op = uploadOpOf(world.machine.inode(inode("f")))!;
      world.machine.done({ kind: "ufsFailed", op, error: "refused", attempts: 5 });
      world.decide();
      await expect({ f, g: f }, []);
    });

    it("does not give the previous content the rights that were meant for the new", async () => {
      const f = write("f");
      touch("f");
      const finish = overwrite("f");
      const unchanged = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
      world.machine.done({ kind: "setAttributes", inode: inode("f"), mode: 0o644, ...unchanged });
      await world.runUntil(() => uploadOpOf(world.machine.inode(inode("f"))) === undefined);
      assert.equal((await ufs.stat("f"))?.mode, 0o600);
      finish("discarded");
      await expect({ f }, []);
      assert.equal((await ufs.stat("f"))?.mode, 0o600);
      assert.equal(world.machine.inode(inode("f")).mode, 0o600);
    });

    it("keeps the name of an empty new file when its overwrite fails", async () => {
      make("f", {});
      await expect({ f: overwrite("f")("interrupted") }, []);
    });

    for (const kind of ["publish", "unlinkConditionally"] as const) {
      it(`keeps a recorded job's input through a conditional write (${kind})`, async () => {
        const { machine, session } = world;
        await (open === union ? lowerLayer : ufs).write(
          "in",
          Readable.from([Buffer.from("theirs")]),
          { size: 6 },
        );
        machine.unload(world.top);
        machine.done(pageOf(world.top, [{ ...(await ufs.stat("in"))!, name: "in" }]));
        const expected = { inode: inode("in"), version: 1 };
        machine.done({
          kind: "recordLineage",
          inputs: [{ path: "/in", ...expected }],
          outputs: [{ path: "/out", ...link("out") }],
          job: { argv: ["sort"], environment: {}, timeoutMs: 1000, captureStdout: true },
          uid: 0,
          gid: 0,
        });
        const file = make("in", { lease: true, unnamed: true }).status!.inode;
        world.writeEnd(file, { from: 0, to: 9, release: true });
        const change = { inode: file, ...link("in"), expected, isConditional: true };
        machine.done({ kind, ...change }, session);
        await expect(kind === "publish" ? { in: world.contentOf(file) } : {}, []);
        assert.equal(await world.read(expected.inode), "theirs");
      });
    }

    it("reports a failed overwrite as a partial file", async () => {
      const f = await stored("f");
      await expect({ f, "f~": overwrite("f")("interrupted") }, ["interrupted"]);
      const [problem] = await findConflicts({ reader: world.machine.state });
      assert.equal(problem?.message, "1 partial file left by interrupted or reverted writes");
    });

    for (const end of ["completes", "fails late", "fails early"]) {
      it(`renames no outdated object over a file whose overwrite ${end}`, async () => {
        await stored("f");
        await stored("tmp");
        const old = write("tmp");
        rename("tmp", "f");
        const finish = overwrite("f");
        if (end !== "fails early") await expect({ f: old }, []);
        const written = finish(end === "completes" ? "complete" : "discarded");
        const f = end === "completes" ? written : old;
        await expect({ f }, []);
        assert.equal(await world.read(inode("f")), f);
      });
    }

    it("reverts an overwrite and an append, and keeps both versions", async () => {
      const old = { a: await stored("a"), b: await stored("b") };
      const id = inode("a");
      overwrite("a")("complete");
      world.writeEnd(inode("b"), { from: 24, to: 30, release: true });
      const kept = { "a~": world.contentOf(id), "b~": world.contentOf(inode("b")) };
      for (const path of ["a", "b"]) world.revert(inode(path));
      await expect({ ...old, ...kept }, ["interrupted", "interrupted"]);
      assert.deepEqual({ a: await world.read(inode("a")), b: await world.read(inode("b")) }, old);
    });

    it("keeps the extended attributes of a reverted file", async () => {
      const a = await stored("a");
      const attribute = { name: "user.a", value: Buffer.of(1), how: "set" } as const;
      world.machine.done({ kind: "setXattr", inode: inode("a"), ...attribute });
      world.writeEnd(inode("a"), { from: 24, to: 30, release: true });
      const changed = world.contentOf(inode("a"));
      world.revert(inode("a"));
      await expect({ a, "a~": changed }, ["interrupted"]);
      assert.equal(world.machine.inode(inode("a")).xattrCount, 1);
    });

    it("saves appended bytes whose base was replaced or deleted", async () => {
      const files: Record<string, string> = { a: "theirs" };
      for (const path of ["a", "b"]) await stored(path);
      for (const path of ["a", "b"]) {
        world.writeEnd(inode(path), { from: 24, to: 30, release: true });
        files[`${path}~`] = world.contentOf(inode(path)).slice(24);
      }
      const appended = inode("a");
      await outside("a");
      await ufs.delete("b", { of: "file" });
      await expect(files, ["partialCopy", "partialCopy"]);
      assert.equal(await world.read(appended), files["a~"]);
    });

    it("saves the appends of a writer that goes on after their base was replaced", async () => {
      await stored("f");
      const id = inode("f");
      await outside("f");
      for (const to of [30, 36]) {
        world.writeEnd(id, { from: to - 6, to, release: false });
        world.machine.done({ kind: "persist", inode: id });
        await expect({ f: "theirs", "f~": world.contentOf(id).slice(24) }, ["partialCopy"]);
        assert.equal(world.machine.inode(id).size, to);
      }
      const appended = world.contentOf(id).slice(24);
      world.close(id);
      await expect({ f: "theirs", "f~": appended }, ["partialCopy"]);
      assert.equal(await world.read(id), appended);
    });

    it("deletes only the versions that it knew, clean or dirty", async () => {
      mkdir("d");
      const paths = ["d/clean", "d/dirty", "d/same"];
      for (const path of paths) await stored(path);
      write("d/dirty");
      write("d/new");
      for (const path of [...paths, "d/new"]) unlink(path);
      world.machine.done({ kind: "rmdir", ...link("d") });
      const kept = ["d/clean", "d/dirty", "d/new", "d/unseen"];
      for (const path of kept) await outside(path);
      await expect(Object.fromEntries(kept.map((path) => [path, "theirs"])), [
        "notDeleted",
        "notDeleted",
      ]);
    });

    it("does not rename onto an outside version, and later operations follow the copy", async () => {
      mkdir("d");
      await stored("d/f");
      const ours = write("d/tmp");
      rename("d/tmp", "d/f");
      touch("d/f");
      const next = write("d/tmp");
      rename("d", "e");
      await outside("d/f");
      await expect({ "e/f": "theirs", "e/f~": ours, "e/tmp": next }, ["copy"]);
    });

    it("leaves no copy of a file that has since been renamed", async () => {
      const ours = write("a");
      rename("a", "b");
      await outside("a");
      await expect({ a: "theirs", b: ours }, []);
    });

    it("neither moves an outside version nor changes its attributes", async () => {
      await stored("a");
      const kept = await stored("b");
      touch("a");
      rename("a", "b");
      await outside("a");
      await expect({ a: "theirs", b: kept }, ["notRenamed"]);
      assert.equal((await ufs.stat("a"))?.mode, 0o644);
    });

    it("keeps both directories when a rename would overwrite a file in its target", async () => {
      mkdir("d");
      const first = await stored("d/f");
      rename("d", "e");
      const second = write("e/g");
      await outside("e/f");
      await expect({ "e/f": "theirs", "e~/f": first, "e~/g": second }, ["copy"]);
    });

    it("keeps a file and a directory that have the same name", async () => {
      // In a bucket, only a repeated upload would notice the directory. On Ceph, mkdir looks first.
      if (open === bucket) {
        world.execute = (_, run) => {
          const once = run();
          world.realWork = Promise.all([world.realWork, once]);
          return once;
        };
      }
      mkdir("d");
      const files = { "d~/x": write("d/x"), "f~": write("f") };
      for (const path of ["d", "f/x"]) await outside(path);
      const both = { "d~/x": files["d~/x"], d: "theirs", "%S3%f%": files["f~"] };
      if (open === bucket) await expect({ ...both, "f/x": "theirs" }, ["copy"]);
      else await expect({ ...files, d: "theirs", "f/x": "theirs" }, ["copy", "copy"]);
    });

    it("keeps new files whose directory was replaced with a file", async () => {
      mkdir("d");
      await world.settle();
      const files = { "d~/x": write("d/x"), "d~/y": write("d/y") };
      await ufs.delete("d", { of: "emptyDirectory" });
      await outside("d");
      // A bucket can hold both, and shows the object under an escaped name.
      if (open !== bucket) await expect({ ...files, d: "theirs" }, ["copy"]);
      else await expect({ "d/x": files["d~/x"], "d/y": files["d~/y"], "%S3%d%": "theirs" }, []);
    });

    it("checks each hard link against its own base version", async () => {
      // The masters take the world's root for a local directory, whose links are no copies.
      if (open === bucket) world.mountAsBucket();
      write("a");
      for (const path of ["b", "c"])
        world.machine.done({ kind: "link", inode: inode("a"), ...link(path) });
      await world.settle();
      const ours = write("a");
      await nextCtime();
      await outside("b");
      // A local link is no copy, so the outside write has only taken a name from the file.
      if (open === local) await expect({ a: ours, b: "theirs", c: ours }, []);
      else await expect({ a: ours, b: "theirs", "b~": ours, c: ours }, ["copy"]);
    });

    let syncCount = 0;
    const newObserver = () => {
      const { machine, leader, clock } = world;
      const nowMs = syncCount++;
      return new UfsObserver({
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
    };
    /** Syncs the top directory, or one name in it. */
    const sync = async (name?: string) => {
      const observer = newObserver();
      const signal = AbortSignal.any([]);
      const work =
        name === undefined
          ? observer.syncDirectory(world.top, signal)
          : observer.syncName(world.top, name, signal);
      let isOver = false;
      await Promise.all([work.finally(() => (isOver = true)), world.runUntil(() => isOver)]);
    };
    /** Stores one file under the names a, b and c. */
    const linked = async () => {
      const content = write("a");
      for (const path of ["b", "c"])
        world.machine.done({ kind: "link", inode: inode("a"), ...link(path) });
      await world.settle();
      return content;
    };
    const append = (path: string) => {
      world.writeEnd(inode(path), { from: 24, to: 30, release: true });
      return world.contentOf(inode(path));
    };

    const theirRights = { mode: 0o700, uid: 7, gid: 8 };
    const rightsAt = async (path: string) => {
      const { mode, uid, gid } = (await ufs.stat(path))!;
      return { mode, uid, gid };
    };

    it("takes over neither another user's directory nor an identical file [needs: root]", async () => {
      mkdir("d");
      const [inner, same] = [write("d/f"), write("same")];
      await ufs.mkdir("d", theirRights);
      const attributes = { ...theirRights, mtime: world.machine.inode(inode("same")).mtime };
      await ufs.write("same", Readable.from([Buffer.from(same)]), {
        size: same.length,
        attributes,
      });
      await expect({ "d~/f": inner, same, "same~": same }, ["copy", "copy"]);
      assert.deepEqual([await rightsAt("d"), await rightsAt("same")], [theirRights, theirRights]);
    });

    it("takes over no directory whose owner an unprivileged worker could have [needs: root]", async () => {
      const nobodys = { mode: 0o700, uid: 65_534, gid: 65_534 };
      make("d", { fileKind: "directory", mode: 0o700 });
      await ufs.mkdir("d", nobodys);
      await outside("d/f");
      await expect({ "d/f": "theirs" }, ["copy"]);
      assert.deepEqual(await rightsAt("d"), nobodys);
    });

    const dropUpload = (path: string) =>
      world.machine.ufsDone(uploadOpOf(world.machine.inode(inode(path)))!);

    /** Publishes a file over another user's object, and keeps it from being uploaded. */
    const replaceObserved = async (path: string) => {
      await outside(path);
      await ufs.setAttributes(path, theirRights);
      const observed = { unloaded: await ufs.stat(path) };
      const { status, writeId } = make(path, { unnamed: true, lease: true });
      const id = status!.inode;
      world.machine.allDone(
        [
          commitCommand({ inode: id, writeId: writeId!, release: true }),
          { kind: "publish", inode: id, ...link(path), expected: undefined, observed },
        ],
        world.session,
      );
      overwrite(path);
      dropUpload(path);
    };

    it("keeps a chmod from an object that an upload may only replace [needs: root]", async () => {
      make("f", { writeType: "MUST_CACHE" });
      await replaceObserved("f");
      touch("f");
      await world.settle();
      assert.deepEqual(await rightsAt("f"), theirRights);
    });

    if (open === bucket) {
      it("does not restore such an object with its predecessor's rights [needs: root]", async () => {
        await stored("f");
        await replaceObserved("f");
        rename("f", "g");
        await stored("mine");
        write("mine");
        rename("mine", "g");
        const end = overwrite("g");
        dropUpload("g");
        await world.settle();
        end("discarded");
        const { size, uid } = world.machine.inode(inode("g"));
        assert.deepEqual([size, uid], ["theirs".length, 0]);
      });
    }

    it("does not mistake entries of nobody for its own [needs: root]", async () => {
      const owner = { uid: 65_534, gid: 65_534 };
      mkdir("d");
      await ufs.mkdir("d", { ...owner, mode: 0o755 });
      const ours = write("f");
      const { mode, mtime, size } = world.machine.inode(inode("f"));
      const theirs = "x".repeat(size);
      await ufs.write("f", Readable.from([Buffer.from(theirs)]), {
        size,
        attributes: { ...owner, mode, mtime },
      });
      let losses = 2;
      isLost = () => losses-- > 0;
      await expect({ f: theirs, "f~": ours }, ["copy", "copy"]);
      assert.equal((await rightsAt("d")).uid, owner.uid);
    });

    it("keeps a queued chmod from a directory that has a new owner [needs: root]", async () => {
      mkdir("d");
      await world.settle();
      touch("d");
      await ufs.setAttributes("d", theirRights);
      await expect({}, []);
      assert.deepEqual(await rightsAt("d"), theirRights);
      assert.equal(world.machine.inode(inode("d")).uid, theirRights.uid);
    });

    if (open !== bucket) {
      it("recreates a removed directory with its rights [needs: root]", async () => {
        make("d", { fileKind: "directory", ...theirRights });
        await world.settle();
        await ufs.delete("d", { of: "emptyDirectory" });
        await expect({ "d/f": write("d/f") }, []);
        assert.deepEqual(await rightsAt("d"), theirRights);
      });
    }

    if (open === bucket) {
      for (const writeType of ["ASYNC_THROUGH", "MUST_CACHE"] as const) {
        it(`takes over no prefix without metadata with a ${writeType} mkdir`, async () => {
          world.mountAsBucket();
          await outside("d/f");
          const id = make("d", { fileKind: "directory", mode: 0o755, writeType }).status!.inode;
          await sync();
          await expect({ "d/f": "theirs" }, ["copy"]);
          assert.notEqual(inode("d"), id);
          assert.equal((await rightsAt("d")).uid, 0);
        });
      }
    }

    if (open !== bucket) {
      for (const finder of ["an upload", "a sync", "a chmod"]) {
        it(`keeps new files out of a replaced directory that ${finder} finds [needs: root]`, async () => {
          for (const path of ["d", "d/sub"]) mkdir(path);
          await world.settle();
          const ours = await rightsAt("d");
          const id = inode("d");
          await ufs.rename("d", "old", { of: "directory" });
          await ufs.mkdir("d", theirRights);
          await ufs.mkdir("d/sub", ours);
          if (finder === "a chmod") touch("d");
          if (finder === "a sync") {
            make("d/sub/f", { lease: true, draft: true });
            await sync();
            await world.settle();
            assert.match(world.machine.inode(id).link!.name, /^\.d\.conflict-/);
          } else
            await expect({ "d~/sub/f": write("d/sub/f"), "d~/sub/g": write("d/sub/g") }, ["copy"]);
          assert.deepEqual(await rightsAt("d"), theirRights);
          assert.equal((await rightsAt(world.machine.inode(id).link!.name)).uid, ours.uid);
        });
      }

      it("neither removes nor moves a directory that has replaced its own [needs: root]", async () => {
        for (const path of ["d", "e"]) mkdir(path);
        await world.settle();
        world.machine.done({ kind: "rmdir", ...link("d") });
        rename("e", "moved");
        for (const path of ["d", "e"]) {
          await ufs.rename(path, `old-${path}`, { of: "directory" });
          await ufs.mkdir(path, theirRights);
        }
        await world.settle();
        for (const path of ["d", "e"]) assert.deepEqual(await rightsAt(path), theirRights);
      });

      it("writes to a directory that was only restricted, or recreated alike [needs: root]", async () => {
        for (const path of ["d", "e"]) mkdir(path);
        await world.settle();
        await ufs.rename("e", "old", { of: "directory" });
        await ufs.mkdir("e", await rightsAt("old"));
        await ufs.setAttributes("d", theirRights);
        await expect({ "d/f": write("d/f"), "e/f": write("e/f") }, []);
      });
    }

    if (open === union) {
      for (const finder of ["an upload", "a sync"]) {
        it(`keeps private files out of another's directory in the write layer that ${finder} finds [needs: root]`, async () => {
          await lowerLayer.mkdir("d", { mode: 0o700, uid: 1000, gid: 1000 });
          await sync();
          world.machine.done(pageOf(inode("d"), [], { listedAtIndex: world.machine.index }));
          make("d/f", { lease: true, draft: true });
          await writeLayer.mkdir("d", { ...theirRights, mode: 0o777 });
          if (finder === "a sync") await sync();
          world.writeEnd(inode("d/f"), { from: 0, to: 9, release: true });
          const f = world.contentOf(inode("d/f"));
          let attempts = 0;
          isLost = () => {
            attempts++;
            return false;
          };
          await world.runUntil(() => attempts > 0);
          assert.equal(await writeLayer.stat("d/f"), undefined);
          await writeLayer.delete("d", { of: "emptyDirectory" });
          await expect({ "d/f": f }, []);
        });
      }

      it("does not open a private directory of a lower layer", async () => {
        await ufs.mkdir("d", { mode: 0o755 });
        await lowerLayer.mkdir("d", { mode: 0o700 });
        await sync();
        assert.equal(world.machine.inode(inode("d")).mode, 0o700);
      });
    }

    it("applies a chmod to a file that was replaced before the call", async () => {
      await stored("a");
      await outside("a");
      const { mode, uid, gid } = world.machine.inode(inode("a"));
      await ufs.setAttributes("a", { mode, uid, gid });
      const unchanged = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
      const chmod = {
        kind: "setAttributes",
        inode: inode("a"),
        mode: 0o600,
        ...unchanged,
      } as const;
      for (const { name } of newObserver().writeChecks.namesToCheck([chmod])) await sync(name);
      world.machine.done(chmod);
      await expect({ a: "theirs" }, []);
      assert.equal((await ufs.stat("a"))?.mode, 0o600);
      assert.equal(await world.read(inode("a")), "theirs");
    });

    for (const [changed, other] of [
      ["a", "b"],
      ["b", "a"],
    ] as const) {
      it(`detaches the hard link ${changed} when it is replaced outside`, async () => {
        const old = await linked();
        await outside(changed);
        await sync();
        assert.equal(await world.read(inode(changed)), "theirs");
        assert.equal(await world.read(inode(other)), old);
        const ours = old + append(other).slice(old.length);
        await expect({ [changed]: "theirs", [other]: ours, c: ours }, []);
      });
    }

    it("keeps hard links together through its own changes", async () => {
      await linked();
      touch("a");
      rename("b", "d");
      unlink("a");
      await world.settle();
      await sync();
      assert.equal(inode("c"), inode("d"));
    });

    for (const isSynced of [true, false]) {
      it(`appends to a hard link after ${isSynced ? "a known" : "an unnoticed"} delete of the first name`, async () => {
        await linked();
        await ufs.delete("a", { of: "file" });
        if (isSynced) await sync("a");
        const ours = append("b");
        await expect({ ...(!isSynced && { a: ours }), b: ours, c: ours }, []);
      });
    }

    it("completes a conflict copy from another hard link", async () => {
      await linked();
      const ours = append("b");
      await outside("a");
      await expect({ a: "theirs", "a~": ours, b: ours, c: ours }, ["copy"]);
    });

    if (open === local) {
      it("leaves all hard links with a version that was appended to outside", async () => {
        const old = await linked();
        const ours = write("a");
        await appendFile(join(new URL(ufs.uri).pathname, "b"), "theirs");
        const theirs = `${old}theirs`;
        await expect({ a: theirs, "a~": ours, b: theirs, c: theirs }, ["copy"]);
        await sync();
        assert.equal(await world.read(inode("b")), theirs);
      });

      it("keeps the mode of a hard-linked file whose uploads are superseded before a chmod", async () => {
        await linked();
        mkdir("d");
        const chmod = (mode: number) =>
          world.machine.done({
            kind: "setAttributes",
            inode: inode("d"),
            mode,
            mtime: undefined,
            uid: undefined,
            gid: undefined,
            atime: undefined,
          });
        chmod(0o700);
        await world.settle();
        write("a");
        chmod(0o755);
        const ours = write("a");
        await expect({ a: ours, b: ours, c: ours }, []);
        await sync();
        const modes = [world.machine.inode(inode("a")).mode, (await ufs.stat("b"))?.mode];
        assert.deepEqual(modes, [0o644, 0o644]);
      });

      it("touches all hard links that the UFS had through one of them", async () => {
        const root = new URL(ufs.uri).pathname;
        await outside("a");
        for (const name of ["b", "c"]) await hardLink(join(root, "a"), join(root, name));
        await sync();
        touch("a");
        await world.settle();
        unlink("b");
        await expect({ a: "theirs", c: "theirs" }, []);
        assert.equal((await ufs.stat("c"))?.mtime.sec, 5);
        for (const name of ["a", "c"]) assert.equal(await world.read(inode(name)), "theirs");
      });
    }

    if (open !== bucket) {
      it("does not grant permissions again that were removed outside", async () => {
        await stored("a");
        const id = inode("a");
        const chmodOutside = async (mode: number) => {
          await nextCtime();
          await ufs.setAttributes("a", { mode });
          ownChanges.clear();
        };
        await chmodOutside(0o640);
        const old = write("a");
        await expect({ a: old }, []);
        assert.equal((await ufs.stat("a"))?.mode, 0o640);
        // The version that a sync loads has no checksum, so the next ctime could stand for a rewrite.
        await chmodOutside(0o644);
        await sync();
        await chmodOutside(0o640);
        await expect({ a: old, "a~": write("a") }, ["copy"]);
        const copy = world.machine.inode(id).link!.name;
        for (const path of ["a", copy]) assert.equal((await ufs.stat(path))?.mode, 0o640);
        unlink(copy);
        await world.settle();
        await ufs.setAttributes("a", { mode: 0o600 });
        await sync();
        rename("a", "b");
        await expect({ b: write("b") }, []);
        assert.equal((await ufs.stat("b"))?.mode, 0o600);
      });
    }

    if (open === union) {
      it("does not delete an outside file that a higher layer hides", async () => {
        for (const path of ["a", "b"]) await stored(path);
        const attributes = { mtime: { sec: world.machine.wallSeconds + 1, nsec: 0 } };
        for (const path of ["a", "b"])
          await lowerLayer.write(path, Readable.from([]), { size: 0, attributes });
        unlink("a");
        rename("b", "c");
        await expect({ c: world.contentOf(inode("c")) }, []);
        for (const path of ["a", "b"]) assert.ok(await lowerLayer.stat(path));
      });
    }

    it("recognises a superseded upload that landed unacknowledged", async () => {
      const landUnheard = async (path: string) => {
        let hasLanded = false;
        isLost = () => (hasLanded = true);
        write(path);
        await world.runUntil(() => hasLanded);
        isLost = () => false;
        world.newLeader();
      };
      await landUnheard("gone");
      unlink("gone");
      await expect({}, []);
      await landUnheard("a");
      touch("a");
      rename("a", "b");
      await expect({ b: write("b") }, []);
    });
  });
}
