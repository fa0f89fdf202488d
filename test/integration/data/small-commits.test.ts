/** Tests files that are committed whole, with reserved ids. */
import assert from "node:assert/strict";
import { mkdtemp, readFile, rm, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { text } from "node:stream/consumers";
import { WeirClient } from "../../../src/client/client.ts";
import type { NewFile } from "../../../src/client/commit/operations.ts";
import { type InodeId, rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger as logger } from "../../../src/lib/logger.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../support/eventually.ts";
import { LocalCluster } from "../../support/local-cluster.ts";
import { newFile } from "../../support/new-files.ts";

describe("Committing small files", function () {
  this.timeout(120_000);
  let cluster: LocalCluster;
  let client: WeirClient;

  before(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-commits-"));
    cluster = await LocalCluster.start({ directory, masters: 1, workers: 3 });
  });
  beforeEach(async () => {
    client = await WeirClient.connect({ config: cluster.config, logger, name: "writer" });
  });
  afterEach(() => client.close());
  after(async () => {
    await cluster.close();
    await rm(cluster.directory, { recursive: true, force: true });
  });

  const read = (path: string) => text(client.readFile(path));
  const ufsPath = (path: string) => join(cluster.directory, "root", path);
  const segmentOf = async ({ reserved }: NewFile) =>
    (await client.inodes.layouts.fetch(reserved.inode, 0)).segments[0]!;
  const appliedIndex = async () =>
    (
      await client.masters.call(
        masterApi.status,
        { exact: false },
        { deadlineMs: 10_000, idempotent: true },
      )
    ).appliedIndex;
  const rename = (parent: InodeId, sourceName: string, targetName: string) =>
    ({
      kind: "rename",
      sourceParent: parent,
      sourceName,
      targetParent: parent,
      targetName,
      noReplace: false,
    }) as const;

  it("stops a batch at a failure, and reclaims the data of the failed file", async () => {
    const { commits, workers } = client.inodes;
    const { inode } = await client.mkdir("/failing");
    for (const name of ["taken", "precious"])
      await client.writeFile(`/failing/${name}`, Buffer.from(name));
    const first = await newFile(client, inode, "first");
    const failing = { ...(await newFile(client, inode, "taken")), data: Buffer.alloc(100_000) };
    const { statuses, error } = await commits.commitInOrder([
      first,
      failing,
      rename(inode, "taken", "precious"),
    ]);
    assert.deepEqual([statuses.length, error?.code], [1, "AlreadyExists"]);
    for (const name of ["first", "taken", "precious"])
      assert.equal(await read(`/failing/${name}`), name);
    const holders = async () => {
      await workers.refresh();
      return workers.liveNow().filter(({ dirtyBytes = 0 }) => dirtyBytes >= 100_000).length;
    };
    await eventually("the data to be reported", async () => (await holders()) === 2);
    commits.discard(failing.reserved);
    await eventually("the data to be released", async () => (await holders()) === 0);
  });

  it("commits a directory, its files and a rename in a few log entries", async () => {
    const made = await newFile(client, rootInodeId, "batch");
    const { inode } = made.reserved;
    const names = Array.from({ length: 300 }, (_, i) => `f${i}`);
    const files = await Promise.all(names.map((name) => newFile(client, inode, name)));
    const before = await appliedIndex();
    const { error } = await client.inodes.commits.commitInOrder([
      { ...made, kind: "createNode", fileKind: "directory", mode: 0o755, seenAt: made.times.ctime },
      ...files.map((file) => ({ ...file, writeType: "MUST_CACHE" as const })),
      rename(inode, "f299", "f298"),
    ]);
    assert.equal(error, undefined);
    assert.ok((await appliedIndex()) - before <= 15);
    assert.equal(await client.exists("/batch/f299"), false);
    assert.equal(await read("/batch/f298"), "f299");
    for (const name of names.filter((_, i) => i % 17 === 0))
      assert.equal(await read(`/batch/${name}`), name);
  });

  it("writes the file back, and before returning if it is write-through", async () => {
    const { commits } = client.inodes;
    const { inode } = await commits.commit(await newFile(client, rootInodeId, "later"));
    await client.inodes.waitPersisted(inode);
    await commits.commit({
      ...(await newFile(client, rootInodeId, "now")),
      writeType: "CACHE_THROUGH",
    });
    for (const name of ["now", "later"]) assert.equal(await readFile(ufsPath(name), "utf8"), name);
  });

  it("finds a name that was created directly in the UFS", async () => {
    await client.listPage("/", { limit: 1 });
    assert.equal(await client.inodes.commits.isNameFree(rootInodeId, "outside"), true);
    await writeFile(ufsPath("outside"), "theirs");
    assert.equal(await client.inodes.commits.isNameFree(rootInodeId, "outside"), false);
  });

  it("continues an open file on an ordinary handle", async () => {
    const file = await newFile(client, rootInodeId, "open");
    const handle = await client.inodes.commits.commitOpen(file);
    await handle.sync();
    assert.deepEqual(handle.status.mtime, file.times.mtime);
    await handle.write(4, Buffer.from("ed"));
    await handle.close();
    assert.equal(await read("/open"), "opened");
  });

  it("keeps two replicas of every file while a worker dies", async () => {
    const { config } = cluster;
    await client.close();
    const spread = { ...config.client, placement: "round-robin", writeType: "MUST_CACHE" } as const;
    client = await WeirClient.connect({
      config: { ...config, client: spread },
      logger,
      name: "spread",
    });
    const names = ["a", "b", "c", "d", "e", "f"];
    const files = await Promise.all(names.map((name) => newFile(client, rootInodeId, name)));
    for (const file of files.slice(0, 3)) await client.inodes.commits.commit(file);
    await cluster.workers[0]!.kill();
    assert.equal((await client.inodes.commits.commitInOrder(files.slice(3))).error, undefined);
    for (const name of names) assert.equal(await read(`/${name}`), name);
    for (const file of files.slice(3)) assert.equal((await segmentOf(file)).locations.length, 2);
  });
});
