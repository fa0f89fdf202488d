/**
 * A database takes the place of another one: it is filled beside it, checked, and counts when the pointer of the store's
 * directory names it. A crash before that leaves the old one, after it the new one.
 */
import { rm } from "node:fs/promises";
import { dirname, join } from "node:path";
import { setImmediate as nextTurn } from "node:timers/promises";
import { type ErrorCode, hasCode, toWeirError, WeirError } from "../../../lib/errors.ts";
import { runningRelease, startThread } from "../../../lib/os/threads.ts";
import { writeCheckpoint } from "./checkpoint.ts";
import { currentDatabase, nextDatabase, pointTo, syncDirectory } from "../current.ts";
import { Database, type DatabaseOptions } from "../database.ts";
import { hashRow, StateHash } from "../state-hash.ts";
import type { KeyValue } from "../types.ts";

/** What is written at once. */
const batchBytes = 512 * 1024;
/** A chunk has ten thousand rows, and a master that has just started takes 4 µs for each. */
const rowsPerTurn = 1000;

/** A database of a store's directory. */
export interface Named {
  readonly name: string;
  readonly database: Database;
}

/** What the rows are the state of. */
export interface Wanted {
  readonly index: number;
  readonly term: number;
  /** Their sum, where it is known. */
  readonly hash: string | undefined;
}

/** What a database is made of: rows in order, or the files of another one (checkpoint.ts). */
export type Contents =
  | { readonly kind: "rows"; readonly chunks: AsyncIterable<readonly KeyValue[]> }
  | { readonly kind: "files"; readonly chunks: AsyncIterable<Uint8Array> };

interface Snapshot {
  readonly wanted: Wanted;
  readonly contents: Contents;
}

/** What the thread that checks such files begins with, and what it tells. */
export interface CheckerData {
  readonly path: string;
  readonly release: string;
}
export type CheckerReply =
  | { readonly isSound: true }
  | { readonly isSound: false; readonly code: ErrorCode; readonly message: string };

/**
 * Opens the database that counts.
 * @throws WeirError `Busy`, `Corrupt`; `NotSupported` for another format version
 */
export async function openCurrent(directory: string, options: DatabaseOptions): Promise<Named> {
  const name = await currentDatabase(directory);
  const database = await Database.open(join(directory, name), options);
  return { name, database };
}

/**
 * Fills the database after `name` and lets it count; `sum` is that of its rows.
 * @throws WeirError `Corrupt` where it is damaged, or its rows do not sum to what is wanted; nothing has changed then
 */
export async function openNext(
  directory: string,
  name: string,
  options: DatabaseOptions,
  snapshot: Snapshot,
): Promise<Named & { readonly sum: StateHash }> {
  const next = nextDatabase(name);
  const path = join(directory, next);
  await rm(path, { recursive: true, force: true });
  const { database, sum } = await made(path, options, snapshot).catch(async (thrown: unknown) => {
    await rm(path, { recursive: true, force: true });
    throw thrown;
  });
  try {
    // From here on it is not removed: a pointer that could not be synced may name it all the same.
    await pointTo(directory, next);
    return { name: next, database, sum };
  } catch (thrown) {
    await database.close();
    throw thrown;
  }
}

/** A new database with the wanted state, durably. */
async function made(path: string, options: DatabaseOptions, { wanted, contents }: Snapshot) {
  if (contents.kind === "files") await copy(path, contents.chunks, wanted);
  const database = await Database.open(path, options);
  try {
    const { index, term } = wanted;
    const sum =
      contents.kind === "rows"
        ? await fill(database, contents.chunks)
        : new StateHash(database.place.hash);
    const hash = sum.digest();
    if (wanted.hash !== undefined && hash !== wanted.hash) {
      const detail = `its rows sum to ${hash}, wanted ${wanted.hash}`;
      throw new WeirError("Corrupt", `Cannot install a snapshot of index ${index}: ${detail}`);
    }
    await database.batch().write({ index, term, hash });
    await syncDirectory(path);
    await syncDirectory(dirname(path));
    return { database, sum };
  } catch (thrown) {
    await database.close();
    throw thrown;
  }
}

/**
 * Makes a database of the files of another one, and sees to it that its rows sum to what it says.
 * @throws WeirError `Corrupt`; `Unavailable` where that cannot be found out
 */
async function copy(path: string, chunks: AsyncIterable<Uint8Array>, { index }: Wanted) {
  await writeCheckpoint(path, chunks);
  await checkInThread(path).catch((cause: unknown) => {
    const operation = `Cannot install a snapshot of index ${index}`;
    // The message of damage is for who has no other state. The sender will name what is wrong with its own when it reads its rows.
    if (hasCode(cause, "Corrupt"))
      throw new WeirError("Corrupt", `${operation}: its files are damaged`, { cause });
    throw new WeirError("Unavailable", `${operation}: ${toWeirError(cause, operation).message}`, {
      cause,
    });
  });
}

/** Settles when the thread is over. */
function checkInThread(path: string): Promise<void> {
  const workerData: CheckerData = { path, release: runningRelease };
  const thread = startThread("master/metastore/snapshot/database-checker", {
    name: "checker",
    workerData,
  });
  const failed = (reason: string): CheckerReply => {
    return { isSound: false, code: "Unavailable", message: `Cannot check "${path}": ${reason}` };
  };
  let reply = failed("its thread has ended");
  thread.once("message", (told: CheckerReply) => (reply = told));
  thread.once("error", (thrown: unknown) => (reply = failed(String(thrown))));
  return new Promise((resolve, reject) => {
    thread.once("exit", () => {
      if (reply.isSound) resolve();
      else reject(new WeirError(reply.code, reply.message));
    });
  });
}

/** Writes all chunks to a fresh database, which is of no index yet; the sum over them. */
async function fill(
  fresh: Database,
  chunks: AsyncIterable<readonly KeyValue[]>,
): Promise<StateHash> {
  const hash = new StateHash();
  const row = { low: 0, high: 0 };
  let batch = fresh.batch();
  let [bytes, rows] = [0, 0];
  const write = async () => {
    await batch.write({ index: 0, term: 0, hash: hash.digest() });
    batch = fresh.batch();
    bytes = 0;
  };
  for await (const chunk of chunks) {
    for (const [key, value] of chunk) {
      hashRow(key, value, row);
      hash.addRow(row);
      batch.put(key, value, row);
      bytes += key.length + value.length;
      if (++rows % rowsPerTurn === 0) await nextTurn();
    }
    if (bytes >= batchBytes) await write();
  }
  await write();
  return hash;
}
