/**
 * Read-only inspection of a stopped master's journal, for troubleshooting. An invalid frame is
 * reported with its offset, and the listing continues after it.
 */
import { readdir } from "node:fs/promises";
import { join, resolve } from "node:path";
import { WeirError } from "../lib/errors.ts";
import { isDirectoryLocked } from "../lib/os/directory-lock.ts";
import { type ReadableFiles, readJournalFiles } from "./files.ts";
import {
  decodeFrame,
  decodeSegmentHeader,
  findFrame,
  type JournalRecord,
  type SegmentHeader,
  sectorBytes,
} from "./format.ts";
import { readOpening, type TornTail } from "./opening.ts";
import { segmentsAmong } from "./recovery.ts";
import type { JournalState } from "../raft/journal.ts";

/** One item of a journal listing. `offset` is a byte offset in the file `segment`. */
export type Inspected =
  | {
      readonly kind: "segment";
      readonly segment: string;
      readonly sizeBytes: number;
      /** Undefined if the header is invalid. */
      readonly header: SegmentHeader | undefined;
    }
  | {
      readonly kind: "record";
      readonly segment: string;
      readonly offset: number;
      readonly record: JournalRecord;
    }
  | {
      readonly kind: "problem";
      readonly segment: string;
      readonly offset: number;
      readonly problem: string;
    };

/**
 * The outcome of a dry run of recovery: the state and torn writes that opening the journal would
 * find.
 */
export interface Verdict {
  readonly state: JournalState;
  readonly segmentCount: number;
  readonly frameCount: number;
  /** Byte ranges [from, to) of unacknowledged torn writes, which opening will discard. */
  readonly tornTails: readonly TornTail[];
}

/**
 * Opens a stopped master's journal, given its data directory or the `journal` folder inside.
 * @throws WeirError `Busy`: a running master has it open
 * @throws WeirError `NotFound`: there are no segments
 */
export async function openStoppedJournal(path: string): Promise<ReadableFiles> {
  for (const directory of [join(resolve(path), "journal"), resolve(path)]) {
    const names = await readdir(directory).catch(() => []);
    if (segmentsAmong(names).length === 0) continue;
    if (await isDirectoryLocked(directory)) {
      throw new WeirError(
        "Busy",
        `Cannot read the journal in "${directory}": another process has it open; stop that master first`,
      );
    }
    return readJournalFiles(directory);
  }
  throw new WeirError(
    "NotFound",
    `Cannot read a journal in "${resolve(path)}": there are no segments, expected the data directory of a master`,
  );
}

/** Yields the segments, their records and any unreadable regions, in order. */
export async function* inspectJournal(files: ReadableFiles): AsyncGenerator<Inspected> {
  for (const segment of segmentsAmong(await files.list())) {
    yield* inspectSegment(segment, await files.read(segment));
  }
}

/**
 * Runs the recovery checks without modifying the journal.
 * @throws WeirError `Corrupt`: the message gives the location and the recovery options
 * @throws WeirError `NotSupported`: the journal has a different format version
 */
export async function verifyJournal(files: ReadableFiles): Promise<Verdict> {
  const { state, sealed, active, unused, frameCount, tornTails } = await readOpening(files);
  const segmentCount = sealed.length + [active, unused].filter((tail) => tail !== undefined).length;
  return { state, segmentCount, frameCount, tornTails };
}

function* inspectSegment(segment: string, bytes: Buffer): Generator<Inspected> {
  const header = attempt(() => decodeSegmentHeader(bytes.subarray(0, sectorBytes)));
  const isReadable = typeof header !== "string";
  yield {
    kind: "segment",
    segment,
    sizeBytes: bytes.length,
    header: isReadable ? header : undefined,
  };
  if (!isReadable) {
    yield { kind: "problem", segment, offset: 0, problem: header };
    return;
  }
  if (bytes.length !== header.sizeBytes) {
    const problem = `the file ends here, expected ${header.sizeBytes} bytes`;
    yield { kind: "problem", segment, offset: bytes.length, problem };
  }
  const whole = bytes.subarray(0, Math.floor(bytes.length / sectorBytes) * sectorBytes);
  let at = sectorBytes;
  while (at < whole.length) {
    const frame = attempt(() => decodeFrame(whole, at, header));
    if (typeof frame === "string") {
      yield { kind: "problem", segment, offset: at, problem: frame };
    } else if (frame.kind === "valid") {
      for (const record of frame.records) yield { kind: "record", segment, offset: at, record };
      at += frame.bytes;
      continue;
    }
    const next = findFrame(whole, at + sectorBytes, header);
    if (typeof frame !== "string" && frame.kind === "invalid") {
      const problem = frame.torn ? "a torn write" : frame.reason;
      yield { kind: "problem", segment, offset: at, problem };
    } else if (next !== undefined) {
      yield { kind: "problem", segment, offset: at, problem: "found zeros, expected a frame" };
    }
    if (next === undefined) return;
    at = next.at;
  }
}

/** Returns the result of `read`, or its error message if the format is unsupported. */
function attempt<T>(read: () => T): T | string {
  try {
    return read();
  } catch (thrown) {
    if (thrown instanceof WeirError) return thrown.message;
    throw thrown;
  }
}
