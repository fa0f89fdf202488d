/** What a client has learned about the entries of one generation that its index does not say. */
import { batchesOf } from "../../lib/collections/batches.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { maxDescribed, type StoredEntry } from "../../rpc/protocol/data-sets.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";

const maxEntries = 100_000;
const entriesAhead = 64;

/** All users of a client share it. Only those with a grant get to ask. */
export class StoredAttributes {
  readonly #first: InodeId;
  readonly #rows: number;
  readonly #deadlineMs: number;
  /** By position. "gone" stands for an entry that the UFS no longer has. */
  readonly #entries = lru<number, StoredEntry | "gone">(maxEntries);
  /** A bit for each position, set if the file's public copy has been read. */
  #public: Uint8Array | undefined;

  constructor({ first, rows }: { first: InodeId; rows: number }, deadlineMs: number) {
    this.#first = first;
    this.#rows = rows;
    this.#deadlineMs = deadlineMs;
  }

  isPublic(position: number): boolean {
    return (((this.#public?.[Math.floor(position / 8)] ?? 0) >> (position % 8)) & 1) === 1;
  }

  notePublic(position: number): void {
    this.#public ??= new Uint8Array(Math.ceil(this.#rows / 8));
    this.#public[Math.floor(position / 8)]! |= 1 << (position % 8);
  }

  peek(position: number): StoredEntry | "gone" | undefined {
    return this.#entries.get(position);
  }

  /** Makes `peek` know these entries. Each new one costs a request to the UFS. */
  async load(masters: MasterConnection, positions: readonly number[]): Promise<void> {
    const unknown = positions.filter((each) => this.peek(each) === undefined);
    // `ls -l` and `cp -a` look up one entry after the other, and would wait for the UFS each time.
    const [next = 0] = unknown;
    if (unknown.length === 1 && this.peek(next - 1) && this.peek(next - 2)) {
      for (let each = next + 1; each < Math.min(next + entriesAhead, this.#rows); each++)
        if (this.peek(each) === undefined) unknown.push(each);
    }
    for (const some of batchesOf(unknown, maxDescribed)) await this.fetch(masters, some);
  }

  /** Asks the masters. With `toRead`, they also decide whether the user may read the first entry. */
  async fetch(masters: MasterConnection, positions: readonly number[], toRead?: InodeId) {
    const request = { first: this.#first, positions, toRead };
    const limits = { deadlineMs: this.#deadlineMs, idempotent: true };
    const response = await masters.call(masterApi.describeIndexed, request, limits);
    for (const [i, position] of positions.entries())
      this.#entries.set(position, response.entries[i] ?? "gone");
    return response;
  }
}
