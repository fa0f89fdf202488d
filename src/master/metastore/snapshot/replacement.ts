/**
 * Replaces the database with a snapshot. The new database is built in a separate directory,
 * verified, and activated by updating `CURRENT`. A crash leaves either the old or the new one.
 */
import { rm } from "node:fs/promises";
import { dirname, join } from "node:path";
import { setImmediate as nextTurn } from "node:timers/promises";
import { syncPath } from "../../../lib/os/file-io.ts";
import { type ErrorCode, hasCode, toWeirError, WeirError } from "../../../lib/errors.ts";
import { runningRelease, startThread } from "../../../lib/os/threads.ts";
import { writeCheckpoint } from "./checkpoint.ts";
import { currentDatabase, nextDatabase, pointTo } from "../current.ts";
import { Database, type DatabaseOptions } from "../database.ts";
import { hashRow, StateHash } from "../state-hash.ts";
import type { KeyValue } from "../types.ts";

/** Target size of a write batch. */
const batchBytes = 512 * 1024;
/** Rows processed before yielding to the event loop. */
const rowsPerTurn = 1000;

/** An open database and its directory name. */
export interface NamedDatabase {
  readonly name: string;
  readonly database: Database;
}

/** The expected log position and hash of a snapshot. */
export interface ExpectedState {
  readonly index: number;
  readonly term: number;
  /** The state hash, if known. */
  readonly hash: string | undefined;
}

/** Snapshot data: either sorted rows or raw database files (checkpoint.ts). */
export type Contents =
  | { readonly kind: "rows"; readonly chunks: AsyncIterable<readonly KeyValue[]> }
  | { readonly kind: "files"; readonly chunks: AsyncIterable<Uint8Array> };

interface Snapshot {
  readonly expected: ExpectedState;
  readonly contents: Contents;
}

/** Input of the verification thread. */
export interface CheckerData {
  readonly path: string;
  readonly release: string;
}
export type CheckerReply =
  | { readonly ok: true }
  | { readonly ok: false; readonly code: ErrorCode; readonly message: string };

/**
 * Opens the active database.
 * @throws WeirError `Busy`, `Corrupt`; `NotSupported` for a different format version
 */
export async function openCurrent(
  directory: string,
  options: DatabaseOptions,
): Promise<NamedDatabase> {
  const name = await currentDatabase(directory);
  const database = await Database.open(join(directory, name), options);
  return { name, database };
}

/**
 * Builds a new database from a snapshot and makes it active in place of database `name`. Returns it
 * with its state hash.
 * @throws WeirError `Corrupt` on corruption or a hash mismatch; the old database stays active
 */
export async function openNext(
  directory: string,
  name: string,
  options: DatabaseOptions,
  snapshot: Snapshot,
): Promise<NamedDatabase & { readonly sum: StateHash }> {
  const next = nextDatabase(name);
  const path = join(directory, next);
  await rm(path, { recursive: true, force: true });
  const { database, sum } = await createDatabase(path, options, snapshot).catch(
    async (thrown: unknown) => {
      await rm(path, { recursive: true, force: true });
      throw thrown;
    },
  );
  try {
    // If updating the `CURRENT` file fails, do not delete the new database: `CURRENT` may already
    // point to it.
    await pointTo(directory, next);
    return { name: next, database, sum };
  } catch (thrown) {
    await database.close();
    throw thrown;
  }
}

/** Durably creates a database from a snapshot. */
async function createDatabase(
  path: string,
  options: DatabaseOptions,
  { expected, contents }: Snapshot,
) {
  if (contents.kind === "files") await copy(path, contents.chunks, expected);
  const database = await Database.open(path, options);
  try {
    const { index, term } = expected;
    const sum =
      contents.kind === "rows"
        ? await fill(database, contents.chunks)
        : new StateHash(database.statePosition.hash);
    const hash = sum.digest();
    if (expected.hash !== undefined && hash !== expected.hash) {
      const detail = `its state hash is ${hash}, expected ${expected.hash}`;
      throw new WeirError("Corrupt", `Cannot install a snapshot of index ${index}: ${detail}`);
    }
    await database.batch().write({ index, term, hash });
    await syncPath(path);
    await syncPath(dirname(path));
    return { database, sum };
  } catch (thrown) {
    await database.close();
    throw thrown;
  }
}

/**
 * Writes the received database files and verifies them against their recorded state hash.
 * @throws WeirError `Corrupt`; `Unavailable` if verification cannot run
 */
async function copy(path: string, chunks: AsyncIterable<Uint8Array>, { index }: ExpectedState) {
  await writeCheckpoint(path, chunks);
  await checkInThread(path).catch((cause: unknown) => {
    const operation = `Cannot install a snapshot of index ${index}`;
    // Replace the original error, which would wrongly advise rebuilding this master: only the
    // received files are corrupt.
    if (hasCode(cause, "Corrupt"))
      throw new WeirError("Corrupt", `${operation}: its files are damaged`, { cause });
    throw new WeirError("Unavailable", `${operation}: ${toWeirError(cause, operation).message}`, {
      cause,
    });
  });
}

/** Verifies a database on a worker thread and waits for the thread to exit. */
function checkInThread(path: string): Promise<void> {
  const workerData: CheckerData = { path, release: runningRelease };
  const thread = startThread("master/metastore/snapshot/database-checker", {
    name: "checker",
    workerData,
  });
  const failed = (reason: string): CheckerReply => {
    return { ok: false, code: "Unavailable", message: `Cannot check "${path}": ${reason}` };
  };
  let reply = failed("the worker thread exited");
  thread.once("message", (message: CheckerReply) => (reply = message));
  thread.once("error", (thrown: unknown) => (reply = failed(String(thrown))));
  return new Promise((resolve, reject) => {
    thread.once("exit", () => {
      if (reply.ok) resolve();
      else reject(new WeirError(reply.code, reply.message));
    });
  });
}

/** Writes all rows to a new database at log index 0 and returns their state hash. */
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
