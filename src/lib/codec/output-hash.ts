/**
 * The hash by which job outputs are compared: BLAKE3, as b3sum(1) prints it. SHA-256 would take
 * longer than writing the output to memory.
 */
import { createRequire } from "node:module";
import type * as Native from "@napi-rs/blake-hash";

export interface OutputHash {
  update(bytes: Uint8Array | string): this;
  digest(encoding: "hex"): string;
}

const load = createRequire(import.meta.url);

export function createOutputHash(): OutputHash {
  // Loaded on first use, because most processes hash no outputs.
  const { Blake3Hasher } = load("@napi-rs/blake-hash") as typeof Native;
  return new Blake3Hasher() as OutputHash;
}
