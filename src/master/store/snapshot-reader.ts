/**
 * The program of the thread behind a snapshot (snapshot-thread.ts). LevelDB's binding lets the threads of a process open one
 * directory together: they share its tables, its log and its lock.
 *
 * Invariant: of each cursor one chunk is read ahead, and no more.
 */
import { parentPort, workerData } from "node:worker_threads";
import { Level } from "level";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { packageVersion } from "../../lib/package.ts";
import { lowerThisThread } from "../../lib/thread-priority.ts";
import type { Problem, ThreadData, ThreadReply, ThreadRequest } from "./snapshot-thread.ts";
import { type ChunkCursor, type DatabaseSnapshot, openSnapshot } from "./state-snapshot.ts";
import { encodings, type Ldb, StoredRows } from "./stored-rows.ts";
import type { KeyRange } from "./types.ts";

interface Reading {
  readonly cursor: ChunkCursor;
  ahead: Promise<Uint8Array | undefined>;
}

const port = parentPort!;
const { path, release } = workerData as ThreadData;
const level: Ldb = new Level(path, { ...encodings, createIfMissing: false, multithreading: true });
const readings = new Map<number, Reading>();
/** What was found to be other than it was written. */
const damages = new WeakSet<WeirError>();

function tell(reply: ThreadReply, memory: ArrayBuffer[] = []): void {
  port.postMessage(reply, memory);
}

function problemOf(thrown: unknown): Problem {
  const error = toWeirError(thrown, `Cannot read a snapshot of "${path}"`);
  return { code: error.code, message: error.message, isDamage: damages.has(error) };
}

function readAhead(cursor: ChunkCursor): Promise<Uint8Array | undefined> {
  const ahead = cursor.next();
  // Whoever asks for it hears of it.
  ahead.catch(() => undefined);
  return ahead;
}

function open(snapshot: DatabaseSnapshot, id: number, range: KeyRange): Reading {
  const cursor = snapshot.open(range);
  const reading = { cursor, ahead: readAhead(cursor) };
  readings.set(id, reading);
  return reading;
}

async function answer(snapshot: DatabaseSnapshot, id: number, range: KeyRange): Promise<void> {
  const reading = readings.get(id) ?? open(snapshot, id, range);
  try {
    const chunk = await reading.ahead;
    if (chunk !== undefined) reading.ahead = readAhead(reading.cursor);
    tell({ kind: "chunk", cursor: id, chunk }, chunk && [chunk.buffer as ArrayBuffer]);
  } catch (thrown) {
    tell({ kind: "problem", cursor: id, problem: problemOf(thrown) });
  }
}

function serve(snapshot: DatabaseSnapshot): void {
  const { index, term, hash } = snapshot;
  port.on("message", (request: ThreadRequest) => {
    if (request.kind === "next") void answer(snapshot, request.cursor, request.range);
    else if (request.kind === "end") void end();
    else {
      void readings.get(request.cursor)?.cursor.close();
      readings.delete(request.cursor);
    }
  });
  tell({ kind: "place", place: { index, term, hash } });
}

/** LevelDB's binding waits for what is being read, and closes cursors and the snapshot itself. */
async function end(): Promise<void> {
  await level.close();
  port.close();
}

/** The files of a running master may have been replaced by those of another release, which writes other messages and rows. */
function assertRelease(): void {
  const found = packageVersion();
  if (found === release) return;
  throw new WeirError(
    "Unavailable",
    `Cannot read a snapshot of "${path}": this master runs release ${release}, and ${found} is installed; restart it`,
  );
}

async function begin(): Promise<void> {
  try {
    assertRelease();
    lowerThisThread();
    await level.open();
    const rows = new StoredRows(path, level);
    rows.onDamage = (error) => {
      damages.add(error);
    };
    serve(openSnapshot(rows, level));
  } catch (thrown) {
    tell({ kind: "problem", cursor: undefined, problem: problemOf(thrown) });
    await end();
  }
}

void begin();
