/**
 * Moves the unchanged pages of an edited file from its old UFS object to the one that write-back has
 * made of it (master/replication/carry-overs.ts). A stripe or block file without changes gets the new name by
 * a hard link. The unchanged pages of any other are copied into stripes.
 *
 * Carry-overs run in the background, one at a time. A reader does not wait for its turn: it moves the
 * stripe that it needs, through all the versions that are still queued.
 *
 * Invariants
 * 1. Only whole pages within the unchanged ranges get the new write id.
 * 2. A data file with a changed page is never linked. The new page would be written over it, while a
 *    short-circuit reader of the old version may still have the file open.
 * 3. A failure loses only cached data.
 */
import { pageBytes, stripeBytes, stripesIn, stripeStart } from "../../blocks/pages.ts";
import { type BlockFileId, blockFileName } from "../../blocks/types.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import type { Logger } from "../../lib/logger.ts";
import { maxJoinedBytes } from "../../rpc/protocol/bulk-reads.ts";
import type { CarryOver } from "../../rpc/protocol/worker/heartbeats.ts";
import { type BlockFile, fillingIdOf } from "../block-files/block-file.ts";
import { relink } from "./relink.ts";
import type { StripedStore } from "./stripes.ts";

interface Queued extends CarryOver {
  readonly oldId: BlockFileId;
  readonly newId: BlockFileId;
  /** The steps that have started, by the offset of their stripe. They never reject. */
  readonly steps: Map<number | "blockFile", Promise<void>>;
}

export class CarryOvers {
  readonly #store: StripedStore;
  readonly #logger: Logger;
  /** By the name of the new object. */
  readonly #queued = new Map<string, Queued>();
  #last = Promise.resolve();
  #isClosed = false;

  constructor(store: StripedStore, logger: Logger) {
    this.#store = store;
    this.#logger = logger;
  }

  /** Resolves when the carry-overs that are queued now have ended. Undefined if there is none. */
  get pending(): Promise<void> | undefined {
    return this.#queued.size === 0 ? undefined : this.#last;
  }

  /** Queues a carry-over. Those of one file must come in order. */
  add(carryOver: CarryOver): void {
    const { inode, from, to } = carryOver;
    const oldId = { inode, writeId: from };
    const newId = { inode, writeId: to };
    const name = blockFileName(newId);
    if (this.#queued.has(name)) return;
    const queued: Queued = { ...carryOver, oldId, newId, steps: new Map() };
    this.#queued.set(name, queued);
    this.#last = this.#last.then(async () => {
      await this.#run(queued);
      this.#queued.delete(name);
    });
  }

  /** Returns whether an object may still get pages. */
  isFilling(id: BlockFileId): boolean {
    return this.#queued.size > 0 && this.#queued.has(blockFileName(id));
  }

  /** Resolves when an object has all that it will get of the stripe with byte `offset`. Never rejects. */
  async fill(id: BlockFileId, offset: number): Promise<void> {
    const queued = this.#queued.get(blockFileName(id));
    if (queued === undefined) return;
    const stripe = stripeStart(offset, this.#store.blockSizeBytes);
    await this.#once(queued, stripe, async () => {
      await this.fill(queued.oldId, stripe);
      await this.#once(queued, "blockFile", () => this.#linkBlockFile(queued));
      await this.#moveStripe(queued, stripe);
    });
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    await this.#last;
  }

  #once({ steps, newId }: Queued, key: number | "blockFile", step: () => Promise<void>) {
    if (this.#isClosed) return undefined;
    const failed = (err: unknown) =>
      this.#logger.debug({ err, blockFile: newId }, "cached pages of an edited file were lost");
    if (!steps.has(key)) steps.set(key, step().catch(failed));
    return steps.get(key);
  }

  async #run(queued: Queued): Promise<void> {
    const store = this.#store;
    const { oldId, newId } = queued;
    await store.scanned;
    const offsets = new Set<number>();
    await store.stripes.forEachOf(oldId, ({ id }) => offsets.add(id.stripe!));
    const whole = store.peek(oldId);
    const filledTo = store.peek(fillingIdOf(oldId))?.end ?? 0;
    const stored = { from: 0, to: Math.max(whole?.end ?? 0, filledTo) };
    for (const { from } of stripesIn(stored, store.blockSizeBytes)) offsets.add(from);
    // Making space for the copies must not evict their source.
    if (whole !== undefined) whole.leases += 1;
    for (const offset of offsets) {
      await this.fill(newId, offset);
      await ownLoopIteration();
    }
    await Promise.all(queued.steps.values());
    if (whole?.dropped !== false) return;
    whole.leases -= 1;
    store.settleLeases(whole);
  }

  /**
   * Links a block file whose full blocks are unchanged, as after an append. That of a small object
   * becomes stripes, which a load can gather without twice their space.
   */
  async #linkBlockFile(queued: Queued): Promise<void> {
    const { blockSizeBytes } = this.#store;
    const whole = await this.#store.lookUp(queued.oldId);
    if (whole === undefined || queued.size <= maxJoinedBytes) return;
    const end = whole.end - (whole.end % blockSizeBytes);
    if (end === 0 || !isUnchanged(queued, 0, end)) return;
    for (const { from } of stripesIn({ from: end, to: whole.end }, blockSizeBytes))
      await this.#copyPages(queued, from);
    await this.#link(whole, queued.newId, (index) => index < end / blockSizeBytes);
  }

  async #moveStripe(queued: Queued, stripe: number): Promise<void> {
    const store = this.#store;
    const { oldId, newId, size } = queued;
    const old = await store.lookUp({ ...oldId, stripe });
    const { blockLength, end } = this.#placeOf(stripe, size);
    const isKept = (page: number, length: number) => {
      const from = stripe + page * pageBytes;
      return length === Math.min(pageBytes, end - from) && isUnchanged(queued, from, from + length);
    };
    if (old !== undefined && [...old.blocks].every(([page, { length }]) => isKept(page, length)))
      await this.#link(old, { ...newId, stripe }, isKept, blockLength);
    await this.#copyPages(queued, stripe);
    if (old !== undefined) store.dropClean(old);
  }

  /** Describes the stripe at `stripe` of an object with `size` bytes. */
  #placeOf(stripe: number, size: number) {
    const { blockSizeBytes } = this.#store;
    const blockStart = stripe - (stripe % blockSizeBytes);
    const blockLength = Math.min(blockSizeBytes, size - blockStart);
    const end = Math.min(stripe + stripeBytes, blockStart + blockLength);
    return { blockIndex: blockStart / blockSizeBytes, blockStart, blockLength, end };
  }

  /**
   * Replaces `old` by a file named `id` with the blocks that `isKept` accepts. Does nothing if that exists,
   * or if `old` is not known to be intact.
   */
  async #link(
    old: BlockFile,
    id: BlockFileId,
    isKept: (index: number, length: number) => boolean,
    blockLength?: number,
  ): Promise<void> {
    const store = this.#store;
    const blocks = () => [...old.blocks].filter(([index, { length }]) => isKept(index, length));
    await store.turns.run(id, () => relink(store, old, { id, blocks, blockLength }));
  }

  /** Copies the unchanged pages of a stripe that only the old object has, except second copies. */
  async #copyPages({ oldId, newId, size, ranges }: Queued, stripe: number): Promise<void> {
    const store = this.#store;
    const { blockIndex, blockStart, blockLength, end } = this.#placeOf(stripe, size);
    const source = { blockFile: oldId, blockIndex };
    const target = { blockFile: newId, blockIndex, blockLength };
    const wholePages = (to: number) => (to === blockLength ? to : to - (to % pageBytes));
    for (const range of ranges) {
      const from = Math.max(range.from, stripe) - blockStart;
      const to = wholePages(Math.min(range.to, end) - blockStart);
      for (let at = Math.ceil(from / pageBytes) * pageBytes; at < to;) {
        const cached = store.stripes.find(source, at, to);
        const stop = wholePages(cached?.end ?? at);
        const isMissing = stop > at && store.stripes.find(target, at, stop)?.end !== stop;
        if (isMissing && !cached!.blockFile.isSecondCopy) {
          const { blockFile, index, offset } = cached!;
          const chunks = store.read(blockFile.id, index, { offset, length: stop - at });
          await store.stripes.put(target, at, await Array.fromAsync(chunks));
        }
        at = Math.max(stop, at + pageBytes);
      }
    }
  }
}

function isUnchanged({ ranges }: CarryOver, from: number, to: number): boolean {
  return ranges.some((range) => range.from <= from && to <= range.to);
}
