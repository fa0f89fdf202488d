/** Encoding primitives shared by LevelDB's file formats. Pure. */

/** A put or delete of one key. */
export interface Entry {
  /** The key's bytes as a latin1 string. */
  readonly key: string;
  /** LevelDB's sequence number. Later changes have higher numbers. */
  readonly sequence: number;
  /** Undefined for a deletion. */
  readonly value: Buffer | undefined;
}

/** The type code of a put (LevelDB's kTypeValue). */
export const isValue = 1;
/** Size of the key suffix in tables and the manifest: kind (1) | sequence (7). */
export const keyTrailerBytes = 8;

/** Reads varints and length-prefixed byte strings from a buffer. */
export class Bytes {
  readonly #bytes: Buffer;
  #at = 0;

  constructor(bytes: Buffer) {
    this.#bytes = bytes;
  }

  get isAtEnd(): boolean {
    return this.#at >= this.#bytes.length;
  }

  number8(): number {
    return this.#bytes[this.#at++] ?? 0;
  }

  number(): number {
    let value = 0;
    for (let factor = 1; ; factor *= 128) {
      const byte = this.number8();
      value += (byte & 127) * factor;
      if (byte < 128) return value;
    }
  }

  take(size: number): Buffer {
    this.#at += size;
    return this.#bytes.subarray(this.#at - size, this.#at);
  }

  /** Reads a length-prefixed byte string. */
  counted(): Buffer {
    return this.take(this.number());
  }

  rest(): Buffer {
    return this.#bytes.subarray(this.#at);
  }
}
