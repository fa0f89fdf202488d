/**
 * Contract tests that every UFS must pass. Each implementation supplies a way to open an empty UFS.
 * Read-only implementations run only the read tests.
 */
import assert from "node:assert/strict";
import { text as textOf } from "node:stream/consumers";
import { hasCode, WeirError } from "../../src/lib/errors.ts";
import type { InodeId, WritebackOpId } from "../../src/lib/ids.ts";
import { exchangePath, unlinkedPath } from "../../src/lib/reserved-names.ts";
import { capabilitiesOf } from "../../src/lib/ufs-capabilities.ts";
import type { FileStart, FileToRemove, UnderFileSystem } from "../../src/ufs/types.ts";
import type { UfsListEntry } from "../../src/ufs/entries.ts";
import { UnionFileSystem } from "../../src/ufs/union/union.ts";

export interface UfsUnderTest {
  /** Opens an empty UFS. */
  open(): Promise<UnderFileSystem>;
  /** False if the UFS does not support symbolic links and rejects them. */
  readonly makesLinks?: false;
  /** Names that the UFS stores with the prefix `%B%`, which makes them sort first. */
  readonly encodedNames?: RegExp;
  /** The server breaks off downloads, which a lookup does not resume (`FileStart`). */
  readonly cutsBodies?: true;
}

export async function* chunksOf(...parts: (string | Uint8Array)[]): AsyncIterable<Uint8Array> {
  for (const part of parts) yield Buffer.from(part as string);
}

export async function readWhole(
  ufs: UnderFileSystem,
  path: string,
  options: { offset?: number; length?: number; fingerprint?: string; buffered?: boolean } = {},
): Promise<Buffer> {
  const pieces: Uint8Array[] = [];
  const { offset = 0, length = 2 ** 40 } = options;
  for await (const piece of ufs.read(path, { ...options, offset, length })) pieces.push(piece);
  return Buffer.concat(pieces);
}

export function put(ufs: UnderFileSystem, path: string, content: string): Promise<string> {
  return ufs.write(path, chunksOf(content), { size: Buffer.byteLength(content) });
}

async function listAll(ufs: UnderFileSystem, path: string, limit: number): Promise<UfsListEntry[]> {
  const all: UfsListEntry[] = [];
  let after: string | undefined;
  for (;;) {
    const page = await ufs.list(path, { after, limit });
    all.push(...page.entries);
    if (page.last) return all;
    assert(page.entries.length > 0, "a page that is not the last has entries");
    after = page.after ?? page.entries.at(-1)!.name;
  }
}

/** Removes a directory from the bottom up, as write-back does. */
export async function removeTree(ufs: UnderFileSystem, path: string): Promise<void> {
  const isPresent = (await ufs.stat(path))?.kind === "directory";
  const files: FileToRemove[] = [];
  for (const { name, kind } of isPresent ? await listAll(ufs, path, 1000) : []) {
    if (kind === "directory") await removeTree(ufs, `${path}/${name}`);
    else files.push({ path: `${path}/${name}` });
  }
  for (const { error } of await ufs.deleteFiles(files, {})) if (error) throw error;
  await ufs.delete(path, { of: "emptyDirectory" });
}

const namesOf = (entries: readonly UfsListEntry[]) => entries.map((entry) => entry.name);
const rejectsWith = (code: Parameters<typeof hasCode>[1]) => (thrown: unknown) =>
  hasCode(thrown, code) && thrown.message.startsWith("Cannot ");
/** Encodes text as UTF-8, with one character per byte. */
const bytes = (text: string) => Buffer.from(text).toString("latin1");

/** Defines the read tests. A separate writer creates the data, so the UFS may be read-only. */
export function describeReadingContract(
  open: () => Promise<{ ufs: UnderFileSystem; writer: UnderFileSystem }>,
  { cutsBodies }: Pick<UfsUnderTest, "cutsBodies"> = {},
): void {
  let ufs: UnderFileSystem;
  let writer: UnderFileSystem;
  beforeEach(async () => {
    ({ ufs, writer } = await open());
  });
  afterEach(async () => {
    await ufs.close();
    if (writer !== ufs) await writer.close();
  });

  it("is empty at first, and its root is a directory", async () => {
    assert.deepEqual(await ufs.list("", { limit: 10 }), { entries: [], last: true });
    assert.equal((await ufs.stat(""))?.kind, "directory");
    assert.equal(await ufs.stat("nothing"), undefined);
    assert.equal(await ufs.stat("nothing/below"), undefined);
  });

  it("is read-only unless its backend is declared writable", () => {
    assert(capabilitiesOf(ufs).isWritable || ufs.readOnly);
  });

  it("shows the same status if asked for the start of a file too", async () => {
    const attributes = { mode: 0o640, mtime: { sec: 1_000_000, nsec: 0 } };
    await writer.write("d/file", chunksOf("0123456789"), { size: 10, attributes });
    await put(writer, "d/empty", "");
    for (const [path, length] of [
      ["d/file", 4],
      ["d/file", 99],
      ["d/empty", 4],
      ["d/no", 4],
      ["d", 4],
    ] as const) {
      const starts: Promise<PromiseSettledResult<string>[]>[] = [];
      const take = ({ chunks }: FileStart) =>
        void starts.push(Promise.allSettled([textOf(chunks)]));
      const stat = await ufs.stat(path, "likelyFile", { length, take });
      assert.deepEqual(stat, await ufs.stat(path, "likelyFile"));
      for (const start of (await Promise.all(starts)).flat()) {
        if (start.status === "rejected" && cutsBodies) continue;
        assert.deepEqual(start, { status: "fulfilled", value: "0123456789".slice(0, length) });
      }
    }
  });

  it("reads ranges, with a short read at the end of the file", async () => {
    await put(writer, "f", "0123456789");
    const { fingerprint, size } = (await ufs.stat("f"))!;
    assert.equal(size, 10);
    const read = async (offset: number, length: number) =>
      (await readWhole(ufs, "f", { offset, length, fingerprint })).toString();
    assert.equal(await read(0, 4), "0123");
    assert.equal(await read(3, 4), "3456");
    assert.equal(await read(8, 100), "89");
    assert.equal(await read(10, 5), "");
    assert.equal(await read(50, 5), "");
    assert.equal(await read(2, 0), "");
  });

  it("A14: refuses to read an object that was replaced by one of the same length", async () => {
    const print = async (content: string) => {
      await put(writer, "f", content);
      return (await ufs.stat("f"))!.fingerprint;
    };
    const [first, second] = [await print("first"), await print("other")];
    assert.notEqual(first, second);
    assert.equal((await ufs.list("", { limit: 1 })).entries[0]?.fingerprint, second);
    await assert.rejects(readWhole(ufs, "f", { fingerprint: first }), rejectsWith("Stale"));
    assert.equal((await readWhole(ufs, "f", { fingerprint: second })).toString(), "other");
  });

  it("fails with NotFound when reading a missing file", async () => {
    await assert.rejects(readWhole(ufs, "nothing"), rejectsWith("NotFound"));
  });

  it("lists files and directories in byte order of their names, with any page size [slow]", async () => {
    const files = [
      "a-b",
      "a.txt",
      "a0",
      "b",
      "c/x",
      "c/y/z",
      "c-1",
      "ab",
      bytes("é"),
      bytes("日本"),
    ];
    for (const path of files) await put(writer, path, path);
    await put(writer, "a/below", "1");
    await writer.mkdir("empty");
    const wanted = [
      "a",
      "a-b",
      "a.txt",
      "a0",
      "ab",
      "b",
      "c",
      "c-1",
      "empty",
      bytes("é"),
      bytes("日本"),
    ];
    for (const limit of [1, 2, 3, 5, 100]) {
      assert.deepEqual(namesOf(await listAll(ufs, "", limit)), wanted, `pages of ${limit}`);
    }
    const kinds = new Map((await listAll(ufs, "", 4)).map((entry) => [entry.name, entry.kind]));
    assert.equal(kinds.get("a"), "directory");
    assert.equal(kinds.get("a-b"), "file");
    assert.equal(kinds.get("empty"), "directory");
    assert.deepEqual(namesOf(await listAll(ufs, "c", 1)), ["x", "y"]);
    assert.deepEqual(namesOf(await listAll(ufs, "empty", 1)), []);
  });

  it("only checks that the directory exists if the limit is 0", async () => {
    await put(writer, "d/f", "x");
    for (const path of ["", "d"]) {
      assert.deepEqual((await ufs.list(path, { limit: 0 })).entries, [], path);
    }
    await assert.rejects(ufs.list("nothing", { limit: 0 }), rejectsWith("NotFound"));
  });

  it("resumes a listing after a name that no longer exists", async () => {
    for (const name of ["a", "b", "d"]) await put(writer, name, name);
    const page = await ufs.list("", { after: "c", limit: 9 });
    assert.deepEqual(namesOf(page.entries), ["d"]);
  });

  it("fails with NotFound when listing a missing directory", async () => {
    await assert.rejects(ufs.list("nothing", { limit: 1 }), rejectsWith("NotFound"));
  });

  it("reads names with spaces, punctuation, control characters and invalid UTF-8 [slow]", async () => {
    const names = [
      "a b",
      "a+b",
      "a%20b",
      "a&b<c>\"'",
      "x:y",
      "tab\there",
      "q?x=1#y",
      "*",
      "caf\xe9-\xff",
    ];
    for (const name of names) await put(writer, `odd/${name}`, name);
    // An escaped name may sort by its stored form, and may appear on two pages of a union.
    const listed = new Set(namesOf(await listAll(ufs, "odd", 2)));
    assert.deepEqual([...listed].sort(), [...names].sort());
    for (const name of names) {
      assert.equal((await readWhole(ufs, `odd/${name}`)).toString(), name);
    }
  });
}

export function describeUfsContract(underTest: UfsUnderTest): void {
  let ufs: UnderFileSystem;
  beforeEach(async () => {
    ufs = await underTest.open();
  });
  afterEach(() => ufs.close());

  describe("as a read-only UFS", () => {
    describeReadingContract(async () => {
      const opened = await underTest.open();
      return { ufs: opened, writer: opened };
    }, underTest);
  });

  // Each claim holds in one direction only, because a backend may do more than it declares.
  it("has the directories, listings and fingerprints that its capabilities declare", async () => {
    const can = capabilitiesOf(ufs);
    // What a union stores depends on its layers.
    const isUnion = ufs instanceof UnionFileSystem;
    const attributes = { mode: 0o640, mtime: { sec: 1_000_000, nsec: 0 } };
    const write = () => ufs.write("d/f", chunksOf("x"), { size: 1, attributes });
    const [first, second] = [await write(), await write()];
    if (can.hasCtimeFingerprint) assert.notEqual(second, first);

    const page = await ufs.list("d", { limit: 10 });
    if (!can.hasDirectories) assert.notEqual(page.hasMarker, undefined);
    if (can.listsKeys) assert.equal(typeof ufs.listTree, "function");
    else if (!isUnion) assert.equal(page.entries[0]?.mode, attributes.mode);

    await ufs.rename("d/f", "g", { of: "file" });
    if (isUnion) return;
    if (can.hasDirectories) assert.equal((await ufs.stat("d"))?.kind, "directory");
    if (!can.changesByCopy && !can.hasCtimeFingerprint)
      assert.equal((await ufs.stat("g"))?.fingerprint, second);
  });

  it("has the owners, batches and retention that its capabilities declare", async () => {
    const can = capabilitiesOf(ufs);
    const attributes = { mode: 0o640, uid: 4321, gid: 4321, mtime: { sec: 1_000_000, nsec: 0 } };
    if (can.ownership === "metadata") {
      await ufs.write("owned", chunksOf("x"), { size: 1, attributes });
      assert.equal((await ufs.stat("owned"))?.uid, attributes.uid);
    }
    if (can.deletesInBatches) assert.equal(typeof ufs.deleteDirectories, "function");
    if (can.usesSystemCalls) assert.equal(typeof ufs.createFiles, "function");
    if (can.retainsDeleted) {
      await put(ufs, "f", "x");
      const unlinked = { path: unlinkedPath(7 as InodeId, "cluster"), must: false };
      assert.equal((await ufs.delete("f", { of: "file", unlinked })).movedToUnlinkedPath, true);
    }
  });

  it("refuses a write whose target was changed while its source was being read [slow]", async () => {
    const large = Buffer.alloc(16 * 1024 ** 2 + 1);
    for (const [path, content] of [
      ["new", "ours"],
      ["old", "ours"],
      ["parts", large],
    ] as const) {
      const expected = path === "new" ? null : await put(ufs, path, "base");
      async function* source(): AsyncIterable<Uint8Array> {
        const all = Buffer.from(content);
        yield all.subarray(0, -1);
        await put(ufs, path, "theirs");
        yield all.subarray(-1);
      }
      await assert.rejects(
        ufs.write(path, source(), { size: content.length, expected }),
        rejectsWith("Conflict"),
      );
      assert.equal((await readWhole(ufs, path)).toString(), "theirs");
    }
  });

  it("renames only if both source and target are as expected", async () => {
    const [source, expected] = [await put(ufs, "a", "ours"), await put(ufs, "b", "theirs")];
    const how = { of: "file", source, expected } as const;
    for (const wrong of [{ expected: null }, { expected: source }, { source: expected }]) {
      await assert.rejects(ufs.rename("a", "b", { ...how, ...wrong }), rejectsWith("Conflict"));
    }
    await ufs.rename("a", "b", how);
    assert.equal((await readWhole(ufs, "b")).toString(), "ours");
  });

  it("reads back written data, with the size and fingerprint that the write returned", async () => {
    const fingerprint = await put(ufs, "a/b/c.txt", "hello world");
    const stat = await ufs.stat("a/b/c.txt");
    assert.equal(stat?.kind, "file");
    assert.equal(stat.size, 11);
    assert.equal(stat.fingerprint, fingerprint);
    assert.equal((await readWhole(ufs, "a/b/c.txt", { fingerprint })).toString(), "hello world");
    assert.equal((await ufs.stat("a"))?.kind, "directory");
    const listed = await ufs.list("a/b", { limit: 10 });
    assert.equal(listed.entries[0]?.fingerprint, fingerprint);
    assert.equal(listed.entries[0].size, 11);
  });

  it("writes and reads an empty file", async () => {
    const fingerprint = await ufs.write("empty", chunksOf(), { size: 0 });
    assert.equal((await ufs.stat("empty"))?.size, 0);
    assert.equal((await readWhole(ufs, "empty", { fingerprint })).length, 0);
  });

  it("keeps the mode and mtime of a write", async () => {
    const mtime = { sec: 1_234_567_890, nsec: 500_000_000 };
    await ufs.write("f", chunksOf("x"), { size: 1, attributes: { mode: 0o751, mtime } });
    const stat = await ufs.stat("f");
    assert.equal(stat?.mode, 0o751);
    assert.deepEqual(stat.mtime, mtime);
  });

  it("refuses a source that is longer or shorter than announced, and leaves the old content", async () => {
    await put(ufs, "f", "old");
    for (const size of [4, 6]) {
      await assert.rejects(
        ufs.write("f", chunksOf("12", "345"), { size }),
        rejectsWith("InvalidArgument"),
      );
    }
    assert.equal((await readWhole(ufs, "f")).toString(), "old");
    assert.deepEqual(namesOf((await ufs.list("", { limit: 9 })).entries), ["f"]);
  });

  it("leaves nothing behind when the source fails or the write is aborted", async () => {
    async function* failing() {
      yield Buffer.from("part");
      throw new Error("the source broke");
    }
    await assert.rejects(ufs.write("f", failing(), { size: 100 }));
    const controller = new AbortController();
    async function* abandoned() {
      yield Buffer.from("part");
      controller.abort();
      yield Buffer.from("more");
    }
    const { signal } = controller;
    await assert.rejects(
      ufs.write("f", abandoned(), { size: 8, signal }),
      rejectsWith("Cancelled"),
    );
    assert.equal(await ufs.stat("f"), undefined);
  });

  it("preserves names with spaces, punctuation and control characters [slow]", async () => {
    const names = [
      "a b",
      "a+b",
      "a%20b",
      "a&b<c>\"'",
      "tab\there",
      "back\\slash",
      "q?x=1#y",
      "*",
      "line\nend",
    ];
    for (const name of names) await put(ufs, `odd/${name}`, name);
    const stored = (name: string) => (underTest.encodedNames?.test(name) ? `%B%${name}` : name);
    assert.deepEqual(namesOf(await listAll(ufs, "odd", 2)).map(stored), names.map(stored).sort());
    for (const name of names) {
      assert.equal((await readWhole(ufs, `odd/${name}`)).toString(), name);
    }
    await ufs.rename("odd/a+b", "odd/moved %41", { of: "file" });
    assert.equal((await readWhole(ufs, "odd/moved %41")).toString(), "a+b");
    await removeTree(ufs, "odd");
    assert.equal(await ufs.stat("odd"), undefined);
  });

  it("preserves names that are not valid UTF-8", async () => {
    const name = "caf\xe9-\xff";
    await put(ufs, `d\xfe/${name}`, "bytes");
    await put(ufs, "%B%", "begins like one");
    assert.deepEqual(namesOf(await listAll(ufs, "", 9)).sort(), ["%B%", "d\xfe"]);
    assert.deepEqual(namesOf(await listAll(ufs, "d\xfe", 9)), [name]);
    assert.equal((await readWhole(ufs, `d\xfe/${name}`)).toString(), "bytes");
  });

  it("rejects paths that do not descend from the root", async () => {
    for (const path of ["..", "a/../../b", "/etc", "a//b", ".", "a/.", "x\0y"]) {
      await assert.rejects(put(ufs, path, "x"), rejectsWith("InvalidArgument"), path);
      await assert.rejects(ufs.delete(path, { of: "file" }), rejectsWith("InvalidArgument"), path);
    }
    await assert.rejects(ufs.delete("", { of: "file" }), rejectsWith("InvalidArgument"));
  });

  it("keeps an overwritten object hidden but readable by fingerprint until it is released", async () => {
    const before = await put(ufs, "d/f", "old content");
    const write = (content: string, keeps: string | undefined) =>
      ufs.write("d/f", chunksOf(content), { size: content.length, keeps });
    const old = async (path = "d/f") =>
      (await readWhole(ufs, path, { offset: 4, fingerprint: before })).toString();
    const after = await write("new", before);
    assert.equal(await old(), "content");
    assert.equal((await readWhole(ufs, "d/f", { fingerprint: after })).toString(), "new");
    assert.equal((await readWhole(ufs, "d/f")).toString(), "new");
    assert.deepEqual(namesOf(await listAll(ufs, "d", 10)), ["f"]);
    await write("repeated", before);
    assert.equal(await old(), "content", "a repetition keeps what the first one kept");
    await ufs.rename("d/f", "d/g", { of: "file" });
    assert.equal(await old("d/g"), "content", "it goes along with its name");
    await ufs.forgetReplaced("d/g", after);
    assert.equal(await old("d/g"), "content", "another one is not forgotten");
    await ufs.forgetReplaced("d/g", before);
    await ufs.forgetReplaced("d/g", before);
    await assert.rejects(old("d/g"), rejectsWith("Stale"));
    assert.equal((await readWhole(ufs, "d/g")).toString(), "repeated");
    const last = (await ufs.stat("d/g"))!.fingerprint;
    await ufs.write("d/g", chunksOf("x"), { size: 1, keeps: last });
    await ufs.delete("d/g", { of: "file" });
    await assert.rejects(
      readWhole(ufs, "d/g", { fingerprint: last }),
      rejectsWith("NotFound"),
      "it goes with its name",
    );
  });

  it("deletes files and trees, and succeeds if they are already missing [slow]", async () => {
    await put(ufs, "t/a", "1");
    await put(ufs, "t/b/c", "2");
    await put(ufs, "t-not/a", "3");
    await ufs.mkdir("t/empty");
    if (underTest.makesLinks !== false) await ufs.symlink("t/link", "../t-not");
    await ufs.delete("t/a", { of: "file" });
    assert.equal(await ufs.stat("t/a"), undefined);
    await ufs.delete("t/a", { of: "file" });
    await removeTree(ufs, "t");
    await removeTree(ufs, "t");
    assert.equal(await ufs.stat("t"), undefined);
    assert.equal((await readWhole(ufs, "t-not/a")).toString(), "3");
  });

  it("does not confuse files and directories", async () => {
    await put(ufs, "d/a", "1");
    await put(ufs, "f", "2");
    await ufs.delete("d", { of: "file" });
    await ufs.delete("f", { of: "emptyDirectory" });
    assert.equal((await readWhole(ufs, "d/a")).toString(), "1");
    assert.equal((await readWhole(ufs, "f")).toString(), "2");
  });

  it("removes a directory non-recursively only if it is empty", async () => {
    await ufs.mkdir("d");
    await put(ufs, "d/from outside", "1");
    await ufs.delete("d", { of: "emptyDirectory" });
    assert.equal((await readWhole(ufs, "d/from outside")).toString(), "1");
    await ufs.delete("d/from outside", { of: "file" });
    await ufs.mkdir("d");
    await ufs.delete("d", { of: "emptyDirectory" });
    assert.equal(await ufs.stat("d"), undefined);
    await ufs.delete("d", { of: "emptyDirectory" });
  });

  it("deletes an object only if its fingerprint matches", async () => {
    const fingerprint = await put(ufs, "f", "known");
    await put(ufs, "f", "from outside");
    await ufs.delete("f", { of: "file", fingerprint });
    assert.equal((await readWhole(ufs, "f")).toString(), "from outside");
    const { fingerprint: present } = (await ufs.stat("f"))!;
    await ufs.delete("f", { of: "file", fingerprint: present });
    assert.equal(await ufs.stat("f"), undefined);
  });

  it("deletes only the files in a batch, and continues past one that fails [slow]", async () => {
    const known = async (path: string) => ({ path, fingerprint: await put(ufs, path, path) });
    const names = ["1", "2 \u{1f600}", "2 \u{1f601}", "3", "é", "~"].map(bytes);
    const files: FileToRemove[] = [];
    for (const name of names) files.push(await known(`d/${name}`), await known(`d/e/${name}`));
    const changed = await known("d/changed");
    await put(ufs, changed.path, "from outside");
    for (const name of ["0", "2", "2 \u{1f5ff}", "z"]) await put(ufs, `d/${bytes(name)}`, "other");
    const unknown = { path: "d/unknown" };
    await put(ufs, unknown.path, "1");
    const unlinked = { path: unlinkedPath(9 as InodeId, "cluster"), must: true };
    const read = { ...(await known("d/read")), unlinked };
    const wanted = [changed, read, { path: "d/e" }, { path: "d/missing" }, { path: "d/../f" }];
    const ends = await ufs.deleteFiles([...wanted, unknown, ...files], {});
    assert.deepEqual(
      ends.map(({ movedToUnlinkedPath, error }) => error?.code ?? movedToUnlinkedPath),
      [false, true, false, false, "InvalidArgument", ...[unknown, ...files].map(() => false)],
    );
    const left = ["0", "2", "2 \u{1f5ff}", "changed", "z"].map(bytes);
    assert.deepEqual(
      namesOf(await listAll(ufs, "d", 100)).filter((name) => name !== "e"),
      left,
    );
    assert.deepEqual(await listAll(ufs, "d/e", 100).catch(() => []), []);
    assert.equal((await readWhole(ufs, changed.path)).toString(), "from outside");
    const { fingerprint } = read;
    assert.equal((await readWhole(ufs, unlinked.path, { fingerprint })).toString(), "d/read");
    assert.deepEqual(
      await ufs.deleteFiles([read], {}),
      [{ movedToUnlinkedPath: true }],
      "it was done before",
    );
  });

  it("retains a removed object if required, hidden but readable by fingerprint until deleted [slow]", async () => {
    const unlinked = { path: unlinkedPath(7 as InodeId, "cluster"), must: true };
    const fingerprint = await put(ufs, "d/f", "still read");
    for (let attempt = 0; attempt < 2; attempt++) {
      const removal = { of: "file" as const, fingerprint, unlinked };
      assert.deepEqual(await ufs.delete("d/f", removal), { movedToUnlinkedPath: true });
      assert.equal(await ufs.stat("d/f"), undefined);
      const unlinkedBytes = await readWhole(ufs, unlinked.path, { fingerprint });
      assert.equal(unlinkedBytes.toString(), "still read");
    }
    assert.deepEqual(
      namesOf(await listAll(ufs, "", 9)).filter((name) => name !== "d"),
      [],
    );
    await ufs.delete(unlinked.path, { of: "file" });
    await assert.rejects(readWhole(ufs, unlinked.path, { fingerprint }), rejectsWith("NotFound"));
  });

  it("retains the object that a rename replaces if required, and the target always exists", async () => {
    const unlinked = { path: unlinkedPath(8 as InodeId, "cluster"), must: true };
    const old = await put(ufs, "to", "replaced");
    const fingerprint = await put(ufs, "from", "content");
    const how = { of: "file" as const, unlinked };
    assert.deepEqual(await ufs.rename("from", "to", how), { movedToUnlinkedPath: true });
    assert.deepEqual(await ufs.rename("from", "to", how), { movedToUnlinkedPath: true });
    assert.equal((await readWhole(ufs, "to", { fingerprint })).toString(), "content");
    const kept = await readWhole(ufs, unlinked.path, { fingerprint: old });
    assert.equal(kept.toString(), "replaced");
  });

  it("makes no further changes once its permit is revoked", async () => {
    await put(ufs, "f", "1");
    await put(ufs, "d/g", "2");
    const permit = () => {
      throw new WeirError("Cancelled", "Cannot go on: it is for somebody else to do");
    };
    const refused = rejectsWith("Cancelled");
    await assert.rejects(ufs.delete("f", { of: "file", permit }), refused);
    await ufs.mkdir("empty");
    await assert.rejects(ufs.delete("empty", { of: "emptyDirectory", permit }), refused);
    assert.equal((await ufs.stat("empty"))?.kind, "directory");
    await ufs.delete("empty", { of: "emptyDirectory" });
    await assert.rejects(ufs.deleteFiles([{ path: "f" }, { path: "d/g" }], { permit }), refused);
    await assert.rejects(ufs.rename("f", "h", { of: "file", permit }), refused);
    await assert.rejects(ufs.rename("d", "e", { of: "directory", permit }), refused);
    await assert.rejects(ufs.write("f", chunksOf("3"), { size: 1, permit }), refused);
    // Creating parent directories also counts as a change.
    await assert.rejects(ufs.write("new/f", chunksOf("3"), { size: 1, permit }), refused);
    await assert.rejects(ufs.rename("f", "new/f", { of: "file", permit }), refused);
    await assert.rejects(ufs.symlink("new/l", "f", { permit }), refused);
    await assert.rejects(ufs.mkdir("new/d", undefined, { permit }), refused);
    assert.equal((await readWhole(ufs, "f")).toString(), "1");
    assert.equal((await readWhole(ufs, "d/g")).toString(), "2");
    assert.deepEqual(namesOf(await listAll(ufs, "", 9)), ["d", "f"]);
  });

  it("renames over existing files idempotently, preserving fingerprints", async () => {
    const fingerprint = await put(ufs, "from", "content");
    await put(ufs, "to", "replaced");
    await ufs.rename("from", "to", { of: "file" });
    await ufs.rename("from", "to", { of: "file" });
    assert.equal(await ufs.stat("from"), undefined);
    assert.equal((await readWhole(ufs, "to", { fingerprint })).toString(), "content");
    await ufs.rename("to", "deep/er/to", { of: "file" });
    assert.equal((await readWhole(ufs, "deep/er/to", { fingerprint })).toString(), "content");
    await assert.rejects(ufs.rename("nothing", "nowhere", { of: "file" }), rejectsWith("NotFound"));
  });

  it("renames trees with empty directories and links", async () => {
    await put(ufs, "d/a", "1");
    await put(ufs, "d/b/c", "2");
    await ufs.mkdir("d/empty");
    const links = underTest.makesLinks === false ? [] : ["link"];
    for (const link of links) await ufs.symlink(`d/${link}`, "target");
    await ufs.rename("d", "e/f", { of: "directory" });
    await ufs.rename("d", "e/f", { of: "directory" });
    assert.equal(await ufs.stat("d"), undefined);
    assert.deepEqual(namesOf(await listAll(ufs, "e/f", 9)), ["a", "b", "empty", ...links]);
    for (const link of links) assert.equal((await ufs.stat(`e/f/${link}`))?.target, "target");
    assert.equal((await readWhole(ufs, "e/f/b/c")).toString(), "2");
    await assert.rejects(
      ufs.rename("e", "e/f/g", { of: "directory" }),
      rejectsWith("InvalidArgument"),
    );
  });

  it("exchanges two objects through a reserved hidden name [slow]", async () => {
    const prints = [await put(ufs, "d/a", "1"), await put(ufs, "b", "2")] as const;
    await put(ufs, "e/f", "3");
    const between = exchangePath("d/a", 5 as WritebackOpId);
    for (const [from, to] of [
      ["d/a", between],
      ["b", "d/a"],
      [between, "b"],
    ] as const) {
      await ufs.rename(from, to, { of: "file" });
      await ufs.rename(from, to, { of: "file" });
      assert.ok((await listAll(ufs, "d", 9)).every(({ name }) => name === "a"));
    }
    assert.equal((await readWhole(ufs, "d/a", { fingerprint: prints[1] })).toString(), "2");
    assert.equal((await readWhole(ufs, "b", { fingerprint: prints[0] })).toString(), "1");
    const apart = exchangePath("d", 7 as WritebackOpId);
    await ufs.rename("d", apart, { of: "directory" });
    assert.equal((await readWhole(ufs, `${apart}/a`)).toString(), "2");
    await ufs.rename("e", "d", { of: "directory" });
    await ufs.rename(apart, "e", { of: "directory" });
    assert.deepEqual(namesOf(await listAll(ufs, "", 9)), ["b", "d", "e"]);
    assert.equal((await readWhole(ufs, "d/f")).toString(), "3");
    await assert.rejects(put(ufs, apart, "x"), rejectsWith("InvalidArgument"));
    await assert.rejects(ufs.mkdir(apart), rejectsWith("InvalidArgument"));
    await assert.rejects(ufs.symlink(apart, "x"), rejectsWith("InvalidArgument"));
  });

  it("creates directories with parents and mode, and succeeds if they already exist", async () => {
    await ufs.mkdir("x/y/z", { mode: 0o750 });
    await ufs.mkdir("x/y/z", { mode: 0o750 });
    const stat = await ufs.stat("x/y/z");
    assert.equal(stat?.kind, "directory");
    assert.equal(stat.mode, 0o750);
    await put(ufs, "file", "x");
    await assert.rejects(ufs.mkdir("file"), rejectsWith("AlreadyExists"));
  });

  it("shows symbolic links with their targets, also dangling ones, and never follows them", async () => {
    if (underTest.makesLinks === false) {
      await assert.rejects(ufs.symlink("link", "real"), rejectsWith("NotSupported"));
      return;
    }
    await put(ufs, "real", "content");
    await ufs.symlink("link", "real");
    await ufs.symlink("dangling", bytes("../nöwhere/at all"));
    await ufs.symlink("dangling", bytes("../nöwhere/at all"));
    assert.equal((await ufs.stat("link"))?.kind, "symlink");
    assert.equal((await ufs.stat("link"))?.target, "real");
    const listed = await listAll(ufs, "", 10);
    assert.deepEqual(
      listed.map((entry) => [entry.name, entry.kind, entry.target]),
      [
        ["dangling", "symlink", bytes("../nöwhere/at all")],
        ["link", "symlink", "real"],
        ["real", "file", undefined],
      ],
    );
    await ufs.symlink("link", "elsewhere");
    assert.equal((await ufs.stat("link"))?.target, "elsewhere");
  });

  it("changes mode and mtime, and returns the new fingerprint", async () => {
    const before = await put(ufs, "f", "x");
    const mtime = { sec: 1_000_000_000, nsec: 0 };
    const after = await ufs.setAttributes("f", { mode: 0o600, mtime });
    const stat = await ufs.stat("f");
    assert.equal(stat?.fingerprint, after ?? before);
    assert.equal(stat.mode, 0o600);
    assert.deepEqual(stat.mtime, mtime);
    assert.equal((await readWhole(ufs, "f", { fingerprint: stat.fingerprint })).toString(), "x");
  });
}
