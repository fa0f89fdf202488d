/**
 * Tests that startup skips verified tables and that background scrubbing finds corruption in them.
 */
import assert from "node:assert/strict";
import { mkdir, readdir, readFile, stat, utimes, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { systemClock } from "../../../../src/lib/clock.ts";
import { hasCode, type WeirError } from "../../../../src/lib/errors.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import { openMetastore } from "../../../../src/master/metastore/level-store.ts";
import { TableScrub } from "../../../../src/master/metastore/leveldb/table-scrub.ts";
import { VerifiedTables } from "../../../../src/master/metastore/leveldb/verified-tables.ts";
import { eventually } from "../../../support/eventually.ts";
import { withTempDir } from "../../../support/temp-dir.ts";
import { ManualClock } from "../../../support/manual-clock.ts";

const common = { logger: silentLogger, scrubs: true };

/** Writes rows to tables and returns the path of one table. */
async function makeTable(directory: string): Promise<string> {
  for (const entry of [1, 2]) {
    const metastore = await openMetastore({ ...common, clock: systemClock, directory });
    for (let i = 0; i < 300; i++)
      metastore.put(`inode/${String(i)}`, Buffer.from(`${entry} row ${i}`));
    metastore.applied(entry, 1);
    await metastore.close();
  }
  const files = join(directory, "state-1");
  const table = (await readdir(files)).find((name) => name.endsWith(".ldb"))!;
  return join(files, table);
}

/** Flips a bit. With `isHidden`, the file's metadata does not reveal the change. */
async function flip(path: string, isHidden: boolean): Promise<void> {
  const { atime, mtime } = await stat(path);
  const bytes = await readFile(path);
  bytes[20]! ^= 1;
  await writeFile(path, bytes);
  if (isHidden) await utimes(path, atime, mtime);
}

/** Records the table as verified, using its current timestamps. */
async function remember(path: string, boot: string): Promise<void> {
  const directory = join(path, "..");
  const tables = await VerifiedTables.load(directory, boot);
  for (const name of (await readdir(directory)).filter((each) => each.endsWith(".ldb"))) {
    tables.add(name, await stat(join(directory, name), { bigint: true }));
  }
  await tables.save();
}

const thisBoot = async () => (await readFile("/proc/sys/kernel/random/boot_id", "latin1")).trim();

const isDamage = (thrown: unknown) =>
  hasCode(thrown, "Corrupt") && /ldb" is damaged at byte 0\. To recover/.test(thrown.message);

describe("tables that were verified", () => {
  it("are skipped on open, but corruption soon fails the metastore", () =>
    withTempDir(async (directory) => {
      const table = await makeTable(directory);
      await flip(table, true);
      await remember(table, await thisBoot());
      const failures: WeirError[] = [];
      const clock = new ManualClock();
      const onFailure = (error: WeirError) => failures.push(error);
      const metastore = await openMetastore({ ...common, clock, directory, onFailure });
      try {
        await eventually("the damage to be found", () => {
          clock.advance(1000);
          return failures.length > 0;
        });
        assert.ok(isDamage(failures[0]));
        await assert.rejects(metastore.snapshot(), isDamage);
      } finally {
        await metastore.close();
      }
    }));

  it("are scrubbed despite files that cannot be read or written, which cause warnings", () =>
    withTempDir(async (root) => {
      const table = await makeTable(root);
      const directory = join(table, "..");
      for (const name of ["000000.ldb", "VERIFIED.tmp"]) await mkdir(join(directory, name));
      const [clock, warnings, damage] = [new ManualClock(), [] as string[], [] as string[]];
      const scrub = new TableScrub({
        directory,
        verified: await VerifiedTables.load(directory, "a boot"),
        clock,
        logger: { ...silentLogger, warn: (fields) => warnings.push(JSON.stringify(fields)) },
        onDamage: (text) => damage.push(text),
      });
      const until = (what: string, isDone: () => boolean) =>
        eventually(what, () => {
          clock.advance(3_600_000);
          return isDone();
        });
      try {
        await until("a warning", () => warnings.some((each) => /000000\.ldb.*EISDIR/.test(each)));
        assert.deepEqual(damage, []);
        await flip(table, false);
        await until("the damage to be found", () => damage.length > 0);
      } finally {
        await scrub.close();
      }
    }));

  it("are verified again if replaced", () =>
    withTempDir(async (directory) => {
      const table = await makeTable(directory);
      await remember(table, await thisBoot());
      await flip(table, false);
      await assert.rejects(openMetastore({ ...common, clock: systemClock, directory }), isDamage);
    }));

  it("are verified again after a reboot", () =>
    withTempDir(async (directory) => {
      const table = await makeTable(directory);
      await flip(table, true);
      await remember(table, "another boot");
      await assert.rejects(openMetastore({ ...common, clock: systemClock, directory }), isDamage);
    }));

  it("are trusted only if their list is intact", () =>
    withTempDir(async (directory) => {
      const table = await makeTable(directory);
      const boot = await thisBoot();
      await flip(table, true);
      await remember(table, boot);
      const list = join(table, "..", "VERIFIED");
      const whole = await readFile(list, "latin1");
      const name = table.slice(table.lastIndexOf("/") + 1);
      const stats = await stat(table, { bigint: true });
      const load = () => VerifiedTables.load(join(table, ".."), boot);
      assert.ok((await load()).has(name, stats));
      for (let place = 0; place < whole.length; place++) {
        const changed =
          whole.slice(0, place) + (whole[place] === "1" ? "2" : "1") + whole.slice(place + 1);
        await writeFile(list, changed, "latin1");
        assert.equal((await load()).has(name, stats), false, `changed at ${place}`);
        await writeFile(list, whole.slice(0, place), "latin1");
        assert.equal((await load()).has(name, stats), false, `cut at ${place}`);
      }
      await assert.rejects(openMetastore({ ...common, clock: systemClock, directory }), isDamage);
    }));

  it("are recorded at run time for the next start [slow]", () =>
    withTempDir(async (directory) => {
      const table = await makeTable(directory);
      const clock = new ManualClock();
      const metastore = await openMetastore({ ...common, clock, directory, flushBytes: 1 });
      try {
        const files = join(table, "..");
        const tables = async () => (await readdir(files)).filter((name) => name.endsWith(".ldb"));
        const before = (await tables()).length;
        // The second batch finds LevelDB's write buffer full and triggers a flush.
        for (const entry of [3, 4]) {
          for (let i = 0; i < 80_000; i++) metastore.put(`edge/${String(i)}`, Buffer.alloc(250, i));
          metastore.applied(entry, 1);
          await metastore.flush();
        }
        await eventually("a table to be written", async () => (await tables()).length > before);
        await eventually("all tables to be remembered", async () => {
          clock.advance(11_000);
          const known = await VerifiedTables.load(files, await thisBoot());
          for (const name of await tables()) {
            const stats = await stat(join(files, name), { bigint: true }).catch(() => undefined);
            if (stats !== undefined && !known.has(name, stats)) return false;
          }
          return true;
        });
      } finally {
        await metastore.close();
      }
    }));
});
