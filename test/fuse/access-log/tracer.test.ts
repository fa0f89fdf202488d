import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { Tracer } from "../../../src/fuse/access-log/tracer.ts";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";

describe("the process name in a trace", () => {
  const comm = "/proc/self/comm";
  let original: string;
  let tracer: Tracer;

  beforeEach(() => {
    original = readFileSync(comm, "utf8").trimEnd();
    tracer = new Tracer(undefined, "superuser");
  });
  afterEach(() => {
    writeFileSync(comm, original);
  });

  /** Renames this process, as exec does, and counts how many of `calls` show the new name. */
  function countAs(name: string, calls: number, pid = process.pid): number {
    writeFileSync(comm, name);
    const names: unknown[] = [];
    for (let i = 0; i < calls; i++) tracer.trace({ pid }, (trace) => names.push(trace.process));
    return names.filter((each) => each === `${name}[${process.pid}]`).length;
  }

  it("changes at once during a thread's first calls", () => {
    assert.deepEqual([countAs("sh", 5), countAs("cp", 5)], [5, 5]);
  });

  it("is then read once in 32 calls", () => {
    assert.deepEqual([countAs("sh", 32), countAs("cp", 31), countAs("cp", 40)], [32, 0, 40]);
  });

  it("is not shared between callers", () => {
    assert.deepEqual([countAs("sh", 32), countAs("sh", 1, process.ppid)], [32, 0]);
  });
});

describe("a rate limit in a trace", () => {
  it("marks only waits for the UFS on a throttled mount, and costs one request", async () => {
    let requests = 0;
    const table = [{ path: "/" }, { path: "/sub/s3", isThrottled: true }, { path: "/sub/s3/in" }];
    const mounts = async () => (requests++, table);
    const source = { root: 5 as InodeId, pathOf: async () => "/sub", mounts };
    const tracer = new Tracer(source, "superuser");
    const isMarked = ([name, ufsMs]: readonly [string, number]) =>
      new Promise((resolve) =>
        tracer.trace({ inode: rootInodeId, name, ufsMs }, (trace) => resolve(trace.isThrottled)),
      );
    assert.deepEqual([await isMarked(["s3/a", 0]), requests], [undefined, 0]);
    const names = ["s3", "s3/a", "s3x", "s3/in/a"];
    const marks = await Promise.all(names.map((name) => isMarked([name, 1])));
    assert.deepEqual([marks, requests], [[true, true, undefined, undefined], 1]);
  });
});
