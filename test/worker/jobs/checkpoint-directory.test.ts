/** What a checkpoint directory saves while files in it are open. The tests move the clock. */
import assert from "node:assert/strict";
import { appendFileSync, closeSync, openSync, rmSync, writeFileSync, writeSync } from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { mock } from "node:test";
import { CheckpointDirectory } from "../../../src/worker/jobs/saved-files/checkpoint-directory.ts";
import { SavedStore } from "../../../src/worker/jobs/saved-files/store.ts";
import type { ScratchSpace } from "../../../src/worker/jobs/scratch-space.ts";
import { MemoryUfs } from "../../support/fakes/memory-ufs.ts";

describe("A checkpoint directory", () => {
  const { signal } = new AbortController();
  const index = "a-checkpoint";
  let root: string, store: SavedStore, directory: CheckpointDirectory;
  let nowMs: number, notes: string[], descriptors: number[];
  let beforeUpload: () => void;

  const at = (name: string) => join(root, "checkpoint", name);
  function keepOpen(name: string, content: string, flags = "w"): number {
    const fd = openSync(at(name), flags);
    descriptors.push(fd);
    writeSync(fd, content);
    return fd;
  }
  const closeAll = () => descriptors.splice(0).forEach((fd) => closeSync(fd));
  async function poll(seconds: number): Promise<void> {
    for (let i = 0; i < seconds; i++) {
      nowMs += 1000;
      await directory.save(signal);
    }
  }
  async function saved(): Promise<Record<string, string>> {
    const files: Record<string, string> = {};
    for (const entry of (await store.readIndex(index, signal))?.entries ?? [])
      files[entry.path] = await text(store.read(index, entry, signal));
    return files;
  }

  beforeEach(async () => {
    root = await mkdtemp(join(tmpdir(), "weir-checkpoint-"));
    [nowMs, notes, descriptors, beforeUpload] = [0, [], [], () => undefined];
    mock.method(performance, "now", () => nowMs);
    const ufs = new MemoryUfs();
    store = new SavedStore(async () => {
      beforeUpload();
      return ufs;
    });
    const [keep, note] = [async () => true, (line: string) => void notes.push(line)];
    const imports = { summary: async () => ({}), resumeFrom: async () => undefined };
    directory = await CheckpointDirectory.create(
      { path: at(""), root, user: undefined, store, index, maxBytes: 2 ** 30, imports, keep, note },
      { from: undefined, space: {} as ScratchSpace, signal },
    );
  });
  afterEach(async () => {
    mock.restoreAll();
    closeAll();
    await rm(root, { recursive: true });
  });

  for (const name of ["log", "train.log", "train_log.txt", "events.out.tfevents.1.host"]) {
    it(`saves "${name}" with a checkpoint, although it grows during the save`, async () => {
      const fd = keepOpen(name, "one");
      beforeUpload = () => writeSync(fd, ".");
      writeFileSync(at("model"), "1");
      await poll(2);
      assert.deepEqual(await saved(), { [name]: "one", model: "1" });
    });
  }

  it("saves the whole lines of an open table, and the rest once it is closed", async () => {
    keepOpen("metrics.csv", "1,2\n3,");
    writeFileSync(at("model"), "1");
    await poll(6);
    assert.deepEqual(await saved(), { "metrics.csv": "1,2\n", model: "1" });
    closeAll();
    await poll(2);
    assert.deepEqual(await saved(), { "metrics.csv": "1,2\n3,", model: "1" });
  });

  it("does not wait for a saved text file to which the job appends", async () => {
    writeFileSync(at("history"), "1\n");
    writeFileSync(at("model-1"), "1");
    await poll(2);
    keepOpen("history", "2\n", "a");
    rmSync(at("model-1"));
    writeFileSync(at("model-2"), "2");
    await poll(2);
    assert.deepEqual(await saved(), { history: "1\n2\n", "model-2": "2" });
  });

  it("keeps a table that the job is rewriting, but does not wait long for it", async () => {
    writeFileSync(at("state.csv"), "a\nb\n");
    await poll(2);
    keepOpen("state.csv", "c\nd\ne\n");
    writeFileSync(at("model"), "2");
    await poll(6);
    assert.deepEqual(await saved(), { "state.csv": "a\nb\n", model: "2" });
  });

  it("saves a log alone only now and then, silently, and at the job's death", async () => {
    const fd = keepOpen("train.log", "1\n");
    await poll(20);
    assert.deepEqual(await saved(), {});
    await poll(11);
    assert.deepEqual([await saved(), notes], [{ "train.log": "1\n" }, []]);
    writeSync(fd, "2\n");
    closeAll();
    await directory.save(signal, { exitCode: 137 });
    assert.deepEqual(await saved(), { "train.log": "1\n2\n" });
  });

  it("saves a checkpoint beside a log that is opened for each line", async () => {
    beforeUpload = () => appendFileSync(at("train.log"), "x\n");
    beforeUpload();
    writeFileSync(at("model"), "1");
    await poll(2);
    assert.deepEqual(await saved(), { "train.log": "x\n", model: "1" });
  });

  for (const [what, name, content, flags] of [
    ["rewritten text", "model", "torn\nbut longer\n", "w"],
    ["a new file", "model-2", "half\n", "w"],
    ["a name that begins with log", "log_probs.pt", "half\n", "w"],
    ["a table that is written quickly", "vectors.txt", "1 2\n".repeat(2 ** 21), "w"],
    ["appended binary data", "binary", "half\n", "a"],
  ] as const) {
    it(`saves no unfinished checkpoint with an open log: ${what}`, async () => {
      const good = { binary: "\0\n", model: "whole\n" };
      for (const [path, whole] of Object.entries(good)) writeFileSync(at(path), whole);
      await poll(2);
      keepOpen("train.log", "1\n");
      keepOpen(name, content, flags);
      await poll(40);
      closeAll();
      await directory.save(signal, { exitCode: 137 });
      assert.deepEqual(await saved(), { ...good, "train.log": "1\n" });
    });
  }
});
