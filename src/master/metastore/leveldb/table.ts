/**
 * Parses LevelDB table files (see doc/table_format.md in LevelDB). A table is a series of blocks,
 * followed by a footer that locates the metaindex and index blocks. Each block ends with a 1-byte
 * compression type and a 4-byte CRC.
 */
import { uncompressSync } from "snappy";
import { crc32c } from "@node-rs/crc32";
import { Bytes, type Entry, isValue, keyTrailerBytes } from "./encoding.ts";
import { unmasked } from "./log.ts";

const trailerBytes = 5;
const footerBytes = 48;
const magic = Buffer.from("57fb808b247547db", "hex");
const snappy = 1;
/** At best, Snappy encodes 64 bytes in three. */
const maxExpansion = 22;

interface Handle {
  readonly offset: number;
  readonly size: number;
}

/** Random access to a table file. */
export interface TableFile {
  readonly size: number;
  /** Reads an in-bounds range into a new buffer. */
  read(offset: number, size: number): Buffer;
  /** Creates the error for corruption at an offset. */
  damaged(offset: number): Error;
}

/** Number of blocks (about 256 KiB) that `verifyTable` verifies between yields. */
const blocksAtOnce = 64;

/** Returns the offset of any corruption in a table. Yields so that the caller can do other work. */
export function* verifyTable(table: Buffer): Generator<undefined, number | undefined> {
  const footerAt = Math.max(0, table.length - footerBytes);
  const indexes = indexesIn(table.subarray(footerAt));
  if (indexes === undefined) return footerAt;
  const blocks = table.subarray(0, footerAt);
  const blockOf = ({ offset, size }: Handle) =>
    blocks.subarray(offset, offset + size + trailerBytes);
  const handles = [...indexes];
  for (const index of indexes) {
    const content = contentOf(blockOf(index), index);
    if (content === undefined) return index.offset;
    handles.push(...handlesIn(content));
    yield;
  }
  handles.sort((a, b) => a.offset - b.offset);
  let at = 0;
  for (const [count, handle] of handles.entries()) {
    // Blocks must be contiguous, so that every byte is covered by a checksum.
    if (handle.offset !== at || !isIntact(blockOf(handle), handle)) return at;
    at += handle.size + trailerBytes;
    if (count % blocksAtOnce === 0) yield;
  }
  return at === footerAt ? undefined : at;
}

/**
 * Yields the entries with keys at or after `from`, one block at a time, verifying each block's
 * checksum. Versions of the same key are ordered newest first.
 */
export function* entriesOfTable(table: TableFile, from: string): Generator<Entry[], void> {
  const footerAt = Math.max(0, table.size - footerBytes);
  const indexes = indexesIn(table.read(footerAt, table.size - footerAt));
  if (indexes === undefined) throw table.damaged(footerAt);
  const entriesAt = (handle: Handle) => {
    const { offset, size } = handle;
    if (offset + size + trailerBytes > footerAt) throw table.damaged(footerAt);
    const content = contentOf(table.read(offset, size + trailerBytes), handle);
    if (content === undefined) throw table.damaged(offset);
    return entriesIn(content);
  };
  // A block's index key is an upper bound on its keys, so blocks whose bound is below `from` can be
  // skipped without reading them.
  for (const { key: bound, value } of entriesAt(indexes[1])) {
    if (bound < from) continue;
    const entries = entriesAt(handleIn(new Bytes(value))).filter(({ key }) => key >= from);
    yield entries.map((entry) => (entry.kind === isValue ? entry : { ...entry, value: undefined }));
  }
}

/** Returns the metaindex and index handles, or undefined if the footer is invalid. */
function indexesIn(footer: Buffer): readonly [Handle, Handle] | undefined {
  if (footer.length < footerBytes || !footer.subarray(-magic.length).equals(magic))
    return undefined;
  const bytes = new Bytes(footer.subarray(0, -magic.length));
  const indexes = [handleIn(bytes), handleIn(bytes)] as const;
  return bytes.rest().some((byte) => byte !== 0) ? undefined : indexes;
}

function handleIn(bytes: Bytes): Handle {
  return { offset: bytes.number(), size: bytes.number() };
}

/** Verifies the length and checksum of a block, including its trailer. */
function isIntact(block: Buffer, { size }: Handle): boolean {
  if (block.length !== size + trailerBytes) return false;
  return crc32c(block.subarray(0, size + 1)) === unmasked(block.readUInt32LE(size + 1));
}

/**
 * Returns a block's entries without the restart array, or undefined if it is corrupt. Each entry
 * is: shared key length | unshared key length | value length | key suffix | value.
 */
function contentOf(block: Buffer, handle: Handle): Bytes | undefined {
  if (!isIntact(block, handle)) return undefined;
  const stored = block.subarray(0, -trailerBytes);
  try {
    const content = block[stored.length] === snappy ? decompressed(stored) : stored;
    const restarts = content.readUInt32LE(content.length - 4);
    return new Bytes(content.subarray(0, content.length - 4 * (restarts + 1)));
  } catch {
    return undefined;
  }
}

/** @throws Error if `stored` is not valid Snappy data */
function decompressed(stored: Buffer): Buffer {
  // The library allocates the announced size before it looks at the data.
  if (new Bytes(stored).number() > maxExpansion * stored.length) throw new RangeError("too large");
  // Without the copy, the output is freed only between turns of the event loop, and a scan of the
  // whole database takes one turn.
  return uncompressSync(stored, { copyOutputData: true }) as Buffer;
}

/** Decodes the block handles in an index block. */
function handlesIn(content: Bytes): Handle[] {
  const handles: Handle[] = [];
  while (!content.isAtEnd) {
    content.number();
    const keyBytes = content.number();
    const valueBytes = content.number();
    content.take(keyBytes);
    handles.push(handleIn(new Bytes(content.take(valueBytes))));
  }
  return handles;
}

/** An entry as stored in a block, where a deletion has an empty value. */
interface BlockEntry extends Entry {
  readonly kind: number;
  readonly value: Buffer;
}

/** The previous key with its trailer, used to undo prefix compression. */
let lastKey = Buffer.alloc(1024);

function entriesIn(content: Bytes): BlockEntry[] {
  const entries: BlockEntry[] = [];
  while (!content.isAtEnd) {
    const shared = content.number();
    const end = shared + content.number();
    const valueBytes = content.number();
    if (end > lastKey.length) lastKey = Buffer.concat([lastKey], end);
    for (let at = shared; at < end; at++) lastKey[at] = content.number8();
    const keyEnd = end - keyTrailerBytes;
    entries.push({
      key: lastKey.toString("latin1", 0, keyEnd),
      kind: lastKey[keyEnd]!,
      sequence: lastKey.readUIntLE(keyEnd + 1, 6),
      value: content.take(valueBytes),
    });
  }
  return entries;
}
