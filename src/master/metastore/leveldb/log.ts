/**
 * Parses the format of LevelDB's write-ahead log and manifest (its doc/log_format.md): 32 KiB
 * blocks of records, crc (4) | length (2) | type (1) | data, each a batch or a fragment. Pure.
 */
import { crc32c } from "@node-rs/crc32";
import { Bytes, type Entry, isValue } from "./encoding.ts";

const blockBytes = 32_768;
const headerBytes = 7;
const full = 1;
const first = 2;
const last = 4;
/** Size of a write batch header: sequence (8) | count (4). */
export const batchHeaderBytes = 12;

export interface LogContent {
  /** The intact log entries, reassembled from their fragments, up to the first invalid record. */
  readonly appends: readonly Buffer[];
  /**
   * The first invalid record. It counts as corruption if valid entries follow it, and as a torn
   * write otherwise.
   */
  readonly broken: { readonly offset: number; readonly isDamage: boolean } | undefined;
}

export function readLog(log: Buffer): LogContent {
  const appends: Buffer[] = [];
  let fragments: Buffer[] = [];
  let begun = 0;
  let at = 0;
  while (at < log.length) {
    const leftInBlock = blockBytes - (at % blockBytes);
    if (leftInBlock < headerBytes) {
      at += leftInBlock;
      continue;
    }
    const type = typeAt(log, at);
    const isStart = type === full || type === first;
    if (type === undefined || isStart !== (fragments.length === 0)) {
      return { appends, broken: { offset: at, isDamage: hasAppendAfter(log, at) } };
    }
    if (isStart) begun = at;
    const end = at + headerBytes + log.readUInt16LE(at + 4);
    fragments.push(log.subarray(at + headerBytes, end));
    if (type === full || type === last) {
      appends.push(fragments.length === 1 ? fragments[0]! : Buffer.concat(fragments));
      fragments = [];
    }
    at = end;
  }
  const isCut = fragments.length > 0;
  return { appends, broken: isCut ? { offset: begun, isDamage: false } : undefined };
}

/** Decodes a write batch. Each change is kind (1) | key | value (for puts only). */
export function entriesOfBatch(append: Buffer): Entry[] {
  const bytes = new Bytes(append.subarray(batchHeaderBytes));
  const entries: Entry[] = [];
  for (let sequence = append.readUIntLE(0, 6); !bytes.isAtEnd; sequence++) {
    const kind = bytes.number8();
    const key = bytes.counted().toString("latin1");
    entries.push({ key, sequence, value: kind === isValue ? bytes.counted() : undefined });
  }
  return entries;
}

/** Returns the type of the record at an offset, or undefined if the record is invalid. */
function typeAt(log: Buffer, at: number): number | undefined {
  if (at + headerBytes > log.length) return undefined;
  const end = at + headerBytes + log.readUInt16LE(at + 4);
  const type = log[at + 6]!;
  if (type < full || type > last || end > log.length) return undefined;
  if (end > at - (at % blockBytes) + blockBytes) return undefined;
  return crc32c(log.subarray(at + 6, end)) === unmasked(log.readUInt32LE(at)) ? type : undefined;
}

/**
 * Returns whether another log entry starts after `offset`. If one does, the damage at `offset`
 * cannot be a torn write, because each entry is synced before the next is written. Later fragments
 * of the same entry do not count, because the disk may write them out of order.
 */
function hasAppendAfter(log: Buffer, offset: number): boolean {
  for (let at = offset + 1; at + headerBytes <= log.length; at++) {
    const type = typeAt(log, at);
    if (type === full || type === first) return true;
  }
  return false;
}

/** Reverses the masking that LevelDB applies to stored CRCs. */
export function unmasked(stored: number): number {
  const rotated = (stored - 0xa282ead8) >>> 0;
  return ((rotated >>> 17) | (rotated << 15)) >>> 0;
}
