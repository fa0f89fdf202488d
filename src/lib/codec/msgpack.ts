/**
 * A fast msgpack encoder and decoder that schemas call field by field, without building
 * intermediate objects. It handles only common cases and otherwise throws `needsSlowPath`. The
 * schema then falls back to msgpackr, which produces the same bytes.
 */

/**
 * Thrown to make the caller fall back to msgpackr. The error is created once, so that throwing it
 * does not capture a stack trace.
 */
export const needsSlowPath = new Error("This message needs the general codec");

/** Returns whether every character fits in one byte, as required for file names. */
export function isLatin1(value: string): boolean {
  return !/[\u0100-\uffff]/.test(value);
}

const chunkBytes = 64 * 1024;
/** Enough space for any number or header. */
const slackBytes = 16;

/** The location of one encoded message: bytes [start, end) of a buffer shared with others. */
export interface Span {
  chunk: Buffer | undefined;
  start: number;
  end: number;
}

/** Writes consecutive messages into shared chunks. Returned bytes are never overwritten. */
export class Writer {
  #chunk: Buffer = Buffer.allocUnsafeSlow(chunkBytes);
  #limit = chunkBytes - slackBytes;
  #start = 0;
  #at = 0;

  /** Starts a message, discarding any output since the last `take`. */
  begin(): void {
    this.#at = this.#start;
  }

  /** Returns the bytes written since `begin`. The caller owns them. */
  take(): Buffer {
    const taken = this.#chunk.subarray(this.#start, this.#at);
    this.#start = this.#at;
    return taken;
  }

  /** Like `take`, but fills in `span` to avoid an allocation per message. */
  takeSpan(span: Span): void {
    span.chunk = this.#chunk;
    span.start = this.#start;
    span.end = this.#at;
    this.#start = this.#at;
  }

  #grow(wanted: number): void {
    const length = this.#at - this.#start;
    const fresh = Buffer.allocUnsafeSlow(Math.max(chunkBytes, 2 * (length + wanted) + slackBytes));
    this.#chunk.copy(fresh, 0, this.#start, this.#at);
    this.#chunk = fresh;
    this.#limit = fresh.length - slackBytes;
    this.#start = 0;
    this.#at = length;
  }

  nil(): void {
    if (this.#at > this.#limit) this.#grow(0);
    this.#chunk[this.#at++] = 0xc0;
  }

  /** Throws `needsSlowPath` if the runtime value is not a boolean. */
  boolean(value: unknown): void {
    if (this.#at > this.#limit) this.#grow(0);
    if (value === true) this.#chunk[this.#at++] = 0xc3;
    else if (value === false) this.#chunk[this.#at++] = 0xc2;
    else throw needsSlowPath;
  }

  /** Writes the header of a list of `length` values. */
  list(length: number): void {
    if (this.#at > this.#limit) this.#grow(0);
    const chunk = this.#chunk;
    if (length < 16) {
      chunk[this.#at++] = 0x90 | length;
    } else if (length < 0x10000) {
      chunk[this.#at] = 0xdc;
      chunk[this.#at + 1] = length >> 8;
      chunk[this.#at + 2] = length;
      this.#at += 3;
    } else {
      throw needsSlowPath;
    }
  }

  /** Writes an integer of up to 53 bits. 32-bit values use the shortest encoding. */
  number(value: number): void {
    if (this.#at > this.#limit) this.#grow(0);
    if (value >>> 0 !== value) {
      this.#otherNumber(value);
      return;
    }
    const chunk = this.#chunk;
    if (value < 0x80) {
      chunk[this.#at++] = value;
    } else if (value < 0x100) {
      chunk[this.#at++] = 0xcc;
      chunk[this.#at++] = value;
    } else if (value < 0x10000) {
      chunk[this.#at] = 0xcd;
      chunk[this.#at + 1] = value >> 8;
      chunk[this.#at + 2] = value;
      this.#at += 3;
    } else {
      chunk[this.#at] = 0xce;
      chunk[this.#at + 1] = value >>> 24;
      chunk[this.#at + 2] = value >> 16;
      chunk[this.#at + 3] = value >> 8;
      chunk[this.#at + 4] = value;
      this.#at += 5;
    }
  }

  #otherNumber(value: number): void {
    // Leave negative and non-integer values to the fallback, which validates them.
    if (!Number.isSafeInteger(value) || value < 0) throw needsSlowPath;
    this.#double(value);
  }

  float(value: number): void {
    if (this.#at > this.#limit) this.#grow(0);
    if (value >>> 0 === value) this.number(value);
    // Leave negative 32-bit integers to the fallback, which has their compact encodings.
    else if (typeof value !== "number" || value >> 0 === value) throw needsSlowPath;
    else this.#double(value);
  }

  #double(value: number): void {
    this.#chunk[this.#at] = 0xcb;
    this.#chunk.writeDoubleBE(value, this.#at + 1);
    this.#at += 9;
  }

  /** Writes an ASCII string. */
  text(value: string): void {
    if (typeof value !== "string") throw needsSlowPath;
    const { length } = value;
    if (this.#at + length > this.#limit) this.#grow(length);
    const chunk = this.#chunk;
    let at = this.#at;
    if (length < 0x20) {
      chunk[at++] = 0xa0 | length;
    } else if (length < 0x100) {
      chunk[at++] = 0xd9;
      chunk[at++] = length;
    } else if (length < 0x10000) {
      chunk[at++] = 0xda;
      chunk[at++] = length >> 8;
      chunk[at++] = length;
    } else {
      throw needsSlowPath;
    }
    for (let i = 0; i < length; i++) {
      const char = value.charCodeAt(i);
      if (char > 0x7f) throw needsSlowPath;
      chunk[at + i] = char;
    }
    this.#at = at + length;
  }

  /** Writes a latin1 string as bytes. Rejects wider characters rather than truncating them. */
  name(value: string): void {
    if (typeof value !== "string") throw needsSlowPath;
    const { length } = value;
    this.#bytesHeader(length);
    if (length < 32) {
      const chunk = this.#chunk;
      const at = this.#at;
      let all = 0;
      for (let i = 0; i < length; i++) {
        const char = value.charCodeAt(i);
        all |= char;
        chunk[at + i] = char;
      }
      if (all > 0xff) throw needsSlowPath;
    } else {
      if (!isLatin1(value)) throw needsSlowPath;
      this.#chunk.write(value, this.#at, length, "latin1");
    }
    this.#at += length;
  }

  bytes(value: Uint8Array): void {
    if (!(value instanceof Uint8Array)) throw needsSlowPath;
    this.#bytesHeader(value.length);
    this.#chunk.set(value, this.#at);
    this.#at += value.length;
  }

  #bytesHeader(length: number): void {
    if (this.#at + length > this.#limit) this.#grow(length);
    const chunk = this.#chunk;
    if (length < 0x100) {
      chunk[this.#at++] = 0xc4;
      chunk[this.#at++] = length;
    } else if (length < 0x10000) {
      chunk[this.#at++] = 0xc5;
      chunk[this.#at++] = length >> 8;
      chunk[this.#at++] = length;
    } else {
      chunk[this.#at++] = 0xc6;
      chunk[this.#at++] = length >>> 24;
      chunk[this.#at++] = length >> 16;
      chunk[this.#at++] = length >> 8;
      chunk[this.#at++] = length;
    }
  }
}

/** Reads one message from its start. Past its end every method throws `needsSlowPath`. */
export class Reader {
  #bytes: Buffer = Buffer.alloc(0);
  #at = 0;
  #end = 0;

  begin(bytes: Uint8Array, start = 0, end = bytes.length): void {
    this.#bytes = Buffer.isBuffer(bytes)
      ? bytes
      : Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
    this.#at = start;
    this.#end = end;
  }

  /** Releases the message for garbage collection. */
  end(): void {
    this.#bytes = nothing;
  }

  get isAtEnd(): boolean {
    return this.#at === this.#end;
  }

  /** Consumes a nil if one is next, and returns whether it did. */
  nil(): boolean {
    if (this.#bytes[this.#at] !== 0xc0) return false;
    this.#at++;
    return true;
  }

  boolean(): boolean {
    const head = this.#bytes[this.#at++];
    if (head === 0xc3) return true;
    if (head === 0xc2) return false;
    throw needsSlowPath;
  }

  /** Reads a list header and returns the length. */
  list(): number {
    const bytes = this.#bytes;
    const head = bytes[this.#at++]!;
    if (head >= 0x90 && head < 0xa0) return head & 0x0f;
    if (head !== 0xdc) throw needsSlowPath;
    const length = (bytes[this.#at]! << 8) | bytes[this.#at + 1]!;
    this.#at += 2;
    // Reject a list that claims more elements than there are bytes left, so that a malicious length
    // cannot cause a large allocation.
    if (this.#at + length > this.#end) throw needsSlowPath;
    return length;
  }

  /** Reads an integer from 0 to 2^53 - 1. */
  unsigned(): number {
    const head = this.#bytes[this.#at]!;
    if (head < 0x80) {
      this.#at++;
      return head;
    }
    const value = this.#longNumber(head);
    if (value >= 0 && Number.isSafeInteger(value)) return value;
    throw needsSlowPath;
  }

  /** Reads an integer of up to 53 bits. */
  signed(): number {
    const head = this.#bytes[this.#at]!;
    if (head < 0x80) {
      this.#at++;
      return head;
    }
    const value = this.#longNumber(head);
    if (Number.isSafeInteger(value)) return value;
    throw needsSlowPath;
  }

  /** Reads a finite number. */
  float(): number {
    const head = this.#bytes[this.#at]!;
    if (head < 0x80) {
      this.#at++;
      return head;
    }
    const value = this.#longNumber(head);
    if (Number.isFinite(value)) return value;
    throw needsSlowPath;
  }

  #longNumber(head: number): number {
    const bytes = this.#bytes;
    const at = this.#at + 1;
    let value: number;
    if (head === 0xce) {
      this.#at = at + 4;
      value =
        bytes[at]! * 0x1000000 + ((bytes[at + 1]! << 16) | (bytes[at + 2]! << 8) | bytes[at + 3]!);
    } else if (head === 0xcd) {
      this.#at = at + 2;
      value = (bytes[at]! << 8) | bytes[at + 1]!;
    } else if (head === 0xcc) {
      this.#at = at + 1;
      value = bytes[at]!;
    } else if (head === 0xcb && at + 8 <= this.#end) {
      this.#at = at + 8;
      value = bytes.readDoubleBE(at);
    } else {
      throw needsSlowPath;
    }
    if (this.#at > this.#end) throw needsSlowPath;
    return value;
  }

  /** Reads an ASCII string. */
  text(): string {
    const length = this.#textLength();
    const at = this.#at;
    const bytes = this.#bytes;
    const end = at + length;
    if (end > this.#end) throw needsSlowPath;
    for (let i = at; i < end; i++) if (bytes[i]! > 0x7f) throw needsSlowPath;
    this.#at = end;
    return bytes.toString("latin1", at, end);
  }

  get isText(): boolean {
    const head = this.#bytes[this.#at]!;
    return (head >= 0xa0 && head < 0xc0) || (head >= 0xd9 && head <= 0xdb);
  }

  #textLength(): number {
    const bytes = this.#bytes;
    const head = bytes[this.#at++]!;
    if (head >= 0xa0 && head < 0xc0) return head & 0x1f;
    if (head === 0xd9) return bytes[this.#at++]!;
    if (head !== 0xda) throw needsSlowPath;
    this.#at += 2;
    return (bytes[this.#at - 2]! << 8) | bytes[this.#at - 1]!;
  }

  /** Reads bytes as a latin1 string. */
  name(): string {
    const length = this.#bytesLength();
    const at = this.#at;
    this.#at = at + length;
    return this.#bytes.toString("latin1", at, at + length);
  }

  /** Reads bytes as a view of the message. */
  bytes(): Uint8Array {
    const length = this.#bytesLength();
    const at = this.#at;
    this.#at = at + length;
    return this.#bytes.subarray(at, at + length);
  }

  #bytesLength(): number {
    const bytes = this.#bytes;
    const head = bytes[this.#at++];
    let length: number;
    if (head === 0xc4) {
      length = bytes[this.#at++]!;
    } else if (head === 0xc5) {
      length = (bytes[this.#at]! << 8) | bytes[this.#at + 1]!;
      this.#at += 2;
    } else if (head === 0xc6) {
      length =
        bytes[this.#at]! * 0x1000000 +
        ((bytes[this.#at + 1]! << 16) | (bytes[this.#at + 2]! << 8) | bytes[this.#at + 3]!);
      this.#at += 4;
    } else {
      throw needsSlowPath;
    }
    // Written as `!(a <= b)` so that it also rejects a NaN length, caused by a truncated message.
    if (!(this.#at + length <= this.#end)) throw needsSlowPath;
    return length;
  }

  /** Skips `count` values, such as the fields that a newer release has appended to a struct. */
  skip(count: number, depth = 0): void {
    if (depth > maxSkippedDepth) throw needsSlowPath;
    for (let i = 0; i < count; i++) {
      const head = this.#bytes[this.#at]!;
      if ((head >= 0x90 && head < 0xa0) || head === 0xdc) this.skip(this.list(), depth + 1);
      else if (head === 0xc2 || head === 0xc3) this.boolean();
      else if (head >= 0xc4 && head <= 0xc6) this.bytes();
      else if (this.isText) this.text();
      else if (!this.nil()) this.float();
    }
  }

  /**
   * Reads a string from a fixed set and returns its index in `words`, without allocating a string.
   */
  word(words: Words): number {
    const length = this.#textLength();
    const found = words.find(this.#bytes, this.#at, length);
    if (found < 0) throw needsSlowPath;
    this.#at += length;
    return found;
  }
}

const nothing = Buffer.alloc(0);
const maxSkippedDepth = 8;

/** A fixed list of words that can be looked up by their bytes. */
export class Words {
  readonly #encoded: readonly Buffer[];
  readonly #buckets: number[][] = Array.from({ length: 256 }, () => []);

  constructor(words: readonly string[]) {
    this.#encoded = words.map((word) => Buffer.from(word));
    for (const [index, word] of this.#encoded.entries()) {
      this.#buckets[slotOf(word, 0, word.length)]!.push(index);
    }
  }

  /** Returns the index of the word in `bytes[at, at + length)`, or -1. */
  find(bytes: Uint8Array, at: number, length: number): number {
    for (const index of this.#buckets[slotOf(bytes, at, length)]!) {
      const word = this.#encoded[index]!;
      if (word.length === length && isAt(word, bytes, at)) return index;
    }
    return -1;
  }
}

function slotOf(bytes: Uint8Array, at: number, length: number): number {
  return (length + 7 * bytes[at]! + 31 * bytes[at + length - 1]!) & 0xff;
}

function isAt(word: Uint8Array, bytes: Uint8Array, at: number): boolean {
  for (let i = 0; i < word.length; i++) if (bytes[at + i] !== word[i]) return false;
  return true;
}
