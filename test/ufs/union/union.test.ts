import assert from "node:assert/strict";
import { createHash } from "node:crypto";
import { mkdtemp, rename, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pathToFileURL } from "node:url";
import { CreateBucketCommand, S3Client } from "@aws-sdk/client-s3";
import * as fc from "fast-check";
import { hasCode, WeirError } from "../../../src/lib/errors.ts";
import type { WritebackOpId } from "../../../src/lib/ids.ts";
import { exchangePath } from "../../../src/lib/reserved-names.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { readOnlyView } from "../../../src/ufs/read-only.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import { UnionFileSystem } from "../../../src/ufs/union/union.ts";
import { chunksOf, describeUfsContract, put, readWhole, removeTree } from "../../contract/ufs.ts";
import { type S3Server, s3Server } from "../../support/servers/s3-server.ts";
import { StubbornStore } from "../../support/stubborn-store.ts";

const made: string[] = [];
async function freshDirectory(): Promise<string> {
  const directory = await mkdtemp(join(tmpdir(), "weir-union-"));
  made.push(directory);
  return directory;
}
async function localStore(): Promise<UnderFileSystem> {
  const uri = pathToFileURL(await freshDirectory()).href;
  return openUfs({ uri, readOnly: false, options: {} });
}

function union(
  layers: Readonly<Record<string, UnderFileSystem>>,
  writeLayer = Object.keys(layers)[0]!,
): UnionFileSystem {
  return new UnionFileSystem({
    uri: `union://${Object.keys(layers).join("+")}`,
    layers: Object.entries(layers).map(([name, ufs]) => ({ name, ufs })),
    writeLayer,
  });
}

async function namesIn(ufs: UnderFileSystem, path: string, limit = 100): Promise<string[]> {
  const names: string[] = [];
  let after: string | undefined;
  for (;;) {
    const { entries, last } = await ufs.list(path, { after, limit });
    names.push(...entries.map(({ name }) => name));
    if (last) return names;
    after = entries.at(-1)!.name;
  }
}
const text = async (ufs: UnderFileSystem, path: string, fingerprint?: string) =>
  (await readWhole(ufs, path, fingerprint === undefined ? {} : { fingerprint })).toString();

/** Removes a path with the call for its type, as the namespace does. */
async function remove(ufs: UnderFileSystem, path: string): Promise<void> {
  if ((await ufs.stat(path))?.kind === "directory") await removeTree(ufs, path);
  else await ufs.delete(path, { of: "file" });
}
async function move(ufs: UnderFileSystem, from: string, to: string): Promise<void> {
  const of = (await ufs.stat(from))?.kind === "directory" ? "directory" : "file";
  await ufs.rename(from, to, { of });
}

describe("a union UFS", () => {
  after(async () => {
    for (const directory of made) await rm(directory, { recursive: true, force: true });
  });

  describe("UFS contract, writing to the first of two directories", () => {
    describeUfsContract({
      open: async () => union({ hot: await localStore(), cold: await localStore() }),
    });
  });

  describe("UFS contract, writing to the second of two directories", () => {
    describeUfsContract({
      open: async () => union({ hot: await localStore(), cold: await localStore() }, "cold"),
    });
  });

  describe("with a write layer and two other layers", () => {
    let hot: UnderFileSystem;
    let cold: UnderFileSystem;
    let archive: UnderFileSystem;
    let ufs: UnionFileSystem;

    beforeEach(async () => {
      [hot, cold, archive] = [await localStore(), await localStore(), await localStore()];
      ufs = union({ hot, cold, archive: readOnlyView(archive) });
    });
    afterEach(() => ufs.close());

    it("merges directories, shows each name from its first layer, and reports that layer", async () => {
      await put(archive, "d/a", "archive");
      await put(archive, "d/c", "archive");
      await put(cold, "d/a", "cold");
      await put(hot, "d/b", "hot");
      await put(cold, "file", "cold");
      await put(archive, "file/below", "hidden by a file");
      for (const limit of [1, 2, 10]) {
        assert.deepEqual(await namesIn(ufs, "d", limit), ["a", "b", "c"]);
      }
      assert.equal(await text(ufs, "d/a"), "cold");
      assert.match((await ufs.stat("d/a"))!.fingerprint, /^cold:/);
      assert.equal((await ufs.stat("file"))!.kind, "file");
      assert.equal(await ufs.stat("file/below"), undefined);
    });

    it("hides any number of removed files", async () => {
      const [written, kept] = [await freshDirectory(), await freshDirectory()];
      for (let i = 0; i < 1100; i++) {
        const name = `f${String(i).padStart(4, "0")}`;
        await writeFile(join(kept, name), "");
        const hash = createHash("sha256").update(name).digest("hex").slice(0, 32);
        if (i % 100 !== 7) await writeFile(join(written, `.weir-layer-mask-${hash}`), name);
      }
      await writeFile(join(written, "f0003"), "written again");
      const open = (directory: string) =>
        openUfs({ uri: pathToFileURL(directory).href, readOnly: false, options: {} });
      const both = { kept: await open(kept), written: await open(written) };
      const left = Array.from({ length: 11 }, (_, i) => `f${String(i * 100 + 7).padStart(4, "0")}`);
      assert.deepEqual(await namesIn(union(both, "written"), ""), ["f0003", ...left]);
      assert.match(
        (await union(both, "written").list("", { limit: 1 })).entries[0]!.fingerprint,
        /^written:/,
      );
    });

    it("writes only to the write layer, shadowing the others", async () => {
      for (const layer of [cold, archive]) await put(layer, "d/f", "old");
      await ufs.setAttributes("d", { mode: 0o711 });
      const before = (await ufs.stat("d/f"))!.fingerprint;
      const after = await put(ufs, "d/f", "new");
      assert.match(after, /^hot:/);
      assert.equal(await text(ufs, "d/f", after), "new");
      assert.equal(await text(ufs, "d/f", before), "old", "who reads the old version goes on");
      assert.equal((await hot.stat("d"))!.mode, 0o711, "a directory above is as it was shown");
    });

    it("shows written files even if other layers come first", async () => {
      ufs = union({ archive: readOnlyView(archive), cold, hot }, "hot");
      for (const layer of [archive, cold]) await put(layer, "d/f", "old");
      await put(ufs, "d/f", "new");
      assert.equal(await text(ufs, "d/f"), "new");
      assert.deepEqual(await namesIn(ufs, "d"), ["f"]);
      await ufs.mkdir("e");
      await ufs.symlink("e/l", "target");
      assert.equal((await ufs.stat("e/l"))!.target, "target");
    });

    describe("with a hidden file in the write layer", () => {
      const mtime = { sec: 5, nsec: 0 };
      const write = (to: UnderFileSystem, content: string, expected?: string) =>
        to.write("f", chunksOf(content), { size: content.length, attributes: { mtime }, expected });
      let expected: string;

      beforeEach(async () => {
        ufs = union({ cold, hot, archive }, "hot");
        expected = `cold:${await write(cold, "shown")}`;
      });

      const changes: Record<string, () => Promise<unknown>> = {
        "a write": () => write(ufs, "new", expected),
        "a symbolic link": () => ufs.symlink("f", "target", { expected }),
        "a rename onto the name": () => ufs.rename("g", "f", { of: "file", expected }),
        "a rename of the visible file": () => ufs.rename("f", "h", { of: "file" }),
        "a move between layers": () => ufs.relocate("f", { from: "cold", to: "hot" }),
        "a delete": () => ufs.delete("f", { of: "file", fingerprint: expected }),
      };
      for (const [name, change] of Object.entries(changes)) {
        it(`keeps it under a free name after ${name}`, async () => {
          await put(hot, "g", "new");
          await put(hot, "f", "someone else's");
          await put(archive, ".f.hidden-1", "taken");
          await change();
          assert.equal(await text(ufs, ".f.hidden-1"), "taken");
          assert.equal(await text(ufs, ".f.hidden-2"), "someone else's");
        });
      }

      const own: Record<string, () => Promise<unknown>> = {
        "a policy's copy": () => ufs.relocate("f", { from: "cold", to: "hot", keep: true }),
        "an earlier attempt of the same write": () => write(hot, "new"),
      };
      for (const [name, make] of Object.entries(own)) {
        it(`replaces ${name}`, async () => {
          await make();
          await write(ufs, "new", expected);
          assert.deepEqual(await namesIn(ufs, ""), ["f"]);
          assert.equal(await text(ufs, "f"), "new");
        });
      }
    });

    it("keeps a newer hidden file when a policy moves a file down onto it", async () => {
      await put(hot, "f", "shown");
      await hot.setAttributes("f", { mtime: { sec: 5, nsec: 0 } });
      await put(cold, "f", "someone else's");
      await ufs.relocate("f", { from: "hot", to: "cold" });
      assert.equal(await text(ufs, ".f.hidden-1"), "someone else's");
    });

    describe("with an older file in a lower layer", () => {
      const everything = async (layer: UnderFileSystem, path = ""): Promise<string[]> => {
        const found: string[] = [];
        for (const { name, kind } of (await layer.list(path, { limit: 100 })).entries) {
          const at = path === "" ? name : `${path}/${name}`;
          if (kind === "directory") found.push(...(await everything(layer, at)));
          else if (!name.startsWith(".weir-")) found.push(await text(layer, at));
        }
        return found;
      };
      const changes: Record<string, () => Promise<unknown>> = {
        "a delete": async () => {
          const { fingerprint } = (await ufs.stat("d/f"))!;
          await ufs.delete("d/f", { of: "file", fingerprint });
          assert.equal(await ufs.stat("d/f"), undefined);
        },
        "a rename": () => move(ufs, "d/f", "g"),
        "a rename of its directory": () => move(ufs, "d", "e"),
        "a move between layers": () => ufs.relocate("d/f", { from: "hot", to: "cold" }),
      };
      beforeEach(async () => {
        await put(cold, "d/f", "older");
        await cold.setAttributes("d/f", { mtime: { sec: 5, nsec: 0 } });
      });

      for (const [name, change] of Object.entries(changes)) {
        it(`keeps one that the union has never shown after ${name}`, async () => {
          await put(hot, "d/f", "other");
          await put(ufs, "d/f", "shown");
          await change();
          assert.ok((await everything(cold)).includes("older"));
        });

        it(`drops one that was replaced through the union after ${name}`, async () => {
          await put(ufs, "d/f", "first");
          await put(ufs, "d/f", "shown");
          await change();
          assert.ok(!(await everything(cold)).includes("older"));
        });

        it(`drops a duplicate of a replaced file after ${name}`, async () => {
          await put(hot, "d/f", "older");
          await put(ufs, "g", "shown");
          await move(ufs, "g", "d/f");
          await change();
          assert.ok(!(await everything(cold)).includes("older"));
        });
      }
    });

    it("removes from all writable layers and hides the rest", async () => {
      for (const layer of [hot, cold, archive]) await put(layer, "d/f", "x");
      await put(archive, "d/g", "x");
      await remove(ufs, "d/f");
      assert.equal(await ufs.stat("d/f"), undefined);
      assert.deepEqual(await namesIn(ufs, "d"), ["g"]);
      assert.equal(await cold.stat("d/f"), undefined);
      assert.notEqual(await archive.stat("d/f"), undefined);
      await remove(ufs, "d");
      await remove(ufs, "d");
      assert.deepEqual(await namesIn(ufs, ""), []);
      await assert.rejects(text(ufs, "d/g"), (e) => hasCode(e, "NotFound"));
    });

    it("shows a recreated directory as empty", async () => {
      await put(archive, "d/old", "x");
      await remove(ufs, "d");
      await ufs.mkdir("d");
      assert.deepEqual(await namesIn(ufs, "d"), []);
      await put(ufs, "d/new", "x");
      assert.deepEqual(await namesIn(ufs, "d"), ["new"]);
      await put(ufs, "d/old", "again");
      assert.equal(await text(ufs, "d/old"), "again");
    });

    it("renames a file of another layer by a copy that keeps its fingerprint", async () => {
      await put(archive, "d/f", "content");
      const { fingerprint } = (await ufs.stat("d/f"))!;
      await move(ufs, "d/f", "e/g");
      await move(ufs, "d/f", "e/g");
      assert.equal(await ufs.stat("d/f"), undefined);
      assert.equal(await text(ufs, "e/g", fingerprint), "content");
      await move(ufs, "e/g", "e/h");
      assert.equal(await text(ufs, "e/h", fingerprint), "content");
      await put(ufs, "e/h", "changed");
      await assert.rejects(text(ufs, "e/h", fingerprint), (e) => hasCode(e, "NotFound"));
    });

    it("renames a multi-layer tree with the visible version of each file", async () => {
      await put(hot, "d/both", "hot");
      await put(archive, "d/both", "archive");
      await put(archive, "d/sub/deep", "archive");
      await put(cold, "d/cold", "cold");
      await ufs.symlink("d/link", "both");
      await put(archive, "e/hidden", "was removed");
      await remove(ufs, "e");
      await move(ufs, "d", "e");
      assert.equal(await ufs.stat("d"), undefined);
      assert.deepEqual(await namesIn(ufs, "e"), ["both", "cold", "link", "sub"]);
      assert.equal(await text(ufs, "e/both"), "hot");
      assert.equal(await text(ufs, "e/sub/deep"), "archive");
      assert.equal((await ufs.stat("e/link"))!.target, "both");
    });

    it("exchanges a multi-layer directory with another", async () => {
      const [hot, cold] = [await localStore(), await localStore()];
      const ufs = union({ hot, cold });
      await put(hot, "a/x", "1");
      await put(cold, "a/y", "2");
      await put(cold, "b/z", "3");
      const between = exchangePath("a", 5 as WritebackOpId);
      for (const [from, to] of [
        ["a", between],
        ["b", "a"],
        [between, "b"],
      ] as const) {
        await ufs.rename(from, to, { of: "directory" });
        await ufs.rename(from, to, { of: "directory" });
      }
      assert.deepEqual(await namesIn(ufs, ""), ["a", "b"]);
      assert.deepEqual([await namesIn(ufs, "a"), await namesIn(ufs, "b")], [["z"], ["x", "y"]]);
    });

    it("resumes an interrupted tree move", async () => {
      for (const name of ["a", "b", "c"]) await put(archive, `d/sub/${name}`, name);
      await put(hot, "d/x", "x");
      let attempts = 0;
      for (let isDone = false; !isDone; attempts++) {
        // Each attempt comes a step further than it would alone.
        let left = attempts;
        const permit = () => {
          if (left-- === 0) throw new WeirError("Cancelled", "Cannot go on: it is cut short");
        };
        isDone = await ufs.rename("d", "e", { of: "directory", permit }).then(
          () => true,
          (thrown: unknown) => {
            assert(hasCode(thrown, "Cancelled"), String(thrown));
            return false;
          },
        );
      }
      assert(attempts > 5, "it was cut short");
      await move(ufs, "d", "e");
      assert.equal(await ufs.stat("d"), undefined);
      assert.deepEqual(await namesIn(ufs, "e"), ["sub", "x"]);
      assert.deepEqual(await namesIn(ufs, "e/sub"), ["a", "b", "c"]);
      for (const name of ["a", "b", "c"]) assert.equal(await text(ufs, `e/sub/${name}`), name);
    });

    it("puts a directory in the place of an empty one that hides names", async () => {
      await put(archive, "to/hidden", "x");
      await remove(ufs, "to/hidden");
      await put(ufs, "from/f", "x");
      await move(ufs, "from", "to");
      assert.deepEqual(await namesIn(ufs, "to"), ["f"]);
    });

    it("reports a write-layer file that blocks another layer's directory", async () => {
      ufs = union({ cold, hot }, "hot");
      await put(cold, "d/f", "x");
      await put(hot, "d", "a file, hidden");
      await assert.rejects(put(ufs, "d/g", "x"), (thrown) => {
        assert(hasCode(thrown, "NotDirectory"));
        assert.match(thrown.message, /layer "hot" has a file there/);
        return true;
      });
      assert.equal(await text(hot, "d"), "a file, hidden");
    });

    it("changes attributes in the object's layer, or only in Weir if that is read-only", async () => {
      await put(cold, "c", "x");
      await put(archive, "a", "x");
      const changed = await ufs.setAttributes("c", { mode: 0o600 });
      assert.equal((await ufs.stat("c"))!.mode, 0o600);
      assert.equal((await ufs.stat("c"))!.fingerprint, changed);
      assert.equal(await ufs.setAttributes("a", { mode: 0o600 }), undefined);
      assert.equal(await hot.stat("c"), undefined, "nothing was copied");
    });

    it("rejects and hides reserved names", async () => {
      await put(archive, "f", "x");
      await remove(ufs, "f");
      assert.deepEqual(await namesIn(ufs, ""), []);
      const [mark] = (await hot.list("", { limit: 1 })).entries;
      for (const path of [mark!.name, `d/${mark!.name}`]) {
        await assert.rejects(put(ufs, path, "x"), (e) => hasCode(e, "InvalidArgument"));
      }
    });

    describe("with an unresponsive layer", () => {
      let stubborn: StubbornStore;
      beforeEach(async () => {
        stubborn = new StubbornStore(cold);
        ufs = union({ hot, cold: stubborn.ufs, archive: readOnlyView(archive) });
        await put(hot, "d/hot", "hot");
        await put(archive, "d/archive", "archive");
        await put(cold, "d/cold", "cold");
      });

      it("fails a listing rather than return part of it, and names the layer", async () => {
        stubborn.mood = "away";
        await assert.rejects(ufs.list("d", { limit: 9 }), (thrown) => {
          assert(hasCode(thrown, "Unavailable"));
          assert.match(thrown.message, /layer "cold"/);
          return true;
        });
        await assert.rejects(ufs.stat("d/archive"), /layer "cold"/);
      });

      it("still reads other layers by fingerprint, and still writes", async () => {
        const of = async (path: string) => (await ufs.stat(path))!.fingerprint;
        const [inHot, inArchive] = [await of("d/hot"), await of("d/archive")];
        stubborn.mood = "away";
        assert.equal(await text(ufs, "d/hot", inHot), "hot");
        assert.equal(await text(ufs, "d/archive", inArchive), "archive");
        await put(ufs, "d/cold", "new");
        // The layer may have a private directory of that name, which a new one would open up.
        await assert.rejects(put(ufs, "new/f", "new"), { code: "Unavailable" });
        stubborn.mood = "well";
        assert.equal(await text(ufs, "d/cold"), "new");
        assert.deepEqual(await namesIn(ufs, "d"), ["archive", "cold", "hot"]);
      });

      it("does not report files as removed when their layer's root is missing", async () => {
        const directory = await freshDirectory();
        const gone = await openUfs({
          uri: pathToFileURL(directory).href,
          readOnly: false,
          options: {},
        });
        await put(gone, "f", "x");
        ufs = union({ hot, gone });
        assert.deepEqual(await namesIn(ufs, ""), ["d", "f"]);
        await rename(directory, `${directory}-away`);
        made.push(`${directory}-away`);
        await assert.rejects(ufs.list("", { limit: 9 }), (thrown) => {
          assert(hasCode(thrown, "Unavailable"));
          assert.match(thrown.message, /layer "gone"/);
          return true;
        });
      });
    });

    describe("moving an object between layers", () => {
      it("moves all of it while keeping it visible and readable", async () => {
        await ufs.write("d/f", chunksOf("content"), {
          size: 7,
          attributes: { mode: 0o640, mtime: { sec: 5, nsec: 0 } },
        });
        const before = (await ufs.stat("d/f"))!;
        const fingerprint = await ufs.relocate("d/f", { from: "hot", to: "cold" });
        assert.match(fingerprint, /^cold:/);
        assert.equal(await hot.stat("d/f"), undefined);
        const after = (await ufs.stat("d/f"))!;
        assert.deepEqual([after.mode, after.mtime], [before.mode, before.mtime]);
        assert.equal(after.fingerprint, fingerprint);
        assert.equal(await text(ufs, "d/f", before.fingerprint), "content");
        assert.equal(await ufs.relocate("d/f", { from: "hot", to: "cold" }), fingerprint);
        const back = await ufs.relocate("d/f", { from: "cold", to: "hot" });
        assert.match(back, /^hot:/);
        assert.equal(await text(ufs, "d/f", fingerprint), "content");
        assert.equal(await text(ufs, "d/f", before.fingerprint), "content");
      });

      it("drops setuid and setgid, since any bucket writer can forge mode and owner", async () => {
        const attributes = { mode: 0o6755, uid: process.getuid!(), gid: process.getgid!() };
        await cold.write("f", chunksOf("program"), { size: 7, attributes });
        await ufs.relocate("f", { from: "cold", to: "hot" });
        assert.equal((await hot.stat("f"))?.mode, 0o755);
      });

      it("keeps the source on request", async () => {
        await put(cold, "f", "content");
        await ufs.relocate("f", { from: "cold", to: "hot", keep: true });
        assert.match((await ufs.stat("f"))!.fingerprint, /^hot:/);
        assert.deepEqual([await text(hot, "f"), await text(cold, "f")], ["content", "content"]);
      });

      it("removes a copy interrupted at any point without resurrecting the file", async () => {
        const cutShort = async (after: number, act: (permit: () => void) => Promise<unknown>) => {
          let left = after;
          const permit = () => {
            if (left-- === 0) throw new WeirError("Cancelled", "cut short");
          };
          return act(permit).then(
            () => false,
            () => true,
          );
        };
        let steps = 0;
        for (let isCut = true; isCut; steps++) {
          await put(cold, `f${steps}`, "content");
          const known = (await ufs.stat(`f${steps}`))!.fingerprint;
          isCut = await cutShort(steps, (permit) =>
            ufs.rename(`f${steps}`, "g", { of: "file", permit }),
          );
          await move(ufs, `f${steps}`, "g").catch(() => undefined);
          await ufs.delete("g", { of: "file", fingerprint: known });
          assert.deepEqual(await namesIn(ufs, ""), [], `a move cut short after ${steps} steps`);
        }
        assert(steps > 4);
        const up = union({ cold, hot }, "hot");
        steps = 0;
        for (let isCut = true; isCut; steps++) {
          await put(hot, `f${steps}`, "content");
          const known = (await up.stat(`f${steps}`))!.fingerprint;
          isCut = await cutShort(steps, (permit) =>
            up.relocate(`f${steps}`, { from: "hot", to: "cold", fingerprint: known, permit }),
          );
          await up.delete(`f${steps}`, { of: "file", fingerprint: known });
          assert.deepEqual(await namesIn(up, ""), [], `a migration cut short after ${steps} steps`);
        }
        assert(steps > 3);
      });

      it("skips a copy that already exists", async () => {
        await put(ufs, "d/f", "content");
        const way = { from: "hot", to: "cold", keep: true };
        const shown = await ufs.relocate("d/f", way);
        const copy = (await cold.stat("d/f"))!.fingerprint;
        assert.equal(await ufs.relocate("d/f", way), shown);
        assert.equal((await cold.stat("d/f"))!.fingerprint, copy);
        await put(ufs, "d/f", "changed");
        await ufs.relocate("d/f", way);
        assert.equal(await text(cold, "d/f"), "changed");
      });

      it("A14: does not move an object that was replaced externally", async () => {
        const known = await put(ufs, "d/f", "known");
        await put(hot, "d/f", "other");
        const way = { from: "hot", to: "cold", fingerprint: known };
        await assert.rejects(ufs.relocate("d/f", way), (thrown) => hasCode(thrown, "Stale"));
        assert.equal(await cold.stat("d/f"), undefined);
        assert.equal(await text(hot, "d/f"), "other");
        const fingerprint = (await ufs.stat("d/f"))!.fingerprint;
        const moved = await ufs.relocate("d/f", { ...way, fingerprint });
        assert.equal(await ufs.relocate("d/f", { ...way, fingerprint }), moved, "asked twice");
      });

      it("resolves fingerprints after moves, and only known ones", async () => {
        const known = await put(ufs, "d/f", "known");
        await ufs.relocate("d/f", { from: "hot", to: "cold" });
        await move(ufs, "d/f", "d/g");
        const now = (await ufs.stat("d/g"))!.fingerprint;
        assert.match(now, /^hot:/);
        assert.equal(await ufs.currentFingerprintOf("d/g", known), now);
        await put(hot, "d/g", "other");
        assert.equal(await ufs.currentFingerprintOf("d/g", known), undefined);
        assert.equal(await ufs.currentFingerprintOf("d/f", known), undefined);
      });

      it("moves down past its own whiteout", async () => {
        ufs = union({ cold, hot }, "hot");
        await put(cold, "f", "old");
        await put(ufs, "f", "new");
        await ufs.relocate("f", { from: "hot", to: "cold" });
        assert.equal(await text(ufs, "f"), "new");
        assert.deepEqual(await namesIn(hot, ""), [], "the file and its whiteout are gone");
        assert.equal(await text(cold, "f"), "new");
      });

      it("is rejected if another object would shadow the moved one", async () => {
        await put(archive, "f", "archived");
        ufs = union({ hot, archive: readOnlyView(archive), cold }, "hot");
        await put(ufs, "f", "new");
        const down = { from: "hot", to: "cold" };
        await assert.rejects(ufs.relocate("f", down), /"archive" would hide it/);
        await put(archive, "d/x", "x");
        await remove(ufs, "d");
        await put(ufs, "d/y", "y");
        await assert.rejects(ufs.relocate("d/y", down), /would hide the file outside layer "hot"/);
        await assert.rejects(ufs.relocate("g", down), /it does not exist/);
        const toArchive = { from: "hot", to: "archive" };
        await assert.rejects(ufs.relocate("f", toArchive), (e) => hasCode(e, "ReadOnly"));
        await assert.rejects(ufs.relocate("d", down), (e) => hasCode(e, "InvalidArgument"));
        await assert.rejects(ufs.relocate("f", { from: "hot", to: "x" }), /expected one of hot/);
        assert.equal(await text(ufs, "f"), "new");
      });
    });

    it("matches a reference tree under random changes, each applied twice", async () => {
      const path = fc.constantFrom("a", "b", "d", "d/a", "d/b", "d/e", "d/e/a", "e", "e/a");
      const layer = fc.constantFrom("hot", "cold");
      const step = fc.oneof(
        fc.record({ kind: fc.constant("put" as const), path }),
        fc.record({ kind: fc.constant("delete" as const), path }),
        fc.record({ kind: fc.constant("mkdir" as const), path }),
        fc.record({ kind: fc.constant("rename" as const), path, to: path }),
        fc.record({ kind: fc.constant("relocate" as const), path, from: layer, into: layer }),
      );
      const seeds = fc.array(
        fc.record({
          path: fc.constantFrom("a", "b", "d/a", "d/b", "d/e/a", "e/a"),
          layer: fc.constantFrom("hot", "cold", "archive"),
        }),
        { maxLength: 8 },
      );
      await fc.assert(
        fc.property(
          seeds,
          fc.array(step, { minLength: 1, maxLength: 12 }),
          fc.constantFrom(["hot", "cold", "archive"], ["archive", "cold", "hot"]),
          async (before, steps, order) => {
            const stores = {
              hot: await localStore(),
              cold: await localStore(),
              archive: await localStore(),
            };
            for (const { path, layer } of before) {
              await put(stores[layer as "hot"], path, `${layer} ${path}`);
            }
            const layers = Object.fromEntries(
              order.map((name) => [
                name,
                name === "archive" ? readOnlyView(stores.archive) : stores[name as "hot"],
              ]),
            );
            const ufs = union(layers, "hot");
            const model = await treeOf(ufs);
            let count = 0;
            for (const each of steps) {
              const wanted = stepOf(model, each, count++);
              if (wanted === undefined) continue;
              for (let time = 0; time < 2; time++) await wanted(ufs);
              const tree = await treeOf(ufs);
              // A rescued file is an ordinary one from now on. It never duplicates a visible file.
              for (const [name, content] of tree) {
                const isRescued = /\.hidden-\d+$/.test(name) && !model.has(name);
                if (isRescued && ![...model.values()].includes(content)) model.set(name, content);
              }
              assert.deepEqual(tree, model, JSON.stringify(each));
            }
          },
        ),
        { numRuns: 30 },
      );
    });
  });
});

/** Returns all visible paths, with contents for files and undefined for directories. */
async function treeOf(ufs: UnderFileSystem, path = ""): Promise<Map<string, string | undefined>> {
  const all = new Map<string, string | undefined>();
  for (const { name, kind } of (await ufs.list(path, { limit: 100 })).entries) {
    const at = path === "" ? name : `${path}/${name}`;
    all.set(at, kind === "directory" ? undefined : await text(ufs, at));
    if (kind === "directory") for (const [k, v] of await treeOf(ufs, at)) all.set(k, v);
  }
  return new Map([...all].sort(([a], [b]) => (a < b ? -1 : 1)));
}

type Step =
  | { kind: "put" | "delete" | "mkdir"; path: string }
  | { kind: "rename"; path: string; to: string }
  | { kind: "relocate"; path: string; from: string; into: string };

/** Applies a step to the model. Returns the UFS operation if the namespace would allow the step. */
function stepOf(
  model: Map<string, string | undefined>,
  step: Step,
  count: number,
): ((ufs: UnionFileSystem) => Promise<unknown>) | undefined {
  const isDirectory = (path: string) =>
    path === "" || (model.has(path) && model.get(path) === undefined);
  const parentOf = (path: string) => path.slice(0, Math.max(0, path.lastIndexOf("/")));
  const below = (path: string) => [...model.keys()].filter((each) => each.startsWith(`${path}/`));
  const resort = () => {
    const sorted = [...model].sort(([a], [b]) => (a < b ? -1 : 1));
    model.clear();
    for (const [key, value] of sorted) model.set(key, value);
  };
  const { path } = step;
  if (step.kind === "put") {
    if (!isDirectory(parentOf(path)) || isDirectory(path)) return undefined;
    const content = `put ${count}`;
    model.set(path, content);
    resort();
    return (ufs) => put(ufs, path, content);
  }
  if (step.kind === "mkdir") {
    if (!isDirectory(parentOf(path)) || model.has(path)) return undefined;
    model.set(path, undefined);
    resort();
    return (ufs) => ufs.mkdir(path);
  }
  if (!model.has(path)) return undefined;
  if (step.kind === "delete") {
    for (const each of [path, ...below(path)]) model.delete(each);
    return (ufs) => remove(ufs, path);
  }
  if (step.kind === "relocate") {
    if (isDirectory(path)) return undefined;
    const { from, into } = step;
    // The visible tree is unchanged whether or not this succeeds.
    return (ufs) =>
      ufs.relocate(path, { from, to: into }).catch((thrown: unknown) => {
        assert(hasCode(thrown, "NotFound", "InvalidArgument", "ReadOnly"), String(thrown));
      });
  }
  if (step.kind !== "rename") return undefined;
  const { to } = step;
  if (to === path || to.startsWith(`${path}/`) || !isDirectory(parentOf(to))) return undefined;
  if (path.startsWith(`${to}/`) || (model.has(to) && isDirectory(to) !== isDirectory(path)))
    return undefined;
  if (below(to).length > 0) return undefined;
  const moved = [path, ...below(path)].map((each) => [each, model.get(each)] as const);
  for (const [each] of moved) model.delete(each);
  for (const [each, value] of moved) model.set(to + each.slice(path.length), value);
  resort();
  return (ufs) => move(ufs, path, to);
}

describe("a union with a bucket [needs: s3]", function () {
  this.timeout(60_000);
  const bucket = `weir-union-${crypto.randomUUID()}`;
  let server: S3Server;
  let opened = 0;
  const open = () => {
    const { endpoint, accessKey, secretKey } = server;
    const uri = `s3://${bucket}/run-${opened++}`;
    return openUfs({ uri, readOnly: false, options: { endpoint, accessKey, secretKey } });
  };

  before(async function () {
    this.timeout(600_000);
    server = await s3Server();
    const direct = new S3Client({
      endpoint: server.endpoint,
      region: "us-east-1",
      forcePathStyle: true,
      credentials: { accessKeyId: server.accessKey, secretAccessKey: server.secretKey },
      requestChecksumCalculation: "WHEN_REQUIRED",
    });
    await direct.send(new CreateBucketCommand({ Bucket: bucket }));
    direct.destroy();
  });
  after(async () => {
    for (const directory of made) await rm(directory, { recursive: true, force: true });
  });

  describe("UFS contract, with the bucket as lower layer", () => {
    describeUfsContract({
      open: async () => union({ hot: await localStore(), cold: await open() }),
    });
  });

  describe("UFS contract, with the bucket as write layer", () => {
    describeUfsContract({
      open: async () => union({ cold: await open(), hot: await localStore() }),
    });
  });

  for (const [what, place] of [
    ["a directory", "hot"],
    ["another bucket", "bucket"],
  ] as const) {
    it(`lists non-path keys beside ${what}, each once from its first layer, at any page size`, async () => {
      const [first, second] = [place === "hot" ? await localStore() : await open(), await open()];
      const ufs = union({ first, second });
      for (const name of ["!early", "B", "both", "z"]) await put(first, name, "first");
      // Shown as "%S3%a%" and "%S3%k%": where "a" and "k" sort, not where their names do.
      for (const key of ["a", "k"]) {
        await put(second, key, "object");
        await put(second, `${key}/below`, "");
      }
      await put(second, "both", "second");
      await put(second, "c", "second");
      const wanted = ["!early", "%S3%a%", "%S3%k%", "B", "a", "both", "c", "k", "z"];
      for (const limit of [1, 2, 3, 4, 5, 100]) {
        const listed = new Map<string, string>();
        let after: string | undefined;
        for (let pages = 0; ; pages++) {
          assert(pages < 20, `pages of ${limit} come to an end`);
          const page = await ufs.list("", { after, limit });
          for (const { name, fingerprint } of page.entries) {
            listed.set(name, fingerprint.slice(0, fingerprint.indexOf(":")));
          }
          if (page.last) break;
          after = page.after ?? page.entries.at(-1)!.name;
        }
        assert.deepEqual([...listed.keys()].sort(), wanted, `pages of ${limit}`);
        assert.equal(listed.get("both"), "first");
      }
      await ufs.close();
    });
  }

  it("moves objects between the two", async () => {
    const [hot, cold] = [await localStore(), await open()];
    const ufs = union({ hot, cold });
    const fingerprint = await put(ufs, "d/f", "content");
    await ufs.relocate("d/f", { from: "hot", to: "cold" });
    assert.equal(await text(cold, "d/f"), "content");
    assert.equal(await text(ufs, "d/f", fingerprint), "content");
    await move(ufs, "d/f", "d/g");
    assert.equal(await text(ufs, "d/g", fingerprint), "content");
    await remove(ufs, "d");
    assert.deepEqual(await namesIn(cold, ""), []);
    await ufs.close();
  });
});
