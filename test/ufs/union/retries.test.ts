import assert from "node:assert/strict";
import type { InodeId, WritebackOpId } from "../../../src/lib/ids.ts";
import { exchangePath, unlinkedPath } from "../../../src/lib/reserved-names.ts";
import type { UnionFileSystem } from "../../../src/ufs/union/union.ts";
import { chunksOf, put, removeTree } from "../../contract/ufs.ts";
import { atEveryCut, orders, text, type WatchedUnion, withUnion } from "./watched-union.ts";

const files = {
  hot: ["hot", "all", "d/hot", "full/there"],
  cold: ["cold", "all", "lower", "d/lower", "d/sub/cold"],
  archive: ["archive", "all", "lower", "d/lower", "emptied/gone"],
};
const unlinked = { path: unlinkedPath(7 as InodeId, "cluster"), must: true };
const between = exchangePath("d", 5 as WritebackOpId);

/** Fingerprints of files before the change, by their paths. */
type Known = ReadonlyMap<string, string>;
type Change = (ufs: UnionFileSystem, known: Known) => Promise<unknown>;

const changes: Record<string, Change> = {
  "a write below directories of others": (ufs) => put(ufs, "d/sub/new", "new"),
  "a new directory": (ufs) => ufs.mkdir("d/sub/new", { mode: 0o700 }),
  "a link in the place of a file": (ufs) => ufs.symlink("lower", "target"),
  "a change of a directory's mode": (ufs) => ufs.setAttributes("d", { mode: 0o700 }),
  "a removal of an empty directory": (ufs) => ufs.delete("emptied", { of: "emptyDirectory" }),
  "a removal of a tree": (ufs) => removeTree(ufs, "d"),
  "a removal of several files": (ufs) =>
    ufs.deleteFiles([{ path: "all" }, { path: "d/lower" }], {}),
};
for (const to of ["new", "emptied", "full", between]) {
  changes[`a move of a directory to "${to}"`] = (ufs) => ufs.rename("d", to, { of: "directory" });
}
for (const path of ["hot", "cold", "archive", "lower", "all"]) {
  changes[`a write over "${path}"`] = (ufs, known) =>
    ufs.write(path, chunksOf("new"), { size: 3, keeps: known.get(path) });
  changes[`a change of the attributes of "${path}"`] = (ufs) =>
    ufs.setAttributes(path, { mode: 0o600, mtime: { sec: 5, nsec: 0 } });
  changes[`a removal of "${path}"`] = (ufs, known) =>
    ufs.delete(path, { of: "file", fingerprint: known.get(path) });
  changes[`a removal of "${path}", which is open`] = (ufs, known) =>
    ufs.delete(path, { of: "file", fingerprint: known.get(path), unlinked });
  changes[`a move of "${path}" over a file`] = (ufs) => ufs.rename(path, "d/lower", { of: "file" });
}
for (const keep of [false, true]) {
  for (const [from, to] of [
    ["hot", "cold"],
    ["cold", "hot"],
  ] as const) {
    changes[`a ${keep ? "copy" : "move"} to layer "${to}"`] = (ufs, known) =>
      ufs.relocate(from, { from, to, keep, fingerprint: known.get(from) });
  }
}

async function fill(of: WatchedUnion): Promise<Known> {
  for (const layer of orders[0]) {
    for (const path of files[layer]) await put(of[layer], path, `${path} of ${layer}`);
  }
  const known = new Map<string, string>();
  for (const path of new Set(Object.values(files).flat())) {
    known.set(path, (await of.ufs.stat(path))!.fingerprint);
  }
  await of.ufs.delete("emptied/gone", { of: "file" });
  return known;
}

/**
 * Returns one line per name under a directory, noting whether each file's old fingerprint matches.
 */
async function linesOf(ufs: UnionFileSystem, known: Known, directory: string): Promise<string[]> {
  const lines: string[] = [];
  for (const { name, kind, mode, target } of (await ufs.list(directory, { limit: 99 })).entries) {
    const path = directory === "" ? name : `${directory}/${name}`;
    const content = kind === "file" ? await text(ufs, path) : (target ?? "");
    const before = known.get(content.split(" ")[0]!);
    const isKnown =
      before !== undefined && (await ufs.currentFingerprintOf(path, before)) !== undefined;
    lines.push(`${path}: ${kind} ${mode.toString(8)} "${content}"${isKnown ? " known" : ""}`);
    if (kind === "directory") lines.push(...(await linesOf(ufs, known, path)));
  }
  return lines;
}

async function shownBy({ ufs, hot, cold }: WatchedUnion, known: Known) {
  return {
    listed: await linesOf(ufs, known, ""),
    between: (await ufs.stat(between)) && (await linesOf(ufs, known, between)),
    unlinked: await Promise.all(
      [hot, cold].map(async (layer) => (await layer.stat(unlinked.path))?.size),
    ),
  };
}

for (const order of orders) {
  describe(`a union of ${order.join(", ")}, interrupted at any point and retried`, function () {
    this.timeout(120_000);
    for (const [name, change] of Object.entries(changes)) {
      it(`has the same contents after ${name} [slow]`, async () => {
        const wanted = await withUnion(order, async (of) => {
          const known = await fill(of);
          await change(of.ufs, known);
          return shownBy(of, known);
        });
        await atEveryCut(order, async (of, retried) => {
          const known = await fill(of);
          await retried((ufs) => change(ufs, known));
          assert.deepEqual(await shownBy(of, known), wanted);
        });
      });
    }
  });
}
