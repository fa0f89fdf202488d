/**
 * Describes file content as ranges of zeros and of pseudo-random noise unique to each write. Client
 * and checker generate the same bytes from a description.
 */
import { crc32 } from "node:zlib";
import { seededRandom } from "../../src/lib/clock.ts";

/** Bytes [from, from + length) of a numbered noise stream. Stream 0 is all zeros. */
export interface Piece {
  readonly noise: number;
  readonly from: number;
  readonly length: number;
}

export type Content = readonly Piece[];

/** Bytes per checksum. It matches the block checksum unit, to pinpoint corruption. */
export const sumUnitBytes = 64 * 1024;

/** A prime, so that reordered or shifted pieces produce different bytes. */
const tableBytes = 1_048_583;
const table = makeTable();

function makeTable(): Buffer {
  const random = seededRandom(1);
  const bytes = Buffer.allocUnsafeSlow(tableBytes);
  for (let i = 0; i < tableBytes; i++) bytes[i] = random.below(256);
  return bytes;
}

export function sizeOf(content: Content): number {
  return content.reduce((sum, { length }) => sum + length, 0);
}

/** Returns the range [from, to), clamped to the end of the content. */
export function sliced(content: Content, from: number, to: number): Content {
  const pieces: Piece[] = [];
  let at = 0;
  for (const { noise, from: first, length } of content) {
    const start = Math.max(from, at);
    const end = Math.min(to, at + length);
    if (start < end) pieces.push({ noise, from: first + start - at, length: end - start });
    at += length;
  }
  return pieces;
}

/** Truncates the content or extends it with zeros. */
export function resized(content: Content, size: number): Content {
  const missing = size - sizeOf(content);
  if (missing <= 0) return sliced(content, 0, size);
  return [...content, { noise: 0, from: 0, length: missing }];
}

/** Returns the content with `piece` written at `at`. Any gap is filled with zeros. */
export function overwritten(content: Content, at: number, piece: Piece): Content {
  if (piece.length === 0) return content;
  const before = resized(content, at);
  return [...before, piece, ...sliced(content, at + piece.length, Number.MAX_SAFE_INTEGER)];
}

export function bytesOf(content: Content): Buffer {
  const bytes = Buffer.alloc(sizeOf(content));
  let at = 0;
  for (const { noise, from, length } of content) {
    const end = at + length;
    // Each noise stream starts at its own offset in the table and wraps around.
    let source = ((Math.imul(noise, 0x9e3779b1) >>> 0) + from) % tableBytes;
    while (noise !== 0 && at < end) {
      at += table.copy(bytes, at, source, Math.min(tableBytes, source + end - at));
      source = 0;
    }
    at = end;
  }
  return bytes;
}

/** One checksum for each 64 KiB, the last of which may be shorter. */
export function checksumsOf(bytes: Uint8Array): number[] {
  const checksums: number[] = [];
  for (let at = 0; at < bytes.length; at += sumUnitBytes) {
    checksums.push(crc32(bytes.subarray(at, at + sumUnitBytes)));
  }
  return checksums;
}
