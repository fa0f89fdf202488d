import assert from "node:assert/strict";
import { closeSync, fstatSync, openSync } from "node:fs";
import { mkdtemp, readFile, rm, stat } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { MemoryFile, smallFileBytes } from "../../../src/lib/os/memory-file.ts";

describe("a file in memory", () => {
  let directory: string;
  let path: string;

  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-memory-file-"));
    path = join(directory, "file");
  });

  afterEach(() => rm(directory, { recursive: true, force: true }));

  it("is created owner-only, written and closed synchronously", async () => {
    const file = new MemoryFile(path, "w+");
    const { fd } = file;
    const calls = [file.write(Buffer.from("-ab"), 1, 2, 0), file.writev([Buffer.from("c")], 2)];
    const closed = file.close();
    assert.throws(() => fstatSync(fd), { code: "EBADF" });
    await Promise.all([...calls, closed]);
    assert.equal(await readFile(path, "latin1"), "abc");
    assert.equal((await stat(path)).mode & 0o777, 0o600);
  });

  it("closes a large file synchronously while it has a name", async () => {
    const file = new MemoryFile(path, "w+");
    await file.truncate(smallFileBytes + 1);
    assert.equal(await Promise.race([file.close(), Promise.resolve("pending")]), undefined);
  });

  for (const size of [0, smallFileBytes + 1]) {
    it(`of ${String(size)} bytes does not touch a file that reuses its descriptor`, async () => {
      const file = new MemoryFile(path, "w+");
      await file.truncate(size);
      await file.close();
      const next = openSync(path, "r+");
      await assert.rejects(file.write(Buffer.from("late"), 0, 4, size));
      await file.close();
      assert.equal(fstatSync(next).size, size);
      closeSync(next);
    });
  }
});
