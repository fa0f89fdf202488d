/** Recovers the segments of a journal and replays their records into the initial state. */
import { join } from "node:path";
import type { ReadableFiles } from "./files.ts";
import { journalCorruptError, recoverSegments } from "./recovery.ts";
import { Replay } from "./replay.ts";
import type { JournalState } from "../raft/journal.ts";
import type { SegmentHeader } from "./format.ts";

export interface Segment {
  readonly name: string;
  readonly header: SegmentHeader;
  /** File offset of the next frame. */
  end: number;
  /**
   * Highest entry index in the segment, including superseded entries. 0 if there are none, or a
   * reset has discarded them.
   */
  maxIndex: number;
  /**
   * Whether the segment contains a `next` record, which states that the following segment file
   * exists.
   */
  isNextAnnounced: boolean;
}

/** The end of a segment, including the remains of any torn write. */
export interface Tail {
  readonly segment: Segment;
  /** The segment's last frame (see `RecoveredSegment`). */
  readonly lastFrame: Uint8Array;
  /** File offset at which the torn write ends. Equals `segment.end` if there is none. */
  readonly tornEnd: number;
}

/** The bytes [from, to) of an unacknowledged, partly written frame. */
export type TornTail = { readonly path: string; readonly from: number; readonly to: number };

export interface Opening {
  readonly state: JournalState;
  /** The segments before the active one, oldest first. */
  readonly sealed: readonly Segment[];
  /** The last segment with frames; undefined for an empty journal. */
  readonly active: Tail | undefined;
  /** A preallocated, empty segment after the active one. */
  readonly unused: Tail | undefined;
  readonly frameCount: number;
  readonly tornTails: readonly TornTail[];
}

/**
 * Reads a journal without modifying it. `oldestFormat` is as for `requireFormatVersion`.
 * @throws WeirError `Corrupt`: acknowledged records are corrupt or missing
 * @throws WeirError `NotSupported`: the journal has a different format version
 */
export async function readOpening(files: ReadableFiles, oldestFormat?: number): Promise<Opening> {
  const replay = new Replay();
  const sealed: Segment[] = [];
  let active: Tail | undefined;
  let unused: Tail | undefined;
  let frameCount = 0;
  const tornTails: TornTail[] = [];
  for await (const recovered of recoverSegments(files, oldestFormat)) {
    const { name, header, frames, end, lastFrame, tornEnd, isNextAnnounced } = recovered;
    const path = join(files.directory, name);
    if (tornEnd > end) tornTails.push({ path, from: end, to: tornEnd });
    let maxIndex = 0;
    for (const { offset, records } of frames) {
      for (const record of records) {
        const problem = replay.add(record);
        if (problem !== undefined) {
          throw journalCorruptError(path, offset - header.startOffset, problem);
        }
        if (record.type === "entry") maxIndex = Math.max(maxIndex, record.entry.index);
        // A reset starts a segment, and discards the entries of all earlier ones.
        if (record.type === "reset") {
          for (const each of active ? [...sealed, active.segment] : []) each.maxIndex = 0;
        }
      }
    }
    frameCount += frames.length;
    const tail = { segment: { name, header, end, maxIndex, isNextAnnounced }, lastFrame, tornEnd };
    if (frames.length === 0) {
      unused = tail;
    } else {
      if (active !== undefined) sealed.push(active.segment);
      active = tail;
    }
  }
  const state = replay.finish();
  if (typeof state === "string") {
    const first = sealed[0] ?? active!.segment;
    throw journalCorruptError(join(files.directory, first.name), 0, state);
  }
  return { state, sealed, active, unused, frameCount, tornTails };
}
