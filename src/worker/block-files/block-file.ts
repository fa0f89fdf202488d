/**
 * The in-memory state of a block file, and the format of its sidecar file, which lists its blocks
 * with their lengths and one CRC per 64 KiB. Block i starts at i × block size. `Tier` is here too,
 * because a tier and its block files refer to each other.
 *
 * Invariants
 * 1. Every block in `blocks` is in the data file and immutable, except that the last block of a
 *    written block file may grow.
 * 2. A `BlockInfo` is replaced, never mutated, so a reader can always verify the bytes it covers.
 */
import type { BlockInfo } from "../../blocks/block-checksums.ts";
import { type BlockFileId, blockFileName } from "../../blocks/types.ts";
import { crc32 } from "../../lib/codec/crc32.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, WriteId } from "../../lib/ids.ts";
import {
  appended,
  boolean,
  bytes,
  decode,
  encode,
  list,
  struct,
  unsigned,
} from "../../lib/codec/schema.ts";
import { unitBytes } from "../../lib/codec/chunk-checksums.ts";
import { type PackRecord, Packs } from "./packs/pack.ts";
import { BlockTable } from "./block-table.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import type { Medium } from "../../rpc/protocol/types/workers.ts";

/** The `stripe` in the id of a filling file. No stripe starts at this offset. */
export const fillingStripe = 1;

export function fillingIdOf({ inode, writeId }: BlockFileId): BlockFileId {
  return { inode, writeId, stripe: fillingStripe };
}

/** Largest block file that is stored in a shared pack file. */
export const maxPackedBytes = 256 * 1024;

/**
 * A tier stops adding to pack files once its usage reaches this multiple of its quota. Usage here
 * includes deleted data that has not been compacted away yet.
 */
const maxOvercommit = 1.25;

/** Shared empty values, which save memory when a worker has a million block files. */
const noBlocks: ReadonlySet<number> = new Set();
const noFiles: readonly FormerFile[] = [];
const done = Promise.resolve();

/** The data file left behind when a block file moves to another directory or tier. */
export interface FormerFile {
  readonly directory: TierDirectory;
  readonly path: string;
  readonly bytes: number;
}

export interface NewBlockFile {
  readonly loaded: boolean;
  readonly dirty: boolean;
  /** The space to reserve. */
  readonly bytes: number;
  readonly blockLength?: number;
  /** Overrides the choice of a tier. The caller has checked its space. */
  readonly tier?: Tier;
  /** Overrides the choice of a directory in `tier`. */
  readonly directory?: TierDirectory;
  readonly isSecondCopy?: boolean | undefined;
}

export class BlockFile {
  readonly id: BlockFileId;
  readonly key: string;
  readonly blockSizeBytes: number;
  /** For a stripe, whose own "blocks" are pages: the length of the block that it is part of. */
  readonly blockLength: number | undefined;
  /** True if loaded from a UFS; false if written sequentially by a client or job. */
  loaded: boolean;
  /** Another worker owns the data (see second-copies.ts). Never set for a dirty replica. */
  isSecondCopy: boolean;
  /** A clean replica of data that may not be in the UFS. It can save a file whose holders are lost. */
  isSpare: boolean;
  directory: TierDirectory;
  /** The tier that contains `directory`. */
  tier: Tier;
  #dirty: boolean;
  /** The block file's row in the index, unless it has been dropped. */
  row: number | undefined = undefined;
  /** Set by the index, which may discard this object and restore it later. */
  onChange: ((blockFile: BlockFile) => void) | undefined = undefined;
  /**
   * Set if this block file is stored inside a shared pack file. It then has one block and cannot
   * grow.
   */
  record: PackRecord | undefined = undefined;
  blocks = new BlockTable();
  #damaged: ReadonlySet<number> = noBlocks;
  /** The data was unsynced at the last reboot and has not been checked for corruption since. */
  isUnverified = false;
  /**
   * Set after a failed fsync. The kernel may have discarded the dirty pages, so a later successful
   * fsync would not mean that the data is on disk.
   */
  hasFailedSync = false;
  /** The sync that `WriteOut` has in flight. It can outlast its writer, and never rejects. */
  backgroundSync: Promise<void> | undefined = undefined;
  /**
   * True if only the worker can write to the data file: no local client still has it open for
   * writing.
   */
  isOwn = false;
  /** Bytes charged to the tier, including reservations for blocks in flight. */
  bytes = 0;
  #leases = 0;
  #writers = 0;
  /** The replica is dirty, its disk is failing, and no other local disk has space for it. */
  isStranded = false;
  /** A bit set of the blocks that have been read, by index modulo 32. */
  readBlocks = 0;
  /**
   * The block file has been deleted. Writes and loads that are still in flight must not make their
   * blocks readable.
   */
  dropped = false;
  /** Exclusive lock held during a move or repair. Writers must wait for it to settle. */
  exclusiveLock: Promise<void> | undefined = undefined;
  /**
   * Data files left at earlier locations by moves. They are deleted once no client has a lease to
   * read them directly.
   */
  formerFiles: readonly FormerFile[] = noFiles;
  /** Serializes sidecar writes. */
  sidecarWrites: Promise<void> = done;
  /**
   * Version number of the block file's metadata file (sidecar). It increases with each write of it.
   */
  revision = 0;
  /** The latest `revision` of the metadata file that was fsynced in the current directory, or 0. */
  syncedRevision = 0;

  constructor(
    options: Pick<
      BlockFile,
      "id" | "blockSizeBytes" | "loaded" | "dirty" | "directory" | "tier"
    > & {
      readonly blockLength?: number | undefined;
      readonly isSecondCopy?: boolean | undefined;
      readonly isSpare?: boolean | undefined;
    },
  ) {
    this.blockLength = options.blockLength;
    this.id = options.id;
    this.key = blockFileName(options.id);
    this.blockSizeBytes = options.blockSizeBytes;
    this.loaded = options.loaded;
    this.isSecondCopy = options.isSecondCopy === true;
    this.isSpare = options.isSpare === true;
    this.#dirty = options.dirty;
    this.directory = options.directory;
    this.tier = options.tier;
  }

  /** The replica is dirty: it must not be evicted until the masters release it. */
  get dirty(): boolean {
    return this.#dirty;
  }

  set dirty(dirty: boolean) {
    this.#dirty = dirty;
    if (dirty) this.isSecondCopy = this.isSpare = false;
    this.onChange?.(this);
  }

  get leases(): number {
    return this.#leases;
  }

  set leases(leases: number) {
    this.#leases = leases;
    this.onChange?.(this);
  }

  get writers(): number {
    return this.#writers;
  }

  set writers(writers: number) {
    this.#writers = writers;
    this.onChange?.(this);
  }

  /**
   * Empties `formerFiles` and returns its contents. The caller deletes those files once no client
   * is reading them.
   */
  takeFormerFiles(): readonly FormerFile[] {
    const taken = this.formerFiles;
    this.formerFiles = noFiles;
    if (taken.length > 0) this.onChange?.(this);
    return taken;
  }

  /** Blocks known to be corrupt or unreadable. */
  get damaged(): ReadonlySet<number> {
    return this.#damaged;
  }

  noteDamaged(blockIndex: number): void {
    this.#damaged = new Set(this.#damaged).add(blockIndex);
  }

  /** Clears a block's corrupt mark and returns whether it was set. */
  forgetDamaged(blockIndex: number): boolean {
    if (!this.#damaged.has(blockIndex)) return false;
    const left = [...this.#damaged].filter((each) => each !== blockIndex);
    this.#damaged = left.length === 0 ? noBlocks : new Set(left);
    return true;
  }

  /** Rolls back to an earlier set of blocks, clearing the corrupt marks of removed ones. */
  rollBackTo(blocks: Iterable<readonly [number, BlockInfo]>): void {
    this.blocks = new BlockTable(blocks);
    for (const index of this.#damaged) if (!this.blocks.has(index)) this.forgetDamaged(index);
  }

  /** Whether the replica is dirty and stuck on a failed or hung disk. */
  get isEndangered(): boolean {
    const { hangs, failure } = this.directory;
    return this.dirty && (hangs || (this.isStranded && failure !== undefined));
  }

  get path(): string {
    return this.record?.pack.path ?? this.directory.dataPath(this.key);
  }

  /**
   * Where this block file's data starts in the file at `path`: 0, unless that is a shared pack
   * file. Do not await between reading `path` and `offset`, because a move changes both.
   */
  get offset(): number {
    return this.record?.offset ?? 0;
  }

  /** The file offset at which the last block ends. */
  get end(): number {
    let end = 0;
    for (const [index, { length }] of this.blocks) {
      end = Math.max(end, index * this.blockSizeBytes + length);
    }
    return end;
  }

  /** Length of the contiguous data from offset 0, including corrupt blocks. */
  get prefixLength(): number {
    return this.#lengthWithout(noBlocks);
  }

  /** As `prefixLength`, up to the first block that is known to be damaged. */
  get soundLength(): number {
    return this.#lengthWithout(this.damaged);
  }

  #lengthWithout(left: ReadonlySet<number>): number {
    for (let index = 0, length = 0; ; index++) {
      const block = left.has(index) ? undefined : this.blocks.get(index);
      length += block?.length ?? 0;
      if (block === undefined || block.length < this.blockSizeBytes) return length;
    }
  }
}

export const sidecar = struct({
  inode: unsigned<InodeId>(),
  writeId: unsigned<WriteId>(),
  blockSizeBytes: unsigned(),
  loaded: boolean,
  dirty: boolean,
  blocks: list(struct({ index: unsigned(), length: unsigned(), crcs: bytes })),
  /** Increases with each write. If there are two sidecars, the higher revision wins. */
  revision: unsigned(),
  /**
   * The machine's boot id, present only if the data was not synced. If it differs at startup, the
   * machine has rebooted and the data must be verified.
   */
  run: appended(unsigned()),
  stripe: appended(unsigned()),
  blockLength: appended(unsigned()),
  isSecondCopy: appended(boolean),
  isSpare: appended(boolean),
});

/**
 * The decoded metadata file (sidecar) of a block file. If the data had not been fsynced, `run` is
 * the machine's boot id at the time of writing.
 */
export interface DecodedSidecar {
  readonly blockFile: BlockFile;
  readonly run: number | undefined;
}

/** Encodes a block file's metadata file (its sidecar), with a trailing CRC. */
export function encodeSidecar(blockFile: BlockFile, { synced }: { synced: boolean }): Buffer {
  const body = encode(sidecar, {
    blockSizeBytes: blockFile.blockSizeBytes,
    // Keep this spread after another property. An object literal that starts with a spread is slow,
    // because V8 creates a new hidden class for it on every call.
    ...blockFile.id,
    loaded: blockFile.loaded,
    dirty: blockFile.dirty,
    blocks: [...blockFile.blocks].map(([index, { length, crcs }]) => ({
      index,
      length,
      crcs: new Uint8Array(crcs.buffer, crcs.byteOffset, crcs.byteLength),
    })),
    blockLength: blockFile.blockLength,
    isSecondCopy: blockFile.isSecondCopy || undefined,
    isSpare: blockFile.isSpare || undefined,
    revision: blockFile.revision,
    run: synced ? undefined : blockFile.directory.bootId,
  });
  const crc = Buffer.alloc(4);
  crc.writeUInt32BE(crc32(body));
  return Buffer.concat([body, crc]);
}

/** Decodes a sidecar. @throws WeirError `Corrupt` or `ProtocolError` if it is invalid */
export function decodeSidecar(
  encoded: Uint8Array,
  location: { directory: TierDirectory; tier: Tier },
): DecodedSidecar {
  const body = encoded.subarray(0, Math.max(0, encoded.length - 4));
  if (encoded.length < 4 || crc32(body) !== Buffer.from(encoded.subarray(-4)).readUInt32BE()) {
    throw new WeirError("Corrupt", "Cannot read a block file's metadata file: checksum mismatch");
  }
  const { inode, writeId, stripe, blocks, revision, run, ...rest } = decode(
    sidecar,
    body,
    "sidecar",
  );
  const id = stripe === undefined ? { inode, writeId } : { inode, writeId, stripe };
  const blockFile = new BlockFile({ id, ...rest, ...location });
  blockFile.revision = revision;
  for (const { index, length, crcs } of blocks) {
    if (crcs.length !== 4 * Math.ceil(length / unitBytes)) {
      throw new WeirError(
        "Corrupt",
        "Cannot read a block file's metadata file: checksums are missing",
      );
    }
    // The first copy aligns the bytes. V8 stores the second without an ArrayBuffer if it is short.
    const checksums = new Uint32Array(new Uint8Array(crcs).buffer).slice();
    blockFile.blocks.set(index, { length, crcs: checksums });
    blockFile.bytes += length;
  }
  return { blockFile, run };
}

/** Whether the block's 64 KiB unit at `unitIndex` matches its checksum. */
export function unitIsIntact(block: BlockInfo, unitIndex: number, unit: Uint8Array): boolean {
  return crc32(unit) === block.crcs[unitIndex];
}

export function areEqual(one: BlockInfo, other: BlockInfo): boolean {
  return (
    one.length === other.length && one.crcs.every((crc, unitIndex) => crc === other.crcs[unitIndex])
  );
}

/**
 * Capacity accounting for the block files on one medium. Usage stays within the
 * quota and known disk space, except for data found at startup.
 */
export class Tier {
  /** Index of the tier; 0 is the fastest. */
  readonly level: number;
  readonly medium: Medium;
  readonly directories: readonly TierDirectory[];
  quotaBytes: number;
  readonly #packs: readonly Packs[];

  constructor(options: Pick<Tier, "level" | "medium" | "directories" | "quotaBytes">) {
    this.level = options.level;
    this.medium = options.medium;
    this.directories = options.directories;
    this.quotaBytes = options.quotaBytes;
    this.#packs = options.directories.map((directory) => new Packs(directory));
  }

  packsIn(directory: TierDirectory): Packs {
    return this.#packs[this.directories.indexOf(directory)]!;
  }

  /**
   * Bytes of deleted data in pack files, which compaction would free. Not included in `usedBytes`.
   */
  get deadBytes(): number {
    return this.#packs.reduce((sum, { deadBytes }) => sum + deadBytes, 0);
  }

  /**
   * Allocates space for a small block file in one of the directory's pack files. Returns undefined
   * if too much deleted data awaits compaction, which bounds the wasted space.
   */
  reserveRecord(directory: TierDirectory, { id, bytes }: BlockFile): PackRecord | undefined {
    if (this.usedBytes + this.deadBytes > maxOvercommit * this.quotaBytes) return undefined;
    return this.packsIn(directory).reserve(id, bytes, this);
  }

  get usedBytes(): number {
    return this.directories.reduce((sum, { usedBytes }) => sum + usedBytes, 0);
  }

  /** Effective capacity: the quota, limited by the available disk space. */
  get limitBytes(): number {
    const open = this.directories.filter(({ failure }) => failure === undefined);
    const isFirstOnDisk = ({ device }: TierDirectory, i: number) =>
      device === undefined || open.findIndex((each) => each.device === device) === i;
    const freeBytes = open.filter(isFirstOnDisk).reduce((sum, each) => sum + each.freeBytes, 0);
    return Math.min(this.quotaBytes, this.usedBytes + freeBytes);
  }

  /** Whether at least one directory is usable. */
  get isInService(): boolean {
    return this.directories.some(({ failure }) => failure === undefined);
  }

  /**
   * Returns the least full healthy directory. Skips those that already contain `blockFile`, or a
   * copy of it left by an earlier move.
   */
  directoryFor(blockFile?: BlockFile): TierDirectory | undefined {
    const taken = new Set(blockFile?.formerFiles.map(({ directory }) => directory));
    if (blockFile !== undefined) taken.add(blockFile.directory);
    const open = this.directories.filter((each) => each.failure === undefined && !taken.has(each));
    const isEmptier = (one: TierDirectory, other: TierDirectory) =>
      fullness(one) - fullness(other) || one.usedBytes - other.usedBytes;
    return open.sort(isEmptier)[0];
  }
}

/** Returns the used fraction of a directory's capacity, or 0 if the capacity is unknown. */
function fullness({ usedBytes, freeBytes }: TierDirectory): number {
  return freeBytes === 0 ? 1 : usedBytes / (usedBytes + freeBytes);
}
