/** Runs one pass over a synthetic bucket, and counts its requests. */
import { execFile } from "node:child_process";
import { join } from "node:path";
import { promisify } from "node:util";
import { eventually } from "../eventually.ts";
import { type BucketCounts, keyOf, type SyntheticBucket } from "../servers/synthetic-bucket.ts";
import type { ReadCase } from "./cases.ts";

export interface Pass extends Pick<ReadCase, "set" | "reads"> {
  /** The directory or the URL that holds the bucket's keys. */
  readonly root: string;
  /** The user and group that read. Default: those of this process. */
  readonly uid?: number | undefined;
  /** The number of threads. Default: 8. */
  readonly readers?: number | undefined;
  /** No read starts after this time. */
  readonly maxSeconds?: number | undefined;
}

/** Reads with reader.py. Returns how many of the reads were made, and their duration. */
export async function runPass(pass: Pass): Promise<{ count: number; seconds: number }> {
  const { root, uid, maxSeconds, set, readers = 8 } = pass;
  const reads = pass.reads.map(({ file, offset, length }) => [
    keyOf(set, file),
    file,
    offset,
    length,
  ]);
  const running = promisify(execFile)("python3", [join(import.meta.dirname, "reader.py")]);
  running.child.stdin!.end(JSON.stringify({ root, uid, maxSeconds, readers, reads }));
  return JSON.parse((await running).stdout) as { count: number; seconds: number };
}

/**
 * Takes the bucket's counts once background fetches have ended: when it has been idle during ten
 * calls of `roundTrip` in a row. A call that passes through the processes that fetch makes the wait
 * longer on a slow machine.
 */
export async function settledCounts(
  bucket: SyntheticBucket,
  roundTrip: () => Promise<unknown> = () => Promise.resolve(),
): Promise<BucketCounts> {
  let idleTrips = 0;
  let requests = -1;
  const isSettled = async () => {
    await roundTrip();
    idleTrips = bucket.inFlight === 0 && bucket.counts.requests === requests ? idleTrips + 1 : 0;
    requests = bucket.counts.requests;
    return idleTrips === 10;
  };
  await eventually("background fetches to end", isSettled, 300_000, 50);
  return bucket.takeCounts();
}
