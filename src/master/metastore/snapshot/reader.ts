/** Worker thread that reads snapshot rows (see thread.ts). Each cursor prefetches one chunk. */
import { parentPort, workerData } from "node:worker_threads";
import { toWeirError, type WeirError } from "../../../lib/errors.ts";
import { lowerThisThread } from "../../../lib/os/thread-priority.ts";
import { assertRelease } from "../../../lib/os/threads.ts";
import type { ThreadData, ThreadReply, ThreadRequest } from "./thread.ts";
import { SnapshotRows } from "./state-snapshot.ts";
import type { KeyRange } from "../types.ts";

interface Reading {
  readonly chunks: Generator<Uint8Array, void>;
  readonly ahead: ThreadReply;
}

const port = parentPort!;
const { source, release } = workerData as ThreadData;
const operation = `Cannot read a snapshot of "${source.path}"`;
const readings = new Map<number, Reading>();
/** Errors that were caused by corruption. */
const corruptionErrors = new WeakSet<WeirError>();
const rows = new SnapshotRows(source, (error) => corruptionErrors.add(error));

function* chunksOf(range: KeyRange): Generator<Uint8Array, void> {
  assertRelease(release, operation);
  yield* rows.chunks(range);
}

function readAhead(cursor: number, chunks: Generator<Uint8Array, void>): Reading {
  try {
    const { done, value } = chunks.next();
    return { chunks, ahead: { kind: "chunk", cursor, chunk: done === true ? undefined : value } };
  } catch (thrown) {
    const error = toWeirError(thrown, operation);
    const { code, message } = error;
    const isDamage = corruptionErrors.has(error);
    return { chunks, ahead: { kind: "problem", cursor, code, message, isDamage } };
  }
}

function respond(cursor: number, range: KeyRange): void {
  const { chunks, ahead } = readings.get(cursor) ?? readAhead(cursor, chunksOf(range));
  const chunk = ahead.kind === "chunk" ? ahead.chunk : undefined;
  port.postMessage(ahead, chunk ? [chunk.buffer as ArrayBuffer] : []);
  readings.set(cursor, readAhead(cursor, chunks));
}

lowerThisThread();
port.on("message", (request: ThreadRequest) => {
  if (request.kind === "next") respond(request.cursor, request.range);
  else if (request.kind === "close") readings.delete(request.cursor);
  else port.close();
});
