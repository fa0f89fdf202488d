/**
 * The hash by which job outputs are compared: BLAKE3, as b3sum(1) prints it. SHA-256 would take
 * longer than writing the output to memory.
 */
import { createRequire } from "node:module";
import type * as Native from "@napi-rs/blake-hash";
import type * as Portable from "@noble/hashes/blake3";

export interface OutputHash {
  update(bytes: Uint8Array | string): this;
  digest(encoding: "hex"): string;
}

const load = createRequire(import.meta.url);
/** Chosen on first use, because most processes hash no outputs. */
let Hasher: (new () => OutputHash) | undefined;

export function createOutputHash(): OutputHash {
  try {
    Hasher ??= (load("@napi-rs/blake-hash") as typeof Native).Blake3Hasher;
  } catch {
    Hasher = PortableHash;
  }
  return new Hasher();
}

/** A much slower implementation, for platforms without the native binary. */
export class PortableHash implements OutputHash {
  readonly #hash = (load("@noble/hashes/blake3") as typeof Portable).blake3.create({});

  update(bytes: Uint8Array | string): this {
    this.#hash.update(bytes);
    return this;
  }

  digest(encoding: "hex"): string {
    return Buffer.from(this.#hash.digest()).toString(encoding);
  }
}
