/** Tests a master whose journal fills a small dedicated disk. */
import assert from "node:assert/strict";
import { execFile, spawnSync } from "node:child_process";
import { link, mkdir, mkdtemp, readdir, rename, rm, statfs, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { promisify } from "node:util";
import { checkHealth } from "../../../src/client/monitoring/problems.ts";
import { readJournalFiles } from "../../../src/journal/files.ts";
import { readOpening } from "../../../src/journal/opening.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { eventually } from "../../support/eventually.ts";
import {
  createCommand,
  ListingWorker,
  MasterCluster,
  TestSession,
} from "../support/master-cluster.ts";

const run = promisify(execFile);
const mebibyte = 1024 * 1024;
const diskBytes = 96 * mebibyte;

describe("A master whose journal fills its disk [needs: root]", function () {
  this.timeout(180_000);
  let cluster: MasterCluster;
  let disk = "";
  /** Unmount even if the test run is interrupted. */
  const onSignal = () => {
    spawnSync("umount", ["--lazy", disk]);
    process.exit(143);
  };

  beforeEach(async () => {
    const directory = await mkdtemp(join(tmpdir(), "weir-full-disk-"));
    const master = {
      // Retain more than fits, so that the master must free space when the disk is full.
      retainedEntries: 1_000_000,
      retainedBytes: 1024 * mebibyte,
      segmentBytes: 16 * mebibyte,
      reservedDiskBytes: 32 * mebibyte,
    };
    cluster = await MasterCluster.prepare(directory, { count: 1, master });
    disk = cluster.dataDir(0);
    await mkdir(disk);
    process.once("SIGTERM", onSignal);
    await run("mount", ["-t", "tmpfs", "-o", `size=${String(diskBytes)}`, "weir-test", disk]);
    await cluster.startAll();
    await cluster.initialize();
  });
  afterEach(async () => {
    try {
      await cluster.end();
    } finally {
      await run("umount", [disk]);
      process.off("SIGTERM", onSignal);
      await rm(cluster.directory, { recursive: true, force: true });
    }
  });

  it("A5: repeatedly frees space by itself and loses nothing", async () => {
    const connection = cluster.connect();
    const session = await TestSession.open(connection);
    const worker = await ListingWorker.start(cluster);
    const { inode } = (await session.create(rootInodeId, "data", "directory")).status!;
    await worker.stop();
    // All commands but the first are rejected, so only the journal grows.
    const target = "x".repeat(4000);
    const commands = Array.from({ length: 100 }, (_each, i) => ({
      ...createCommand(inode, String(i)),
      fileKind: "symlink" as const,
      target,
    }));
    let [written, refusals] = [0, 0];
    while (written < 3 * diskBytes) {
      // Retry the batch as a unit, so that only complete responses count.
      await eventually("space", async () => {
        try {
          await Promise.all([1, 2, 3, 4].map(() => session.send(commands)));
          return true;
        } catch (error) {
          if (!hasCode(error, "DiskFull")) throw error;
          refusals++;
          return false;
        }
      });
      written += 4 * commands.length * target.length;
    }
    assert.ok(refusals > 0, "the disk was never full");
    const [before] = await cluster.settled(connection);
    const [master] = cluster.masters;
    await master!.kill();
    master!.start();
    await eventually("all to be applied again", async () => {
      const [again] = await cluster.settled(connection);
      return again!.appliedIndex >= before!.appliedIndex;
    });
    assert.equal((await session.list(inode)).length, commands.length);
    connection.close();
  });

  async function fillUpTo(freeBytes: number): Promise<void> {
    const { bavail, bsize } = await statfs(disk);
    await writeFile(join(disk, "filler"), Buffer.alloc(bavail * bsize - freeBytes));
  }

  /** Creates a directory that can be listed without a worker. */
  async function withDirectory() {
    const connection = cluster.connect();
    const session = await TestSession.open(connection);
    const worker = await ListingWorker.start(cluster);
    const { inode } = (await session.create(rootInodeId, "data", "directory")).status!;
    await worker.stop();
    return { connection, session, inode };
  }

  it("serves again after a crash between a compaction and the removal of its segments", async () => {
    const { connection, session, inode } = await withDirectory();
    const link4k = { fileKind: "symlink" as const, target: "x".repeat(4000) };
    const commands = Array(100).fill({ ...createCommand(inode, "link"), ...link4k });
    for (let i = 0; i < 60; i++) await session.send(commands);
    // Hard links keep the segments and their space, as if the removal had not happened yet.
    const journal = join(disk, "journal");
    const segments = async () => (await readdir(journal)).filter((name) => name.endsWith(".wal"));
    const kept = await segments();
    for (const name of kept) await link(join(journal, name), join(disk, name));
    await fillUpTo(24 * mebibyte);
    await eventually("the whole log to be compacted", async () => {
      const { state } = await readOpening(readJournalFiles(journal));
      return state.entries.length === 0 && (await segments()).length <= 2;
    });
    const [master] = cluster.masters;
    await master!.kill();
    for (const name of kept) await rename(join(disk, name), join(journal, name));
    // Renaming a link over the same file leaves both names.
    for (const name of kept) await rm(join(disk, name), { force: true });
    master!.start();
    await master!.ready(60_000);
    assert.equal((await session.list(inode)).length, 1);
    connection.close();
  });

  it("says why it cannot lead after a restart, and serves once there is space", async () => {
    const { connection, session, inode } = await withDirectory();
    const [master] = cluster.masters;
    await master!.kill();
    await fillUpTo(16 * mebibyte);
    master!.start();
    await master!.ready(60_000);
    const config = loadConfig({ flags: { masters: cluster.configs, security: cluster.security } });
    await eventually("the reason", async () => {
      const { problems } = await checkHealth(connection, config, 500);
      assert.deepEqual(
        problems.map(({ kind }) => kind),
        ["noQuorum", "fullDisk"],
      );
      return /full disk/.test(problems[0]!.message);
    });
    await rm(join(disk, "filler"));
    assert.deepEqual(await session.list(inode), []);
    connection.close();
  });
});
