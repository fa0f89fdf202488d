/** The limits of a request for several ranges, which the client keeps and the worker enforces. */
import { WeirError } from "../../lib/errors.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import { stripeBytes } from "../pages.ts";
import { type BlockRange, type BlockRead, minThreadBytes } from "../types.ts";
import { encodedToken } from "./wire-tokens.ts";

export const maxRequestRanges = 128;
export const maxRequestBytes = 4 * 1024 * 1024;
/** The limit for hints and loads, of which nothing is sent. */
const maxKeptBytes = 4 * stripeBytes;
/** A header has at most 64 KiB. */
const maxHeaderBytes = 56 * 1024;

/** Returns whether a range may share a request. A longer one needs flow control of its own. */
export function isShort(range: BlockRange): boolean {
  return sentBytesOf(range) < minThreadBytes;
}

export function sentBytesOf({ keep, length }: BlockRange): number {
  return keep === undefined ? length : 0;
}

/** Divides short ranges with the same `keep` into requests. */
export function splitRequests<T extends { readonly request: BlockRead }>(
  items: readonly T[],
): (readonly T[])[] {
  if (items.length === 1) return [items];
  const requests: T[][] = [];
  const tokens = new Set<BlockToken | undefined>();
  let room = { ranges: 0, bytes: 0, headerBytes: 0 };
  for (const item of items) {
    const { request } = item;
    const { length, ufs, token, holders = [], loadId = "" } = request;
    const textBytes = loadId.length + (ufs ? 2 * ufs.path.length + ufs.fingerprint.length : 0);
    const rangeBytes = 128 + 5 * holders.length + textBytes;
    const headerBytes = () =>
      rangeBytes + (token && !tokens.has(token) ? encodedToken(token).length : 0);
    if (room.ranges === 0 || length > room.bytes || headerBytes() > room.headerBytes) {
      requests.push([]);
      tokens.clear();
      room = { ranges: maxRequestRanges, bytes: maxBytesOf(request), headerBytes: maxHeaderBytes };
    }
    requests.at(-1)!.push(item);
    room.ranges--;
    room.bytes -= length;
    room.headerBytes -= headerBytes();
    tokens.add(token);
  }
  return requests;
}

/** @throws WeirError `InvalidArgument` if a request exceeds the limits */
export function requireWithinLimits(ranges: readonly BlockRange[]): void {
  if (ranges.length === 1 && ranges[0]!.keep === undefined) return;
  const bytes = ranges.reduce((sum, { length }) => sum + length, 0);
  const maxBytes = ranges.reduce((min, each) => Math.min(min, maxBytesOf(each)), maxKeptBytes);
  if (ranges.length > 0 && ranges.length <= maxRequestRanges && bytes <= maxBytes) return;
  throw new WeirError(
    "InvalidArgument",
    `the request has ${ranges.length} ranges of ${bytes} bytes, expected 1 to ${maxRequestRanges} of at most ${maxBytes}`,
  );
}

function maxBytesOf({ keep }: BlockRange): number {
  return keep === undefined ? maxRequestBytes : maxKeptBytes;
}
