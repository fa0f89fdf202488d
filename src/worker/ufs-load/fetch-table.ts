/**
 * The fetches that reads can join, by stripe: those in flight, and a relay's finished ones that the
 * tiers had no space for. A full cache thus relays hot stripes without evicting anything.
 */
import { LRUCache } from "lru-cache";
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import { deleteFromSet } from "../../lib/collections/groups.ts";
import type { Fetch } from "./fetch.ts";
import { readMemory } from "./memory.ts";

const retainMs = 30_000;

export class FetchTable {
  readonly #byStripe = new Map<string, Set<Fetch>>();
  /** The stripe of each finished fetch. */
  readonly #retained = new LRUCache<Fetch, string>({
    // The cache would neither keep nor dispose of a fetch that exceeds its size.
    maxSize: Math.max(stripeBytes, readMemory("retained")),
    sizeCalculation: (_, { from, to }) => Math.max(pageBytes, to - from),
    ttl: retainMs,
    ttlAutopurge: true,
    dispose: (stripe, fetch) => this.remove(stripe, fetch),
  });

  get isEmpty(): boolean {
    return this.#byStripe.size === 0;
  }

  /** Returns the fetch that covers byte `offset` of the stripe's block. */
  at(stripe: string, offset: number): Fetch | undefined {
    for (const fetch of this.#byStripe.get(stripe) ?? []) {
      if (fetch.from <= offset && offset < fetch.to) return fetch;
    }
    return undefined;
  }

  add(stripe: string, fetch: Fetch): void {
    this.#byStripe.set(stripe, (this.#byStripe.get(stripe) ?? new Set<Fetch>()).add(fetch));
  }

  remove(stripe: string, fetch: Fetch): void {
    deleteFromSet(this.#byStripe, stripe, fetch);
    fetch.release();
  }

  /** Postpones the removal of a fetch that has all its bytes. */
  retain(stripe: string, fetch: Fetch): void {
    this.#retained.set(fetch, stripe);
  }

  /** Removes the finished fetches of a stripe, so that their pages count as missing again. */
  release(stripe: string): void {
    for (const fetch of this.#byStripe.get(stripe) ?? []) this.#retained.delete(fetch);
  }

  close(): void {
    this.#retained.clear();
  }
}
