import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { Tracer } from "../../../src/fuse/access-log/tracer.ts";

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
