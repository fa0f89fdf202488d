/** Contract tests for the removal of abandoned hidden files, which every real UFS must pass. */
import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import type { InodeId, LineageId, WritebackOpId } from "../../src/lib/ids.ts";
import {
  exchangePath,
  logPath,
  logsDirectory,
  notesDirectory,
  probeOwner,
  renamesDirectory,
  stagingDirectory,
  stagingPath,
  unlinkedDirectory,
  unlinkedPath,
} from "../../src/lib/reserved-names.ts";
import { replacedName, splitPath } from "../../src/ufs/paths.ts";
import type { SweepOptions, UnderFileSystem } from "../../src/ufs/types.ts";
import { chunksOf, put, readWhole } from "./ufs.ts";

/** An age that every file has reached, even if the server's clock is ahead. */
export const anyAge = { ageMs: -60_000 };

export function describeSweepContract(open: () => Promise<UnderFileSystem>): void {
  let ufs: UnderFileSystem;
  beforeEach(async () => {
    ufs = await open();
  });
  afterEach(() => ufs.close());

  const sweep = async (path: string, options: Partial<SweepOptions> = {}) =>
    (await ufs.sweep!(path, { ...anyAge, ...options })).candidates;

  it("deletes a previous version only if it is old, unused and not of a busy file", async () => {
    const attributes = { mtime: { sec: 1, nsec: 0 } };
    const keeps = await ufs.write("d/f", chunksOf("old"), { size: 3, attributes });
    await ufs.write("d/f", chunksOf("new"), { size: 3, keeps });
    const unused = [replacedName("f")];
    assert.deepEqual(await sweep("d", { ageMs: 3_600_000, unused }), []);
    assert.deepEqual(await sweep("d"), unused);
    assert.deepEqual(await sweep("d", { unused, busy: ["f"] }), unused);
    assert.equal(String(await readWhole(ufs, "d/f", { fingerprint: keeps })), "old");
    await sweep("d", { unused, busy: ["other"] });
    assert.deepEqual(await sweep("d"), []);
    assert.equal(String(await readWhole(ufs, "d/f")), "new");
  });

  it("deletes staged and unlinked files only when told to, but probes by itself", async () => {
    const [staged, probe] = ["cluster", probeOwner].map((id) => stagingPath(randomUUID(), id));
    const unlinked = unlinkedPath(7 as InodeId, "cluster");
    for (const path of [staged!, probe!, "f"]) await put(ufs, path, "x");
    await ufs.delete("f", { of: "file", unlinked: { path: unlinked, must: true } });
    for (const path of [staged!, unlinked]) {
      const { parent, name } = splitPath(path);
      assert.deepEqual(await sweep(parent), [name]);
      await sweep(parent, { unused: [name] });
      assert.deepEqual(await sweep(parent), []);
    }
    assert.equal(await ufs.stat(probe!), undefined);
  });

  it("replaces and reads a job's log, and deletes it only when told to", async () => {
    const path = logPath(7 as LineageId, randomUUID(), "cluster");
    for (const content of ["first", "second"]) await put(ufs, path, content);
    const { fingerprint } = (await ufs.stat(path, "likelyFile"))!;
    assert.equal(String(await readWhole(ufs, path, { fingerprint })), "second");
    const { name } = splitPath(path);
    assert.deepEqual(await sweep(logsDirectory), [name]);
    await sweep(logsDirectory, { unused: [name] });
    assert.equal(await ufs.stat(path), undefined);
  });

  it("never deletes a user's file, even under the hidden name of an exchange", async () => {
    const between = exchangePath("a", 3 as WritebackOpId);
    for (const path of ["a", "b"]) await put(ufs, path, path);
    await ufs.rename("a", between, { of: "file" });
    assert.deepEqual(await sweep("", { unused: [between, "b"] }), []);
    assert.equal(String(await readWhole(ufs, between)), "a");
    assert.equal(String(await readWhole(ufs, "b")), "b");
  });

  it("finds nothing in a missing directory", async () => {
    const own = [
      logsDirectory,
      stagingDirectory,
      unlinkedDirectory,
      renamesDirectory,
      notesDirectory,
    ];
    for (const path of ["none", ...own]) assert.deepEqual(await sweep(path), []);
  });
}
