/** Tests that bit rot is detected before data is served, and that row memory is accounted for. */
import assert from "node:assert/strict";
import { join } from "node:path";
import { Level } from "level";
import { systemClock } from "../../../src/lib/clock.ts";
import { hasCode } from "../../../src/lib/errors.ts";
import { silentLogger } from "../../../src/lib/logger.ts";
import { openMetastore } from "../../../src/master/metastore/level-store.ts";
import { withTempDir } from "../../support/temp-dir.ts";

const common = { clock: systemClock, logger: silentLogger };

describe("a metastore with bit rot", () => {
  for (const [what, rot, scrubs] of [
    ["another value", (level: Level) => level.put("inode/7", "rotten"), false],
    ["no row", (level: Level) => level.del("inode/7"), false],
    ["no row, and a thread reads it", (level: Level) => level.del("inode/7"), true],
  ] as const) {
    it(`serves no snapshot if the disk has ${what} [slow]`, () =>
      withTempDir(async (directory) => {
        let metastore = await openMetastore({ ...common, directory });
        for (let i = 0; i < 20; i++) metastore.put(`inode/${String(i)}`, Buffer.from([i]));
        metastore.applied(1, 1);
        await metastore.close();
        const level = new Level(join(directory, "state-1"));
        await rot(level);
        await level.close();
        metastore = await openMetastore({ ...common, directory, scrubs });
        const snapshot = await metastore.snapshot();
        await assert.rejects(
          async () => {
            for await (const rows of snapshot.rows()) assert.ok(rows.length > 0);
          },
          (thrown) => hasCode(thrown, "Corrupt") && thrown.message.includes("cluster replace"),
        );
        await snapshot.close();
        await metastore.close();
      }));
  }

  it("reports a flipped bit instead of returning it", () =>
    withTempDir(async (directory) => {
      let metastore = await openMetastore({ ...common, directory });
      for (let i = 0; i < 20; i++) metastore.put(`inode/${String(i)}`, Buffer.from([i, i, i]));
      metastore.applied(1, 1);
      await metastore.close();
      const level = new Level<Uint8Array, Uint8Array>(join(directory, "state-1"), {
        keyEncoding: "view",
        valueEncoding: "view",
      });
      const key = Buffer.from("inode/7");
      const row = await level.get(key);
      row[1]! ^= 4;
      await level.put(key, row);
      await level.close();
      const failures: Error[] = [];
      const onFailure = (error: Error) => failures.push(error);
      metastore = await openMetastore({ ...common, directory, onFailure });
      assert.deepEqual([...metastore.get("inode/8")!], [8, 8, 8]);
      const isNamed = (thrown: unknown) =>
        hasCode(thrown, "Corrupt") &&
        /"inode\/7" .* cluster replace .* backup restore/.test(thrown.message);
      assert.throws(() => metastore.get("inode/7"), isNamed);
      const range = { from: "inode/6", to: "inode/8" };
      await assert.rejects(metastore.iterate(range, 9), isNamed);
      await assert.rejects(metastore.load([range]), isNamed);
      assert.equal(failures.length, 1);
      assert(isNamed(failures[0]));
      await assert.rejects(metastore.flush(), isNamed);
      await metastore.close();
    }));

  it("is rejected if its applied index is missing", () =>
    withTempDir(async (directory) => {
      const metastore = await openMetastore({ ...common, directory });
      metastore.put("inode/1", Buffer.from([1]));
      metastore.applied(1, 1);
      await metastore.close();
      for (const rot of [
        (level: Level) => level.put("meta/applied", "\x02 and 12 others"),
        (level: Level) => level.put("meta/applied", "\x01 and 11 more"),
        (level: Level) => level.del("meta/applied"),
      ]) {
        const level = new Level(join(directory, "state-1"));
        await rot(level);
        await level.close();
        await assert.rejects(openMetastore({ ...common, directory }), (thrown) =>
          hasCode(thrown, "Corrupt"),
        );
      }
    }));

  it("is not installed if its checksum does not match", () =>
    withTempDir(async (directory) => {
      const metastore = await openMetastore({ ...common, directory });
      metastore.put("inode/1", Buffer.from([1]));
      metastore.applied(1, 1);
      const snapshot = await metastore.snapshot();
      const rows = async function* () {
        yield [["inode/1", Buffer.from([2])]] as const;
      };
      await assert.rejects(metastore.install(5, 2, rows(), snapshot.hash), (thrown) =>
        hasCode(thrown, "Corrupt"),
      );
      assert.deepEqual([metastore.appliedIndex, metastore.get("inode/1")?.[0]], [1, 1]);
      await metastore.install(5, 2, snapshot.rows(), snapshot.hash);
      assert.equal(metastore.appliedIndex, 5);
      await snapshot.close();
      await metastore.close();
    }));

  it("returns large rows in separate chunks", () =>
    withTempDir(async (directory) => {
      const metastore = await openMetastore({ ...common, directory });
      for (let i = 0; i < 12; i++) metastore.put(`inode/${String(i)}`, Buffer.alloc(400 * 1024, i));
      metastore.applied(1, 1);
      const snapshot = await metastore.snapshot();
      const pieces: number[] = [];
      for await (const rows of snapshot.rows()) pieces.push(rows.length);
      assert.deepEqual(pieces, new Array<number>(12).fill(1));
      await snapshot.close();
      await metastore.close();
    }));
});
