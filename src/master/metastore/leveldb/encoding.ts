/** What all of LevelDB's files are made of. Pure. */

/** One change of a key. */
export interface Entry {
  /** As a latin1 string. */
  readonly key: string;
  /** Of two changes of a key, the later one has the greater. */
  readonly sequence: number;
  /** Undefined: the key was removed. */
  readonly value: Buffer | undefined;
}

/** The kind of a change that gives a key a value; the other one removes it. */
export const isValue = 1;
/** Behind a key in tables and in the manifest: kind (1) | sequence (7). */
export const keyTrailerBytes = 8;

/** Reads what LevelDB writes: numbers of seven bits a byte, the lowest first. */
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

  /** Bytes behind their number. */
  counted(): Buffer {
    return this.take(this.number());
  }

  rest(): Buffer {
    return this.#bytes.subarray(this.#at);
  }
}
