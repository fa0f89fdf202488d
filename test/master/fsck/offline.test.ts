import assert from "node:assert/strict";
import { join } from "node:path";
import { Level } from "level";
import { systemClock } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { checkOffline } from "../../../src/master/fsck/offline.ts";
import { inodeKey } from "../../../src/master/state/core/keys.ts";
import { openMetastore } from "../../../src/master/metastore/level-store.ts";
import { bytesOf, encodings, type Ldb } from "../../../src/master/metastore/stored-rows.ts";
import { withTempDir } from "../../support/temp-dir.ts";
import { Machine } from "../state/machine-fixture.ts";

async function save(machine: Machine, dataDir: string): Promise<void> {
  const directory = join(dataDir, "state");
  const metastore = await openMetastore({ directory, clock: systemClock, logger: silentLogger });
  const snapshot = await machine.state.snapshot();
  for await (const page of snapshot.rows())
    for (const [key, value] of page) metastore.put(key, value);
  metastore.applied(machine.index, 1);
  await metastore.close();
}

/** Opens LevelDB directly, bypassing the metastore. */
async function inLevel<T>(dataDir: string, use: (level: Ldb) => Promise<T>): Promise<T> {
  const level: Ldb = new Level(join(dataDir, "state/state-1"), encodings);
  return use(level).finally(() => level.close());
}

describe("offline fsck", () => {
  it("detects a stale row that is consistent with all others [slow]", () =>
    withTempDir(async (dataDir) => {
      const check = () => checkOffline(dataDir, { limit: 10, onProgress: () => undefined });
      const machine = Machine.make();
      const { inode } = machine.create("/secret", { writeType: "MUST_CACHE" });
      const key = bytesOf(inodeKey(inode));
      await save(machine, dataDir);
      const older = await inLevel(dataDir, (level) => level.get(key));
      const same = { uid: undefined, gid: undefined, atime: undefined, mtime: undefined };
      machine.done({ kind: "setAttributes", inode, mode: 0o400, ...same });
      await save(machine, dataDir);
      assert.deepEqual((await check()).findings, []);
      await inLevel(dataDir, (level) => level.put(key, older));
      const { found, findings } = await check();
      assert.equal(found, 1);
      assert.match(findings[0]!.is, /missing or altered rows/);
      assert.match(findings[0]!.hint, /weir cluster replace/);
    }));
});
