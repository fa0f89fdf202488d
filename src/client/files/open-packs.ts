/**
 * Keeps the pack files open from which a mount reads the small files of data sets, so that any thread
 * finds an object in them without a call to another (`findPacked`). Only the main thread opens them,
 * because a disk can hang.
 *
 * Everything that a thread finds may be stale, even the descriptor. It therefore reads the slot, which
 * has a checksum, the object's id, and the checksums of the data.
 *
 * Invariant: a descriptor is closed within `maxSweeps` + 2 sweeps, so that a deleted pack's space is freed.
 */
import { readSlot, slotBytes, slotCount } from "../../blocks/pack-slots.ts";
import type { BlockFileId } from "../../blocks/types.ts";
import type { TierFile } from "../../lib/os/guarded-file.ts";
import { openFilesLimit } from "../../lib/os/open-files-limit.ts";
import { prepareDiskReads, readNow } from "../executor/pieces.ts";
import type { LocatedPages, WorkerFile } from "../read/located-pages.ts";
import { findSlot, maxPacks } from "../read/pack-table.ts";
import { openForReading } from "../short-circuit/shared-directory.ts";

const sweepMs = 2000;
const maxSweeps = 4;

export interface PacksMemory {
  /** See `PackTable`. */
  readonly pairs: Uint32Array;
  /** By a pack's number: its descriptor, which is negated if it is on a disk, or 0. */
  readonly descriptors: Int32Array;
}

interface OpenPack {
  readonly pack: WorkerFile;
  file: TierFile | undefined;
  age: number;
  wasRead: boolean;
}

const slotBuffer = Buffer.alloc(slotBytes);

/** Returns where an object is, with the checksums of its 64 KiB units. Never waits for a disk. */
export function findPacked({ pairs, descriptors }: PacksMemory, { inode, writeId }: BlockFileId) {
  const index = findSlot(pairs, writeId);
  const cell = index === undefined ? 0 : Atomics.load(descriptors, Math.floor(index / slotCount));
  const file = { descriptor: Math.abs(cell), inMemory: cell > 0 };
  if (cell === 0 || !readNow(file, slotBuffer, (index! % slotCount) * slotBytes)) return undefined;
  const slot = readSlot(slotBuffer, 0);
  if (typeof slot !== "object" || slot.id.inode !== inode || slot.id.writeId !== writeId)
    return undefined;
  const { offset: position, length, crcs } = slot;
  return { descriptor: file.descriptor, inMemory: file.inMemory, position, length, crcs };
}

export class OpenPacks {
  readonly #pages: Pick<LocatedPages, "packs" | "learnPack" | "touch">;
  /** By number. */
  readonly #open = new Map<number, OpenPack>();
  /** The files that threads may still be reading. They are closed at the next sweep. */
  readonly #retired: TierFile[] = [];
  #memory: PacksMemory | undefined;
  #maxOpen = 0;
  #sweeper: NodeJS.Timeout | undefined;

  constructor(pages: Pick<LocatedPages, "packs" | "learnPack" | "touch">) {
    this.#pages = pages;
  }

  /** Returns the memory for `findPacked`. No pack is opened before the first call. */
  share(): PacksMemory {
    void prepareDiskReads();
    this.#maxOpen ||= openFilesLimit() / 4;
    return (this.#memory ??= {
      pairs: this.#pages.packs.pairs,
      descriptors: new Int32Array(new SharedArrayBuffer(4 * maxPacks)),
    });
  }

  /**
   * Like `offer`, at an open. A file that was loaded or prefetched for this client has a known place, so
   * no read of it would ever look at its pack's index.
   */
  async prepare(blockFile: BlockFileId): Promise<void> {
    if (this.#pages.packs.find(blockFile.writeId) === undefined)
      await this.#pages.learnPack(blockFile);
    this.offer(blockFile);
  }

  /** Opens the pack of an object in the background, if it is known. */
  offer({ writeId }: BlockFileId): void {
    const found = this.#memory && this.#pages.packs.find(writeId);
    if (found === undefined) return;
    const { number, pack } = found;
    const known = this.#open.get(number);
    if (known === undefined ? this.#open.size < this.#maxOpen : known.pack.key !== pack.key)
      this.#reopen(number, pack);
  }

  /** Records a read of an object, which its worker needs to know for eviction. */
  touch(blockFile: BlockFileId): void {
    const found = this.#pages.packs.find(blockFile.writeId);
    if (found === undefined) return;
    const open = this.#open.get(found.number);
    if (open !== undefined) open.wasRead = true;
    this.#pages.touch(found.pack.worker, { blockFile, blockIndex: 0, offset: 0 });
  }

  /** Keeps the pack's present descriptor in use until the new one is ready. */
  #reopen(number: number, pack: WorkerFile): void {
    const open = { pack, file: this.#open.get(number)?.file, age: 0, wasRead: false };
    this.#open.set(number, open);
    this.#sweeper ??= setTimeout(() => this.#sweep(), sweepMs).unref();
    void openForReading(pack.directory, pack.path)
      .catch(() => undefined)
      .then((file) => {
        if (this.#open.get(number) === open) this.#publish(number, open, file);
        else if (file !== undefined) close(file);
      });
  }

  #publish(number: number, open: OpenPack, file: TierFile | undefined): void {
    if (open.file !== undefined) this.#retired.push(open.file);
    open.file = file;
    const sign = open.pack.directory.inMemory ? 1 : -1;
    Atomics.store(this.#memory!.descriptors, number, sign * (file?.fd ?? 0));
  }

  #sweep(): void {
    this.#retired.splice(0).forEach(close);
    for (const [number, open] of this.#open) {
      const { hangs } = open.pack.directory.calls;
      if (++open.age < maxSweeps && !hangs) continue;
      if (open.wasRead && !hangs) this.#reopen(number, open.pack);
      else {
        this.#publish(number, open, undefined);
        this.#open.delete(number);
      }
    }
    const isIdle = this.#open.size + this.#retired.length === 0;
    this.#sweeper = isIdle ? undefined : setTimeout(() => this.#sweep(), sweepMs).unref();
  }
}

function close(file: TierFile): void {
  file.close().catch(() => undefined);
}
