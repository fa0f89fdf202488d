/**
 * Checks the format of a master's data directory without changing it, so that the build that wrote
 * it can still use it. Opening the data is too late for that: the journal removes leftover files
 * first, and LevelDB rewrites its own at every open.
 *
 * These checks ignore damage, which is reported in detail when the data is opened.
 */
import { copyFile, mkdtemp, open, readdir, readFile, rm, symlink } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, resolve } from "node:path";
import { Level } from "level";
import { decodeSegmentHeader, sectorBytes } from "../../journal/format.ts";
import { segmentsAmong } from "../../journal/recovery.ts";
import { hasCode } from "../../lib/errors.ts";
import { encodings, type Ldb, type StoredPosition, StoredRows } from "./stored-rows.ts";

/**
 * Checks the journal, or the metastore if there is no journal.
 * @throws WeirError `NotSupported` if this build cannot read the format
 */
export async function checkMasterFormat(dataDir: string): Promise<void> {
  if ((await journalFormatOf(dataDir)) === undefined) await checkMetastoreFormat(dataDir);
}

/** @throws WeirError `NotSupported` if this build cannot read the format */
export async function checkMetastoreFormat(dataDir: string): Promise<void> {
  await storedPositionOf(dataDir).catch(keepRefusal);
}

/**
 * Returns the mark of the journal's last segment, or undefined if there is no readable one.
 * @throws WeirError `NotSupported` if it is newer than this build, or precedes `oldestFormat`
 */
export async function journalFormatOf(
  dataDir: string,
  oldestFormat?: number,
): Promise<number | undefined> {
  const journal = join(dataDir, "journal");
  const last = segmentsAmong(await readdir(journal).catch(() => [])).at(-1);
  if (last === undefined) return undefined;
  const header = await readSector(join(journal, last))
    .then((sector) => decodeSegmentHeader(sector, oldestFormat))
    .catch(keepRefusal);
  return typeof header === "object" ? header.version : undefined;
}

function keepRefusal(error: unknown): undefined {
  if (hasCode(error, "NotSupported")) throw error;
}

async function readSector(path: string): Promise<Buffer> {
  await using file = await open(path);
  const sector = Buffer.alloc(sectorBytes);
  await file.read(sector, 0, sectorBytes, 0);
  return sector;
}

/**
 * Returns the position of a master's metastore, from a copy of the database. Its tables are immutable
 * and large, so they are only linked.
 * @throws WeirError `NotSupported` like `journalFormatOf`; any error of a damaged or missing database
 */
export async function storedPositionOf(
  dataDir: string,
  oldestFormat?: number,
): Promise<StoredPosition> {
  const state = resolve(dataDir, "state");
  const path = join(state, (await readFile(join(state, "CURRENT"), "utf8")).trim());
  const copy = await mkdtemp(join(tmpdir(), "weir-format-"));
  try {
    for (const name of await readdir(path)) {
      // Closing any descriptor of the lock file would release this process's lock on it.
      if (name === "LOCK") continue;
      await (name.endsWith(".ldb") ? symlink : copyFile)(join(path, name), join(copy, name));
    }
    const level: Ldb = new Level(copy, { ...encodings, createIfMissing: false });
    try {
      await level.open();
      return new StoredRows(path, level).statePosition(oldestFormat);
    } finally {
      await level.close();
    }
  } finally {
    await rm(copy, { recursive: true });
  }
}
