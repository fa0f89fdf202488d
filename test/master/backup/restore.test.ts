import assert from "node:assert/strict";
import { cp, mkdir, mkdtemp, readdir, rename, rm, stat, writeFile } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { systemClock } from "../../../src/lib/clock.ts";
import { loadConfig } from "../../../src/lib/config/config.ts";
import { rootInodeId } from "../../../src/lib/ids.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { checkRestored, restoreBackup } from "../../../src/master/backup/restore.ts";
import { clockOf, inodeOf, ufsOwnerOf } from "../../../src/master/state/core/queries.ts";
import { freshSinceMs } from "../../../src/master/state/mounts/sync-interval.ts";
import { openMetastore } from "../../../src/master/metastore/level-store.ts";
import { formatVersion } from "../../../src/lib/codec/format-version.ts";
import { fixturesOf } from "../../compat/releases.ts";

const backup = join(fixturesOf(formatVersion), "small.weirbackup");
const text = "masters: [{name: master-1, rpcPort: 1, raftPort: 2}]\n";
const config = loadConfig({ file: { path: "/weir.yaml", text } });

describe("Restoring a backup into a directory", function () {
  this.timeout(20_000);
  let base: string;

  beforeEach(async () => {
    base = await mkdtemp(join(tmpdir(), "weir-restore-"));
  });
  afterEach(async () => {
    await rm(base, { recursive: true, force: true });
  });

  const restore = (dataDir: string, from = backup) =>
    restoreBackup({ backup: from, dataDir, name: "master-1", config, logger: silentLogger });
  const partsOf = async (directory: string) => (await readdir(directory)).sort();

  it("neither replaces the directory nor writes next to it", async () => {
    const dataDir = join(base, "volume");
    await mkdir(dataDir);
    const { ino } = await stat(dataDir);
    // As with a mount point, restore must not replace the directory or write next to it.
    await restore(dataDir);
    assert.equal((await stat(dataDir)).ino, ino);
    assert.deepEqual(await partsOf(dataDir), ["journal", "state"]);
    assert.deepEqual(await partsOf(base), ["volume"]);
    checkRestored(dataDir);
  });

  it("expires cached UFS metadata even if sync is disabled, and takes a new id", async () => {
    const { clusterId } = await restore(base);
    const directory = join(base, "state");
    const metastore = await openMetastore({ directory, clock: systemClock, logger: silentLogger });
    try {
      assert.equal(ufsOwnerOf(metastore), clusterId);
      const nowMs = clockOf(metastore).clusterTimeMs;
      for (const intervalMs of [-1, 60_000]) {
        assert(
          freshSinceMs(metastore, inodeOf(metastore, rootInodeId)!, intervalMs, nowMs) > nowMs,
        );
      }
    } finally {
      await metastore.close();
    }
  });

  it("creates a missing directory and removes it on failure", async () => {
    const damaged = join(base, "damaged.weirbackup");
    await cp(backup, damaged);
    await writeFile(damaged, "more", { flag: "a" });
    const dataDir = join(base, "a", "b");
    await assert.rejects(restore(dataDir, damaged), { code: "Corrupt" });
    assert.deepEqual(await partsOf(base), ["damaged.weirbackup"]);
    await restore(dataDir);
    assert.deepEqual(await partsOf(dataDir), ["journal", "state"]);
  });

  it("leaves it unusable if interrupted, and can be rerun [slow]", async () => {
    const dataDir = join(base, "data");
    await restore(dataDir);
    // Simulate two interruptions: before the journal is in place, and before the marker is removed.
    const restoring = join(dataDir, "restoring");
    await mkdir(restoring);
    for (const isJournalInPlace of [false, true]) {
      if (!isJournalInPlace) await rename(join(dataDir, "journal"), join(restoring, "journal"));
      assert.throws(() => checkRestored(dataDir), { code: "Corrupt" });
      await restore(dataDir);
      assert.deepEqual(await partsOf(dataDir), ["journal", "state"]);
      checkRestored(dataDir);
      await mkdir(restoring);
    }
    await writeFile(join(dataDir, "precious"), "");
    await assert.rejects(restore(dataDir), { code: "AlreadyExists" });
    assert((await partsOf(dataDir)).includes("precious"));
  });
});
