import assert from "node:assert/strict";
import * as fc from "fast-check";
import { fromText } from "../../../../src/client/path-names.ts";
import type { Directories, Entry } from "../../../../src/gateway/s3/listing/directory-cursor.ts";
import { type KeyQuery, listKeys } from "../../../../src/gateway/s3/listing/key-walk.ts";
import { WeirError } from "../../../../src/lib/errors.ts";
import type { FileStatus } from "../../../../src/rpc/protocol/namespace.ts";

/** The directories that hold a set of keys. Counts the entries that are read. */
class Tree implements Directories {
  reads = 0;
  readonly byPath = new Map<string, Entry>();
  readonly denied = new Set<FileStatus>();
  readonly #children = new Map<FileStatus, Entry[]>();
  readonly #pageSize: number;

  constructor(keys: readonly string[], pageSize = 500) {
    this.#pageSize = pageSize;
    this.#add("", "directory");
    for (const key of keys) {
      if (!key.endsWith("/")) this.#add(key, "file");
      else Object.assign(this.#add(key.slice(0, -1), "directory").status, { prefix: "marked" });
    }
    for (const [status, entries] of this.#children) {
      entries.sort((a, b) => (a.name < b.name ? -1 : 1));
      const nlink = 2 + entries.filter((entry) => entry.status.kind === "directory").length;
      Object.assign(status, { size: entries.length, nlink });
    }
  }

  #add(path: string, kind: "file" | "directory"): Entry {
    if (this.byPath.has(path)) return this.byPath.get(path)!;
    const names = path.split("/");
    const status = { kind, loaded: true, inode: this.byPath.size } as FileStatus;
    const entry = { name: names.pop()!, status };
    this.byPath.set(path, entry);
    this.#children.set(status, []);
    if (path !== "")
      this.#children.get(this.#add(names.join("/"), "directory").status)!.push(entry);
    return entry;
  }

  async page(directory: FileStatus, after: string | undefined, limit: number) {
    if (this.denied.has(directory)) throw new WeirError("PermissionDenied", "Cannot list");
    const rest = this.#children.get(directory)!.filter(({ name }) => name > (after ?? ""));
    const entries = rest.slice(0, Math.min(limit, this.#pageSize));
    this.reads += 1 + entries.length;
    return { entries, more: rest.length > entries.length };
  }

  async find(path: string) {
    this.reads++;
    return this.byPath.get(path);
  }
}

/** S3's rules, applied to a flat set of keys. */
function modelOf(keys: readonly string[], { prefix, delimiter, after }: KeyQuery) {
  const isObject = new Map<string, boolean>();
  for (const key of keys.filter((each) => each.startsWith(prefix)).sort()) {
    const [head, tail] = delimiter === "" ? [] : key.slice(prefix.length).split(delimiter);
    isObject.set(tail === undefined ? key : prefix + head! + delimiter, tail === undefined);
  }
  return [...isObject].filter(([key]) => key > after);
}

const everything = { prefix: "", delimiter: "", after: "", limit: 1000 };
const letters = ["a", "a", "a", "-", ".", "0", "\x01", "é"].map(fromText);
const name = fc.string({ unit: fc.constantFrom(...letters), minLength: 1, maxLength: 3 });
const text = fc.string({ unit: fc.constantFrom(...letters, "/", "/", "\0"), maxLength: 2 });
const keySets = fc
  .array(fc.tuple(fc.array(name, { minLength: 1, maxLength: 3 }), fc.constantFrom("", "", "/")), {
    maxLength: 40,
    size: "max",
  })
  .map((drawn) => drawn.map(([names, end]) => names.join("/") + end))
  .map((keys) => keys.filter((key) => !keys.some((other) => other.startsWith(`${key}/`))));
const listings = keySets.chain((keys) => {
  const nearKey = fc
    .tuple(fc.constantFrom("", ...keys), fc.nat(7), fc.oneof(fc.constant(""), text))
    .map(([key, length, end]) => key.slice(0, length).replace(/\xc3$/, "") + end);
  const query = fc.record({
    prefix: fc.oneof(fc.constant(""), nearKey),
    after: fc.oneof(fc.constant(""), nearKey),
    delimiter: fc.oneof(fc.constantFrom("", "/"), text),
    limit: fc.integer({ min: 1, max: 12 }),
  });
  return fc.record({ keys: fc.constant(keys), query, pageSize: fc.integer({ min: 1, max: 8 }) });
});

describe("S3 key walk", () => {
  it("returns the pages of a sorted flat bucket, for any prefix, delimiter and marker", () =>
    fc.assert(
      fc.property(listings, async ({ keys, query, pageSize }) => {
        const tree = new Tree(keys, pageSize);
        const expected = modelOf(keys, query);
        for (let { after } = query; ;) {
          const page = await listKeys(tree, { ...query, after });
          const listed = page.keys.map(({ key, object }) => [key, object !== undefined]);
          assert.deepEqual(listed, expected.splice(0, query.limit));
          assert.equal(page.isTruncated, expected.length > 0);
          if (!page.isTruncated) return;
          after = page.keys.at(-1)!.key;
        }
      }),
      { numRuns: 2000 },
    ));

  it("reads entries in proportion to the page", async () => {
    const numbers = Array.from({ length: 5000 }, (_, index) => 10_000 + index);
    const tree = new Tree(numbers.flatMap((n) => [`a-${n}`, `a/${n}`, `b${n}/x`]));
    const queries = [{}, { after: "a-13000" }, { after: "a/13" }, { prefix: "b13" }];
    for (const query of [...queries, { prefix: "a-2" }, { prefix: "a", delimiter: "1" }]) {
      tree.reads = 0;
      await listKeys(tree, { ...everything, limit: 20, ...query });
      assert.ok(tree.reads < 100, `${tree.reads} reads for ${JSON.stringify(query)}`);
    }
  });

  it("continues in a directory that has replaced the one being listed", async () => {
    const tree = new Tree(["a/x", "b/x"]);
    tree.denied.add(tree.byPath.get("a")!.status);
    tree.byPath.set("a", tree.byPath.get("b")!);
    const { keys } = await listKeys(tree, everything);
    assert.deepEqual(
      keys.map(({ key }) => key),
      ["a/x", "b/x"],
    );
  });

  it("fails on an unreadable directory, unless it has been removed", async () => {
    const tree = new Tree(["a/x", "b/x"]);
    tree.denied.add(tree.byPath.get("a")!.status);
    await assert.rejects(listKeys(tree, everything), { code: "PermissionDenied" });
    tree.byPath.delete("a");
    const { keys } = await listKeys(tree, everything);
    assert.deepEqual(
      keys.map(({ key }) => key),
      ["b/x"],
    );
  });
});
