/**
 * Remembers which requests for tags and ACLs a bucket denies. Many policies allow none of them. Each
 * edit or rename would then cost further requests, and leave denials in the bucket's audit log.
 *
 * A policy may also deny them for one prefix only, and other objects must keep their tags and grants.
 * A denial therefore counts for its directory. It counts for the bucket once several directories
 * agree, unless such a request has succeeded.
 */
import { LRUCache } from "lru-cache";

/** A permission that is granted later takes effect within this time. */
const rememberedMs = 300_000;
const agreeingDirectories = 3;
const maxDirectories = 1000;

export class Denials {
  /** The directories in which a kind of request was denied. */
  readonly #denied: LRUCache<string, Set<string>>;
  readonly #allowed = new LRUCache<string, true>({ max: 256 });

  constructor(nowMs: () => number) {
    this.#denied = new LRUCache({
      max: 256,
      ttl: rememberedMs,
      ttlResolution: 0,
      perf: { now: nowMs },
    });
  }

  has(request: string, key: string): boolean {
    const directories = this.#denied.get(request);
    if (directories === undefined) return false;
    const isEverywhere = directories.size >= agreeingDirectories && !this.#allowed.has(request);
    return isEverywhere || directories.has(directoryOf(key));
  }

  noteDenied(request: string, key: string): void {
    const directories = this.#denied.get(request);
    if (directories === undefined) this.#denied.set(request, new Set([directoryOf(key)]));
    else if (directories.size < maxDirectories) directories.add(directoryOf(key));
  }

  noteAllowed(request: string): void {
    this.#allowed.set(request, true);
  }
}

function directoryOf(key: string): string {
  return key.slice(0, key.lastIndexOf("/") + 1);
}
