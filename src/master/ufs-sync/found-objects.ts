/**
 * Remembers the objects that requests found in a bucket before they replaced or deleted them. An
 * ETag depends only on the bytes, so a conditional request would also remove a later object with
 * the same bytes, such as an empty lock file. Write-back compares the object's time as well.
 *
 * This is not replicated: after a failover, write-back compares only ETags.
 */
import { type Clock, sleepOn } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { MountId } from "../../lib/ids.ts";
import type { ObjectVersion } from "../../rpc/protocol/conflicts.ts";
import type { UfsEntry } from "../../rpc/protocol/leader-commands.ts";

const maxObjects = 100_000;

export class FoundObjects {
  readonly #clock: Clock;
  readonly #objects = lru<string, ObjectVersion>(maxObjects);

  constructor(clock: Clock) {
    this.#clock = clock;
  }

  at(mount: MountId, path: string): ObjectVersion | undefined {
    return this.#objects.get(keyOf(mount, path));
  }

  forget(mount: MountId, path: string): void {
    this.#objects.delete(keyOf(mount, path));
  }

  /**
   * Records an object. A bucket reports times in whole seconds, so this resolves only once a new
   * object would get another time, which takes at most a second.
   */
  async remember(
    mount: MountId,
    path: string,
    entry: UfsEntry,
    signal: AbortSignal,
  ): Promise<void> {
    const { fingerprint, size, attributesPending } = entry;
    const mtime = attributesPending === true ? { sec: entry.mtime.sec, nsec: 0 } : entry.mtime;
    this.#objects.set(keyOf(mount, path), { fingerprint, size, mtime });
    // A fraction of a second comes from Weir's metadata, which another program's object lacks.
    const leftMs = mtime.nsec === 0 ? (mtime.sec + 1) * 1000 - this.#clock.wallMs() : 0;
    if (leftMs > 0 && leftMs <= 1000) await sleepOn(this.#clock, leftMs, signal);
  }
}

function keyOf(mount: MountId, path: string): string {
  return `${mount}/${path}`;
}
