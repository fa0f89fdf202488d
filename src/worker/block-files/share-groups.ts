/**
 * Groups the rows of the block file index by their share of the cache. Each group has its own eviction
 * order, so the search for one share's victims does not pass over the data of another.
 */
import { Column } from "../../lib/collections/column.ts";
import { RowHeap } from "../../lib/collections/row-heap.ts";
import type { ShareId, ShareUse } from "../../rpc/protocol/types/cache-shares.ts";
import { noUse } from "../../rpc/share-tree.ts";

export interface ShareGroup {
  readonly share: ShareId;
  readonly use: { -readonly [K in keyof ShareUse]: number };
  /** By the level of the tier. */
  readonly heaps: readonly { readonly free: RowHeap; readonly held: RowHeap }[];
  /** The group's position in `#bySlot`, which a row stores in two bytes. */
  readonly slot: number;
  rowCount: number;
}

export class ShareGroups {
  readonly #tierCount: number;
  readonly #newHeap: () => RowHeap;
  readonly #byShare = new Map<ShareId, ShareGroup>();
  readonly #bySlot: (ShareGroup | undefined)[] = [];
  readonly #slots = new Column(Uint16Array);

  constructor(tierCount: number, rankOf: (row: number) => number) {
    const positions = new Column(Int32Array);
    this.#tierCount = tierCount;
    this.#newHeap = () => new RowHeap(rankOf, positions);
  }

  /** The groups that have rows. */
  get byShare(): ReadonlyMap<ShareId, ShareGroup> {
    return this.#byShare;
  }

  of(row: number): ShareGroup {
    return this.#bySlot[this.#slots.get(row)]!;
  }

  /** Puts a row in a group, but in none of its heaps. */
  join(row: number, share: ShareId): void {
    const group = this.#byShare.getOrInsertComputed(share, () => {
      const vacant = this.#bySlot.indexOf(undefined);
      const slot = vacant === -1 ? this.#bySlot.length : vacant;
      const heaps = Array.from({ length: this.#tierCount }, () => ({
        free: this.#newHeap(),
        held: this.#newHeap(),
      }));
      return (this.#bySlot[slot] = { share, use: { ...noUse }, heaps, slot, rowCount: 0 });
    });
    group.rowCount += 1;
    this.#slots.set(row, group.slot);
  }

  /** Call once the row has left its heap. */
  leave(row: number): void {
    const group = this.of(row);
    if (--group.rowCount > 0) return;
    this.#byShare.delete(group.share);
    this.#bySlot[group.slot] = undefined;
  }
}
