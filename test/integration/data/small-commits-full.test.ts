/** Tests files that are committed whole while the workers run out of space. */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { mkdtemp, readFile, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { buffer } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import type { NewFile } from "../../../src/client/commit/operations.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { newFile } from "../../support/new-files.ts";

const MiB = 1024 ** 2;

describe("Committing small files to full workers", function () {
  this.timeout(120_000);
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-commits-"));
    const quotaBytes = { MEM: MiB, SSD: 3 * MiB };
    cluster = await LocalCluster.start({ directory, masters: 1, quotaBytes });
    client = await WeirClient.connect({ config: cluster.config, logger, name: "writer" });
  });
  after(async () => {
    await client.close();
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  /** Prepares files for a new directory. Together they exceed the capacity of all workers. */
  async function tooMany(writer: WeirClient, path: string): Promise<NewFile[]> {
    const { inode } = await writer.mkdir(path);
    const files = Array.from({ length: 100 }, (_, i) => newFile(writer, inode, `f${i}`));
    return (await Promise.all(files)).map((file) => ({ ...file, data: randomBytes(100_000) }));
  }

  async function assertReadable(path: string, files: readonly NewFile[]): Promise<void> {
    for (const { name, data } of files)
      assert.ok((await buffer(client.readFile(`${path}/${name}`))).equals(data), name);
  }

  it("waits for write-back to free space", async () => {
    const files = await tooMany(client, "/through");
    assert.equal((await client.inodes.commits.commitInOrder(files)).error, undefined);
    await assertReadable("/through", files);
    for (const { name, data, reserved } of files) {
      await client.inodes.waitPersisted(reserved.inode);
      assert.ok((await readFile(join(cluster.directory, "root/through", name))).equals(data), name);
    }
  });

  it("stops at the first MUST_CACHE file that does not fit, and keeps the earlier ones", async () => {
    const settings = { operationTimeoutMs: 5000, writeType: "MUST_CACHE" } as const;
    const config = { ...cluster.config, client: { ...cluster.config.client, ...settings } };
    const writer = await WeirClient.connect({ config, logger, name: "impatient" });
    try {
      const files = await tooMany(writer, "/cached");
      const { statuses, error } = await writer.inodes.commits.commitInOrder(files);
      assert.equal(error?.code, "NoSpace");
      assert.ok(statuses.length >= 20, `only ${statuses.length} files were stored`);
      await assertReadable("/cached", files.slice(0, statuses.length));
      for (const { name } of files.slice(statuses.length + 1))
        assert.equal(await client.exists(`/cached/${name}`), false);
    } finally {
      await writer.close().catch(() => undefined);
    }
    await client.remove("/cached", { recursive: true });
    const later = (await tooMany(client, "/later")).slice(0, 20);
    const cached = later.map((file) => ({ ...file, writeType: settings.writeType }));
    assert.equal((await client.inodes.commits.commitInOrder(cached)).error, undefined);
    await assertReadable("/later", later);
  });
});
