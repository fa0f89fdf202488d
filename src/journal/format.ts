/**
 * The journal's on-disk format. A journal is a sequence of segment files in one offset space. A
 * segment is a header sector followed by frames. A frame holds the records of one synced write.
 *
 *   segment: magic 8 | version 2 | headerCrc 4 | salt 4 | startOffset 6 | sizeBytes 6
 *            | zeros to 512
 *   frame:   length 4 | headerCrc 4 | syncedOffset 6 | recordCount 4 | blankSectors 4 | bodyCrc 4
 *            | zeros to 32 | records | zeros | mark 8 (the end of the last sector)
 *   record:  length 4 | type 1 | kind 1 | term 6 | index 6 | payload
 *
 * Numbers are big-endian. A frame's length includes its header but not its padding. A record's
 * length covers only its payload. Segments are chained by `link` and `next` records. Pure.
 *
 * Invariants
 * 1. Frames are aligned and padded to 512-byte sectors, so a write never touches an earlier frame's
 *    sector and a header never spans two sectors.
 * 2. A frame's syncedOffset is its own offset. Only one write is in flight, so a frame header
 *    proves that everything before it was durable. With per-record checksums instead, a flipped
 *    bit inside the last acknowledged group would look like a torn tail.
 * 3. blankSectors counts the frame's all-zero sectors, to distinguish zeros in a payload from a
 *    torn write. The mark prevents one flipped bit from making the last sector all zero.
 */
import { crc32 } from "../lib/codec/crc32.ts";
import { WeirError } from "../lib/errors.ts";
import type { Entry, EntryKind, Index, NodeId, Term } from "../raft/types.ts";
import type { JournalIdentity } from "../raft/journal.ts";
import { requireFormatVersion } from "../lib/codec/format-version.ts";

export const sectorBytes = 512;
const frameHeaderBytes = 32;
const recordHeaderBytes = 18;
const mark = Buffer.from("~frame~\n", "latin1");
const magic = Buffer.from("WEIRJRNL", "latin1");

/**
 * A journal record. `base` drops entries up to its index. `reset` drops all entries and restarts
 * the log after its index. `link`, in a segment's first frame, holds the previous segment's end
 * offset and salt. `next` announces that the segment file starting at an offset exists.
 */
export type JournalRecord =
  | { readonly type: "identity"; readonly identity: JournalIdentity }
  | { readonly type: "hardState"; readonly term: Term; readonly vote: NodeId | undefined }
  | { readonly type: "entry"; readonly entry: Entry }
  | { readonly type: "base" | "reset"; readonly index: Index; readonly term: Term }
  | { readonly type: "link"; readonly previousEnd: number; readonly previousSalt: number }
  | { readonly type: "next"; readonly startOffset: number };

export interface SegmentHeader {
  readonly version: number;
  /** Seeds the segment's frame CRCs, so that payload bytes cannot be mistaken for a frame. */
  readonly salt: number;
  /** Journal offset of the segment's first byte. */
  readonly startOffset: number;
  readonly sizeBytes: number;
}

/** The position at which a frame will be written. */
export interface FramePosition {
  /** Journal offset, a multiple of 512. */
  readonly offset: number;
  readonly salt: number;
}

/** The result of decoding a frame. `torn` means that some of its sectors were never written. */
export type FrameAt =
  | { readonly kind: "blank" }
  | { readonly kind: "valid"; readonly bytes: number; readonly records: readonly JournalRecord[] }
  | { readonly kind: "invalid"; readonly torn: boolean; readonly reason: string };

const typeCodes = {
  identity: 1,
  hardState: 2,
  entry: 3,
  base: 4,
  reset: 5,
  link: 6,
  next: 7,
} as const;
const kindCodes: Readonly<Record<EntryKind, number>> = { command: 0, noop: 1, configuration: 2 };
const kinds: readonly EntryKind[] = ["command", "noop", "configuration"];

/** Returns the on-disk size of a frame with `bodyBytes` of records, rounded up to sectors. */
export function frameBytes(bodyBytes: number): number {
  const length = frameHeaderBytes + bodyBytes + mark.length;
  return Math.ceil(length / sectorBytes) * sectorBytes;
}

export function encodeSegmentHeader(header: SegmentHeader): Buffer {
  const sector = Buffer.alloc(sectorBytes);
  magic.copy(sector, 0);
  sector.writeUInt16BE(header.version, 8);
  sector.writeUInt32BE(header.salt, 14);
  sector.writeUIntBE(header.startOffset, 18, 6);
  sector.writeUIntBE(header.sizeBytes, 24, 6);
  sector.writeUInt32BE(segmentCrcOf(sector), 10);
  return sector;
}

function segmentCrcOf(sector: Buffer): number {
  return crc32(sector.subarray(14, sectorBytes), crc32(sector.subarray(0, 10)));
}

/**
 * Returns the decoded segment header, or a string that explains why it is invalid. `oldestFormat` is
 * as for `requireFormatVersion`.
 * @throws WeirError `NotSupported`: the segment has a different format version
 */
export function decodeSegmentHeader(sector: Buffer, oldestFormat?: number): SegmentHeader | string {
  if (sector.length < sectorBytes)
    return `the segment header has ${sector.length} bytes, expected ${sectorBytes}`;
  if (!sector.subarray(0, 8).equals(magic)) return "the segment's magic number is missing";
  const version = sector.readUInt16BE(8);
  if (sector.readUInt32BE(10) !== segmentCrcOf(sector)) return "segment header checksum mismatch";
  requireFormatVersion(version, "the journal", oldestFormat);
  return {
    version,
    salt: sector.readUInt32BE(14),
    startOffset: sector.readUIntBE(18, 6),
    sizeBytes: sector.readUIntBE(24, 6),
  };
}

const noBytes = new Uint8Array(0);

/** Encodes a record's payload. Entry payloads are already encoded. */
function payloadOf(record: JournalRecord): Uint8Array {
  switch (record.type) {
    case "entry":
      return record.entry.payload;
    case "identity":
      return Buffer.from(JSON.stringify(record.identity));
    case "hardState":
      return Buffer.from(record.vote ?? "");
    case "base":
    case "reset":
    case "link":
    case "next":
      return noBytes;
  }
}

/** Returns the encoded size of a record. */
export function recordBytes(record: JournalRecord): number {
  return recordHeaderBytes + payloadOf(record).length;
}

/** Encodes `records` as a frame padded to whole sectors, reusing `scratch` if it fits. */
export function encodeFrame(
  records: readonly JournalRecord[],
  position: FramePosition,
  scratch?: Buffer,
): Buffer {
  let length = frameHeaderBytes;
  for (const record of records) length += recordBytes(record);
  const padded = frameBytes(length - frameHeaderBytes);
  const frame =
    scratch !== undefined && padded <= scratch.length
      ? scratch.subarray(0, padded)
      : Buffer.allocUnsafe(padded);
  frame.fill(0, 0, frameHeaderBytes).fill(0, length);
  mark.copy(frame, frame.length - mark.length);
  let at = frameHeaderBytes;
  for (const record of records) at = encodeRecord(frame, at, record);
  frame.writeUInt32BE(length, 0);
  writeUint48(frame, position.offset, 8);
  frame.writeUInt32BE(records.length, 14);
  frame.writeUInt32BE(crc32(frame.subarray(frameHeaderBytes, length), position.salt), 22);
  frame.writeUInt32BE(blankSectorsOf(frame), 18);
  frame.writeUInt32BE(headerCrcOf(frame, 0, position.salt), 4);
  return frame;
}

function encodeRecord(frame: Buffer, at: number, record: JournalRecord): number {
  const payload = payloadOf(record);
  frame.writeUInt32BE(payload.length, at);
  frame[at + 4] = typeCodes[record.type];
  frame[at + 5] = record.type === "entry" ? kindCodes[record.entry.kind] : 0;
  writeUint48(frame, termOf(record), at + 6);
  writeUint48(frame, indexOf(record), at + 12);
  frame.set(payload, at + recordHeaderBytes);
  return at + recordHeaderBytes + payload.length;
}

/** A faster equivalent of `writeUIntBE(value, at, 6)`. */
function writeUint48(bytes: Buffer, value: number, at: number): void {
  bytes.writeUInt16BE(Math.floor(value / 2 ** 32), at);
  bytes.writeUInt32BE(value >>> 0, at + 2);
}

/** Returns the value stored in the record header's term field. */
function termOf(record: JournalRecord): number {
  switch (record.type) {
    case "entry":
      return record.entry.term;
    case "hardState":
    case "base":
    case "reset":
      return record.term;
    case "link":
      return record.previousSalt;
    case "identity":
    case "next":
      return 0;
  }
}

/** Returns the value stored in the record header's index field. */
function indexOf(record: JournalRecord): number {
  switch (record.type) {
    case "entry":
      return record.entry.index;
    case "base":
    case "reset":
      return record.index;
    case "link":
      return record.previousEnd;
    case "next":
      return record.startOffset;
    case "identity":
    case "hardState":
      return 0;
  }
}

function headerCrcOf(bytes: Buffer, at: number, salt: number): number {
  const length = crc32(bytes.subarray(at, at + 4), salt);
  return crc32(bytes.subarray(at + 8, at + frameHeaderBytes), length);
}

const blankSector = Buffer.alloc(sectorBytes);

function isBlank(bytes: Buffer, at: number): boolean {
  return bytes[at] === 0 && blankSector.equals(bytes.subarray(at, at + sectorBytes));
}

function blankSectorsOf(bytes: Buffer): number {
  let blank = 0;
  for (let at = 0; at < bytes.length; at += sectorBytes) if (isBlank(bytes, at)) blank++;
  return blank;
}

/** Decodes the frame at offset `at` (a multiple of 512) of a segment. Payloads are copied. */
export function decodeFrame(
  bytes: Buffer,
  at: number,
  header: Pick<SegmentHeader, "salt" | "startOffset">,
): FrameAt {
  if (isBlank(bytes, at)) return { kind: "blank" };
  if (bytes.readUInt32BE(at + 4) !== headerCrcOf(bytes, at, header.salt)) {
    return { kind: "invalid", torn: false, reason: "frame header checksum mismatch" };
  }
  const length = bytes.readUInt32BE(at);
  const padded = frameBytes(length - frameHeaderBytes);
  const syncedOffset = bytes.readUIntBE(at + 8, 6);
  if (syncedOffset !== header.startOffset + at || at + padded > bytes.length) {
    return {
      kind: "invalid",
      torn: false,
      reason: "the frame header belongs at a different offset",
    };
  }
  const frame = bytes.subarray(at, at + padded);
  const body = frame.subarray(frameHeaderBytes, length);
  const isIntact =
    frame.readUInt32BE(22) === crc32(body, header.salt) &&
    isZero(frame.subarray(length, padded - mark.length)) &&
    frame.subarray(padded - mark.length).equals(mark);
  if (!isIntact) {
    const torn = blankSectorsOf(frame) > frame.readUInt32BE(18);
    return { kind: "invalid", torn, reason: "the frame body is corrupt" };
  }
  return { kind: "valid", bytes: padded, records: decodeRecords(body) };
}

function isZero(bytes: Buffer): boolean {
  return blankSector.subarray(0, bytes.length).equals(bytes);
}

/**
 * Finds the first valid frame header at or after `from`. A header at its recorded offset proves
 * that all earlier frames were durable, even if its own frame is torn. A header at any other offset
 * indicates a misdirected write.
 */
export function findFrame(
  bytes: Buffer,
  from: number,
  header: Pick<SegmentHeader, "salt" | "startOffset">,
): { readonly at: number; readonly offset: number; readonly isInPlace: boolean } | undefined {
  for (let at = from; at < bytes.length; at += sectorBytes) {
    if (isBlank(bytes, at) || bytes.readUInt32BE(at) < frameHeaderBytes) continue;
    if (bytes.readUInt32BE(at + 4) !== headerCrcOf(bytes, at, header.salt)) continue;
    const offset = bytes.readUIntBE(at + 8, 6);
    return { at, offset, isInPlace: offset === header.startOffset + at };
  }
  return undefined;
}

/** Returns the end offset of the last non-zero sector, but at least `from`. */
export function endOfWritten(bytes: Buffer, from: number): number {
  let end = bytes.length;
  while (end > from && isBlank(bytes, end - sectorBytes)) end -= sectorBytes;
  return end;
}

/**
 * Decodes the records of a frame body whose checksum has been verified.
 * @throws WeirError `NotSupported`: a record type or entry kind comes from a newer format
 */
function decodeRecords(body: Buffer): JournalRecord[] {
  const records: JournalRecord[] = [];
  let at = 0;
  while (at < body.length) {
    const length = body.readUInt32BE(at);
    const type = body[at + 4]!;
    const kindCode = body[at + 5]!;
    const kind = kinds[kindCode];
    const term = body.readUIntBE(at + 6, 6) as Term;
    const index = body.readUIntBE(at + 12, 6) as Index;
    const payload = body.subarray(at + recordHeaderBytes, at + recordHeaderBytes + length);
    at += recordHeaderBytes + length;
    switch (type) {
      case typeCodes.identity:
        records.push({
          type: "identity",
          identity: JSON.parse(payload.toString()) as JournalIdentity,
        });
        break;
      case typeCodes.hardState:
        records.push({
          type: "hardState",
          term,
          vote: length === 0 ? undefined : payload.toString(),
        });
        break;
      case typeCodes.entry:
        if (kind === undefined) throw newerFormatError(`an entry of kind ${kindCode}`);
        records.push({
          type: "entry",
          entry: { index, term, kind, payload: new Uint8Array(payload) },
        });
        break;
      case typeCodes.base:
        records.push({ type: "base", index, term });
        break;
      case typeCodes.reset:
        records.push({ type: "reset", index, term });
        break;
      case typeCodes.link:
        records.push({ type: "link", previousEnd: index, previousSalt: term });
        break;
      case typeCodes.next:
        records.push({ type: "next", startOffset: index });
        break;
      default:
        throw newerFormatError(`a record of type ${type}`);
    }
  }
  return records;
}

function newerFormatError(what: string): WeirError {
  return new WeirError("NotSupported", `Cannot read the journal: a newer version wrote ${what}`);
}
