import assert from "node:assert/strict";
import { mkdir, mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { type ErrorCode, WeirError } from "../../../src/lib/errors.ts";
import { openUfs } from "../../../src/ufs/open.ts";
import { UnionFileSystem } from "../../../src/ufs/union/union.ts";
import { moveDirectory, moveRemaining } from "../../../src/worker/writeback/denied-files.ts";
import { readWhole } from "../../contract/ufs.ts";

describe("Renaming a directory with unreadable files in a read-only layer", function () {
  this.timeout(30_000);
  const names = ["a", "b", "c", "d", "e"];
  const rename = { from: "old", to: "new" };
  let root: string;
  let union: UnionFileSystem;
  let refusals: Record<string, ErrorCode>;

  beforeEach(async () => {
    root = await mkdtemp(join(tmpdir(), "weir-denied-"));
    for (const path of ["hot", "cold/old"]) await mkdir(join(root, path), { recursive: true });
    for (const name of names) await writeFile(join(root, "cold/old", name), name);
    const hot = await openUfs({ uri: `file://${root}/hot`, readOnly: false, options: {} });
    const cold = await openUfs({ uri: `file://${root}/cold`, readOnly: true, options: {} });
    const [list, read] = [cold.list.bind(cold), cold.read.bind(cold)];
    // Short pages stand for a directory of thousands of files.
    cold.list = (path, options) => list(path, { ...options, limit: Math.min(2, options.limit) });
    cold.read = (path, options) => {
      const code = refusals[path];
      if (code !== undefined) throw new WeirError(code, `Cannot read "${path}"`);
      return read(path, options);
    };
    const layers = Object.entries({ hot, cold }).map(([name, ufs]) => ({ name, ufs }));
    union = new UnionFileSystem({ uri: "union", layers, writeLayer: "hot" });
  });
  afterEach(async () => {
    await union.close();
    await rm(root, { recursive: true });
  });

  it("moves the files that follow a page with only such files", async () => {
    refusals = { "old/a": "PermissionDenied" };
    assert.deepEqual((await moveDirectory(union, rename, {}))?.denied?.remaining, ["a"]);
    for (const name of names.slice(1))
      assert.equal(String(await readWhole(union, `new/${name}`)), name);
  });

  it("reports that a file has moved, whatever the refusal of the next", async () => {
    refusals = { "old/a": "PermissionDenied", "old/b": "PermissionDenied" };
    const { remaining } = (await moveDirectory(union, rename, {}))!.denied!;
    refusals = { "old/b": "NotPermitted" };
    const obstacle = await moveRemaining(union, { ...rename, remaining }, {});
    assert.deepEqual(obstacle?.denied?.remaining, ["b"]);
  });
});
