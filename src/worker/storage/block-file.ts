/**
 * A block file as the store knows it, and its sidecar: which blocks are there, how long they are, and a crc for each 64
 * KiB of them. Block i lies at i × block size in the data file.
 *
 * Invariants
 * 1. What `blocks` names is in the data file and never changes, but that the last block of a written block file may grow.
 * 2. A `BlockInfo` is never changed, only replaced: who holds one can check exactly the bytes that it describes.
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
import { BlockTable } from "./block-table.ts";
import type { TierDirectory } from "../tiers/directory.ts";
import type { Tier } from "../tiers/tiers.ts";

/** V8 has typed arrays of up to 64 bytes in its heap. */
const fewChecksums = 16;
const isLittleEndian = new Uint8Array(Uint32Array.of(1).buffer)[0] === 1;

/** Bytes under one crc. */
export const crcUnitBytes = unitBytes;

/** What most block files share: a worker has a million of them. */
const noBlocks: ReadonlySet<number> = new Set();
const noFiles: readonly FormerFile[] = [];
const done = Promise.resolve();

/** Where a block file lay before. */
export interface FormerFile {
  readonly directory: TierDirectory;
  readonly path: string;
  readonly bytes: number;
}

export class BlockFile {
  readonly id: BlockFileId;
  readonly key: string;
  readonly blockSizeBytes: number;
  /** Filled block by block from under storage; else written by a client or a job, from its start and without a gap. */
  loaded: boolean;
  directory: TierDirectory;
  /** That of `directory`. */
  tier: Tier;
  kept: boolean;
  blocks = new BlockTable();
  #damaged: ReadonlySet<number> = noBlocks;
  /**
   * The machine was started anew since it was written, and it was not synced or looked at: to be read only by who compares
   * the sums.
   */
  isUnsure = false;
  /** A sync of its data failed: the system may have given up what it was to write, and say nothing the next time. */
  hasFailedSync = false;
  /** Nobody but this process has its file open to write. A client that had it may write behind its end at any time yet. */
  isOwn = false;
  /** What is charged for it, reservations of blocks in flight included. */
  bytes = 0;
  leases = 0;
  writers = 0;
  /** It is kept on a disk that fails, and no other one of this worker has the room for it. */
  isStranded = false;
  /** When it was last read, as far as that counted as a use of its own. */
  usedMs: number | undefined = undefined;
  /** Dropped: what is in flight on it must not publish anything. */
  dropped = false;
  /** Settles when it need not lie still any more, to be moved or repaired: nobody begins to add to it before. */
  stillness: Promise<void> | undefined = undefined;
  /** Earlier places that leases still refer to. */
  formerFiles: readonly FormerFile[] = noFiles;
  /** Orders the writes of its sidecar. */
  sidecarWrites: Promise<void> = done;
  /** That of its last sidecar. */
  revision = 0;
  /** That of the last one that was synced where it lies now: what that names is on the disk. 0: none was. */
  syncedRevision = 0;

  constructor(options: {
    id: BlockFileId;
    blockSizeBytes: number;
    loaded: boolean;
    kept: boolean;
    directory: TierDirectory;
    tier: Tier;
  }) {
    this.id = options.id;
    this.key = blockFileName(options.id);
    this.blockSizeBytes = options.blockSizeBytes;
    this.loaded = options.loaded;
    this.kept = options.kept;
    this.directory = options.directory;
    this.tier = options.tier;
  }

  /** Those that nothing holds any more but leases, which have ended: they are the caller's to remove. */
  takeFormerFiles(): readonly FormerFile[] {
    const taken = this.formerFiles;
    this.formerFiles = noFiles;
    return taken;
  }

  /** Blocks with bytes that are not what was written, or cannot be read, as far as anybody looked. */
  get damaged(): ReadonlySet<number> {
    return this.#damaged;
  }

  noteDamaged(blockIndex: number): void {
    this.#damaged = new Set(this.#damaged).add(blockIndex);
  }

  /** A block is sound, or gone. Answers whether it was known to be damaged. */
  forgetDamaged(blockIndex: number): boolean {
    if (!this.#damaged.has(blockIndex)) return false;
    const left = [...this.#damaged].filter((each) => each !== blockIndex);
    this.#damaged = left.length === 0 ? noBlocks : new Set(left);
    return true;
  }

  /** Has no other blocks than these, which it had before; damage of those that go is none any more. */
  takeBack(blocks: Iterable<readonly [number, BlockInfo]>): void {
    this.blocks = new BlockTable(blocks);
    for (const index of this.#damaged) if (!this.blocks.has(index)) this.forgetDamaged(index);
  }

  /** Whether it is kept, and others should do that: its disk fails and no other one here takes it, or hangs. */
  get isEndangered(): boolean {
    const { hangs, failure } = this.directory;
    return this.kept && (hangs || (this.isStranded && failure !== undefined));
  }

  get path(): string {
    return this.directory.dataPath(this.key);
  }

  /** Where the last byte that is there ends in the file. */
  get end(): number {
    let end = 0;
    for (const [index, { length }] of this.blocks) {
      end = Math.max(end, index * this.blockSizeBytes + length);
    }
    return end;
  }

  /** Bytes that are there from the start without a gap, damaged or not. */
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

const sidecar = struct({
  inode: unsigned<InodeId>(),
  writeId: unsigned<WriteId>(),
  blockSizeBytes: unsigned(),
  loaded: boolean,
  kept: boolean,
  blocks: list(struct({ index: unsigned(), length: unsigned(), crcs: bytes })),
  /** Counts the sidecars of a block file: of two the later one counts. */
  revision: unsigned(),
  /** Of one that was not synced: the run of the machine in which it was written, whose memory alone vouches for the data. */
  run: appended(unsigned()),
});

/** A block file as a sidecar describes it. `run`: see there. */
export interface Described {
  readonly blockFile: BlockFile;
  readonly run: number | undefined;
}

/** The bytes of a sidecar, their crc at the end. */
export function encodeSidecar(blockFile: BlockFile, { synced }: { synced: boolean }): Buffer {
  const body = encode(sidecar, {
    blockSizeBytes: blockFile.blockSizeBytes,
    // Not first: V8 would make a new hidden class each time.
    ...blockFile.id,
    loaded: blockFile.loaded,
    kept: blockFile.kept,
    blocks: [...blockFile.blocks].map(([index, { length, crcs }]) => ({
      index,
      length,
      crcs: new Uint8Array(crcs.buffer, crcs.byteOffset, crcs.byteLength),
    })),
    revision: blockFile.revision,
    run: synced ? undefined : blockFile.directory.machineRun,
  });
  const crc = Buffer.alloc(4);
  crc.writeUInt32BE(crc32(body));
  return Buffer.concat([body, crc]);
}

/** @throws WeirError `Corrupt` or `ProtocolError` for bytes that are no sidecar */
export function decodeSidecar(
  encoded: Buffer,
  place: { directory: TierDirectory; tier: Tier },
): Described {
  const body = encoded.subarray(0, Math.max(0, encoded.length - 4));
  if (encoded.length < 4 || crc32(body) !== encoded.readUInt32BE(body.length)) {
    throw new WeirError("Corrupt", "Cannot read a block file's sidecar: its crc is wrong");
  }
  const { inode, writeId, blocks, revision, run, ...rest } = decode(sidecar, body, "sidecar");
  const blockFile = new BlockFile({ id: { inode, writeId }, ...rest, ...place });
  blockFile.revision = revision;
  for (const { index, length, crcs } of blocks) {
    if (crcs.length !== 4 * Math.ceil(length / crcUnitBytes)) {
      throw new WeirError("Corrupt", "Cannot read a block file's sidecar: crcs are missing");
    }
    blockFile.blocks.set(index, { length, crcs: checksumsOf(crcs) });
    blockFile.bytes += length;
  }
  return { blockFile, run };
}

/** In the order of this machine, which wrote them. Few of them lie in the heap: memory of their own costs more than they do. */
function checksumsOf(encoded: Uint8Array): Uint32Array {
  const count = encoded.length / 4;
  if (count > fewChecksums) return new Uint32Array(Uint8Array.from(encoded).buffer);
  const checksums = new Uint32Array(count);
  const view = new DataView(encoded.buffer, encoded.byteOffset, encoded.length);
  for (let i = 0; i < count; i++) checksums[i] = view.getUint32(4 * i, isLittleEndian);
  return checksums;
}

/** Whether `unit`, the bytes of the block from `unitIndex` × 64 KiB on, is what was written. */
export function unitIsIntact(block: BlockInfo, unitIndex: number, unit: Uint8Array): boolean {
  return crc32(unit) === block.crcs[unitIndex];
}

export function areEqual(one: BlockInfo, other: BlockInfo): boolean {
  return (
    one.length === other.length && one.crcs.every((crc, unitIndex) => crc === other.crcs[unitIndex])
  );
}
