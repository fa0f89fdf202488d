/**
 * A page of a data set's index: up to 256 sorted rows, which can be searched without decoding them all.
 * As in a LevelDB block, a key omits the bytes that it shares with its predecessor, except at every
 * 16th row. Pure.
 *
 *   page   row…  restart offset (u16)…  row count (u16)  CRC-32 (u32)
 *   row    shared  suffix  mtime  [size  flags  hex digits (16 bytes)?  rest of the fingerprint  object id (11 bytes)]
 *
 * Numbers in a row are varints, and strings follow their length, which `flags` includes for the
 * fingerprint. A directory lacks the bracketed fields. A symbolic link has its target as its fingerprint.
 */
import { crc32 } from "../lib/codec/crc32.ts";
import { bisect } from "../lib/collections/sorted-ids.ts";
import { WeirError } from "../lib/errors.ts";

export interface Row {
  /** The path below the data set's root, in latin1. A directory's ends with a slash. */
  readonly key: string;
  /** Seconds since 1970, at least 0. */
  readonly mtimeSec: number;
  /** Undefined for a directory. */
  readonly object: IndexedObject | undefined;
}

export interface IndexedObject {
  readonly size: number;
  /** For a symbolic link: its target, in latin1. */
  readonly fingerprint: string;
  readonly kind: "file" | "executable" | "symlink";
  /** 22 hex digits; see security/object-ids.ts. */
  readonly id: string;
}

const maxRows = 256;
const rowsPerRestart = 16;
/** A page ends at this size, so that its offsets fit in 16 bits however long its last row is. */
const fullBytes = 16 * 1024;
const maxRowBytes = 32 * 1024;
const idBytes = 11;
const kinds = ["file", "executable", "symlink"] as const;
const trailerBytes = 6;
/** Most ETags begin with an MD5 digest, which takes half the space as bytes. */
const digest = /^[0-9a-f]{32}/;
const nonAscii = /[\x80-\xff]/;

export class PageWriter {
  rowCount = 0;
  readonly #bytes = Buffer.allocUnsafe(fullBytes + 2 * maxRowBytes);
  #length = 0;
  #restarts: number[] = [];
  #lastKey = "";

  get isFull(): boolean {
    return this.rowCount === maxRows || this.#length >= fullBytes;
  }

  /** Appends a row to a page that is not full. @throws WeirError `NameTooLong` */
  add({ key, mtimeSec, object }: Row): void {
    if (key.length + 3 * (object?.fingerprint.length ?? 0) > maxRowBytes)
      throw new WeirError("NameTooLong", `Cannot index a path of ${key.length} bytes`);
    const isRestart = this.rowCount++ % rowsPerRestart === 0;
    if (isRestart) this.#restarts.push(this.#length);
    const shared = isRestart ? 0 : sharedLength(key, this.#lastKey);
    this.#lastKey = key;
    this.#number(shared);
    this.#number(key.length - shared);
    // Most keys end in a few new bytes, which a loop copies faster than a call.
    for (let i = shared; i < key.length; i++) this.#bytes[this.#length++] = key.charCodeAt(i);
    this.#number(mtimeSec);
    if (object === undefined) return;
    const digits = digest.exec(object.fingerprint)?.[0] ?? "";
    const rest = object.fingerprint.slice(digits.length);
    this.#number(object.size);
    this.#number(8 * Buffer.byteLength(rest) + 2 * kinds.indexOf(object.kind) + (digits ? 1 : 0));
    this.#string(digits, "hex");
    this.#string(rest, "utf8");
    this.#string(object.id, "hex");
  }

  /** Returns the page's bytes, and begins the next page. */
  finish(): Buffer {
    const bytes = this.#bytes;
    let end = this.#length;
    for (const offset of [...this.#restarts, this.rowCount]) end = bytes.writeUInt16LE(offset, end);
    const page = withChecksum(bytes.subarray(0, end));
    this.rowCount = this.#length = 0;
    this.#restarts = [];
    return page;
  }

  #number(value: number): void {
    let left = value;
    for (; left >= 128; left = Math.floor(left / 128))
      this.#bytes[this.#length++] = 128 + (left % 128);
    this.#bytes[this.#length++] = left;
  }

  #string(value: string, encoding: BufferEncoding): void {
    if (value !== "") this.#length += this.#bytes.write(value, this.#length, encoding);
  }
}

export class Page {
  readonly rowCount: number;
  readonly #bytes: Buffer;
  readonly #restartCount: number;

  /** Keeps `bytes`. @throws WeirError `Corrupt` */
  constructor(bytes: Buffer) {
    verified(bytes);
    this.#bytes = bytes;
    this.rowCount = bytes.readUInt16LE(bytes.length - trailerBytes);
    this.#restartCount = Math.ceil(this.rowCount / rowsPerRestart);
  }

  /** Returns the number of rows whose key is less than `key`. */
  countBefore(key: string): number {
    const restarts = bisect(this.#restartCount, (i) => this.#cursorAt(i).skip() < key);
    if (restarts === 0) return 0;
    const cursor = this.#cursorAt(restarts - 1);
    let index = (restarts - 1) * rowsPerRestart;
    while (index < this.rowCount && cursor.skip() < key) index++;
    return index;
  }

  /** Returns the index of the row that has `rank` files before it, and is no directory. */
  indexOfFile(rank: number): number {
    const cursor = this.#cursorAt(0);
    for (let index = 0, left = rank; ; index++)
      if (!cursor.skip().endsWith("/") && left-- === 0) return index;
  }

  rowAt(index: number): Row {
    return this.#cursorBefore(index).read();
  }

  /** Returns the rows from `index` to the end of the page. */
  rowsFrom(index: number): Row[] {
    const [cursor, rows] = [this.#cursorBefore(index), [] as Row[]];
    cursor.decodeAll();
    while (index + rows.length < this.rowCount) rows.push(cursor.read());
    return rows;
  }

  #cursorBefore(index: number): Cursor {
    const cursor = this.#cursorAt(Math.floor(index / rowsPerRestart));
    for (let i = index % rowsPerRestart; i > 0; i--) cursor.skip();
    return cursor;
  }

  #cursorAt(restart: number): Cursor {
    const at = this.#bytes.length - trailerBytes - 2 * (this.#restartCount - restart);
    return new Cursor(this.#bytes, this.#bytes.readUInt16LE(at));
  }
}

class Cursor {
  readonly #bytes: Buffer;
  #at: number;
  #key = "";
  #text: { readonly latin1: string; readonly hex: string } | undefined;

  constructor(bytes: Buffer, at: number) {
    this.#bytes = bytes;
    this.#at = at;
  }

  /** Prepares for many reads. Slicing a string costs a tenth of converting a few bytes. */
  decodeAll(): void {
    this.#text = { latin1: this.#bytes.toString("latin1"), hex: this.#bytes.toString("hex") };
  }

  /** Passes a row, and returns its key. */
  skip(): string {
    const key = this.#nextKey();
    this.#number();
    if (key.endsWith("/")) return key;
    this.#number();
    const flags = this.#number();
    this.#at += 16 * (flags & 1) + (flags >> 3) + idBytes;
    return key;
  }

  read(): Row {
    const key = this.#nextKey();
    const mtimeSec = this.#number();
    if (key.endsWith("/")) return { key, mtimeSec, object: undefined };
    const size = this.#number();
    const flags = this.#number();
    const fingerprint = this.#string(16 * (flags & 1), "hex") + this.#string(flags >> 3, "utf8");
    const [kind, id] = [kinds[(flags >> 1) & 3]!, this.#string(idBytes, "hex")];
    return { key, mtimeSec, object: { size, fingerprint, kind, id } };
  }

  #nextKey(): string {
    const shared = this.#key.slice(0, this.#number());
    return (this.#key = shared + this.#string(this.#number(), "latin1"));
  }

  #number(): number {
    let value = 0;
    for (let scale = 1; ; scale *= 128) {
      const byte = this.#bytes[this.#at++]!;
      value += (byte & 127) * scale;
      if (byte < 128) return value;
    }
  }

  #string(length: number, encoding: "latin1" | "hex" | "utf8"): string {
    const [from, to] = [this.#at, (this.#at += length)];
    if (this.#text === undefined) return this.#bytes.toString(encoding, from, to);
    if (encoding === "hex") return this.#text.hex.slice(2 * from, 2 * to);
    const text = this.#text.latin1.slice(from, to);
    return encoding === "utf8" && nonAscii.test(text)
      ? this.#bytes.toString("utf8", from, to)
      : text;
  }
}

export function sharedLength(a: string, b: string): number {
  let length = 0;
  while (length < a.length && a.charCodeAt(length) === b.charCodeAt(length)) length++;
  return length;
}

/** Returns a copy of `bytes` that ends with their CRC. */
export function withChecksum(bytes: Buffer): Buffer {
  const copy = Buffer.allocUnsafe(bytes.length + 4);
  copy.writeUInt32LE(crc32(bytes), bytes.copy(copy));
  return copy;
}

/** Reverses `withChecksum`. @throws WeirError `Corrupt` */
export function verified(bytes: Buffer): Buffer {
  const content = bytes.subarray(0, -4);
  if (content.length > 0 && crc32(content) === bytes.readUInt32LE(content.length)) return content;
  throw new WeirError("Corrupt", "a checksum is wrong");
}
