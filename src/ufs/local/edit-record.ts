/**
 * The record of a write in place (in-place.ts). It is a hidden file under the name of the file's previous
 * version (replaced.ts), so it is moved, deleted and swept like one.
 *
 *   | header, as padded JSON | the version `keeps`, if it was saved | the bytes to append |
 *
 * Invariants
 * 1. A record is durable before its file changes.
 * 2. Until the write ends, the file has `offset` bytes, followed by a prefix of the bytes to append. Any
 *    other content is another program's. Afterwards the header has the file's fingerprint.
 */
import { type BigIntStats, constants } from "node:fs";
import { type FileHandle, open } from "node:fs/promises";
import { pooledBuffer } from "../../lib/memory/buffer-pool.ts";
import { ignoring, writeAll } from "../../lib/os/file-io.ts";
import { areSameBytes } from "../conditions.ts";
import { replacedName } from "../paths.ts";
import type { ByteRange } from "../types.ts";
import type { Anchor } from "./anchor.ts";
import { contentPart, identityOf, statMatchesFingerprint } from "./stat.ts";

export const headerBytes = 4096;
const magic = "weir-edit 1\n";
const chunkBytes = 1024 ** 2;
/** The owner of what root creates on NFS with `root_squash`. */
const nobody = 65_534;

export interface EditHeader {
  /** Fingerprints that the file had before this write, and before earlier attempts at it. */
  readonly bases: readonly string[];
  /** A version that stays readable. Without `savedBytes`, the file still starts with it. */
  readonly keeps: string | undefined;
  readonly savedBytes: number | undefined;
  /** The write appends the range [offset, size). */
  readonly offset: number;
  readonly size: number;
  /** The file's fingerprint when the write ended, also if it failed. */
  readonly after?: string;
}

export class EditRecord implements AsyncDisposable {
  readonly handle: FileHandle;
  readonly header: EditHeader;

  constructor(handle: FileHandle, header: EditHeader) {
    this.handle = handle;
    this.header = header;
  }

  /** Opens the record of the file `name`, if it has one. */
  static async open(anchor: Anchor, name: string): Promise<EditRecord | undefined> {
    const flags = constants.O_RDONLY | constants.O_NOFOLLOW | constants.O_NONBLOCK;
    const opening = open(anchor.child(replacedName(name)), flags);
    const handle = await ignoring(opening, "ENOENT", "ELOOP", "ENXIO", "EACCES");
    if (handle === undefined) return undefined;
    let header: EditHeader | undefined;
    try {
      const stat = await handle.stat();
      // Anybody who can write to the directory can put a file under this name.
      const isOwn = stat.isFile() && [process.geteuid?.(), nobody].includes(stat.uid);
      header = isOwn ? await readHeader(handle) : undefined;
      return header && new EditRecord(handle, header);
    } finally {
      if (header === undefined) await handle.close();
    }
  }

  /** The position of the bytes to append. */
  get tailOffset(): number {
    return headerBytes + (this.header.savedBytes ?? 0);
  }

  /** Returns whether the record keeps the version `fingerprint` readable. */
  keeps(fingerprint: string): boolean {
    const { keeps } = this.header;
    return keeps !== undefined && contentPart(keeps) === contentPart(fingerprint);
  }

  /** Returns whether the write can have left the file with this status. Compares no bytes. */
  async allows(stat: BigIntStats): Promise<boolean> {
    const { bases, offset, size } = this.header;
    // The write may have ended since the record was opened.
    const { after } = (await readHeader(this.handle)) ?? this.header;
    if (after !== undefined) return statMatchesFingerprint(after, stat);
    const isSameFile = identityOf(bases[0]!) === `${stat.ino}-${stat.birthtimeNs}`;
    return isSameFile && stat.size >= offset && stat.size <= size;
  }

  /** Like `allows`, and compares the tail that an interrupted write has left. */
  async explains(file: FileHandle, stat: BigIntStats): Promise<boolean> {
    const { offset, after } = this.header;
    if (!(await this.allows(stat))) return false;
    if (after !== undefined) return true;
    const [size, from] = [Number(stat.size), this.tailOffset];
    return areSameBytes(
      chunksOf(file, { from: offset, to: size }),
      chunksOf(this.handle, { from, to: from + size - offset }),
    );
  }

  /** Stores the header, once the bytes behind it are written. */
  async commit(): Promise<void> {
    await writeHeader(this.handle, this.header);
    await this.handle.sync();
  }

  /** Records the file's fingerprint, and frees the space of the bytes to append. */
  async end(after: string): Promise<void> {
    await writeHeader(this.handle, { ...this.header, after });
    await this.handle.truncate(this.tailOffset);
  }

  [Symbol.asyncDispose](): Promise<void> {
    return this.handle.close();
  }
}

function writeHeader(handle: FileHandle, header: EditHeader): Promise<void> {
  return writeAll(handle, Buffer.from((magic + JSON.stringify(header)).padEnd(headerBytes)), 0);
}

async function readHeader(handle: FileHandle): Promise<EditHeader | undefined> {
  const { buffer } = await handle.read(Buffer.alloc(headerBytes), 0, headerBytes, 0);
  const text = buffer.toString("latin1");
  if (!text.startsWith(magic)) return undefined;
  try {
    const header = JSON.parse(text.slice(magic.length)) as EditHeader;
    return typeof header.bases[0] === "string" ? header : undefined;
  } catch {
    // It is the previous version of a file that happens to start like a record.
    return undefined;
  }
}

/** Yields a range of an open file, or less if the file ends before. */
export async function* chunksOf(
  handle: FileHandle,
  { from, to }: ByteRange,
): AsyncGenerator<Uint8Array> {
  for (let offset = from; offset < to;) {
    const buffer = pooledBuffer(Math.min(chunkBytes, to - offset));
    const { bytesRead } = await handle.read(buffer, 0, buffer.length, offset);
    if (bytesRead === 0) return;
    offset += bytesRead;
    yield buffer.subarray(0, bytesRead);
  }
}
