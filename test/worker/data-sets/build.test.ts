/** Builds indexes from key ranges and lists, and compares them with the keys. */
import assert from "node:assert/strict";
import { chmod, mkdir, mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { randomUUID } from "node:crypto";
import * as fc from "fast-check";
import { IndexReader, indexCache, Spans } from "../../../src/data-sets/index-reader.ts";
import { bisect } from "../../../src/lib/collections/sorted-ids.ts";
import { WeirError } from "../../../src/lib/errors.ts";
import type { MountId } from "../../../src/lib/ids.ts";
import type { IndexPart, IndexWork } from "../../../src/rpc/protocol/data-sets.ts";
import type { MountTarget } from "../../../src/rpc/protocol/tasks.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import type { UnderFileSystem } from "../../../src/ufs/types.ts";
import type { ListOptions } from "../../../src/ufs/entries.ts";
import { buildIndex } from "../../../src/worker/data-sets/build.ts";

/** Returns the keys with those of their directories, in order. A directory hides a file. */
function rowsOf(keys: readonly string[]): string[] {
  const above = (key: string) =>
    [...key.matchAll(/\//g)].map(({ index }) => key.slice(0, index + 1));
  const all = new Set(keys.flatMap((key) => [key, ...above(key)]));
  return [...all].filter((key) => !all.has(`${key}/`)).sort();
}

describe("the build of an index", function () {
  this.timeout(60_000);
  let directory: string;
  const open = async (name: string) => {
    await mkdir(join(directory, name), { recursive: true });
    const uri = `file://${join(directory, name)}`;
    return openUfs({ uri, options: {}, readOnly: false });
  };
  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-index-"));
  });
  afterEach(() => rm(directory, { recursive: true }));

  /** Runs tasks as the leader does, and returns the keys of the index. */
  async function build(
    uri: string,
    ufs: UnderFileSystem,
    { maxRows = 2, list = "", omitsPrivate = false },
  ) {
    const root = await open("root");
    const useOnce = async <T>(target: MountTarget, use: (each: UnderFileSystem) => Promise<T>) => {
      const opened = await openUfs(target);
      return use(opened).finally(() => opened.close());
    };
    const mounts = { use: () => ufs, useOnce, get: async () => root, hiddenKey: async () => "key" };
    await writeFile(join(directory, "list"), list, "latin1");
    const source = list ? ({ kind: "list", uri: `file://${directory}/list` } as const) : undefined;
    const mount = { id: 7 as MountId, uri, readOnly: true, options: {} };
    const task = {
      taskId: 1,
      mount,
      source,
      splits: true,
      maxRows,
      omitsPrivate,
      untilMs: undefined,
      readsMarks: true,
    };
    let [skipped, hasPrivate] = [0, false];
    const partsOf = async (pending: IndexWork[], runs: IndexPart[]) => {
      const made: IndexPart[] = [];
      for (const work of pending) {
        const own = { kind: "buildIndex", ...task, work, runs, owner: randomUUID() } as const;
        const result = await buildIndex(own, mounts, new AbortController().signal);
        assert.ok(result.kind === "indexed");
        made.push(...result.parts);
        pending.push(...result.rest);
        skipped += result.skipped;
        hasPrivate ||= result.hasPrivate;
      }
      return made;
    };
    const runs = await partsOf(
      list ? [{ kind: "list", offset: 0, line: 1, fingerprint: undefined }] : [],
      [],
    );
    const parts = await partsOf([{ kind: "range", after: "", upTo: undefined }], runs);
    await root.close();
    const read = async ({ path }: IndexPart, offset: number, length: number) =>
      (await readFile(join(directory, "root", path))).subarray(offset, offset + length);
    parts.sort((a, b) => (a.firstKey < b.firstKey ? -1 : 1));
    const index = new IndexReader(new Spans(parts), read, indexCache(1e7));
    const keys: string[] = [];
    for (let at = 0; at < index.totals.rows; at++) keys.push((await index.entryAt(at)).key);
    return { keys, parts: parts.length, skipped, hasPrivate };
  }

  async function buildLocal(options: Parameters<typeof build>[2]) {
    const ufs = await open("data");
    return build(`file://${directory}/data`, ufs, options).finally(() => ufs.close());
  }

  async function create(files: readonly string[]): Promise<void> {
    for (const file of files) {
      await mkdir(dirname(join(directory, "data", file)), { recursive: true });
      await writeFile(join(directory, "data", file), file);
    }
  }

  it("can be repeated if a part vanishes while it is written", async () => {
    await create(["a"]);
    const ufs = await open("data");
    const root = { write: () => Promise.reject(new WeirError("NotFound", "It was deleted")) };
    const mounts = { use: () => ufs, get: async () => root, hiddenKey: async () => "key" };
    const task = {
      mount: { id: 7, uri: ufs.uri, readOnly: true, options: {} },
      work: { kind: "range", after: "" },
      maxRows: 9,
    };
    const building = buildIndex(task as never, mounts as never, new AbortController().signal);
    await assert.rejects(building, { code: "Unavailable", message: /It was deleted/ });
    await ufs.close();
  });

  it("has each key and each directory once, however the ranges are divided", async () => {
    const prefix = fc.string({ unit: fc.constantFrom("a", "b", "-", "0", "x/"), maxLength: 4 });
    const groups = fc.array(fc.tuple(prefix, fc.integer({ min: 600, max: 1500 })), {
      minLength: 2,
      maxLength: 6,
    });
    const check = async (sizes: [string, number][], maxRows: number) => {
      const numbered = ([start, length]: [string, number]) =>
        Array.from({ length }, (_, n) => `${start}${n % 7}/${n}`).concat(
          `${start}0`,
          `${start}1`,
          Array.from({ length }, (_, n) => `${start}1-${n}`),
        );
      const all = [...new Set(sizes.flatMap(numbered))].sort();
      const listKeys = async (_path: string, { after = "", limit }: ListOptions) => {
        const from = bisect(all.length, (i) => all[i]! <= after);
        const listed = (key: string) => ({
          key,
          shown: key,
          size: 1,
          mtimeSec: 1,
          fingerprint: "f",
        });
        return {
          keys: all.slice(from, from + limit).map(listed),
          last: from + limit >= all.length,
        };
      };
      const { keys } = await build("s3://bucket", { listKeys } as unknown as UnderFileSystem, {
        maxRows,
      });
      assert.deepEqual(keys, rowsOf(all));
      const wanted = all.filter((_, i) => i % 3 === 0);
      const options = { maxRows: Math.max(maxRows, 100), list: wanted.toReversed().join("\n") };
      const listed = await build(
        "s3://bucket",
        { listKeys } as unknown as UnderFileSystem,
        options,
      );
      assert.deepEqual(listed.keys, rowsOf(wanted));
    };
    await fc.assert(fc.property(groups, fc.constantFrom(1, 1e6), check), { numRuns: 6 });
  });

  it("omits the private directories of a bucket, however the ranges are divided", async () => {
    const modes = new Map([
      ["a/", 0o755],
      ["a/3/", 0o750],
      ["b/", 0o700],
      ["b/1/", 0o755],
    ]);
    const files = ["a", "b", "c"].flatMap((top) =>
      Array.from({ length: 6000 }, (_, n) => `${top}/${n % 5}/${n}`),
    );
    const all = [...files, ...modes.keys()].sort();
    const listKeys = async (_: string, options: ListOptions & { only?: { key: string } }) => {
      const { after = "", limit, only } = options;
      if (only !== undefined) {
        const stat = { kind: "directory", mode: modes.get(only.key)!, hasDefaultRights: false };
        return { keys: [{ stat }], last: true };
      }
      const from = bisect(all.length, (i) => all[i]! <= after);
      const listed = (key: string) => ({ key, shown: key, size: 0, mtimeSec: 1, fingerprint: "f" });
      return { keys: all.slice(from, from + limit).map(listed), last: from + limit >= all.length };
    };
    const ufs = { listKeys } as unknown as UnderFileSystem;
    const expected = rowsOf(files.filter((key) => !/^(a\/3|b)\//.test(key)));
    for (const list of ["", files.join("\n")]) {
      const shared = await build("s3://bucket", ufs, { maxRows: 1000, list, omitsPrivate: true });
      assert.deepEqual([shared.keys, shared.hasPrivate], [expected, false]);
      const own = await build("s3://bucket", ufs, { maxRows: 1000, list });
      assert.deepEqual([own.keys, own.hasPrivate], [rowsOf(files), true]);
    }
  });

  it("walks a local directory, and resumes the walk in each part", async () => {
    const files = ["a-b", "a.c/d", "a/b/c", "a/b/d", "a/b0", "a0", "z/y/x"];
    await create(files);
    await mkdir(join(directory, "data", "empty"));
    const { keys, parts } = await buildLocal({});
    assert.deepEqual(keys, rowsOf([...files, "empty/"]));
    assert.ok(parts > 3);
  });

  it("omits what not everyone may read, or says that it has some of that", async () => {
    const files = ["closed/f", "open/f", "open/secret"];
    await create(files);
    await chmod(join(directory, "data", "closed"), 0o750);
    await chmod(join(directory, "data", "open/secret"), 0o604);
    for (const list of ["", files.join("\n")]) {
      const all = await buildLocal({ list });
      assert.deepEqual([all.keys, all.hasPrivate], [rowsOf(files), true]);
      const { keys, skipped, hasPrivate } = await buildLocal({ list, omitsPrivate: true });
      assert.deepEqual([keys, skipped, hasPrivate], [["open/", "open/f"], 2, false]);
    }
  });

  it("leaves out a private directory that the worker may not list, but no other", async () => {
    await create(["a", "lost+found/f", "z"]);
    const ufs = await open("data");
    const list = async (path: string, options: ListOptions) => {
      if (path === "lost+found") throw new WeirError("PermissionDenied", "Cannot list it");
      return ufs.list(path, options);
    };
    const walk = () =>
      build(`file://${directory}/data`, { list } as UnderFileSystem, { maxRows: 1 });
    await assert.rejects(walk(), { code: "PermissionDenied" });
    await chmod(join(directory, "data", "lost+found"), 0o700);
    const { keys, skipped, hasPrivate } = await walk().finally(() => ufs.close());
    assert.deepEqual([keys, skipped, hasPrivate], [["a", "z"], 1, false]);
  });

  it("accepts a list as programs write it, and names the line of a bad one", async () => {
    await create(["a", "d/b", "d/c"]);
    const { keys } = await buildLocal({ list: "\xef\xbb\xbf./d/b\r\n\na\nd/b" });
    assert.deepEqual(keys, ["a", "d/", "d/b"]);
    for (const line of ["missing", "d", "d/", "/a", "d/../a", "a/x", "s3://bucket/a", "\xff"])
      await assert.rejects(buildLocal({ list: `a\nd/b\n${line}\n` }), /line 3 has/, line);
  });
});
