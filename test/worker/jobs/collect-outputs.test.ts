import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { appendFile, mkdir, rename, truncate, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { createOutputHash } from "../../../src/lib/codec/output-hash.ts";
import type { InodeId, WriteId } from "../../../src/lib/ids.ts";
import type { OutputPage, StoredFile } from "../../../src/rpc/protocol/lineage/job-files.ts";
import { maxOutputBatch } from "../../../src/rpc/protocol/lineage/job-outputs.ts";
import type { LineageOutput } from "../../../src/rpc/protocol/lineage/jobs.ts";
import { collectOutputs } from "../../../src/worker/jobs/collect-outputs.ts";
import { openOutput } from "../../../src/worker/jobs/output-files.ts";
import { OutputStore, type StageOutput } from "../../../src/worker/jobs/output-store.ts";
import { blockFileOf, collect, never, openStore, temporaryDirectory, twoTiers } from "../tools.ts";

const MiB = 1024 * 1024;
const [inode, epoch] = [7 as InodeId, 100 as WriteId];
const blake3 = (bytes: Uint8Array | string) => createOutputHash().update(bytes).digest("hex");
/** Returns the hash of an uploaded file as its fingerprint. */
const stageOutput: StageOutput = async (_id, source) => blake3(await collect(source));

describe("collecting a job's outputs", () => {
  let root: Awaited<ReturnType<typeof temporaryDirectory>>;
  let storage: Awaited<ReturnType<typeof openStore>>;
  let path: string;
  beforeEach(async () => {
    root = await temporaryDirectory();
    storage = await openStore(twoTiers(root.path, [8 * MiB, 8 * MiB]));
    path = join(root.path, "out");
  });
  afterEach(async () => {
    await storage.blockStore.close();
    await root.remove();
  });

  /** Collects `path`. */
  async function run(recorded: Partial<LineageOutput>, onPage?: () => Promise<void>) {
    const pages: OutputPage[] = [];
    const files: StoredFile[] = [];
    const leader = {
      async beginOutputs(page: OutputPage) {
        pages.push(page);
        await onPage?.();
        return page.entries.map(({ kind }, i) =>
          kind === "file" ? ((1000 + page.from + i) as InodeId) : undefined,
        );
      },
      async finishOutputs(stored: readonly StoredFile[]) {
        files.push(...stored);
      },
    };
    const store = new OutputStore({ ...storage, stageOutput }, epoch, never);
    const [result] = await collectOutputs(
      [{ path: "/out", inode, size: undefined, hash: undefined, ...recorded }],
      { outputs: [{ path }], store, leader, signal: never, durationMs: 1 },
    );
    return { ...result!, pages, files };
  }

  async function fill(contents: readonly (string | Buffer)[]) {
    await mkdir(path);
    for (const [i, content] of contents.entries()) await writeFile(join(path, `${i}`), content);
  }

  it("reports a directory in bounded pages", async () => {
    await fill(Array.from({ length: maxOutputBatch + 1 }, () => "ab"));
    const { size, pages, files } = await run({ kind: "directory" });
    assert.deepEqual(
      pages.flatMap(({ from, entries }) => [from, entries.length]),
      [0, maxOutputBatch, maxOutputBatch, 1],
    );
    assert.deepEqual([size, files.length], [2 * (maxOutputBatch + 1), maxOutputBatch + 1]);
  });

  it("reports an empty directory", async () => {
    await fill([]);
    const { pages } = await run({ kind: "directory" });
    assert.deepEqual(pages, [{ output: 0, differs: false, from: 0, entries: [] }]);
  });

  const changes = {
    content: () => writeFile(join(path, "0"), "b"),
    "file name": () => rename(join(path, "0"), join(path, "00")),
    "empty subdirectory": () => mkdir(join(path, "new")),
  };
  for (const [name, change] of Object.entries(changes)) {
    it(`detects a rerun with another ${name} before storing it`, async () => {
      await fill(["a", ""]);
      const { hash } = await run({ kind: "directory" });
      assert.equal((await run({ kind: "directory", hash })).pages[0]!.differs, false);
      await change();
      assert.equal((await run({ kind: "directory", hash })).pages[0]!.differs, true);
    });
  }

  it("refuses a file that changes between the comparison and its storage", async () => {
    await fill(["a"]);
    const { hash } = await run({ kind: "directory" });
    await assert.rejects(
      run({ kind: "directory", hash }, changes.content),
      /"\/out\/0": it changed/,
    );
  });

  it("refuses a file that grows or shrinks after it was opened", async () => {
    for (const change of [() => appendFile(path, "x"), () => truncate(path, MiB + 1)]) {
      await writeFile(path, Buffer.alloc(3 * MiB));
      const opened = await openOutput(path, undefined);
      await change();
      const store = new OutputStore({ ...storage, stageOutput }, epoch, never);
      await assert.rejects(store.store(opened, inode), /changed/);
      assert.equal(await storage.blockStore.lookUp(blockFileOf(inode)), undefined);
    }
  });

  it("keeps a differing file only under its new inode", async () => {
    await writeFile(path, "new");
    const { hash, extents } = await run({ hash: blake3("old") });
    assert.deepEqual([hash, extents], [blake3("new"), []]);
    assert.equal(await storage.blockStore.lookUp(blockFileOf(inode)), undefined);
    assert.equal((await storage.blockStore.lookUp(blockFileOf(1000)))?.dirty, true);
  });

  it("uploads the files that do not fit in a tier together", async () => {
    const bytes = randomBytes(5 * MiB + 1);
    await fill([bytes, bytes]);
    const { files } = await run({ kind: "directory" });
    assert.deepEqual(
      files.map(({ hash }) => hash),
      [blake3(bytes), blake3(bytes)],
    );
    assert.deepEqual(
      files.flatMap(({ staged }) => staged ?? []),
      [blake3(bytes)],
    );
  });
});
