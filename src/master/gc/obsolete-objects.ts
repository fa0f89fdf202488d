/**
 * Remembers the UFS objects that files have recently stopped using, so that heartbeat responses can
 * tell every worker to evict them. Runs for one leader term.
 */
import type { HeartbeatReply } from "../../rpc/protocol/worker/heartbeats.ts";
import type { BlockFileName } from "../state/extents/block-files.ts";
import type { StateEvent } from "../state/context/context.ts";

/** A worker that falls further behind than this sweeps its cache instead. */
const maxRemembered = 100_000;
const perHeartbeat = 5000;

export class ObsoleteObjects {
  /** In log order. Has all objects of the entries in (`#after`, `#upTo`]. */
  readonly #objects: { readonly index: number; readonly name: BlockFileName }[] = [];
  #after: number;
  #upTo: number;

  constructor(appliedIndex: number) {
    this.#after = this.#upTo = appliedIndex;
  }

  /** Handles the events of an applied log entry. */
  applied(events: readonly StateEvent[], index: number): void {
    this.#upTo = index;
    for (const event of events) {
      if (event.kind !== "objectDropped") continue;
      this.#objects.push({ index, name: { inode: event.inode, writeId: event.writeId } });
    }
    const excess = this.#objects.length - maxRemembered;
    if (excess > 0)
      this.#after = this.#objects.splice(0, excess + maxRemembered / 10).at(-1)!.index;
  }

  /** Returns the next objects after log index `after`. Never splits the objects of one entry. */
  since(after: number | undefined): NonNullable<HeartbeatReply["obsolete"]> {
    if (after === undefined || after < this.#after || after > this.#upTo) {
      return { blockFiles: [], upTo: this.#upTo, hasGap: true };
    }
    const objects = this.#objects;
    const from = objects.findLastIndex(({ index }) => index <= after) + 1;
    const upTo = objects[from + perHeartbeat]?.index ?? this.#upTo;
    const blockFiles: BlockFileName[] = [];
    for (let i = from; i < objects.length && objects[i]!.index <= upTo; i++) {
      blockFiles.push(objects[i]!.name);
    }
    return { blockFiles, upTo, hasGap: false };
  }
}
