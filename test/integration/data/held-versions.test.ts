/** Tests that overwritten or unlinked data is retained exactly as long as it is open. */
import assert from "node:assert/strict";
import { statSync } from "node:fs";
import { mkdtemp, readdir, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { basename, join } from "node:path";
import { WeirClient } from "../../../src/client/client.ts";
import type { FileHandle } from "../../../src/client/file-system.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import type { InodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { maxPackedBytes } from "../../../src/worker/block-files/block-file.ts";
import { eventually } from "../../support/eventually.ts";
import { damageIn } from "../../support/fsck.ts";
import { ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";

const holding = join(import.meta.dirname, "holding-program.ts");

describe("Overwritten data", function () {
  this.timeout(120_000);

  it("is reclaimed before its grace period ends if space is low, unless it is being read", async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-crowded-"));
    const mib = 1024 ** 2;
    const cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 1,
      quotaBytes: { MEM: 16 * mib, SSD: 16 * mib },
      overrides: { master: { sessionTimeoutMs: 3000 }, client: { writeType: "MUST_CACHE" } },
    });
    const connect = (name: string) =>
      WeirClient.connect({ config: cluster.config, logger: silentLogger, name });
    const [reader, writer] = await Promise.all([connect("reader"), connect("writer")]);
    try {
      const write = (byte: number) => writer.writeFile("/f", Buffer.alloc(4 * mib, byte));
      await write(0);
      const handle = await reader.open("/f");
      await handle.read(0, 1);
      // Write ten versions. The tiers can hold seven.
      for (let byte = 1; byte < 10; byte++) {
        const isWritten = () => write(byte).then(Boolean, unlessFull);
        await eventually(`room for version ${String(byte)}`, isWritten, 30_000);
      }
      assert.deepEqual([...(await handle.read(3 * mib, 2))], [0, 0]);
      await handle.close();
    } finally {
      await Promise.all([reader.close(), writer.close()]);
      await cluster.close();
      await rm(directory, { recursive: true, force: true });
    }
  });

  function unlessFull(thrown: unknown): false {
    if (hasCode(thrown, "NoSpace")) return false;
    throw thrown;
  }
});

describe("Open file versions", function () {
  this.timeout(120_000);
  let directory: string;
  let cluster: LocalCluster;
  let reader: WeirClient;
  let writer: WeirClient;

  before(async () => {
    directory = await mkdtemp(join(tmpdir(), "weir-held-"));
    const master = { retiredGraceMs: 1500, sessionTimeoutMs: 8000 };
    cluster = await LocalCluster.start({
      directory,
      masters: 1,
      workers: 1,
      overrides: { master },
    });
    const { config } = cluster;
    reader = await WeirClient.connect({ config, logger: silentLogger, name: "reader" });
    writer = await WeirClient.connect({ config, logger: silentLogger, name: "writer" });
  });
  after(async () => {
    await Promise.all([reader.close(), writer.close()]);
    await cluster.close();
    await rm(directory, { recursive: true, force: true });
  });

  /**
   * Writes an unpersisted file, so that the worker has the only replica. It is padded with spaces, because
   * a small one would be in a pack, where `blockFilesOf` cannot see it.
   */
  async function write(path: string, text: string): Promise<InodeId> {
    const content = Buffer.from(text.padEnd(maxPackedBytes + 1));
    const { inode } = await writer.writeFile(path, content, { writeType: "MUST_CACHE" });
    assert.notEqual(await blockFilesOf(inode), 0);
    return inode;
  }

  /** Counts the worker's block files for an inode. */
  async function blockFilesOf(inode: InodeId): Promise<number> {
    const files = await readdir(join(directory, "worker-1"), { recursive: true });
    const own = files.map((file) => basename(file)).filter((name) => name.startsWith(`${inode}.`));
    return new Set(own.map((name) => name.split(".")[1])).size;
  }

  /** Returns the total size of the worker's block files for an inode. */
  async function bytesOf(inode: InodeId): Promise<number> {
    const files = await readdir(join(directory, "worker-1"), { recursive: true });
    const own = files.filter((file) => basename(file).startsWith(`${inode}.`));
    const sizes = own.map((file) =>
      statSync(join(directory, "worker-1", file), { throwIfNoEntry: false }),
    );
    return sizes.reduce((sum, each) => sum + (each?.size ?? 0), 0);
  }

  async function contentOf(handle: FileHandle): Promise<string> {
    return Buffer.from(await handle.read(0, 100))
      .toString()
      .trimEnd();
  }

  it("stay readable beyond the grace period after an overwrite, and are reclaimed on close", async () => {
    const held = await write("/held", "the first content");
    const control = await write("/control", "the first content");
    const handle = await reader.open("/held");
    assert.equal((await handle.read(0, 3)).length, 3);
    for (const path of ["/held", "/control"]) await write(path, "another");
    await eventually("what nobody reads to be gone", async () =>
      (await blockFilesOf(control)) === 1 ? true : undefined,
    );
    assert.equal(await blockFilesOf(held), 2);
    assert.equal(await contentOf(handle), "the first content");
    await handle.close();
    await eventually("what was read to be gone", async () =>
      (await blockFilesOf(held)) === 1 ? true : undefined,
    );
  });

  it("stay readable after another client unlinks the file, and are reclaimed on close", async () => {
    const held = await write("/unlinked", "the content");
    const control = await write("/forgotten", "the content");
    const handle = await reader.open("/unlinked");
    for (const path of ["/unlinked", "/forgotten"]) await writer.remove(path);
    await eventually("what nobody reads to be gone", async () =>
      (await blockFilesOf(control)) === 0 ? true : undefined,
    );
    assert.equal(await contentOf(handle), "the content");
    assert.equal(await blockFilesOf(held), 1);
    await handle.close();
    await eventually("what was read to be gone", async () =>
      (await blockFilesOf(held)) === 0 ? true : undefined,
    );
  });

  it("stay readable after an unlink even if the layout is too large to prefetch", async () => {
    const held = await write("/huge", "the content");
    await writer.inodes.truncate(held, 2 ** 37);
    const control = await write("/small", "the content");
    const handle = await reader.open("/huge");
    for (const path of ["/huge", "/small"]) await writer.remove(path);
    await eventually(
      "what nobody reads to be gone",
      async () => (await blockFilesOf(control)) === 0,
    );
    assert.equal(Buffer.from(await handle.read(0, 11)).toString(), "the content");
    await handle.close();
    await eventually("what was read to be gone", async () => (await blockFilesOf(held)) === 0);
  });

  it("do not accumulate in one block file when an open file is repeatedly overwritten", async () => {
    const inode = await write("/table", "the content");
    const handle = await writer.inodes.open(inode, { read: true, write: true });
    const mib = 1024 ** 2;
    for (let byte = 1; byte <= 70; byte++) {
      await handle.write(0, Buffer.alloc(mib, byte));
      // A concurrent write belongs to the next commit.
      await Promise.all([handle.sync(), handle.write(mib, Buffer.from([byte]))]);
    }
    await eventually(
      "what was overwritten to be gone",
      async () => (await bytesOf(inode)) < 10 * mib,
    );
    await handle.close();
    const reading = await reader.open("/table");
    assert(Buffer.alloc(mib + 1, 70).equals(await reading.read(0, 2 * mib)));
    await reading.close();
  });

  it("do not accumulate in one block file when a small part of a huge file is overwritten", async () => {
    const inode = await write("/huge", "the content");
    const handle = await writer.inodes.open(inode, { read: true, write: true });
    const page = Buffer.alloc(16 * 1024 ** 2);
    await handle.truncate(1024 ** 4);
    for (let round = 0; round < 17; round++) {
      await handle.write(0, page);
      await handle.sync();
    }
    const isLittle = async () => {
      // An idle lease would be released, which would close its block file.
      await handle.write(0, page.subarray(0, 1));
      return (await bytesOf(inode)) < 2 * page.length;
    };
    await eventually("what was overwritten to be gone", isLittle);
    await handle.close();
    await writer.remove("/huge");
  });

  it("stay readable if the open raced with an unlink", async () => {
    const held = await write("/late", "the content");
    await writer.remove("/late");
    const handle = await reader.inodes.open(held, { read: true, write: false });
    const control = await write("/later", "the content");
    await writer.remove("/later");
    await eventually(
      "what nobody reads to be gone",
      async () => (await blockFilesOf(control)) === 0,
    );
    assert.equal(await contentOf(handle), "the content");
    await handle.close();
  });

  it("are reclaimed when their reader is killed, leaving no orphaned data", async () => {
    const held = await write("/abandoned", "the content");
    const control = await write("/unread", "the content");
    const holder = new ControlledProcess({
      name: "holder",
      command: process.execPath,
      args: ["--import=tsx", holding, cluster.configPath, "/abandoned"],
      logPath: join(directory, "holder.log"),
      environment: {},
    });
    holder.start();
    try {
      await holder.ready();
      for (const path of ["/abandoned", "/unread"]) await writer.remove(path);
      await eventually(
        "what nobody reads to be gone",
        async () => (await blockFilesOf(control)) === 0,
      );
      assert.equal(await blockFilesOf(held), 1);
    } finally {
      await holder.kill();
    }
    const isGone = async () => (await blockFilesOf(held)) === 0;
    await eventually("what it held to be gone", isGone, 60_000);
    const isClean = async () => (await damageIn(writer.masters.each[0]!, [])).length === 0;
    await eventually("the checker to find nothing at all", isClean, 60_000);
  });
});
