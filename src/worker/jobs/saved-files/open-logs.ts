/**
 * Tells the logs that a job keeps open in its checkpoint directory from unfinished checkpoints.
 *
 * Both are open for writing and grow. O_APPEND alone would not tell them apart, because TensorBoard and Keras
 * open their logs without it. A mistake in one direction loses a log, but in the other it loses the
 * training, so a file is a log only by one of these rules:
 *
 * 1. It has the name of a log. All of it is saved.
 * 2. It is text that continues its saved version. Its whole lines are saved.
 * 3. It has the name of a table or of text, stays open, and grows far more slowly than a program can
 *    write. A checkpoint in which the job pauses does that too, so it also needs a name like
 *    "metrics.csv", or O_APPEND, or must have outlasted a checkpoint. Its whole lines are saved, unless
 *    they would replace a saved version.
 */
import type { FileHandle } from "node:fs/promises";
import { basename } from "node:path";
import { crc32 } from "node:zlib";
import type { SavedEntry } from "../../../rpc/protocol/lineage/saved-files.ts";
import { contentOf, type FoundEntry } from "./job-directory.ts";

const logName = /(^|\.)log(\.\d+)?$|(^|[._-])logs?\.txt$|\.tfevents\.|\.wandb$/;
/** Both logs and checkpoints have these names. */
const tableName = /\.(csv|tsv|jsonl|ndjson|txt|out|err)$|[_-]log$|^std(out|err)$/;
const metricsName =
  /(^|[._-])(metrics?|history|progress|events?|loss(es)?|logs?)([._-]\d+)?(\.\w+)?$|\.(out|err)$|^std(out|err)$/;
const maxTableBytesPerMs = 100;
const maxLineBytes = 64 * 1024;
const newline = 0x0a;

export function hasLogName({ entry }: FoundEntry): boolean {
  return logName.test(basename(entry.path));
}

/** Returns whether a file is named like a table that no checkpoint needs to be whole. */
export function hasMetricsName({ entry }: FoundEntry): boolean {
  return tableName.test(basename(entry.path)) && metricsName.test(basename(entry.path));
}

interface History {
  readonly saved: SavedEntry | undefined;
  /** How long the job has been writing the file, or 0 if that is too short to tell anything. */
  readonly openMs: number;
  /** Returns whether the job appends to it, or has kept it open until a later checkpoint. */
  readonly isUsedAsLog: () => Promise<boolean>;
}

/**
 * Returns undefined unless an unfinished file is a log. `part` is its beginning that can be saved now.
 * @throws WeirError `Stale` if the file is truncated meanwhile
 */
export async function asLog(
  file: FileHandle,
  found: FoundEntry,
  { saved, openMs, isUsedAsLog }: History,
): Promise<{ part: FoundEntry | undefined } | undefined> {
  if (hasLogName(found)) return { part: beginningOf(found, found.entry.size) };
  const { path, size } = found.entry;
  const hasSaved = saved !== undefined && saved.size > 0;
  if (!hasSaved || !(await continuesText(file, found, saved))) {
    if (!tableName.test(path) || size >= openMs * maxTableBytesPerMs) return undefined;
    if (!hasMetricsName(found) && !(await isUsedAsLog())) return undefined;
    if (hasSaved) return { part: undefined };
  }
  const tail = Buffer.alloc(Math.min(size, maxLineBytes));
  await file.read(tail, 0, tail.length, size - tail.length);
  const end = tail.lastIndexOf(newline) + 1;
  return { part: end === 0 ? undefined : beginningOf(found, size - tail.length + end) };
}

async function continuesText(file: FileHandle, found: FoundEntry, saved: SavedEntry) {
  if (found.entry.size < saved.size) return false;
  let [checksum, last] = [0, 0];
  for await (const chunk of contentOf(file, beginningOf(found, saved.size))) {
    if (chunk.includes(0)) return false;
    [checksum, last] = [crc32(chunk, checksum), chunk.at(-1)!];
  }
  return checksum === saved.crc32 && last === newline;
}

function beginningOf({ entry, stat, stamp }: FoundEntry, size: number): FoundEntry {
  // The rest must still count as a change once the job has closed the file.
  const own = size === entry.size ? stamp : `${stamp} to ${size}`;
  return { entry: { ...entry, size }, stat, stamp: own, mayGrow: true };
}
