/**
 * A pack file stores many small block files, each called a record. It begins with an index of
 * fixed-size entries (slots), followed by the data. Each slot holds the metadata of one record.
 *
 * Invariants
 * 1. Data ranges, slots and file names are never reused. A reader with an outdated location gets
 *    the right bytes or finds the file missing, but never gets another record's bytes.
 * 2. Slots are overwritten in place and never cross a disk sector, so updates are atomic even in a
 *    power failure. Deleting a record zeroes its slot, which needs no free space.
 * 3. Nothing is appended to a pack after a restart or a failed write, so a torn write at its end
 *    only wastes space.
 */
import { randomBytes } from "node:crypto";
import { link, unlink } from "node:fs/promises";
import { basename, join } from "node:path";
import { indexBytes, slotBytes, slotCount } from "../../../blocks/pack-slots.ts";
import type { BlockFileId } from "../../../blocks/types.ts";
import { assert } from "../../../lib/assert.ts";
import { WeirError } from "../../../lib/errors.ts";
import { ignoring, writeAllFully } from "../../../lib/os/file-io.ts";
import type { TierFile } from "../../../lib/os/guarded-file.ts";
import { batched } from "../../tiers/group-commit.ts";
import type { TierDirectory } from "../../tiers/directory.ts";

export const maxDataBytes = 8 * 1024 ** 2;
const emptySlot = Buffer.alloc(slotBytes);

/** The location of one small block file inside a shared pack file. */
export interface PackRecord {
  readonly id: BlockFileId;
  readonly pack: Pack;
  readonly slot: number;
  /** Position of the data in the pack file. */
  readonly offset: number;
  readonly length: number;
}

/** The packs of one tier directory. */
export class Packs {
  readonly directory: TierDirectory;
  readonly all = new Set<Pack>();
  /** The pack file to which new block files are appended. */
  current: Pack | undefined;
  /** Space in pack files that deleted block files still occupy. Not included in `usedBytes`. */
  deadBytes = 0;

  constructor(directory: TierDirectory) {
    this.directory = directory;
  }

  /**
   * Allocates space in a pack file for a block file, starting a new pack if the current one is
   * full. The caller must eventually free it with `Pack.remove`.
   */
  reserve(id: BlockFileId, length: number, tier: { readonly quotaBytes: number }): PackRecord {
    const limitBytes = Math.min(maxDataBytes, tier.quotaBytes / 16);
    if (this.current?.hasSlot !== true || this.current.dataBytes + length > limitBytes) {
      this.current = new Pack(this, `pack-${randomBytes(8).toString("hex")}`);
    }
    return this.current.reserve(id, length);
  }
}

interface Write {
  readonly position: number;
  readonly bytes: Uint8Array;
}

/** The queues of a pack that is being written. */
interface Batches {
  // Data writes and index writes go in separate batches. A deletion only writes the index, and must
  // not fail because a data write in its batch found the disk full.
  readonly writeData: (write: Write) => Promise<void>;
  readonly writeSlot: (write: Write) => Promise<void>;
  readonly sync: (nothing: undefined) => Promise<void>;
  callCount: number;
}

interface SharedFile {
  readonly opening: Promise<TierFile>;
  callCount: number;
}

/** A record's block file: its id, or its row in the block file index, which takes less memory. */
export type Owner = BlockFileId | number;

/** One pack file. Its I/O methods throw system errors, or `Unavailable` if the disk hangs. */
export class Pack {
  readonly path: string;
  /** Size of the data area, including deleted records. */
  dataBytes = 0;
  deadBytes = 0;
  readonly #packs: Packs;
  /** The block files in this pack, by their position in its index. Undefined for deleted ones. */
  readonly #records: (Owner | undefined)[] = [];
  #exists: boolean;
  #isNameSynced = false;
  #hasFailedSync = false;
  /** Exists only during calls, because a worker can have millions of packs. */
  #batches: Batches | undefined;
  #file: SharedFile | undefined;

  /**
   * Pass `fileBytes` to open an existing pack file. All its data counts as garbage until `adopt`
   * registers the block files that are still in use.
   */
  constructor(packs: Packs, name: string, fileBytes?: number) {
    this.#packs = packs;
    this.path = packs.directory.dataPath(name);
    this.#exists = fileBytes !== undefined;
    this.#extendTo(fileBytes ?? 0);
    packs.all.add(this);
  }

  get directory(): TierDirectory {
    return this.#packs.directory;
  }

  get owners(): readonly Owner[] {
    return this.#records.filter((owner) => owner !== undefined);
  }

  get hasSlot(): boolean {
    return this.#records.length < slotCount;
  }

  has(record: PackRecord): boolean {
    return this.#records[record.slot] !== undefined;
  }

  setRow(record: PackRecord, row: number): void {
    if (this.has(record)) this.#records[record.slot] = row;
  }

  reserve(id: BlockFileId, length: number): PackRecord {
    const offset = indexBytes + this.dataBytes;
    return this.adopt({ id, slot: this.#records.length, offset, length });
  }

  /** Registers a non-empty block file stored in this pack, so that its bytes count as in use. */
  adopt({ id, slot, offset, length }: Omit<PackRecord, "pack">): PackRecord {
    this.#extendTo(offset + length);
    this.#addDead(-length);
    this.#records[slot] = id;
    return { id, pack: this, slot, offset, length };
  }

  /** Stops adding records to this pack. */
  seal(): void {
    if (this.#packs.current === this) this.#packs.current = undefined;
  }

  writeData({ offset }: PackRecord, bytes: Uint8Array): Promise<void> {
    return this.#inBatch(({ writeData }) => writeData({ position: offset, bytes }));
  }

  /** Writes a block file's index entry, unless it has been removed. Write its data first. */
  async writeSlot({ slot }: PackRecord, bytes: Uint8Array): Promise<void> {
    if (this.#records[slot] === undefined) return;
    await this.#writeSlot(slot, bytes);
  }

  /**
   * Makes completed writes durable. Concurrent calls share one fsync. Once an fsync has failed, all
   * later calls fail too.
   */
  sync(): Promise<void> {
    return this.#inBatch(({ sync }) => sync(undefined));
  }

  /**
   * Removes a block file from the pack, and deletes the pack file if it is now empty. Safe to
   * retry.
   */
  async remove({ slot, length }: PackRecord): Promise<void> {
    if (this.#records[slot] !== undefined) this.#addDead(length);
    this.#records[slot] = undefined;
    if (this.deadBytes === this.dataBytes) await this.delete();
    else if (this.#exists) {
      await ignoring(this.#writeSlot(slot, emptySlot), "ENOENT");
    }
  }

  /** Deletes a pack that has no records. */
  async delete(): Promise<void> {
    assert(this.owners.length === 0, "a pack is deleted with live records");
    this.seal();
    if (this.#packs.all.delete(this)) this.#packs.deadBytes -= this.deadBytes;
    await this.#packs.directory.call(() => ignoring(unlink(this.path), "ENOENT"));
  }

  /**
   * Preserves the file for manual recovery, as a hard link whose name begins with `label`. A
   * damaged record thus becomes `INODE.WRITE.OFFSET+LENGTH.PACK`.
   */
  async quarantine(label: string): Promise<void> {
    const { directory } = this.#packs;
    const target = join(directory.quarantinePath, `${label}.${basename(this.path)}`);
    await directory.call(() => ignoring(link(this.path, target), "EEXIST", "ENOENT"));
  }

  #extendTo(fileBytes: number): void {
    const added = Math.max(0, fileBytes - indexBytes - this.dataBytes);
    this.dataBytes += added;
    this.#addDead(added);
  }

  #addDead(bytes: number): void {
    this.deadBytes += bytes;
    this.#packs.deadBytes += bytes;
  }

  #writeSlot(slot: number, bytes: Uint8Array): Promise<void> {
    return this.#inBatch(({ writeSlot }) => writeSlot({ position: slot * slotBytes, bytes }));
  }

  async #inBatch(call: (batches: Batches) => Promise<void>): Promise<void> {
    const batches = (this.#batches ??= {
      writeData: batched((writes: Write[]) => this.#write(writes)),
      writeSlot: batched((writes: Write[]) => this.#write(writes)),
      sync: batched<undefined>(() => this.#sync()),
      callCount: 0,
    });
    batches.callCount += 1;
    try {
      await call(batches);
    } finally {
      if (--batches.callCount === 0) this.#batches = undefined;
    }
  }

  async #write(writes: Write[]): Promise<void> {
    // The sort is stable, so writes to the same position keep their order and the last one wins.
    writes.sort((a, b) => a.position - b.position);
    await this.#withFile(async (file) => {
      for (let i = 0; i < writes.length;) {
        const { position } = writes[i]!;
        const adjacent: Uint8Array[] = [];
        for (let end = position; writes[i]?.position === end; i++) {
          adjacent.push(writes[i]!.bytes);
          end += writes[i]!.bytes.length;
        }
        await writeAllFully(file, adjacent, position);
      }
    });
  }

  async #sync(): Promise<void> {
    const { directory } = this.#packs;
    if (!directory.persistent) return;
    if (this.#hasFailedSync) {
      const reason = "an earlier sync failed, so data may be lost";
      throw new WeirError("Unavailable", `Cannot sync "${this.path}": ${reason}`);
    }
    await this.#withFile(async (file) => {
      await file.datasync().catch((error: unknown) => {
        this.#hasFailedSync = true;
        throw error;
      });
      if (this.#isNameSynced) return;
      await directory.syncNames();
      this.#isNameSynced = true;
    });
  }

  /**
   * Shares one descriptor until the event loop turns without a call in flight. A record's data, slot
   * and fsyncs then take one open, and the response does not wait for the close.
   */
  async #withFile(change: (file: TierFile) => Promise<void>): Promise<void> {
    const { directory } = this.#packs;
    const shared = (this.#file ??= {
      opening: directory.openForPieces(this.path, this.#exists ? "r+" : "w+"),
      callCount: 0,
    });
    shared.callCount += 1;
    try {
      const file = await shared.opening;
      this.#exists = true;
      await change(file);
    } catch (error) {
      // A retry must not get a failed open, or the descriptor of a disk that has since been replaced.
      if (this.#file === shared) this.#file = undefined;
      this.#fail(error);
      throw error;
    } finally {
      setImmediate(() => {
        if (--shared.callCount === 0) void this.#close(shared);
      });
    }
  }

  async #close(shared: SharedFile): Promise<void> {
    if (this.#file === shared) this.#file = undefined;
    // A failed open has been reported to its callers.
    const file = await shared.opening.catch(() => undefined);
    await file?.close().catch((error: unknown) => {
      // This may be the only report of a failed write, which a later fsync would not repeat.
      this.#hasFailedSync = true;
      this.#fail(error);
    });
  }

  #fail(error: unknown): void {
    this.seal();
    this.#packs.directory.noteError(error, "write");
  }
}
