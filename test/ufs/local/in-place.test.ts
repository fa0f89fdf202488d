import assert from "node:assert/strict";
import { appendFileSync, statSync } from "node:fs";
import * as fs from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { LocalFileSystem } from "../../../src/ufs/local/local.ts";
import type { WriteOptions } from "../../../src/ufs/types.ts";

const mebibyte = 1024 ** 2;
const mtime = { sec: 1_700_000_000, nsec: 0 };

describe("An edit of a local file", () => {
  let root: string;
  let path: string;
  let ufs: LocalFileSystem;
  let base: string;

  beforeEach(async () => {
    root = await fs.mkdtemp(join(tmpdir(), "weir-in-place-"));
    path = join(root, "f");
    await fs.writeFile(path, "old");
    ufs = await LocalFileSystem.open(`file://${root}`, Buffer.from(root));
    base = await current();
  });
  afterEach(() => fs.rm(root, { recursive: true, force: true }));

  const current = async () => (await ufs.stat("f"))!.fingerprint;
  const content = (name = "f") => fs.readFile(join(root, name), "utf8");
  const readBase = () => text(ufs.read("f", { offset: 0, length: 9, fingerprint: base }));
  const isEdit = async () => ufs.isEditOf("f", { base, now: await current() });
  async function edit(chunks: (string | Buffer)[], options: Partial<WriteOptions> = {}) {
    async function* source() {
      for (const chunk of chunks) yield Buffer.from(chunk);
    }
    return ufs.write("f", source(), {
      size: chunks.reduce((sum, each) => sum + each.length, 0),
      expected: await current(),
      isEdit: true,
      keeps: base,
      attributes: { mode: 0o644, mtime },
      ...options,
    });
  }
  const long = "x".repeat(3 * mebibyte);
  /** Stops an edit after its first MiB, and leaves the record as a crash does. */
  async function crash(chunks: string[]) {
    const permit = () => {
      if (statSync(path).size < mebibyte) return;
      appendFileSync(path, "x");
      throw new Error("crashed");
    };
    await assert.rejects(edit(chunks, { permit }), /crashed/);
  }

  it("appends in the inode that another program has open", async () => {
    await using log = await fs.open(path, "a");
    assert.equal(await edit(["old", "+new"]), await current());
    assert.deepEqual((await ufs.stat("f"))!.mtime, mtime);
    assert.equal(await readBase(), "old");
    await log.write("+theirs");
    assert.equal(await content(), "old+new+theirs");
    assert.equal(await isEdit(), false);
    await assert.rejects(readBase(), { code: "Stale" });
    await ufs.forgetReplaced("f", base);
    assert.deepEqual(await fs.readdir(root), ["f"]);
  });

  it("takes no unchanged bytes from the source, and keeps holes", async () => {
    const omitted: unknown[] = [];
    const unchanged = { ranges: [{ from: 0, to: 3 }], omit: (each: unknown) => omitted.push(each) };
    const hole = Buffer.alloc(8 * mebibyte);
    await edit([hole, "+", hole], { size: 16 * mebibyte + 4, unchanged });
    assert.deepEqual(omitted, [unchanged.ranges]);
    assert.ok((await content()) === `old${hole.toString()}+${hole.toString()}`);
    assert.ok((await ufs.stat("f"))!.holes! > 15 * mebibyte);
  });

  it("continues an interrupted append", async () => {
    const { ino } = await fs.stat(path);
    await crash(["old", long]);
    assert.equal(await isEdit(), true);
    assert.equal(await readBase(), "old");
    await edit(["old", long]);
    assert.ok((await content()) === `old${long}`);
    assert.equal((await fs.stat(path)).ino, ino);
    assert.equal(await isEdit(), true);
    assert.equal(await readBase(), "old");
  });

  it("does not take another program's line for a part of an interrupted append", async () => {
    await crash(["old", long]);
    await fs.appendFile(path, "theirs");
    assert.equal(await isEdit(), false);
  });

  it("keeps a line that another program appends meanwhile, and lets a sync find it", async () => {
    let isAdded = false;
    const permit = () => {
      if (isAdded || statSync(path).size === 3) return;
      isAdded = true;
      appendFileSync(path, "theirs");
    };
    const fingerprint = await edit(["old", long], { permit });
    assert.ok((await content()).replace("theirs", "") === `old${long}` && isAdded);
    assert.notEqual(fingerprint, await current());
    assert.deepEqual(await fs.readdir(root), ["f"]);
  });

  it("changes nothing if the source fails", async () => {
    await assert.rejects(edit(["old", "+new"], { size: 100 }));
    assert.equal(await current(), base);
    assert.deepEqual(await fs.readdir(root), ["f"]);
  });

  it("clears set-id bits", async () => {
    await fs.chmod(path, 0o6755);
    await edit(["old", "+new"], { attributes: { mode: 0o6755 } });
    assert.equal((await ufs.stat("f"))!.mode, 0o755);
  });

  it("replaces the inode for an overwrite", async () => {
    await using reader = await fs.open(path);
    await edit(["o", "ther"]);
    assert.deepEqual([await content(), await reader.readFile("utf8")], ["other", "old"]);
  });

  it("can follow a finished append with an overwrite, and still keep the base", async () => {
    await edit(["old", "+new"]);
    await edit(["o", "ther"]);
    assert.deepEqual([await content(), await readBase()], ["other", "old"]);
  });

  it("rewrites a file that has other hard links, also after an interruption", async () => {
    await fs.link(path, join(root, "g"));
    await crash([long]);
    assert.equal(await isEdit(), true);
    assert.equal(await readBase(), "old");
    await edit([long]);
    assert.ok((await content("g")) === long);
    await edit(["s"]);
    assert.deepEqual([await content("g"), await readBase()], ["s", "old"]);
  });

  it("leaves the other links alone if another file takes the name", async () => {
    await fs.link(path, join(root, "g"));
    await edit(["old", "+new"], { isEdit: false });
    assert.deepEqual([await content(), await content("g")], ["old+new", "old"]);
  });
});
