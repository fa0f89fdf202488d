import assert from "node:assert/strict";
import { readdirSync, readlinkSync } from "node:fs";
import { mkdtemp, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { HeldFiles } from "../../../../src/master/metastore/leveldb/held-files.ts";
import { eventually } from "../../../support/eventually.ts";
import { ManualClock } from "../../../support/manual-clock.ts";

describe("held LevelDB files", () => {
  let directory: string;
  let clock: ManualClock;
  let files: HeldFiles;

  beforeEach(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-held-"));
    clock = new ManualClock();
    for (const name of ["000001.ldb", "000002.log", "MANIFEST-000003"]) await write(name);
    files = new HeldFiles(directory, clock);
  });

  afterEach(async () => {
    await files.close();
    await rm(directory, { recursive: true });
  });

  function write(name: string): Promise<void> {
    return writeFile(join(directory, name), "bytes");
  }

  async function looked(count: number): Promise<void> {
    await eventually(`${String(count)} to be held`, () => {
      clock.advance(1000);
      return files.count === count;
    });
  }

  /** Lists this process's open files in the directory, marking deleted ones. */
  function opened(): string[] {
    return readdirSync("/proc/self/fd")
      .flatMap((fd) => {
        try {
          return [readlinkSync(`/proc/self/fd/${fd}`)];
        } catch {
          return [];
        }
      })
      .filter((path) => path.startsWith(directory))
      .map((path) => path.slice(directory.length + 1))
      .sort();
  }

  it("include tables and logs until shortly after deletion", async function () {
    if (process.platform !== "linux") this.skip();
    await looked(2);
    assert.deepEqual(opened(), ["000001.ldb", "000002.log"]);
    await rm(join(directory, "000001.ldb"));
    assert.deepEqual(opened(), ["000001.ldb (deleted)", "000002.log"]);
    await write("000004.ldb");
    files.wake();
    await eventually("the other one", () => {
      clock.advance(1000);
      return opened().join() === "000002.log,000004.ldb";
    });
  });

  it("are released on close or directory removal", async () => {
    await looked(2);
    await rm(directory, { recursive: true });
    files.wake();
    clock.advance(1000);
    await files.close();
    assert.equal(files.count, 0);
    files.wake();
    assert.equal(clock.waiting, 0);
    await writeFile(directory, "");
  });
});
