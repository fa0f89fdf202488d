/**
 * LevelDB 1.20 can return a stale value for a key that spans two tables of one level
 * (google/leveldb 320).
 */
import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { systemClock } from "../../../src/lib/clock.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { Database } from "../../../src/master/metastore/database.ts";
import { openMetastore } from "../../../src/master/metastore/level-store.ts";
import { everything } from "../../../src/master/metastore/types.ts";
import { withTempDir } from "../../support/temp-dir.ts";

/** Without a cache: each row is read from LevelDB. */
const common = { clock: systemClock, logger: silentLogger, cacheBytes: 1 };

describe("rows that are overwritten again and again", function () {
  this.timeout(120_000);

  it("keep their last values while a snapshot is open [slow]", () =>
    withTempDir(async (directory) => {
      const metastore = await openMetastore({ ...common, directory });
      const snapshot = await metastore.snapshot();
      const filler = randomBytes(256 * 1024);
      const last = new Map<string, number>();
      try {
        // Write each row 30 times, so that its values span several tables and move to lower levels.
        for (let index = 1; index <= 1200; index++) {
          const key = `inode/${String((Math.floor(index / 30) * 7) % 41)}`;
          filler.writeUInt32BE(index);
          metastore.put(key, Buffer.from(filler));
          metastore.applied(index, 1);
          await metastore.flush();
          last.set(key, index);
          if (index % 10 !== 0) continue;
          for (const [each, wanted] of last) {
            assert.equal(Buffer.from(metastore.get(each)!).readUInt32BE(), wanted, each);
          }
        }
      } finally {
        await snapshot.close();
        await metastore.close();
      }
    }));

  it("are not written twice while a cursor is open", () =>
    withTempDir(async (directory) => {
      const database = await Database.open(directory, { ...common, clock: undefined });
      const write = (index: number) => database.batch().write({ ...database.statePosition, index });
      const ended: string[] = [];
      const cursor = database.open(everything, 1);
      await write(1);
      const second = write(2).then(() => ended.push("write"));
      // Wait long enough for many writes to complete.
      await withTempDir(async (beside) => {
        const other = await Database.open(beside, { ...common, clock: undefined });
        for (let i = 0; i < 20; i++) await other.batch().write(other.statePosition);
        await other.close();
      });
      ended.push("cursor");
      await cursor.close();
      await second;
      await database.close();
      assert.deepEqual(ended, ["cursor", "write"]);
    }));
});
