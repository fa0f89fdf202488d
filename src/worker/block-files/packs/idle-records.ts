/** Stores the state of clean, unused pack records in typed arrays instead of `BlockFile` objects. */
import type { BlockFileId } from "../../../blocks/types.ts";
import { Column } from "../../../lib/collections/column.ts";
import { BlockFile, maxPackedBytes, type Tier } from "../block-file.ts";
import type { Pack } from "./pack.ts";
import { unitBytes } from "../../../lib/codec/chunk-checksums.ts";

const crcsPerRow = maxPackedBytes / unitBytes;
const flag = { loaded: 1, synced: 2, unverified: 4, read: 8, secondCopy: 16 };

export class IdleRecords {
  readonly #blockSizeBytes: number;
  readonly #slots = new Column(Uint16Array);
  readonly #offsets = new Column(Uint32Array);
  readonly #lengths = new Column(Uint32Array);
  readonly #crcs = new Column(Uint32Array);
  readonly #revisions = new Column(Float64Array);
  readonly #flags = new Column(Uint8Array);

  constructor(blockSizeBytes: number) {
    this.#blockSizeBytes = blockSizeBytes;
  }

  /** Stores a block file and returns its pack, unless `load` could not restore its whole state. */
  save(row: number, blockFile: BlockFile): Pack | undefined {
    const { record, dirty, leases, writers, damaged, formerFiles, hasFailedSync } = blockFile;
    if (record === undefined || dirty || blockFile.isSpare || hasFailedSync) return undefined;
    if (leases + writers + damaged.size + formerFiles.length > 0) return undefined;
    const { length } = record;
    const block = blockFile.blocks.get(0);
    if (block?.length !== length || blockFile.bytes !== length) return undefined;
    if (blockFile.blockSizeBytes !== Math.max(this.#blockSizeBytes, length)) return undefined;
    this.#slots.set(row, record.slot);
    this.#offsets.set(row, record.offset);
    this.#lengths.set(row, length);
    for (const [i, crc] of block.crcs.entries()) this.#crcs.set(crcsPerRow * row + i, crc);
    this.#revisions.set(row, blockFile.revision);
    this.#flags.set(
      row,
      (blockFile.loaded ? flag.loaded : 0) |
        (blockFile.syncedRevision > 0 ? flag.synced : 0) |
        (blockFile.isSecondCopy ? flag.secondCopy : 0) |
        (blockFile.isUnverified ? flag.unverified : 0) |
        (blockFile.readBlocks === 0 ? 0 : flag.read),
    );
    return record.pack;
  }

  load(row: number, id: BlockFileId, pack: Pack, tier: Tier): BlockFile {
    const length = this.#lengths.get(row);
    const blockFile = new BlockFile({
      id,
      blockSizeBytes: Math.max(this.#blockSizeBytes, length),
      loaded: this.#has(row, flag.loaded),
      dirty: false,
      isSecondCopy: this.#has(row, flag.secondCopy),
      directory: pack.directory,
      tier,
    });
    const crcs = new Uint32Array(Math.ceil(length / unitBytes));
    for (let i = 0; i < crcs.length; i++) crcs[i] = this.#crcs.get(crcsPerRow * row + i);
    blockFile.blocks.set(0, { length, crcs });
    blockFile.bytes = length;
    const [slot, offset] = [this.#slots.get(row), this.#offsets.get(row)];
    blockFile.record = { id, pack, slot, offset, length };
    blockFile.revision = this.#revisions.get(row);
    // A record's data never changes, so it only matters whether it was ever synced.
    if (this.#has(row, flag.synced)) blockFile.syncedRevision = blockFile.revision;
    blockFile.isUnverified = this.isUnverified(row);
    blockFile.readBlocks = Number(this.#has(row, flag.read));
    return blockFile;
  }

  isUnverified(row: number): boolean {
    return this.#has(row, flag.unverified);
  }

  #has(row: number, bit: number): boolean {
    return (this.#flags.get(row) & bit) !== 0;
  }
}
