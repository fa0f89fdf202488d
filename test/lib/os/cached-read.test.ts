import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { open, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { loadCachedRead } from "../../../src/lib/os/cached-read.ts";
import { eventually } from "../../support/eventually.ts";
import { pageOut } from "../../support/page-out.ts";
import { temporaryDirectory } from "../../worker/tools.ts";

describe("a read from the page cache", () => {
  it("returns the right bytes or nothing, and never loads a page", async () => {
    const root = await temporaryDirectory();
    const [path, content] = [join(root.path, "file"), randomBytes(1024 * 1024)];
    await writeFile(path, content);
    const file = await open(path);
    try {
      const read = await loadCachedRead();
      const memory = Buffer.alloc(70_000);
      const target = memory.subarray(100, 65_636);
      // Older kernels and some file systems always refuse.
      if (read(file.fd, target, 12_345)) assert(target.equals(content.subarray(12_345, 77_881)));
      assert(memory.subarray(0, 100).every((byte) => byte === 0));
      assert.equal(read(file.fd, target, content.length - 100), false);
      await eventually("an eviction", async () => {
        await pageOut(path, 0, content.length);
        return !read(file.fd, target, 0);
      });
      for (let tries = 0; tries < 1000; tries++) assert.equal(read(file.fd, target, 0), false);
    } finally {
      await file.close();
      await root.remove();
    }
  });
});
