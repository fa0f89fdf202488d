/**
 * A pack file stores many small block files. It begins with an index of fixed-size slots, followed
 * by the data. A slot does for its record what a sidecar does for a block file of its own.
 *
 * Invariants
 * 1. Data ranges, slots and file names are never reused. A reader with an outdated address gets the
 *    right bytes or a missing file, never the bytes of another record.
 * 2. Slots are overwritten in place and never cross a sector, so a power failure leaves the old or
 *    the new one. Deleting a record zeroes its slot, which needs no free space.
 * 3. Nothing is appended after a restart or a failed write, so a torn tail is only dead space.
 */
import { randomBytes } from "node:crypto";
import { link, unlink } from "node:fs/promises";
import { basename, join } from "node:path";
import type { BlockFileId } from "../../blocks/types.ts";
import { WeirError } from "../../lib/errors.ts";
import { ignoring, syncPath, writeAllFully } from "../../lib/os/file-io.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";
import type { TierDirectory } from "../tiers/directory.ts";

export const slotBytes = 64;
export const slotCount = 512;
export const indexBytes = slotBytes * slotCount;
const maxDataBytes = 8 * 1024 ** 2;
const emptySlot = Buffer.alloc(slotBytes);

export function isPackName(name: string): boolean {
  return /^pack-[0-9a-f]{16}$/.test(name);
}

/** The place of one block file in a pack. */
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
  /** The pack that takes new records. */
  current: Pack | undefined;
  /** Bytes of deleted records that still occupy space. They are not part of `usedBytes`. */
  deadBytes = 0;

  constructor(directory: TierDirectory) {
    this.directory = directory;
  }

  /** Allocates a record, which the caller must eventually remove. Small tiers get small packs. */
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

/** One pack file. Its I/O methods throw system errors, or `Unavailable` if the disk hangs. */
export class Pack {
  readonly path: string;
  /** Size of the data area, including deleted records. */
  dataBytes = 0;
  deadBytes = 0;
  readonly #packs: Packs;
  /** Indexed by slot. */
  readonly #records: (PackRecord | undefined)[] = [];
  #exists: boolean;
  #isNameSynced = false;
  #hasFailedSync = false;
  // Data and slots are batched separately, so that a full disk cannot fail a deletion.
  readonly #writeData = batched((writes: Write[]) => this.#write(writes));
  readonly #writeSlot = batched((writes: Write[]) => this.#write(writes));
  readonly #syncSoon = batched<undefined>(() => this.#sync());

  /** Pass `fileBytes` for an existing file, whose data counts as dead until it is adopted. */
  constructor(packs: Packs, name: string, fileBytes?: number) {
    this.#packs = packs;
    this.path = packs.directory.dataPath(name);
    this.#exists = fileBytes !== undefined;
    this.#extendTo(fileBytes ?? 0);
    packs.all.add(this);
  }

  get records(): readonly PackRecord[] {
    return this.#records.filter((record) => record !== undefined);
  }

  get hasSlot(): boolean {
    return this.#records.length < slotCount;
  }

  has(record: PackRecord): boolean {
    return this.#records[record.slot] === record;
  }

  reserve(id: BlockFileId, length: number): PackRecord {
    const offset = indexBytes + this.dataBytes;
    return this.adopt({ id, slot: this.#records.length, offset, length });
  }

  /** Registers a record as live. Its length must be positive. */
  adopt({ id, slot, offset, length }: Omit<PackRecord, "pack">): PackRecord {
    this.#extendTo(offset + length);
    this.#addDead(-length);
    return (this.#records[slot] = { id, pack: this, slot, offset, length });
  }

  /** Stops adding records to this pack. */
  seal(): void {
    if (this.#packs.current === this) this.#packs.current = undefined;
  }

  writeData({ offset }: PackRecord, bytes: Uint8Array): Promise<void> {
    return this.#writeData({ position: offset, bytes });
  }

  /** Writes a record's slot, unless the record was removed. Its data must be written already. */
  async writeSlot({ slot }: PackRecord, bytes: Uint8Array): Promise<void> {
    if (this.#records[slot] === undefined) return;
    await this.#writeSlot({ position: slot * slotBytes, bytes });
  }

  /** Makes completed writes durable. Concurrent calls share an fsync, and a failure is final. */
  sync(): Promise<void> {
    return this.#syncSoon(undefined);
  }

  /** Deletes a record, and the file with its last record. May be repeated after a failure. */
  async remove({ slot, length }: PackRecord): Promise<void> {
    if (this.#records[slot] !== undefined) this.#addDead(length);
    this.#records[slot] = undefined;
    if (this.deadBytes === this.dataBytes) await this.delete();
    else if (this.#exists) {
      await ignoring(this.#writeSlot({ position: slot * slotBytes, bytes: emptySlot }), "ENOENT");
    }
  }

  /** Deletes a pack that has no records. */
  async delete(): Promise<void> {
    this.seal();
    if (this.#packs.all.delete(this)) this.#packs.deadBytes -= this.deadBytes;
    await this.#packs.directory.call(() => ignoring(unlink(this.path), "ENOENT"));
  }

  /** Preserves the file for manual recovery, as a hard link whose name begins with `label`. */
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

  async #write(writes: Write[]): Promise<void> {
    // The sort is stable, so the last write of a slot wins.
    writes.sort((a, b) => a.position - b.position);
    await this.#withFile(async (file) => {
      for (let i = 0; i < writes.length; ) {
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
      await directory.call(() => syncPath(directory.blockFilesPath), { syncs: true });
      this.#isNameSynced = true;
    });
  }

  async #withFile(change: (file: TierFile) => Promise<void>): Promise<void> {
    const { directory } = this.#packs;
    try {
      const file = await directory.openForPieces(this.path, this.#exists ? "r+" : "w+");
      this.#exists = true;
      try {
        await change(file);
      } finally {
        await file.close();
      }
    } catch (error) {
      this.seal();
      directory.noteError(error, "write");
      throw error;
    }
  }
}

/** Group commit: runs one batch at a time, with all items that arrived before it began. */
function batched<T>(run: (items: T[]) => Promise<void>): (item: T) => Promise<void> {
  const waiting: T[] = [];
  let last = Promise.resolve();
  const next = () => run(waiting.splice(0));
  return (item) => {
    if (waiting.push(item) === 1) last = last.then(next, next);
    return last;
  };
}
