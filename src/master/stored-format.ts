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
import { decodeSegmentHeader, sectorBytes } from "../journal/format.ts";
import { segmentsAmong } from "../journal/recovery.ts";
import { hasCode } from "../lib/errors.ts";
import { encodings, type Ldb, StoredRows } from "./metastore/stored-rows.ts";

/**
 * Checks the journal, or the metastore if there is no journal.
 * @throws WeirError `NotSupported` if this build cannot read the format
 */
export async function checkMasterFormat(dataDir: string): Promise<void> {
  const journal = join(dataDir, "journal");
  const last = segmentsAmong(await readdir(journal).catch(() => [])).at(-1);
  if (last === undefined) await checkMetastoreFormat(dataDir);
  else await readSegmentHeader(join(journal, last)).catch(keepRefusal);
}

/** @throws WeirError `NotSupported` if this build cannot read the format */
export async function checkMetastoreFormat(dataDir: string): Promise<void> {
  await readPosition(resolve(dataDir, "state")).catch(keepRefusal);
}

function keepRefusal(error: unknown): void {
  if (hasCode(error, "NotSupported")) throw error;
}

async function readSegmentHeader(path: string): Promise<void> {
  const file = await open(path);
  const sector = Buffer.alloc(sectorBytes);
  await file.read(sector, 0, sectorBytes, 0).finally(() => file.close());
  decodeSegmentHeader(sector);
}

/** Opens a copy of the database. Its tables are immutable and large, so they are only linked. */
async function readPosition(state: string): Promise<void> {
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
      new StoredRows(path, level).place();
    } finally {
      await level.close();
    }
  } finally {
    await rm(copy, { recursive: true });
  }
}
