/**
 * Sends the lookup of a file to the worker that will cache it, so that one request can fetch its
 * attributes and its first bytes (worker/ufs-load/early-reads.ts). Placement hashes the inode id, so
 * a new name gets its id before the lookup.
 *
 * That works in S3 and Azure, where a ranged GET shows the same attributes as a HEAD request.
 *
 * Invariant: each reserved id is handed out once. Those left at the end of a term are never used.
 */
import { pageBytes, shortEarlyReadBytes, stripeBytes } from "../../blocks/pages.ts";
import { assert } from "../../lib/assert.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import { Placement } from "../../rpc/placement.ts";
import { idsPerLookupRange } from "../../rpc/protocol/leader-commands.ts";
import type { EarlyRead } from "../../rpc/protocol/tasks.ts";
import { unwrap } from "../../rpc/protocol/command-result.ts";
import type { Clock } from "../../lib/clock.ts";
import { capabilitiesOf } from "../../lib/ufs-capabilities.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Propose } from "../runtime/leader-loop.ts";
import type { Mount } from "../state/core/model.ts";
import { workersOf } from "../state/core/queries.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

/** The bytes that a caller reads next. A length of 0 means none, and undefined that nobody knows. */
export type WillRead =
  | { readonly offset: number; readonly length: number; readonly withProperties?: boolean }
  | undefined;

export const noRead: WillRead = { offset: 0, length: 0 };

/** Where a lookup should run, and what it fetches. Empty for any worker, and attributes only. */
export interface ReadRoute {
  readonly worker?: WorkerId | undefined;
  readonly earlyRead?: EarlyRead | undefined;
}

interface FirstReadsOptions {
  readonly reader: PointReader;
  readonly dispatcher: TaskDispatcher;
  readonly propose: Propose;
  readonly clock: Clock;
  readonly leaderTerm: { readonly signal: AbortSignal };
}

/**
 * If a worker joins within this time, a lookup may go to the file's former owner. The new owner then
 * fetches the bytes itself, which costs a second request and nothing else.
 */
const placementMaxAgeMs = 500;

/** Returns whether the caller has said that it reads, and so expects a file. */
export function expectsFile(willRead: WillRead): boolean {
  return willRead !== undefined && willRead.length > 0;
}

/** Shortens the read of a file in a list, whose bytes wait in memory until the whole list is loaded. */
export function shortened(willRead: WillRead): WillRead {
  return willRead && { ...willRead, length: Math.min(willRead.length, shortEarlyReadBytes) };
}

export class FirstReads {
  readonly #options: FirstReadsOptions;
  /** The unused ids are [next, end). */
  #ids = { next: 0, end: 0 };
  #reserving: Promise<void> | undefined;
  #placed: { readonly placement: Placement; readonly atMs: number } | undefined;

  constructor(options: FirstReadsOptions) {
    this.#options = options;
  }

  /** Returns an id for `ids` of `loadPage`. @throws WeirError as a proposal */
  async takeId(): Promise<InodeId> {
    while (this.#ids.next === this.#ids.end)
      await (this.#reserving ??= this.#reserve().finally(() => (this.#reserving = undefined)));
    return this.#ids.next++ as InodeId;
  }

  routeOf(mount: Mount | undefined, inode: InodeId, willRead: WillRead): ReadRoute {
    if (mount === undefined || !capabilitiesOf(mount).mayReadInLookup) return {};
    if (willRead?.length === 0 || (willRead?.offset ?? 0) >= pageBytes) return {};
    const placement = this.#placement();
    // Each zone has an owner of its own, and the reader's zone is not known here.
    const [zone, ...others] = placement.zones;
    const worker = placement.owner({ inode, offset: 0, blockSizeBytes: stripeBytes }, zone);
    if (others.length > 0 || worker === undefined) return {};
    if (!this.#options.dispatcher.isResponsive(worker, mount.id)) return {};
    const properties = willRead?.withProperties === true && { propertiesOf: inode };
    return { worker, earlyRead: { length: willRead && fetchedFor(willRead), ...properties } };
  }

  async #reserve(): Promise<void> {
    const { propose, leaderTerm } = this.#options;
    const [result] = await propose([{ kind: "reserveLookupIds" }], leaderTerm.signal);
    const next = unwrap(result!, "Cannot reserve inode ids").inode!;
    assert(next >= this.#ids.end, "an inode id was reserved twice");
    this.#ids = { next, end: next + idsPerLookupRange };
  }

  #placement(): Placement {
    const { clock, reader } = this.#options;
    const atMs = clock.monotonicMs();
    if (this.#placed === undefined || atMs - this.#placed.atMs > placementMaxAgeMs)
      this.#placed = { placement: new Placement(workersOf(reader)), atMs };
    return this.#placed.placement;
  }
}

/** Rounds a range out as a cache miss does (worker/ufs-load/block-loader.ts). */
function fetchedFor({ offset, length }: NonNullable<WillRead>): number {
  return Math.min(stripeBytes, Math.ceil((offset + length) / pageBytes) * pageBytes);
}
