/**
 * Decides which other workers a miss is read from before the UFS. A *forward* goes to the stripe's
 * owner, which loads it once for everyone. A *probe* asks only for cached data, and goes to the
 * file's last holders and to the workers that may have owned the stripe before.
 *
 * Invariants
 * 1. A read from another machine is forwarded only by a relay (read/hot-stripes.ts), and that forward
 *    is neither sent to another relay nor forwarded again.
 * 2. No failure of a peer fails a read, and a peer that is down delays few.
 */
import { stripeBytes } from "../../blocks/pages.ts";
import { readRange } from "../../blocks/read/whole-range.ts";
import type { BlockClient, BlockRead, ReadControl, UfsSource } from "../../blocks/types.ts";
import { type Clock, waitAtMost } from "../../lib/clock.ts";
import { hasCode, redirectOf } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { noteServerWait } from "../../lib/waits.ts";
import type { StripeAt } from "../../rpc/placement.ts";
import { neverHeardMs } from "../../rpc/protocol/types/workers.ts";
import { isSilent } from "../../rpc/protocol/worker-silence.ts";
import type { WorkerList } from "../../rpc/worker-list.ts";
import type { Receiver } from "./miss.ts";

/** A miss refreshes a worker list that is older than `freshMs`, and waits if it is stale. */
const freshMs = 1000;
const staleMs = 5000;
const listWaitMs = 1000;
const listDeadlineMs = 10_000;
/** A peer that has failed is left alone for this long. */
const avoidMs = 5000;
/** Requests of each kind for one miss. Readers name the holders, so this bounds their effect. */
const maxAsked = { owners: 2, holders: 3, previous: 3 };
/**
 * How many probes in a row may find nothing at a possible previous owner, before and after its first
 * hit. It then gets only a sample of the probes, until the members change. A probe costs as much as
 * three fetches of a small file, so the sample shrinks after `sampled.forMisses` misses.
 */
const maxEmptyProbes = { first: 16, later: 1024 };
const sampled = { oneIn: 32, forMisses: 1024, thenOneIn: 512 };

type Range = Pick<BlockRead, "offset" | "length">;
/** A byte of a block. */
type BlockByte = Pick<BlockRead, "blockFile" | "blockIndex" | "offset"> &
  Partial<Pick<BlockRead, "ufs">>;
type LocatedByte = BlockByte & Pick<BlockRead, "blockLength" | "holders">;

export interface PeerRead extends LocatedByte, Range {
  /** If set, the read is forwarded first, for the owner to serve from this source. */
  readonly forward?: Pick<BlockRead, "cache" | "purpose"> & { readonly ufs: UfsSource };
  /** Whether the owner may answer the forward with another worker. */
  readonly mayBeRedirected?: boolean;
  /** This worker will cache the bytes as their owner. */
  readonly isHandover: boolean;
}

export interface PeersOptions {
  readonly list: Pick<WorkerList, "known" | "placement" | "refresh">;
  readonly worker: () => WorkerId | undefined;
  readonly client: Pick<BlockClient, "read">;
  /** Like `client`, but gives up on a silent worker sooner. */
  readonly probeClient: Pick<BlockClient, "read">;
  readonly blockSizeBytes: number;
  readonly clock: Clock;
}

export class Peers {
  readonly #options: PeersOptions;
  #refreshedMs = Number.NEGATIVE_INFINITY;
  #waiting: Promise<unknown> | undefined;
  readonly #avoidedUntilMs = new Map<WorkerId, number>();
  /** The probes that each peer has left, under the placement with `#signature`. */
  readonly #probesLeft = new Map<WorkerId, number>();
  #signature = "";

  constructor(options: PeersOptions) {
    this.#options = options;
  }

  /** Keeps the worker list current. Waits briefly if it is stale, and never rejects. */
  async refresh(): Promise<void> {
    const { list, clock } = this.#options;
    const ageMs = clock.monotonicMs() - this.#refreshedMs;
    if (ageMs > freshMs) {
      this.#refreshedMs = clock.monotonicMs();
      const fetched = list.refresh({ deadlineMs: listDeadlineMs }).catch(() => undefined);
      if (ageMs > staleMs) this.#waiting = waitAtMost(listWaitMs, fetched, this.#options.clock);
    }
    await this.#waiting;
  }

  ownerOf(at: BlockByte): WorkerId | undefined {
    const own = this.#own;
    return own && this.#options.list.placement.owner(this.#stripeOf(at), own.cacheZone);
  }

  /** Returns whether this worker owns the stripe, which it assumes until it has a list. */
  owns(at: BlockByte): boolean {
    return [undefined, this.#options.worker()].includes(this.ownerOf(at));
  }

  /** Returns the other workers of this host that can take its overflow (overflow.ts). */
  neighbors(): WorkerId[] {
    return this.#usable(this.#near());
  }

  /** Returns the neighbors that do not answer now, but still own their stripes, as during a restart. */
  absentNeighbors(): WorkerId[] {
    return this.#near().filter((id) => this.#usable([id]).length === 0);
  }

  #near(): WorkerId[] {
    const own = this.#own;
    const near = [...this.#options.list.known.values()].filter(
      (each) => each.host === own?.host && each.cacheZone === own.cacheZone && each !== own,
    );
    const members = near.filter(({ state, draining }) => state === "live" && !draining);
    return members.map(({ id }) => id).sort((a, b) => a - b);
  }

  /** Returns whether a neighbor has accepted and cached a range. */
  async offer(neighbor: WorkerId, range: BlockRead, signal: AbortSignal): Promise<boolean> {
    const control = { signal, onUfsWait: (ms: number) => noteServerWait(signal, "ufs", ms) };
    try {
      await readRange(this.#options.client, neighbor, { ...range, keep: "load" }, control);
      return true;
    } catch (error) {
      signal.throwIfAborted();
      this.#avoidIfDown(neighbor, error);
      return false;
    }
  }

  /** Returns the relays of a stripe, best first. There are none unless this worker serves it. */
  relays(at: LocatedByte): WorkerId[] {
    const [first, ...others] = this.#sourcesOf(at);
    return first === this.#options.worker() ? others : [];
  }

  /** Yields as much of the start of a range within one stripe as the peers supply. */
  async *read(
    read: PeerRead,
    signal: AbortSignal,
    { into, ufsTime }: Receiver = {},
  ): AsyncIterable<Uint8Array> {
    const { probeClient } = this.#options;
    const control = { signal, into, onUfsWait: (ms: number) => ufsTime?.add(ms) };
    const { blockFile, blockIndex, blockLength, forward, isHandover } = read;
    const end = read.offset + read.length;
    let { offset } = read;
    const holders = this.#usable(read.holders ?? []).slice(0, maxAsked.holders);
    const reader = read.mayBeRedirected === true ? this.#options.worker() : undefined;
    let isDeclined = false;
    for (const [worker, kind] of this.#candidates(read, holders)) {
      if (kind === "owner" && isDeclined) continue;
      const range = { blockFile, blockIndex, blockLength, offset, length: end - offset };
      const chunks =
        kind === "owner"
          ? this.#forward(worker, { ...range, ...forward!, holders, reader }, control)
          : probeClient.read(
              worker,
              { ...range, cache: false, purpose: isHandover ? "handover" : "probe" },
              control,
            );
      try {
        for await (const chunk of chunks) {
          offset += chunk.length;
          yield chunk;
        }
        if (kind === "previous") this.#probesLeft.set(worker, maxEmptyProbes.later);
        return;
      } catch (error) {
        signal.throwIfAborted();
        if (!this.#avoidIfDown(worker, error)) isDeclined = true;
        if (offset === end) return;
      }
    }
  }

  /** Reads from the owner or the worker that it names. The owner supplies what that one does not. */
  async *#forward(
    owner: WorkerId,
    request: BlockRead,
    control: ReadControl,
  ): AsyncIterable<Uint8Array> {
    const { client } = this.#options;
    let { offset, length } = request;
    const restFrom = async function* (worker: WorkerId, fields: Partial<BlockRead>) {
      const rest = { ...request, offset, length, ...fields };
      for await (const chunk of client.read(worker, rest, control)) {
        offset += chunk.length;
        length -= chunk.length;
        yield chunk;
      }
    };
    let relay: WorkerId | undefined;
    try {
      return yield* restFrom(owner, {});
    } catch (error) {
      relay = redirectOf(error);
      if (relay === undefined) throw error;
    }
    const fields: Partial<BlockRead> =
      request.purpose === "copy"
        ? { purpose: "follow", ufs: undefined, cache: false }
        : { isRedirected: true };
    try {
      if (this.#usable([relay]).length > 0) yield* restFrom(relay, fields);
    } catch (error) {
      control.signal?.throwIfAborted();
      this.#avoidIfDown(relay, error);
    }
    if (length > 0) yield* restFrom(owner, { purpose: "forward", reader: undefined });
  }

  /** Returns whether the error means that the worker is unreachable or overloaded. */
  #avoidIfDown(worker: WorkerId, error: unknown): boolean {
    if (!hasCode(error, "Unavailable", "DeadlineExceeded", "Busy")) return false;
    this.#avoidedUntilMs.set(worker, this.#options.clock.monotonicMs() + avoidMs);
    return true;
  }

  /**
   * Returns the owner or its stand-in, and then the relays. Replica policies follow the same rank, so
   * existing replicas come first. Last holders do only for a file of one stripe: they would otherwise
   * relay all stripes of a large one.
   */
  #sourcesOf(at: LocatedByte): WorkerId[] {
    const { list, blockSizeBytes, worker } = this.#options;
    const rank = list.placement.rankLive(this.#stripeOf(at), this.#own?.cacheZone);
    const usable = new Set([worker(), ...this.#usable(rank)]);
    const up = rank.filter((id) => usable.has(id));
    const isOnlyStripe =
      at.blockIndex === 0 && at.blockLength <= Math.min(stripeBytes, blockSizeBytes - 1);
    const holders = new Set(isOnlyStripe ? at.holders : []);
    return [...new Set([...up.slice(0, 1), ...up.filter((id) => holders.has(id)), ...up])];
  }

  get #own() {
    const id = this.#options.worker();
    return id === undefined ? undefined : this.#options.list.known.get(id);
  }

  /** Yields the workers to ask. It is lazy, because most reads need only the first. */
  *#candidates(
    read: PeerRead,
    holders: readonly WorkerId[],
  ): Iterable<[WorkerId, "owner" | "holder" | "previous"]> {
    const own = this.#own;
    if (own === undefined) return;
    const { placement } = this.#options.list;
    const stripe = this.#stripeOf(read);
    if (read.forward !== undefined) {
      const rank = placement.rankLive(stripe, own.cacheZone);
      const better = rank.includes(own.id) ? rank.slice(0, rank.indexOf(own.id)) : rank;
      for (const id of this.#usable(better).slice(0, maxAsked.owners)) yield [id, "owner"];
    }
    for (const id of this.#usable(holders)) yield [id, "holder"];
    const previous = previousOwners(placement.rankAll(stripe, own.cacheZone), own.id);
    // Loads and readers without a zone use the owner among all zones.
    if (own.cacheZone !== undefined) previous.push(...placement.rankAll(stripe).slice(0, 1));
    for (const id of this.#usable(previous)) {
      if (!holders.includes(id) && this.#takeProbe(id)) yield [id, "previous"];
    }
  }

  #takeProbe(worker: WorkerId): boolean {
    const { signature } = this.#options.list.placement;
    if (signature !== this.#signature) this.#probesLeft.clear();
    this.#signature = signature;
    const left = (this.#probesLeft.get(worker) ?? maxEmptyProbes.first) - 1;
    this.#probesLeft.set(worker, left);
    const oneIn = -left < sampled.forMisses ? sampled.oneIn : sampled.thenOneIn;
    return left >= 0 || left % oneIn === 0;
  }

  /** Returns the other workers among `ids` that are probably up. */
  #usable(ids: readonly WorkerId[]): WorkerId[] {
    const { list, worker, clock } = this.#options;
    return [...new Set(ids)].filter((id) => {
      const peer = list.known.get(id);
      if (peer?.state !== "live" || id === worker() || peer.natsProblem !== undefined) return false;
      if (isSilent(peer) && peer.silentMs !== neverHeardMs) return false;
      return clock.monotonicMs() >= (this.#avoidedUntilMs.get(id) ?? Number.NEGATIVE_INFINITY);
    });
  }

  #stripeOf({ blockFile: { inode }, blockIndex, offset, ufs }: BlockByte): StripeAt {
    const { blockSizeBytes } = this.#options;
    const { wholeBytes } = ufs ?? {};
    return { inode, offset: blockIndex * blockSizeBytes + offset, blockSizeBytes, wholeBytes };
  }
}

/**
 * Returns the best other worker in `rank`, and then the owners from before ever older workers had
 * joined. Ids are assigned in the order of joining, and several workers may have joined at once.
 */
function previousOwners(rank: readonly WorkerId[], own: WorkerId): WorkerId[] {
  const found: WorkerId[] = [];
  for (const id of rank) {
    const isOlder = id < Math.min(own, ...found);
    if (id !== own && (found.length === 0 || isOlder)) found.push(id);
    if (found.length === maxAsked.previous) break;
  }
  return found;
}
