/**
 * Caches the pages of an object in place in one sparse *filling file*, if this worker expects to get
 * all of them: during a load of the whole object, and after an open that could have used FUSE
 * passthrough. A filling file is like a stripe that spans its object. When it is complete, it becomes
 * the object's ordinary block file without a copy (`whole-files.ts`).
 *
 * Invariants
 * 1. A filling file is evicted and moved whole. Punching a hole would give zeros to a reader who has
 *    verified those bytes before.
 * 2. Reads start and extend one only in free space. A full cache admits and evicts by stripes.
 * 3. It has the pages of their owner or second copies, never both, because they are evicted at
 *    different times.
 * 4. Its sidecar lists only written pages, but lags behind them. Saving it with each write would cost
 *    more the larger the object is. A crash thus loses the pages of its last seconds.
 */
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import { type BlockFileId, blockFileName } from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { markSecondCopy } from "../block-files/second-copies.ts";
import { type BlockFile, fillingIdOf, type Tier } from "../block-files/block-file.ts";
import { isMissing, writeSidecar } from "../block-files/data-files.ts";
import { lengthOf, writePages } from "../block-files/page-writes.ts";
import type { Store } from "./store.ts";

export interface WholeObject {
  readonly id: BlockFileId;
  readonly size: number;
}

export interface Expected extends WholeObject {
  /** Whether this worker keeps every stripe, as its owner or as a replica. */
  readonly keepsAll: boolean;
  readonly isLoad?: boolean;
}

/** The delay of a sidecar, which keeps its encoding below a hundredth of the time. */
const saveDelay = { minMs: 1000, perPageMs: 0.1 };
/** How long the rest of a file keeps its space from other filling files after a write. */
const claimMs = 30_000;
/** Reads start no file while this many are growing. */
const maxGrowing = 256;
const maxExpected = 4096;

/** The writes of one file by this process. */
interface Writes {
  running: number;
  /** Whether only these writes have changed the file. Checked before and renewed after each burst. */
  isTrusted: Promise<boolean>;
}

export class FillingFiles {
  #isEnabled = false;
  readonly #store: Store;
  readonly #clock: Clock;
  /** By the name of the object. */
  readonly #opened = lru<string, Expected>(maxExpected);
  readonly #loading = new Map<string, Expected & { count: number }>();
  /** The files that were written lately, by name. */
  readonly #growing = new Map<string, WholeObject & { tier: Tier; untilMs: number }>();
  readonly #writes = new WeakMap<BlockFile, Writes>();
  /** Cancels the timer that will save each sidecar. */
  readonly #unsaved = new Map<BlockFile, () => void>();

  constructor(store: Store, clock: Clock) {
    this.#store = store;
    this.#clock = clock;
  }

  /** Format 18 has introduced filling files. A master that lags reports an older version. */
  noteClusterVersion(version = 0): void {
    this.#isEnabled ||= version >= 18;
  }

  /** Whether pages can be stored in place. They are counted from the start of their block. */
  get isUsable(): boolean {
    return this.#isEnabled && this.#store.blockSizeBytes % pageBytes === 0;
  }

  /** Call when a mount has opened an object that it may now read. */
  expect(object: Expected): void {
    this.#opened.set(blockFileName(object.id), object);
  }

  /** Runs `load`, which is part of a load of the whole object. */
  async during(object: WholeObject, load: () => Promise<unknown>): Promise<void> {
    const name = blockFileName(object.id);
    const known = this.#loading.get(name) ?? { keepsAll: true, isLoad: true, count: 0, ...object };
    this.#loading.set(name, known);
    known.count += 1;
    try {
      await load();
    } finally {
      if (--known.count === 0) this.#loading.delete(name);
    }
  }

  expected({ inode, writeId }: BlockFileId): Expected | undefined {
    const name = blockFileName({ inode, writeId });
    return this.#loading.get(name) ?? this.#opened.get(name);
  }

  /**
   * Stores whole pages of `stripe`, which start at `position` of the object. Returns false if they
   * belong in that stripe instead. @throws disk errors
   */
  async put(
    stripe: BlockFileId,
    { position, isSecondCopy }: { readonly position: number; readonly isSecondCopy: boolean },
    chunks: readonly Uint8Array[],
  ): Promise<boolean> {
    const store = this.#store;
    const [object, bytes] = [this.expected(stripe), lengthOf(chunks)];
    if (object === undefined || !this.isUsable || position + bytes > object.size) return false;
    if (object.size <= Math.min(stripeBytes, store.blockSizeBytes)) return false;
    // An in-place read needs all pages of its range in one file.
    if (store.peek(stripe) !== undefined) return false;
    const tierOf = () =>
      isSecondCopy || object.keepsAll ? this.#tierFor(object, isSecondCopy) : undefined;
    const stored = await this.writeTo(object, { isSecondCopy, tierOf }, async (file) => {
      if (object.keepsAll && !isSecondCopy) markSecondCopy(file, false);
      const mayGrow = object.isLoad === true || store.space.fitsBelowWatermark(file.tier, bytes);
      if (file.isSecondCopy !== isSecondCopy || !mayGrow || !store.grow(file, bytes)) return false;
      store.uses.grown(file, bytes, stripe);
      await this.write(file, position, chunks);
      return !file.dropped;
    });
    return stored === true;
  }

  /**
   * Runs `action` while an object's filling file can neither move nor be evicted. Creates the file
   * first if `tierOf` names a tier, and returns undefined if there is none.
   */
  async writeTo<T>(
    { id, size }: WholeObject,
    { isSecondCopy, tierOf }: { isSecondCopy: boolean; tierOf: () => Tier | undefined },
    action: (file: BlockFile) => Promise<T>,
  ): Promise<T | undefined> {
    const store = this.#store;
    const own = fillingIdOf(id);
    const file = await store.turns.run(own, async () => {
      let found = await store.lookUp(own);
      for (; found?.exclusiveLock !== undefined; found = store.peek(own)) await found.exclusiveLock;
      const tier = found?.tier ?? tierOf();
      if (tier === undefined) return undefined;
      // Claim the space before the first wait, or all files of a load would choose the same tier.
      const untilMs = this.#clock.monotonicMs() + claimMs;
      this.#growing.set(blockFileName(own), { id: own, size, tier, untilMs });
      if (found === undefined) return await this.#create(own, { tier, isSecondCopy });
      found.writers += 1;
      return found;
    });
    if (file === undefined) return undefined;
    try {
      return await action(file);
    } finally {
      file.writers -= 1;
      if (file.blocks.size === 0 && file.writers === 0) store.dropClean(file);
    }
  }

  /** Returns a new file that has one writer. */
  async #create(id: BlockFileId, location: { tier: Tier; isSecondCopy: boolean }) {
    const store = this.#store;
    const file = await store.create(id, { loaded: true, dirty: false, bytes: 0, ...location });
    file.writers += 1;
    await writePages(file, 0, [], { isNew: true }).catch((error: unknown) => {
      store.dropClean(file);
      throw error;
    });
    await store.verified.note(file);
    this.#writes.set(file, { running: 0, isTrusted: Promise.resolve(true) });
    return file;
  }

  /** Writes pages for which the caller has reserved space, and releases that after an error. */
  async write(file: BlockFile, position: number, chunks: readonly Uint8Array[]): Promise<void> {
    const store = this.#store;
    const writes = this.#writes.get(file) ?? { running: 0, isTrusted: Promise.resolve(false) };
    if (writes.running++ === 0) writes.isTrusted = this.isTrusted(file);
    try {
      await writes.isTrusted;
      for (const [index, page] of await writePages(file, position, chunks)) {
        store.shrink(file, file.blocks.get(index)?.length ?? 0);
        file.blocks.set(index, page);
      }
      this.#saveSoon(file);
    } catch (error) {
      store.shrink(file, lengthOf(chunks));
      if (isMissing(error)) store.dropClean(file);
      throw error;
    } finally {
      const renew = (isTrusted: boolean) => store.verified.note(file).then(() => isTrusted);
      if (--writes.running === 0) writes.isTrusted = writes.isTrusted.then(renew);
    }
  }

  /** Returns whether all pages of a file are still as this process has written them. */
  async isTrusted(file: BlockFile): Promise<boolean> {
    if ((await this.#writes.get(file)?.isTrusted) !== true) return false;
    return (await this.#store.verified.current(file)) !== undefined;
  }

  /** Returns the tiers that may take a whole object, the fastest first. */
  tiersFor({ id, size }: WholeObject, isSecondCopy: boolean): Tier[] {
    const { tiers, space } = this.#store;
    const medium = isSecondCopy ? undefined : space.pinned.get(id.inode);
    const pinned = tiers.filter((tier) => tier.medium === medium);
    return (pinned.length > 0 ? pinned : tiers).filter(
      (tier) => tier.isInService && size <= tier.limitBytes,
    );
  }

  /**
   * Chooses the fastest tier with room for the whole file, so that it need not move as it grows. A
   * load otherwise takes the tier with the coldest data, but not if its stripes would fit in the free
   * space of several tiers: the data to evict could be an earlier file of the same load.
   */
  #tierFor(object: Expected, isSecondCopy: boolean): Tier | undefined {
    const { space, index } = this.#store;
    for (const [name, { untilMs }] of this.#growing)
      if (untilMs <= this.#clock.monotonicMs()) this.#growing.delete(name);
    if (object.isLoad !== true && this.#growing.size >= maxGrowing) return undefined;
    // In a full share, the file would be evicted whole to make room for its own next pages.
    const missingBytes = object.size - this.#store.stripes.bytesOf(object.id);
    if (!space.shares.hasRoomFor(object.id.inode, missingBytes, isSecondCopy)) return undefined;
    const roomIn = (tier: Tier) => Math.max(0, space.roomIn(tier) - this.#claimsIn(tier).restBytes);
    const tiers = this.tiersFor(object, isSecondCopy);
    const free = tiers.find(
      (tier) => object.size <= Math.min(roomIn(tier), tier.directoryFor()!.freeBytes),
    );
    if (free !== undefined || object.isLoad !== true) return free;
    const roomBytes = this.#store.tiers.reduce((sum, tier) => sum + roomIn(tier), 0);
    if (roomBytes + this.#store.stripes.bytesOf(object.id) >= object.size) return undefined;
    const clearable = tiers.filter((tier) => {
      const { pinnedBytes, dirtyBytes } = index.heldIn(tier);
      const keptBytes = pinnedBytes + dirtyBytes + this.#claimsIn(tier).bytes;
      return keptBytes + object.size <= space.watermarksOf(tier).highBytes;
    });
    return space.coldestFor(object.size, clearable)?.tier;
  }

  /** Returns the final size of the growing files in a tier, and how much of it is still to come. */
  #claimsIn(tier: Tier) {
    const claims = { bytes: 0, restBytes: 0 };
    for (const each of this.#growing.values()) {
      if (each.tier !== tier) continue;
      claims.bytes += each.size;
      claims.restBytes += each.size - (this.#store.peek(each.id)?.bytes ?? 0);
    }
    return claims;
  }

  /** Call when an object's ordinary block file has replaced its filling file. */
  completed(id: BlockFileId): void {
    this.#opened.delete(blockFileName(id));
    this.#growing.delete(blockFileName(fillingIdOf(id)));
  }

  #saveSoon(file: BlockFile): void {
    if (this.#unsaved.has(file)) return;
    const delayMs = Math.max(saveDelay.minMs, saveDelay.perPageMs * file.blocks.size);
    this.#unsaved.set(
      file,
      this.#clock.after(delayMs, () => void this.#save(file)),
    );
  }

  /** A failure loses only cached pages, and only at a restart. */
  async #save(file: BlockFile): Promise<void> {
    this.#unsaved.get(file)?.();
    this.#unsaved.delete(file);
    while (file.exclusiveLock !== undefined) await file.exclusiveLock;
    await writeSidecar(file, { sync: false }).catch(() => undefined);
  }

  async close(): Promise<void> {
    await Promise.all([...this.#unsaved.keys()].map((file) => this.#save(file)));
  }
}
