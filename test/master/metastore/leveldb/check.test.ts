/** Tests that corrupt LevelDB files are either rejected on open or yield a valid earlier state. */
import assert from "node:assert/strict";
import { cp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { join } from "node:path";
import { seededRandom, systemClock } from "../../../../src/lib/clock.ts";
import { crc32c } from "@node-rs/crc32";
import { hasCode } from "../../../../src/lib/errors.ts";
import { silentLogger } from "../../../../src/lib/logger.ts";
import { openMetastore } from "../../../../src/master/metastore/level-store.ts";
import {
  findTableCorruption,
  findCorruption,
} from "../../../../src/master/metastore/leveldb/check.ts";
import { readLog } from "../../../../src/master/metastore/leveldb/log.ts";
import type { Metastore } from "../../../../src/master/metastore/types.ts";
import { withTempDir } from "../../../support/temp-dir.ts";

const rows = 300;
const entries = 3;
const blockBytes = 32_768;
const headerBytes = 7;

const open = (directory: string): Promise<Metastore> =>
  openMetastore({ clock: systemClock, logger: silentLogger, directory });

/** Returns the value of row `i` after an entry. Each later entry changes a fifth of the rows. */
function valueAt(entry: number, i: number): string {
  const changedBy = i % 5 > 1 && i % 5 <= entry ? i % 5 : 1;
  return `${"x".repeat(i % 40)} row ${String(i)} of ${String(changedBy)}`;
}

/** Writes a state to LevelDB's log. For "table", reopens the database to move it to a table. */
async function write(directory: string, wanted: "log" | "table"): Promise<void> {
  const metastore = await open(directory);
  for (let entry = 1; entry <= entries; entry++) {
    for (let i = 0; i < rows; i++) {
      if (entry === 1 || i % 5 === entry) {
        metastore.put(`inode/${String(i)}`, Buffer.from(valueAt(entry, i)));
      }
    }
    metastore.applied(entry, 1);
    await metastore.flush();
  }
  await metastore.close();
  if (wanted === "table") await (await open(directory)).close();
}

/** Checks that lookups and scans return the rows of the metastore's applied index. */
async function readAll(metastore: Metastore): Promise<void> {
  for (let i = 0; i < rows; i++) {
    const value = metastore.get(`inode/${String(i)}`);
    assert.equal(value && Buffer.from(value).toString(), valueAt(metastore.appliedIndex, i));
  }
  const snapshot = await metastore.snapshot();
  try {
    let count = 0;
    for await (const chunk of snapshot.rows()) count += chunk.length;
    assert.equal(count, rows);
  } finally {
    await snapshot.close();
  }
}

/** Opens and verifies a state. Returns its index, or "refused" if it does not open. */
async function verdict(directory: string): Promise<number | "refused"> {
  let metastore: Metastore;
  try {
    metastore = await open(directory);
  } catch (thrown) {
    assert(hasCode(thrown, "Corrupt") && /cluster replace.*backup restore/.test(thrown.message));
    return "refused";
  }
  try {
    if (metastore.appliedIndex > 0) await readAll(metastore);
    return metastore.appliedIndex;
  } finally {
    await metastore.close();
  }
}

/** Calls `check` on copies of a state in which `change` modified the file of the given kind. */
async function withChanged(
  root: string,
  kind: RegExp,
  places: (size: number) => Iterable<number>,
  change: (bytes: Buffer, place: number) => Buffer,
  check: (directory: string, place: number) => Promise<void>,
): Promise<void> {
  const names = await readdir(join(root, "sound", "state-1"));
  const name = names.find((each) => kind.test(each))!;
  const bytes = await readFile(join(root, "sound", "state-1", name));
  const directory = join(root, "changed");
  for (const place of places(bytes.length)) {
    await rm(directory, { recursive: true, force: true });
    await cp(join(root, "sound"), directory, { recursive: true });
    await writeFile(join(directory, "state-1", name), change(Buffer.from(bytes), place));
    await check(directory, place);
  }
}

function flip(bytes: Buffer, place: number): Buffer {
  bytes[place]! ^= 1 << (place % 8);
  return bytes;
}

function every(step: number): (size: number) => Iterable<number> {
  return function* (size) {
    for (let place = 0; place < size; place += step) yield place;
  };
}

/** Builds a LevelDB log from the given records. */
function logOf(appends: readonly Buffer[]): Buffer {
  const pieces: Buffer[] = [];
  let at = 0;
  for (const append of appends) {
    let from = 0;
    do {
      const left = blockBytes - (at % blockBytes);
      if (left < headerBytes) {
        pieces.push(Buffer.alloc(left));
        at += left;
        continue;
      }
      const data = append.subarray(from, from + left - headerBytes);
      const isLast = from + data.length === append.length;
      const type = from === 0 ? (isLast ? 1 : 2) : isLast ? 4 : 3;
      const record = Buffer.concat([Buffer.alloc(headerBytes), data]);
      record.writeUInt16LE(data.length, 4);
      record[6] = type;
      const sum = crc32c(record.subarray(6));
      record.writeUInt32LE((((sum >>> 15) | (sum << 17)) + 0xa282ead8) >>> 0);
      pieces.push(record);
      at += record.length;
      from += data.length;
    } while (from < append.length);
  }
  return Buffer.concat(pieces);
}

/** Copies a state and replaces its log with the given logs, numbered upward from the original. */
async function withLogs(
  root: string,
  logs: (appends: readonly Buffer[]) => readonly Buffer[],
): Promise<string> {
  const directory = join(root, "changed");
  await rm(directory, { recursive: true, force: true });
  await cp(join(root, "sound"), directory, { recursive: true });
  const files = join(directory, "state-1");
  const name = (await readdir(files)).find((each) => each.endsWith(".log"))!;
  const { appends } = readLog(await readFile(join(files, name)));
  assert.equal(appends.length, entries);
  for (const [i, log] of logs(appends).entries()) {
    await writeFile(join(files, i === 0 ? name : `00090${String(i)}.log`), log);
  }
  return directory;
}

describe("LevelDB files", () => {
  it("are refused for a flipped bit anywhere in a table or in the manifest [slow]", () =>
    withTempDir(async (root) => {
      await write(join(root, "sound"), "table");
      const refuses = async (directory: string, place: number) => {
        assert.equal(await verdict(directory), "refused", `byte ${String(place)}`);
      };
      await withChanged(root, /ldb$/, every(199), flip, refuses);
      await withChanged(root, /^MANIFEST/, every(7), flip, refuses);
    }));

  it("are refused when a table is cut short, or the manifest or its name is lost", () =>
    withTempDir(async (root) => {
      await write(join(root, "sound"), "table");
      const cut = (bytes: Buffer, place: number) => bytes.subarray(0, place);
      const refuses = async (directory: string) => {
        assert.equal(await verdict(directory), "refused");
      };
      await withChanged(root, /ldb$/, every(997), cut, refuses);
      await withChanged(
        root,
        /^CURRENT/,
        () => [0],
        (bytes) => bytes.fill("x"),
        refuses,
      );
      const lost = async (directory: string) => {
        await rm(join(directory, "state-1", "CURRENT"));
        assert.match((await findCorruption(join(directory, "state-1")))!, /"CURRENT" is missing/);
      };
      await withChanged(
        root,
        /ldb$/,
        () => [0],
        (bytes) => bytes,
        lost,
      );
    }));

  it("are rejected for a bit flip in the log, except that a corrupt last batch is dropped [slow]", () =>
    withTempDir(async (root) => {
      await write(join(root, "sound"), "log");
      const found = new Set<number | "refused">();
      await withChanged(root, /log$/, every(101), flip, async (directory) => {
        found.add(await verdict(directory));
      });
      assert.deepEqual(found, new Set(["refused", entries - 1]));
    }));

  it("are opened with a log that a crash cut anywhere, at the index of the last whole batch [slow]", () =>
    withTempDir(async (root) => {
      await write(join(root, "sound"), "log");
      const cut = (bytes: Buffer, place: number) => bytes.subarray(0, place);
      const zero = (bytes: Buffer, place: number) => bytes.fill(0, place);
      for (const torn of [cut, zero]) {
        let index = 0;
        await withChanged(root, /log$/, every(499), torn, async (directory) => {
          const now = await verdict(directory);
          assert(now !== "refused" && now >= index);
          index = now;
        });
        assert.equal(index, entries - 1);
      }
    }));

  it("open with consecutive logs, or empty logs after a torn one [slow]", () =>
    withTempDir(async (root) => {
      await write(join(root, "sound"), "log");
      const none = Buffer.alloc(0);
      for (const [index, logs] of [
        [3, (all) => [logOf(all.slice(0, 2)), logOf(all.slice(2))]],
        [3, (all) => [logOf(all.slice(0, 1)), logOf(all.slice(1)), none, none]],
        [2, (all) => [logOf(all.slice(0, 2)), logOf(all.slice(2)).subarray(0, -9)]],
        [1, (all) => [logOf(all.slice(0, 2)).subarray(0, -9), none, none]],
        [0, () => [none, none]],
      ] as [number, (appends: readonly Buffer[]) => Buffer[]][]) {
        assert.equal(await verdict(await withLogs(root, logs)), index);
      }
    }));

  it("are rejected for any corruption or loss of a log that has a successor [slow]", () =>
    withTempDir(async (root) => {
      await write(join(root, "sound"), "log");
      const older = async (change: (log: Buffer) => Buffer): Promise<string> =>
        withLogs(root, (all) => [change(logOf(all.slice(0, 2))), logOf(all.slice(2))]);
      let size = 0;
      const between = new Set([0]);
      await withLogs(root, (all) => {
        size = logOf(all.slice(0, 2)).length;
        between.add(logOf(all.slice(0, 1)).length);
        return [];
      });
      for (let place = 0; place < size; place += 499) between.add(place);
      for (const place of between) {
        const text = `byte ${String(place)}`;
        const flipped = await older((log) => flip(log, place));
        const found = await findCorruption(join(flipped, "state-1"));
        assert.match(found!, /^"(?!00090).* is damaged at byte/, `flipped ${text}`);
        assert.equal(await verdict(flipped), "refused", `flipped ${text}`);
        const cut = await older((log) => log.subarray(0, place));
        assert.equal(await verdict(cut), "refused", `cut at ${text}`);
      }
      const lost = await older((log) => log);
      const files = join(lost, "state-1");
      const names = (await readdir(files)).filter((name) => name.endsWith(".log"));
      await rm(join(files, names.sort()[0]!));
      assert.match((await findCorruption(files))!, /^"\d+\.log" is missing$/);
      assert.equal(await verdict(lost), "refused");
    }));

  it("are rejected if the only log or the manifest is missing", () =>
    withTempDir(async (root) => {
      await write(join(root, "sound"), "log");
      for (const name of ["CURRENT", "log"]) {
        const directory = await withLogs(root, () => []);
        const files = join(directory, "state-1");
        await rm(join(files, (await readdir(files)).find((each) => each.endsWith(name))!));
        assert.equal(await verdict(directory), "refused", name);
      }
    }));

  it("open despite an uncommitted partial table", () =>
    withTempDir(async (root) => {
      await write(join(root, "a"), "table");
      const names = await readdir(join(root, "a", "state-1"));
      const table = await readFile(
        join(root, "a", "state-1", names.find((name) => name.endsWith("ldb"))!),
      );
      await writeFile(join(root, "a", "state-1", "000099.ldb"), table.subarray(0, 5000));
      assert.equal(await verdict(join(root, "a")), entries);
    }));

  it("show every flipped bit of a table with compressed indexes [slow]", () =>
    withTempDir(async (root) => {
      const metastore = await open(root);
      const random = seededRandom(7);
      for (let i = 0; i < 800; i++) {
        const value = Buffer.from(Array.from({ length: 900 }, () => random.below(256)));
        metastore.put(`inode/${"of one prefix ".repeat(4)}${String(i)}`, value);
      }
      metastore.applied(1, 1);
      await metastore.close();
      await (await open(root)).close();
      const names = await readdir(join(root, "state-1"));
      const table = await readFile(
        join(root, "state-1", names.find((name) => name.endsWith("ldb"))!),
      );
      assert.equal(await findTableCorruption(table), undefined);
      const isDamaged = async (place: number) =>
        (await findTableCorruption(flip(Buffer.from(table), place))) !== undefined;
      for (let place = 0; place < table.length; place += 9973) assert(await isDamaged(place));
      for (let place = table.length - 3000; place < table.length; place += 13) {
        assert(await isDamaged(place), `byte ${String(place)} of ${String(table.length)}`);
      }
    }));
});
