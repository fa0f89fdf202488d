/**
 * Facts that a gateway remembers for an outage, when nobody can be asked for them. Each of its
 * processes has a copy, which the pool updates asynchronously.
 */
import { LRUCache } from "lru-cache";

export class SharedMap {
  /** Passes a change on to the other processes. */
  onSet: ((key: string, value: string) => void) | undefined;
  /** This process's copy. Changes made directly to it are not passed on. */
  readonly local = new LRUCache<string, string>({ max: 4096 });

  get(key: string): string | undefined {
    return this.local.get(key);
  }

  set(key: string, value: string): void {
    if (this.local.get(key) === value) return;
    this.local.set(key, value);
    this.onSet?.(key, value);
  }
}

export const sharedMapNames = ["refusedTokens", "metricsUrls"] as const;
export type SharedMaps = Readonly<Record<(typeof sharedMapNames)[number], SharedMap>>;
