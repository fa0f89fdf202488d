/**
 * Converts the data directories of stopped masters of an old format (conversion/steps.ts).
 *
 * Only rows can be converted. An old command would need the old state machine, so the new journal
 * starts after the last applied entry, as if it had been compacted. Raft then needs no special case:
 * the most advanced master wins the election, and sends its snapshot to those that are behind.
 *
 *   1. write `journal.converted`       the old build can still use the directory
 *   2. write the next database
 *   3. switch `state/CURRENT` to it    from here on the old build refuses it
 *   4. replace `journal`, and delete the old database
 *
 * Invariants
 * 1. A kill or a full disk before step 3 leaves the old data intact. After it, the next run does step 4.
 * 2. No master forgets an entry that may be committed. Otherwise A could have applied an entry that B
 *    has only logged and C lacks, and B and C would then elect a leader without it.
 */
import { existsSync } from "node:fs";
import { rename, rm } from "node:fs/promises";
import { join } from "node:path";
import type { Rows } from "../conversion/rows.ts";
import { convertRows } from "../conversion/steps.ts";
import { readJournalFiles } from "../journal/files.ts";
import { createJournal } from "../journal/journal.ts";
import { readOpening } from "../journal/opening.ts";
import { systemClock } from "../lib/clock.ts";
import { firstConvertedFormat, firstDirectFormat } from "../lib/codec/format-version.ts";
import { hasCode, rethrowAs, toWeirError, WeirError } from "../lib/errors.ts";
import { silentLogger } from "../lib/logger.ts";
import { tryLockDirectory } from "../lib/os/directory-lock.ts";
import { syncPath } from "../lib/os/file-io.ts";
import type { JournalIdentity, JournalState } from "../raft/journal.ts";
import { startingLog } from "../raft/replication/starting-log.ts";
import type { Entry, Index, Term } from "../raft/types.ts";
import { currentDatabase } from "./metastore/current.ts";
import { Database } from "./metastore/database.ts";
import { type NamedDatabase, openNext } from "./metastore/snapshot/replacement.ts";
import type { StoredPosition } from "./metastore/stored-rows.ts";
import { everything } from "./metastore/types.ts";
import {
  checkMetastoreFormat,
  journalFormatOf,
  storedPositionOf,
} from "./metastore/stored-format.ts";

const convertedJournal = "journal.converted";
const databaseOptions = {
  cacheBytes: 8 * 1024 * 1024,
  logger: silentLogger,
  clock: undefined,
  oldestFormat: firstConvertedFormat,
};

export interface ConversionOptions {
  /** The size of the new journal's segments. */
  readonly segmentBytes: number;
  /** Called once, unless there is nothing to convert. */
  readonly onStart: (format: number) => void;
  /**
   * Asks whether converted masters of this Raft group have a leader. They then have every committed
   * entry without this master, which may therefore forget its unapplied ones.
   */
  readonly hasLeader?: (clusterId: string) => Promise<boolean>;
}

interface Master {
  readonly dataDir: string;
  /** The mark of its journal, or undefined if step 3 is done. */
  readonly oldFormat: number | undefined;
  readonly journal: JournalState & JournalIdentity;
  readonly position: StoredPosition;
}

/** `target` gets the state of `source`, which may be the same master. Its log keeps `entries`. */
interface Transfer {
  readonly source: Master;
  readonly target: Master;
  readonly entries: readonly Entry[];
}

/**
 * Checks, without changing anything, that these masters can start once `convertMasters` has run.
 * @throws WeirError `NotSupported` for an unknown format or unapplied log entries; `Corrupt`
 */
export async function requireConvertible(dataDirs: readonly string[]): Promise<void> {
  if (await hasWork(dataDirs)) await planOf(dataDirs, undefined);
}

/**
 * Converts those directories that have an old format. Each gets the most advanced state among them.
 * @throws WeirError like `requireConvertible`; `Busy` if a master is running; `DiskFull`
 */
export async function convertMasters(
  dataDirs: readonly string[],
  options: ConversionOptions,
): Promise<void> {
  if (!(await hasWork(dataDirs))) return;
  await using held = new AsyncDisposableStack();
  for (const dataDir of dataDirs) {
    const lock = await tryLockDirectory(dataDir);
    if (lock === undefined) throw busy(dataDir);
    held.defer(() => lock.release());
  }
  const plan = await planOf(dataDirs, options.hasLeader);
  // The old builds ignore our lock, but not that of LevelDB.
  const databases = new Map<Master, NamedDatabase>();
  held.defer(async () => {
    for (const { database } of databases.values()) await database.close();
  });
  for (const master of new Set(plan.flatMap(({ source, target }) => [source, target])))
    databases.set(master, await openDatabase(master));
  if (plan[0] !== undefined) options.onStart(plan[0].target.oldFormat!);
  for (const transfer of plan) {
    const { target } = transfer;
    const next = await writeConverted(transfer, databases, options).catch(
      rethrowAs(`Cannot convert "${target.dataDir}"`),
    );
    const old = databases.get(target)!;
    databases.set(target, next);
    await old.database.close();
  }
  for (const dataDir of dataDirs) await finish(dataDir);
}

/** Returns whether a directory is old or half converted. Reads only one sector of a current one. */
async function hasWork(dataDirs: readonly string[]): Promise<boolean> {
  let isFound = false;
  for (const dataDir of dataDirs) {
    const format = await journalFormatOf(dataDir, firstConvertedFormat);
    if (existsSync(join(dataDir, convertedJournal))) isFound = true;
    else if (format === undefined) await checkMetastoreFormat(dataDir);
    else isFound ||= format < firstDirectFormat;
  }
  return isFound;
}

/** Returns the transfers to the masters that have not passed step 3. A source precedes its copies. */
async function planOf(
  dataDirs: readonly string[],
  hasLeader: ConversionOptions["hasLeader"],
): Promise<Transfer[]> {
  const masters: Master[] = [];
  for (const dataDir of dataDirs) masters.push(...(await inspect(dataDir)));
  masters.sort((a, b) => b.position.index - a.position.index);
  const plan: Transfer[] = [];
  for (const target of masters.filter(({ oldFormat }) => oldFormat !== undefined)) {
    const { clusterId } = target.journal;
    const source = masters.find(({ journal }) => journal.clusterId === clusterId)!;
    const { entries } = startingLog(target.journal, source.position);
    const unapplied = entries.filter(({ index }) => index > source.position.index);
    // The entries of elections and of membership changes mean the same in all formats.
    const commandCount = unapplied.filter(({ kind }) => kind === "command").length;
    if (commandCount > 0 && (await hasLeader?.(clusterId)) !== true)
      throw unappliedError(target, commandCount, hasLeader !== undefined);
    plan.push({ source, target, entries: commandCount > 0 ? [] : unapplied });
  }
  return plan;
}

/** Reads a directory without changing it. Returns nothing if it belongs to no cluster. */
async function inspect(dataDir: string): Promise<Master[]> {
  const format = await journalFormatOf(dataDir, firstConvertedFormat);
  const hasConverted = existsSync(join(dataDir, convertedJournal));
  if (format === undefined && !hasConverted) return [];
  const position = await storedPositionOf(dataDir, firstConvertedFormat).catch((cause: unknown) => {
    if (hasCode(cause, "NotSupported", "Corrupt")) throw cause;
    throw toWeirError(cause, `Cannot convert "${dataDir}", because its state cannot be read`);
  });
  const isSwitched = (position.format ?? 0) >= firstDirectFormat;
  const directory = join(dataDir, isSwitched && hasConverted ? convertedJournal : "journal");
  const { state } = await readOpening(readJournalFiles(directory), firstConvertedFormat);
  const { nodeId, clusterId, baseIndex } = state;
  if (nodeId === undefined || clusterId === undefined || position.index < baseIndex) {
    throw new WeirError(
      "Corrupt",
      `Cannot convert "${dataDir}": its journal and its state do not belong together. ` +
        "Hint: put the lost one back, or move both away and replace this master",
    );
  }
  const journal = { ...state, nodeId, clusterId };
  return [{ dataDir, oldFormat: isSwitched ? undefined : format, journal, position }];
}

async function openDatabase({ dataDir, position }: Master): Promise<NamedDatabase> {
  const state = join(dataDir, "state");
  const name = await currentDatabase(state);
  const database = await Database.open(join(state, name), databaseOptions).catch(
    (error: unknown) => {
      throw hasCode(error, "Busy") ? busy(dataDir) : error;
    },
  );
  if (database.statePosition.index === position.index) return { name, database };
  await database.close();
  throw busy(dataDir);
}

/** Does steps 1 to 3, and returns the new database. */
async function writeConverted(
  { source, target, entries }: Transfer,
  databases: ReadonlyMap<Master, NamedDatabase>,
  { segmentBytes }: ConversionOptions,
): Promise<NamedDatabase> {
  const { database } = databases.get(source)!;
  const { index, term } = source.position;
  // `statePosition` is from the opening, so a database that an earlier transfer has created shows no mark.
  const { format = firstDirectFormat } = database.statePosition;
  // The new state gets a new hash, which would vouch for a state that has lost rows.
  await database.assertChecksum();
  const rows = await convertRows(rowsOf(database), format);

  const directory = join(target.dataDir, convertedJournal);
  await rm(directory, { recursive: true, force: true });
  const { hardState } = target.journal;
  await createJournal(
    { directory, segmentBytes, reservedDiskBytes: 0, clock: systemClock, logger: silentLogger },
    {
      ...target.journal,
      hardState: term > hardState.term ? { term: term as Term, vote: undefined } : hardState,
      baseIndex: index as Index,
      baseTerm: term as Term,
      entries,
    },
  );
  await syncPath(target.dataDir);
  const { name } = databases.get(target)!;
  return await openNext(join(target.dataDir, "state"), name, databaseOptions, {
    expected: { index, term, hash: undefined },
    contents: { kind: "rows", chunks: rows(everything) },
  });
}

function rowsOf(database: Database): Rows {
  return async function* (range) {
    const cursor = database.open(range, Infinity);
    try {
      for (let page = await cursor.next(); page.length > 0; page = await cursor.next()) yield page;
    } finally {
      await cursor.close();
    }
  };
}

/** Does step 4. */
async function finish(dataDir: string): Promise<void> {
  const converted = join(dataDir, convertedJournal);
  if (!existsSync(converted)) return;
  await currentDatabase(join(dataDir, "state"));
  // A partly received snapshot has the old format too.
  for (const name of ["incoming", "journal"])
    await rm(join(dataDir, name), { recursive: true, force: true });
  await rename(converted, join(dataDir, "journal"));
  await syncPath(dataDir);
}

function busy(dataDir: string): WeirError {
  return new WeirError("Busy", `Cannot convert "${dataDir}": a master is using it. Hint: stop it`);
}

function unappliedError({ dataDir, oldFormat }: Master, count: number, isAlone: boolean) {
  const entries = count === 1 ? "1 log entry" : `${count} log entries`;
  return new WeirError(
    "NotSupported",
    `Cannot convert "${dataDir}" from format ${oldFormat!}: it has ${entries} that only the old build can apply. ` +
      "Hint: start the old build once, and stop it cleanly" +
      (isAlone
        ? ", the masters last. If most masters are already converted, start those, and then this one again"
        : " with weir stop"),
  );
}
