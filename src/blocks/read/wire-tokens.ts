/**
 * The tokens of a request for ranges. A token costs more to convert and to verify than a small read
 * does, and most requests repeat one. So tokens travel as bytes, and each side remembers their meaning.
 */
import { LRUCache } from "lru-cache";
import { decode, encode } from "../../lib/codec/schema.ts";
import { type BlockToken, blockToken } from "../../security/block-tokens.ts";
import type { BlockRead } from "../types.ts";
import type { RangeRequest } from "../messages.ts";

const encoded = new WeakMap<BlockToken, Uint8Array>();
const decoded = new LRUCache<string, BlockToken>({
  maxSize: 1024 * 1024,
  sizeCalculation: (_, key) => key.length,
});

export function encodedToken(token: BlockToken): Uint8Array {
  return encoded.getOrInsertComputed(token, () => encode(blockToken, token));
}

export function requestOf(ranges: readonly BlockRead[]): RangeRequest {
  const distinct = [...new Set(ranges.flatMap(({ token }) => token ?? []))];
  const tokenOf = ranges.map(({ token }) => (token ? distinct.indexOf(token) : distinct.length));
  return { ranges, tokens: distinct.map(encodedToken), tokenOf };
}

/** Returns the ranges with their tokens, which are not verified. @throws WeirError `ProtocolError` */
export function rangesOf({ ranges, tokens, tokenOf }: RangeRequest): BlockRead[] {
  const known = tokens.slice(0, ranges.length).map(decodedToken);
  return ranges.map((range, index) => ({ ...range, token: known[tokenOf[index] ?? -1] }));
}

function decodedToken(bytes: Uint8Array): BlockToken {
  const key = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length).toString("latin1");
  let token = decoded.get(key);
  if (token === undefined) decoded.set(key, (token = decode(blockToken, bytes, "token")));
  return token;
}
