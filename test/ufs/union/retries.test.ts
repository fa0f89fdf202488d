import assert from "node:assert/strict";
import type { InodeId, UfsOpId } from "../../../src/lib/ids.ts";
import { exchangePath, unlinkedPath } from "../../../src/lib/reserved-names.ts";
import type { UnionFileSystem } from "../../../src/ufs/union/union.ts";
import { chunksOf, put, removeTree } from "../../contract/ufs.ts";
import { atEveryCut, orders, text, type WatchedUnion, withUnion } from "./watched-union.ts";

const files = {
  hot: ["hot", "all", "d/hot", "full/there"],
  cold: ["cold", "all", "lower", "d/lower", "d/sub/cold"],
  archive: ["archive", "all", "lower", "d/lower", "emptied/gone"],
};
const aside = { path: unlinkedPath(7 as InodeId), must: true };
const between = exchangePath("d", 5 as UfsOpId);

/** Fingerprints of files before the change, by their paths. */
type Known = ReadonlyMap<string, string>;
type Change = (store: UnionFileSystem, known: Known) => Promise<unknown>;

const changes: Record<string, Change> = {
  "a write below directories of others": (store) => put(store, "d/sub/new", "new"),
  "a new directory": (store) => store.mkdir("d/sub/new", { mode: 0o700 }),
  "a link in the place of a file": (store) => store.symlink("lower", "target"),
  "a change of a directory's mode": (store) => store.setAttributes("d", { mode: 0o700 }),
  "a removal of an empty directory": (store) => store.delete("emptied", { of: "emptyDirectory" }),
  "a removal of a tree": (store) => removeTree(store, "d"),
  "a removal of several files": (store) =>
    store.deleteFiles([{ path: "all" }, { path: "d/lower" }], {}),
};
for (const to of ["new", "emptied", "full", between]) {
  changes[`a move of a directory to "${to}"`] = (store) =>
    store.rename("d", to, { of: "directory" });
}
for (const path of ["hot", "cold", "archive", "lower", "all"]) {
  changes[`a write over "${path}"`] = (store, known) =>
    store.write(path, chunksOf("new"), { size: 3, keeps: known.get(path) });
  changes[`a change of the attributes of "${path}"`] = (store) =>
    store.setAttributes(path, { mode: 0o600, mtime: { sec: 5, nsec: 0 } });
  changes[`a removal of "${path}"`] = (store, known) =>
    store.delete(path, { of: "file", fingerprint: known.get(path) });
  changes[`a removal of "${path}", which is open`] = (store, known) =>
    store.delete(path, { of: "file", fingerprint: known.get(path), aside });
  changes[`a move of "${path}" over a file`] = (store) =>
    store.rename(path, "d/lower", { of: "file" });
}
for (const keep of [false, true]) {
  for (const [from, to] of [
    ["hot", "cold"],
    ["cold", "hot"],
  ] as const) {
    changes[`a ${keep ? "copy" : "move"} to layer "${to}"`] = (store, known) =>
      store.relocate(from, { from, to, keep, fingerprint: known.get(from) });
  }
}

async function fill(of: WatchedUnion): Promise<Known> {
  for (const layer of orders[0]) {
    for (const path of files[layer]) await put(of[layer], path, `${path} of ${layer}`);
  }
  const known = new Map<string, string>();
  for (const path of new Set(Object.values(files).flat())) {
    known.set(path, (await of.store.stat(path))!.fingerprint);
  }
  await of.store.delete("emptied/gone", { of: "file" });
  return known;
}

/** A line for each name below a directory; of a file also whether it is known as it was before. */
async function linesOf(store: UnionFileSystem, known: Known, directory: string): Promise<string[]> {
  const lines: string[] = [];
  for (const { name, kind, mode, target } of (await store.list(directory, { limit: 99 })).entries) {
    const path = directory === "" ? name : `${directory}/${name}`;
    const content = kind === "file" ? await text(store, path) : (target ?? "");
    const before = known.get(content.split(" ")[0]!);
    const isKnown = before !== undefined && (await store.presentOf(path, before)) !== undefined;
    lines.push(`${path}: ${kind} ${mode.toString(8)} "${content}"${isKnown ? " known" : ""}`);
    if (kind === "directory") lines.push(...(await linesOf(store, known, path)));
  }
  return lines;
}

async function shownBy({ store, hot, cold }: WatchedUnion, known: Known) {
  return {
    listed: await linesOf(store, known, ""),
    between: (await store.stat(between)) && (await linesOf(store, known, between)),
    aside: await Promise.all(
      [hot, cold].map(async (layer) => (await layer.stat(aside.path))?.size),
    ),
  };
}

for (const order of orders) {
  describe(`a union of ${order.join(", ")}, cut short anywhere and asked again`, function () {
    this.timeout(120_000);
    for (const [name, change] of Object.entries(changes)) {
      it(`shows the same after ${name}`, async () => {
        const wanted = await withUnion(order, async (of) => {
          const known = await fill(of);
          await change(of.store, known);
          return shownBy(of, known);
        });
        await atEveryCut(order, async (of, retried) => {
          const known = await fill(of);
          await retried((store) => change(store, known));
          assert.deepEqual(await shownBy(of, known), wanted);
        });
      });
    }
  });
}
