import assert from "node:assert/strict";
import { utimes, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { openUfs } from "../../../src/ufs/open.ts";
import type { FileSources } from "../../../src/worker/writeback/actions.ts";
import { WritebackExecutor } from "../../../src/worker/writeback/executor.ts";
import { never, temporaryDirectory } from "../tools.ts";

describe("The search for a lost file's upload", () => {
  it("finds only an object that can be neither another version nor another user's", async () => {
    const root = await temporaryDirectory();
    try {
      await writeFile(join(root.path, "f"), "abc", { mode: 0o600 });
      await utimes(join(root.path, "f"), 7, 7);
      const ufs = await openUfs({ uri: `file://${root.path}`, readOnly: false, options: {} });
      const { fingerprint, size, mtime, uid } = (await ufs.stat("f"))!;
      const executor = new WritebackExecutor(ufs, {} as FileSources, { signal: never });
      const others = { object: undefined, target: undefined, uploads: [] };
      const wanted = { ...others, uploads: [{ size, mtime }] };
      const search = { kind: "findUpload", path: "f", uid, wanted, others } as const;
      assert.equal((await executor.perform(search)).fingerprint, fingerprint);
      for (const change of [
        { path: "absent" },
        { uid: uid + 1 },
        { wanted: { ...others, uploads: [{ size, mtime: { sec: 8, nsec: 0 } }] } },
        { others: wanted },
        { others: { ...others, object: { fingerprint, size, mtime } } },
      ]) {
        assert.deepEqual(await executor.perform({ ...search, ...change }), {});
      }
    } finally {
      await root.remove();
    }
  });
});
