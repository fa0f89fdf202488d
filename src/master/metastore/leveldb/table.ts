/**
 * LevelDB's table files (doc/table_format.md of its sources): blocks of data | compression (1) | crc (4), one behind the
 * other, and a footer that says where the index of the data blocks and that of the others are. Pure.
 */
import { crc32c } from "../../../lib/codec/crc32.ts";
import { Bytes, type Entry, isValue, keyTrailerBytes } from "./encoding.ts";
import { unmasked } from "./log.ts";
import { decompressed } from "./snappy.ts";

const trailerBytes = 5;
const footerBytes = 48;
const magic = Buffer.from("57fb808b247547db", "hex");
const snappy = 1;

interface Handle {
  readonly offset: number;
  readonly size: number;
}

/** A table that is read piece by piece. */
export interface TableFile {
  readonly size: number;
  /** Bytes that lie within it, in memory of their own. */
  read(offset: number, size: number): Buffer;
  /** What is thrown for damage at an offset. */
  damaged(offset: number): Error;
}

/** Blocks between two pauses of `lookThrough`: a quarter of a megabyte. */
const blocksAtOnce = 64;

/**
 * The offset of what is damaged; undefined for a table of which every byte is as it was written. Yields where its caller may do other
 * work.
 */
export function* lookThrough(table: Buffer): Generator<undefined, number | undefined> {
  const footerAt = Math.max(0, table.length - footerBytes);
  const indexes = indexesIn(table.subarray(footerAt));
  if (indexes === undefined) return footerAt;
  const blocks = table.subarray(0, footerAt);
  const blockOf = ({ offset, size }: Handle) =>
    blocks.subarray(offset, offset + size + trailerBytes);
  const handles = [...indexes];
  for (const index of indexes) {
    if (!isSound(blockOf(index), index)) return index.offset;
    handles.push(...handlesIn(contentOf(blockOf(index))));
    yield;
  }
  handles.sort((a, b) => a.offset - b.offset);
  let at = 0;
  for (const [count, handle] of handles.entries()) {
    // Blocks leave no byte between them that none of their sums covers.
    if (handle.offset !== at || !isSound(blockOf(handle), handle)) return at;
    at += handle.size + trailerBytes;
    if (count % blocksAtOnce === 0) yield;
  }
  return at === footerAt ? undefined : at;
}

/** The entries of a table from a key on, block by block: by their keys, and of one key the latest first. Each block's sum is checked. */
export function* entriesOfTable(table: TableFile, from: string): Generator<Entry[], void> {
  const footerAt = Math.max(0, table.size - footerBytes);
  const indexes = indexesIn(table.read(footerAt, table.size - footerAt));
  if (indexes === undefined) throw table.damaged(footerAt);
  const entriesAt = (handle: Handle) => {
    const { offset, size } = handle;
    if (offset + size + trailerBytes > footerAt) throw table.damaged(footerAt);
    const block = table.read(offset, size + trailerBytes);
    if (!isSound(block, handle)) throw table.damaged(offset);
    return entriesIn(contentOf(block));
  };
  // No key of a block is behind the one that the index has for it.
  for (const { key: bound, value } of entriesAt(indexes[1])) {
    if (bound < from) continue;
    const entries = entriesAt(handleIn(new Bytes(value))).filter(({ key }) => key >= from);
    yield entries.map((entry) => (entry.kind === isValue ? entry : { ...entry, value: undefined }));
  }
}

/** Where a footer says that the index of the other blocks is, and that of the data; undefined for what is no footer. */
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

/** Of a block with its trailer. */
function isSound(block: Buffer, { size }: Handle): boolean {
  if (block.length !== size + trailerBytes) return false;
  return crc32c(block.subarray(0, size + 1)) === unmasked(block.readUInt32LE(size + 1));
}

/**
 * The entries of a sound block, without the places at its end from which one may begin to read. Each is: how much of the key is
 * that of the one before, how much is its own, the length of the value, the own part of the key, the value.
 */
function contentOf(block: Buffer): Bytes {
  const stored = block.subarray(0, -trailerBytes);
  const content = block[stored.length] === snappy ? decompressed(stored) : stored;
  const restarts = content.readUInt32LE(content.length - 4);
  return new Bytes(content.subarray(0, content.length - 4 * (restarts + 1)));
}

/** The values of an index block. */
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

/** As it lies in a block, where a key that was removed has an empty value. */
interface BlockEntry extends Entry {
  readonly kind: number;
  readonly value: Buffer;
}

/** The key that was read last, with its trailer. */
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
