import assert from "node:assert/strict";
import { dirname } from "node:path";
import { Readable } from "node:stream";
import {
  ancestorsOf,
  inferDirectories,
  type TracedPaths,
} from "../../../src/lineage/trace/directories.ts";

function infer(given: Partial<TracedPaths>, ...others: string[]) {
  const traced = { inputs: [], outputs: [], listed: [], made: [], startsIn: "/", ...given };
  const files = [...traced.inputs, ...traced.outputs, ...others];
  const entries = [...files, ...new Set(files.flatMap(ancestorsOf))].map((path) => ({
    path,
    isDirectory: !files.includes(path),
  }));
  return inferDirectories(traced, {
    isReplaceable: (at) => Promise.resolve(at !== "/bucket"),
    list: (at) => Readable.from(entries.filter(({ path }) => dirname(path) === at)),
  });
}

describe("directories of a traced program", () => {
  const files = ["/d/a", "/d/e/b"];

  it("are inputs if it listed them and read all their files", async () => {
    const traced = { inputs: files, listed: ["/d"] };
    assert.deepEqual((await infer(traced)).inputs, ["/d"]);
    assert.deepEqual((await infer(traced, "/d/e/unread")).inputs, files);
    assert.deepEqual((await infer({ ...traced, outputs: ["/d/o"] })).inputs, files);
    assert.deepEqual((await infer({ inputs: files })).inputs, files);
  });

  it("are inputs if it read a whole store by key", async () => {
    const inputs = Array.from({ length: 20 }, (_, i) => `/data/cube/${i}`);
    assert.deepEqual((await infer({ inputs })).inputs, ["/data/cube"]);
  });

  it("are outputs only if it wrote all their files", async () => {
    assert.deepEqual((await infer({ outputs: files })).outputs, ["/d/"]);
    assert.deepEqual((await infer({ outputs: files }, "/d/notes")).outputs, files);
    assert.deepEqual((await infer({ outputs: files, startsIn: "/d" })).outputs, files);
    const outputs = ["/bucket/a", "/bucket/b"];
    assert.deepEqual((await infer({ outputs })).outputs, outputs);
  });

  it("exclude mere parents, but include a table with one partition", async () => {
    const outputs = ["/results/table/year=1/part"];
    const made = ["/results", "/results/table", "/results/table/year=1"];
    assert.deepEqual((await infer({ outputs, made })).outputs, ["/results/table/"]);
  });
});
