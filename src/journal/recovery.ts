/**
 * Scans journal segments and classifies an invalid frame as either an unacknowledged torn write or
 * corruption of acknowledged data.
 *
 * One node cannot detect lost sectors in a frame that has no successor yet, nor a rollback of its
 * whole directory. Its clients detect the latter (rpc/protocol/cluster-history.ts).
 *
 * Rules for an invalid or missing frame at offset X
 * 1. A frame header after X, in any segment, proves that X was durable, so X is corrupt.
 * 2. Otherwise X is the last frame. A torn write leaves some preallocated sectors zero. If X has no
 *    more zero sectors than it declares, it was fully written and is corrupt. Sector writes are
 *    atomic, so a non-zero invalid header is also corruption, as is a frame at the wrong offset.
 * 3. Otherwise X is a torn tail, and the journal is truncated there.
 *
 * A segment is renamed into place only after its header is synced, and is written only after the
 * previous segment announces it. A missing, short or headerless segment is therefore corruption,
 * even the last one. Only the last segment may have no frames.
 */
import { join } from "node:path";
import { WeirError } from "../lib/errors.ts";
import type { ReadableFiles } from "./files.ts";
import {
  decodeFrame,
  decodeSegmentHeader,
  endOfWritten,
  findFrame,
  type JournalRecord,
  type SegmentHeader,
  sectorBytes,
} from "./format.ts";

const segmentName = /^[0-9a-f]{12}\.wal$/;

/** Returns the file name of the segment that starts at a journal offset. */
export function nameOfSegment(startOffset: number): string {
  return `${startOffset.toString(16).padStart(12, "0")}.wal`;
}

/** Returns the segment file names among `names`, sorted. */
export function segmentsAmong(names: readonly string[]): string[] {
  return names.filter((name) => segmentName.test(name)).sort();
}

export interface RecoveredFrame {
  /** Journal offset of the frame's first byte. */
  readonly offset: number;
  readonly records: readonly JournalRecord[];
}

export interface RecoveredSegment {
  readonly name: string;
  readonly header: SegmentHeader;
  /** Empty if the segment is preallocated but unused. */
  readonly frames: readonly RecoveredFrame[];
  /** File offset just after the last valid frame. */
  readonly end: number;
  /** File offset at which a torn write ends. Equals `end` if there is none. */
  readonly tornEnd: number;
  /** The last valid frame's bytes. Includes the segment header if there is at most one frame. */
  readonly lastFrame: Uint8Array;
  /**
   * Whether the segment contains a `next` record, which states that the following segment file
   * exists.
   */
  readonly isNextAnnounced: boolean;
}

/** A segment that has been scanned but not yet checked against its successor. */
interface ScannedSegment extends RecoveredSegment {
  readonly path: string;
  /** The invalid frame at `end`, if any. */
  readonly invalid: { readonly torn: boolean; readonly reason: string } | undefined;
}

/**
 * Yields the validated segments in order, holding at most two in memory.
 * @throws WeirError `Corrupt`: acknowledged data is corrupt or missing
 * @throws WeirError `NotSupported`: the journal has a different format version
 */
export async function* recoverSegments(
  files: ReadableFiles,
  oldestFormat?: number,
): AsyncGenerator<RecoveredSegment> {
  let previous: ScannedSegment | undefined;
  for (const name of segmentsAmong(await files.list())) {
    const path = join(files.directory, name);
    const segment = scanSegment(name, path, await files.read(name), oldestFormat);
    if (previous !== undefined) {
      checkFollowed(previous, segment);
      yield previous;
    } else if (segment.frames.length === 0 && segment.header.startOffset > 0) {
      throw journalCorruptError(
        path,
        sectorBytes,
        "the segment is unused, and the segments before it are missing",
      );
    }
    previous = segment;
  }
  if (previous === undefined) return;
  if (previous.isNextAnnounced)
    throw journalCorruptError(previous.path, previous.header.sizeBytes, missing(previous.header));
  checkTail(previous);
  yield previous;
}

function scanSegment(
  name: string,
  path: string,
  bytes: Buffer,
  oldestFormat: number | undefined,
): ScannedSegment {
  const header = decodeSegmentHeader(bytes.subarray(0, sectorBytes), oldestFormat);
  if (typeof header === "string") throw journalCorruptError(path, 0, header);
  if (nameOfSegment(header.startOffset) !== name) {
    throw journalCorruptError(
      path,
      0,
      `the header belongs to segment "${nameOfSegment(header.startOffset)}"`,
    );
  }
  if (bytes.length !== header.sizeBytes) {
    throw journalCorruptError(
      path,
      bytes.length,
      `the file ends here, expected ${header.sizeBytes} bytes`,
    );
  }
  const frames: RecoveredFrame[] = [];
  let [at, lastAt, isNextAnnounced] = [sectorBytes, 0, false];
  let invalid: ScannedSegment["invalid"];
  while (at < bytes.length) {
    const frame = decodeFrame(bytes, at, header);
    if (frame.kind !== "valid") {
      if (frame.kind === "invalid") invalid = frame;
      break;
    }
    frames.push({ offset: header.startOffset + at, records: frame.records });
    isNextAnnounced ||= frame.records.some((record) => record.type === "next");
    lastAt = frames.length === 1 ? 0 : at;
    at += frame.bytes;
  }
  const later = findFrame(bytes, at + sectorBytes, header);
  if (later !== undefined && !later.isInPlace) {
    throw journalCorruptError(
      path,
      later.at,
      `found a misplaced frame for journal offset ${later.offset}`,
    );
  }
  if (later !== undefined) {
    throw journalCorruptError(path, at, `data synced before byte ${later.at} is missing`);
  }
  return {
    name,
    path,
    header,
    frames,
    end: at,
    tornEnd: endOfWritten(bytes, at),
    lastFrame: bytes.subarray(lastAt, at),
    isNextAnnounced,
    invalid,
  };
}

/** Checks that a segment is complete and that `next` directly follows it. */
function checkFollowed(segment: ScannedSegment, next: ScannedSegment): void {
  const { path, header, end } = segment;
  if (next.header.startOffset !== header.startOffset + header.sizeBytes) {
    throw journalCorruptError(next.path, 0, missing(header));
  }
  if (segment.frames.length === 0)
    throw journalCorruptError(path, sectorBytes, "the first frame is missing");
  const first = next.frames[0];
  if (first === undefined) {
    const isWritten = next.tornEnd > next.end;
    if (isWritten && (segment.invalid !== undefined || !segment.isNextAnnounced)) {
      throw journalCorruptError(
        path,
        end,
        `data synced before "${next.name}" was written is missing`,
      );
    }
    checkTail(segment);
    checkTail(next);
    return;
  }
  const { previousEnd, previousSalt } = linkOf(next);
  if (previousEnd !== header.startOffset + end) {
    const expected = previousEnd - header.startOffset;
    const reason = segment.invalid?.reason ?? "the frames end here";
    throw journalCorruptError(path, end, `${reason}, expected frames up to byte ${expected}`);
  }
  if (previousSalt !== header.salt) {
    throw journalCorruptError(path, 0, `the segment is not the predecessor of "${next.name}"`);
  }
  if (segment.tornEnd > end) {
    throw journalCorruptError(
      path,
      end,
      `the frames end here, but data continues up to byte ${segment.tornEnd}`,
    );
  }
}

/** Returns the record that links a segment to its predecessor. */
function linkOf(segment: ScannedSegment): { previousEnd: number; previousSalt: number } {
  const link = segment.frames[0]!.records.find((record) => record.type === "link");
  if (link === undefined) {
    throw journalCorruptError(
      segment.path,
      sectorBytes,
      "the link to the previous segment is missing",
    );
  }
  return link;
}

/** Throws `Corrupt` if the segment ends in an invalid frame that a torn write cannot explain. */
function checkTail(segment: ScannedSegment): void {
  const { path, end, invalid } = segment;
  if (invalid !== undefined && !invalid.torn) {
    throw journalCorruptError(path, end, `${invalid.reason}, and the write was not torn`);
  }
}

function missing(header: SegmentHeader): string {
  return `the segment "${nameOfSegment(header.startOffset + header.sizeBytes)}" is missing`;
}

/** Creates a `Corrupt` error that gives the location and the two recovery options. */
export function journalCorruptError(path: string, offset: number, reason: string): WeirError {
  return new WeirError(
    "Corrupt",
    `Cannot open the journal: "${path}" is damaged at byte ${offset}: ${reason}. To recover: ` +
      "start this master with an empty data directory and let it rejoin as a learner (weir cluster replace NAME); " +
      "or, when no majority has the data any more, restore a backup into a new cluster (weir backup restore FILE)",
  );
}
