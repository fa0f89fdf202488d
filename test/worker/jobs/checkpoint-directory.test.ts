/** What a checkpoint directory saves while files in it are open. The tests move the clock. */
import assert from "node:assert/strict";
import {
  appendFileSync,
  closeSync,
  mkdirSync,
  openSync,
  renameSync,
  rmSync,
  writeFileSync,
  writeSync,
} from "node:fs";
import { mkdtemp, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { text } from "node:stream/consumers";
import { mock } from "node:test";
import { type HasWriter, writerTestFor } from "../../../src/lib/os/open-writers.ts";
import { openFilesHere } from "../../../src/lineage/open-files.ts";
import { CheckpointDirectory } from "../../../src/worker/jobs/saved-files/checkpoint-directory.ts";
import { CheckpointRounds } from "../../../src/worker/jobs/saved-files/checkpoint-rounds.ts";
import { SavedStore } from "../../../src/worker/jobs/saved-files/store.ts";
import type { ScratchSpace } from "../../../src/worker/jobs/scratch-space.ts";
import { MemoryUfs } from "../../support/fakes/memory-ufs.ts";

describe("A checkpoint directory", function () {
  this.timeout(60_000);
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
  async function poll(count: number, everyMs = 1000): Promise<void> {
    for (let i = 0; i < count; i++) {
      nowMs += everyMs;
      await directory.save(signal);
    }
  }
  /** Waits as long as a first checkpoint needs. */
  const rest = () => poll(2).then(() => poll(1, 30_000));
  async function saved(): Promise<Record<string, string>> {
    const files: Record<string, string> = {};
    for (const entry of (await store.readIndex(index, signal))?.entries ?? [])
      files[entry.path] = await text(store.read(index, entry, signal));
    return files;
  }

  async function create(
    hasWriter: HasWriter,
    listOpenFiles = openFilesHere(join(root, "checkpoint")),
  ) {
    rmSync(at(""), { recursive: true, force: true });
    const [keep, note] = [async () => true, (line: string) => void notes.push(line)];
    const imports = { summary: async () => ({}), resumeFrom: async () => undefined };
    const target = { store, index, maxBytes: 2 ** 30, imports, keep, note };
    directory = await CheckpointDirectory.create(
      { path: at(""), root, user: undefined, hasWriter, listOpenFiles, ...target },
      { from: undefined, space: {} as ScratchSpace, signal },
    );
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
    await create(await writerTestFor(root));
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
      await rest();
      assert.deepEqual(await saved(), { [name]: "one", model: "1" });
    });
  }

  it("saves the whole lines of an open table, and the rest once it is closed", async () => {
    keepOpen("metrics.csv", "1,2\n3,");
    writeFileSync(at("model"), "1");
    await rest();
    assert.deepEqual(await saved(), { "metrics.csv": "1,2\n", model: "1" });
    closeAll();
    await poll(2);
    assert.deepEqual(await saved(), { "metrics.csv": "1,2\n3,", model: "1" });
  });

  it("does not wait for a saved text file to which the job appends", async () => {
    writeFileSync(at("history"), "1\n");
    writeFileSync(at("model-1"), "1");
    await rest();
    keepOpen("history", "2\n", "a");
    rmSync(at("model-1"));
    writeFileSync(at("model-2"), "2");
    await poll(2);
    assert.deepEqual(await saved(), { history: "1\n2\n", "model-2": "2" });
  });

  it("keeps a table that the job is rewriting, but does not wait long for it", async () => {
    writeFileSync(at("history.csv"), "a\nb\n");
    writeFileSync(at("model"), "one");
    await rest();
    keepOpen("history.csv", "c\nd\ne\n");
    writeFileSync(at("model"), "2");
    await poll(6);
    assert.deepEqual(await saved(), { "history.csv": "a\nb\n", model: "2" });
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
    await rest();
    assert.deepEqual(await saved(), { "train.log": "x\n", model: "1" });
  });

  it("saves the whole lines of any table that is open for appending", async () => {
    keepOpen("results.jsonl", "1\n2", "a");
    await poll(7, 5000);
    assert.deepEqual(await saved(), { "results.jsonl": "1\n" });
  });

  const writeAll = (files: Record<string, string>) => {
    for (const [path, content] of Object.entries(files)) {
      mkdirSync(dirname(at(path)), { recursive: true });
      writeFileSync(at(path), content);
    }
  };
  const contents = async () => Object.values(await saved()).filter((each) => each !== "");
  const layouts: Record<string, (step: number) => [string, string]> = {
    "in place": () => ["model", "optimizer"],
    "with numbers": (step) => [`model-${step}`, `optimizer-${step}`],
    "in directories": (step) => [`step-${step}/model`, `step-${step}/optimizer`],
    "in shards": (step) => [`${step}-rank-0`, `${step}-rank-1`],
  };
  for (const [layout, namesAt] of Object.entries(layouts)) {
    it(`saves no half of a checkpoint ${layout}, however long the job pauses`, async () => {
      for (const step of [1, 2, 3]) {
        const [first, second] = namesAt(step);
        const before = await contents();
        writeAll({ [first]: "x".repeat(step) });
        // Nothing shows how many files the first one has.
        await poll(4, step === 1 ? 6000 : 3_600_000);
        if (step === 3) await directory.save(signal, { exitCode: 137 });
        assert.deepEqual(await contents(), before);
        writeAll({ [second]: "x".repeat(step) });
        await (step === 1 ? rest() : poll(2));
        const files = await saved();
        assert.deepEqual([files[first], files[second]], ["x".repeat(step), "x".repeat(step)]);
      }
    });
  }

  for (const atStart of [{}, { config: "1" }]) {
    it(`awaits the rest of a first checkpoint for minutes after an hour's work${atStart.config ? ", although a configuration was saved" : ""}`, async () => {
      writeAll(atStart);
      await rest();
      await poll(1, 3_600_000);
      writeAll({ model: "1" });
      await poll(4, 200_000);
      await directory.save(signal, { exitCode: 137 });
      assert.deepEqual(await saved(), atStart);
      writeAll({ optimizer: "1" });
      await poll(6, 200_000);
      assert.deepEqual(await saved(), { ...atStart, model: "1", optimizer: "1" });
    });
  }

  for (const [what, beat] of [
    ["a status file", (line: string) => writeFileSync(at("status"), line)],
    ["a log with an unknown name", (line: string) => appendFileSync(at("status"), line.repeat(9))],
  ] as const) {
    it(`saves no half of a checkpoint beside ${what}`, async () => {
      let beats = 0;
      const work = async (count: number, everyMs = 10_000) => {
        for (let i = 0; i < count; i++) {
          beat(`${"#".repeat(1000 + beats++)}\n`);
          await poll(1, everyMs);
        }
        const { model, optimizer } = await saved();
        return [model, optimizer];
      };
      await work(4, 1000);
      writeAll({ model: "1" });
      assert.deepEqual(await work(2), [undefined, undefined]);
      writeAll({ optimizer: "1" });
      assert.deepEqual(await work(5), ["1", "1"]);
      writeAll({ model: "22" });
      assert.deepEqual(await work(6, 60_000), ["1", "1"]);
      keepOpen("optimizer", "22");
      assert.deepEqual(await work(6, 60_000), ["1", "1"]);
      closeAll();
      assert.deepEqual(await work(2), ["22", "22"]);
    });
  }

  it("saves a small checkpoint that keeps changing, also beside an open database", async () => {
    keepOpen("database", "open");
    for (let step = 1; step <= 9; step++) {
      writeAll({ step: "x".repeat(step) });
      await poll(2, 10_000);
    }
    assert.deepEqual(await saved(), { step: "x".repeat(9) });
  });

  it("learns the size of a checkpoint whose first one was saved in pieces", async () => {
    writeAll({ model: "1" });
    await rest();
    writeAll({ optimizer: "1" });
    await rest();
    writeAll({ model: "second" });
    await rest();
    assert.deepEqual(await saved(), { model: "1", optimizer: "1" });
  });

  it("skips one checkpoint to learn that a file does not change", async () => {
    writeAll({ config: "1", model: "1" });
    await rest();
    writeAll({ model: "second" });
    await rest();
    await poll(1);
    assert.match(notes.at(-1)!, /waiting for more files/);
    writeAll({ model: "the third" });
    await poll(2);
    assert.deepEqual(await saved(), { config: "1", model: "the third" });
  });

  it("expects only the newest files of a restored directory again", () => {
    const rounds = new CheckpointRounds();
    const file = (path: string, atMs: number) => ({
      path,
      atMs,
      size: 1,
      content: `${path} ${atMs}`,
    });
    const config = file("config", 0);
    rounds.restore([config, file("model", 600_000), file("optimizer", 610_000)]);
    rounds.note([config, file("optimizer", 610_000), file("model", 1)]);
    assert.equal(rounds.isPartial, true);
    rounds.note([config, file("model", 1), file("optimizer", 2)]);
    assert.equal(rounds.isPartial, false);
  });

  it("saves a job's second checkpoint without waiting for the first", async () => {
    for (const model of ["1", "second"]) {
      writeAll({ model });
      await poll(2);
    }
    assert.deepEqual(await saved(), { model: "second" });
  });

  for (const place of ["local", "network"]) {
    describe(`on a ${place} file system`, () => {
      beforeEach(() => (place === "network" ? create(() => undefined) : undefined));
      const write = (files: Record<string, string>) => {
        for (const [path, content] of Object.entries(files)) writeFileSync(at(path), content);
      };
      const good = { model: "1", optimizer: "1" };

      for (const [what, finished, name] of [
        ["a new file", {}, "model-2"],
        ["a table", {}, "weights.csv"],
        ["the second of two files", { model: "2" }, "optimizer"],
        ["a temporary file", { model: "2" }, "optimizer.tmp"],
        ["a new directory", { "2/model": "2" }, "2/optimizer"],
        ["the first file of a new directory", {}, "2/model"],
      ] as const) {
        it(`keeps the old checkpoint while the job pauses in ${what}`, async () => {
          write(good);
          await poll(8, 6000);
          if (name.includes("/")) mkdirSync(at("2"));
          write({ ...finished, "train.log": "1\n" });
          keepOpen(name, "half\n");
          await poll(6, 60_000);
          closeAll();
          await directory.save(signal, { exitCode: 1 });
          const files = await saved();
          delete files["train.log"];
          assert.deepEqual(files, good);
        });
      }

      it("waits for the last of several files that take minutes", async () => {
        keepOpen("shard-1.tmp", "1");
        keepOpen("shard-2.tmp", "half");
        await poll(3, 60_000);
        closeSync(descriptors.shift()!);
        renameSync(at("shard-1.tmp"), at("shard-1"));
        await poll(4, 6000);
        assert.deepEqual(await saved(), {});
        closeAll();
        await poll(8, 6000);
        assert.deepEqual(Object.keys(await saved()), ["shard-1", "shard-2.tmp"]);
      });

      it("goes on without a file that stays open until a later checkpoint", async () => {
        keepOpen("database", "open");
        keepOpen("scores.csv", "1\n2");
        write({ model: "1" });
        await poll(3, 60_000);
        write({ model: "second" });
        await poll(3, 6000);
        assert.deepEqual(await saved(), { model: "second", "scores.csv": "1\n" });
      });

      it("saves the results of a job that always has the next one open", async () => {
        for (let i = 0; i < 9; i++) {
          closeAll();
          keepOpen(`result-${i}`, "whole");
          await poll(3, 10_000);
        }
        assert.equal((await saved())["result-3"], "whole");
      });
    });
  }

  it("saves no file in place while the job's host says nothing about it", async () => {
    await create(
      () => undefined,
      async () => undefined,
    );
    keepOpen("model", "half");
    await poll(6, 60_000);
    assert.deepEqual(await saved(), {});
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
      await rest();
      keepOpen("train.log", "1\n");
      keepOpen(name, content, flags);
      await poll(40);
      closeAll();
      await directory.save(signal, { exitCode: 137 });
      assert.deepEqual(await saved(), { ...good, "train.log": "1\n" });
    });
  }
});
