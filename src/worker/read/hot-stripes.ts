/**
 * Finds the stripes that many readers want at once, and redirects their reads to other workers, the
 * *relays*. A relay copies the pages from the owner. Only the owner can tell that a stripe is hot,
 * because each reader may read it just once.
 *
 * `n` reads of the same pages are divided among `sqrt(n)` workers. With more, the owner would send
 * more to the relays than each of those sends to readers. Readers that are workers with a copy of their
 * own need no relay, because they supply each other (chains.ts).
 */
import { pageBytes, stripeBytes } from "../../blocks/pages.ts";
import { type BlockRead, blockFileName, minRedirectedBytes } from "../../blocks/types.ts";
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Peers } from "../ufs-load/peers.ts";
import { Chains } from "./chains.ts";

/** A stripe's counts start again after this time. */
const windowMs = 5000;
const minReaders = 5;
/** A hot stripe's part of this worker's reads. Hashing already spreads reads of many stripes. */
const minShare = 1 / 8;
const maxWorkers = 32;
const maxStripes = 256;

/** The reads of one stripe in the current window. */
interface Reads {
  readonly untilMs: number;
  /** The bytes requested of all stripes before the window. */
  readonly allBytesBefore: number;
  readonly readers: Set<number>;
  /** The pages that a relay would have to copy. */
  readonly pages: Set<number>;
  bytes: number;
  /** The part of `bytes` that was left to each worker. Undefined stands for this one. */
  readonly assigned: Map<WorkerId | undefined, number>;
}

export class HotStripes {
  /** Bytes of the reads that were redirected since the start. */
  redirectedBytes = 0;
  readonly #peers: Pick<Peers, "refresh" | "relays">;
  readonly #clock: Pick<Clock, "monotonicMs">;
  readonly #stripes = lru<string, Reads>(maxStripes);
  readonly #chains: Chains;
  #allBytes = 0;

  constructor(peers: Pick<Peers, "refresh" | "relays">, clock: Pick<Clock, "monotonicMs">) {
    this.#peers = peers;
    this.#clock = clock;
    this.#chains = new Chains(clock);
  }

  /** Records a remote read. Returns the worker that is to serve it, or undefined for this one. */
  async route(request: BlockRead): Promise<WorkerId | undefined> {
    const { ufs, cache, length, reader, isRedirected } = request;
    if (ufs === undefined || !cache || isRedirected || length < minRedirectedBytes)
      return undefined;
    const { blockFile, blockIndex, offset, purpose } = request;
    const key = `${blockFileName(blockFile)}/${blockIndex}/${Math.floor(offset / stripeBytes)}`;
    const chosen =
      purpose === "copy"
        ? this.#chains.join(key, reader as WorkerId, request)
        : await this.#relayOf(key, request);
    if (chosen !== undefined) this.redirectedBytes += length;
    return chosen;
  }

  async #relayOf(key: string, request: BlockRead): Promise<WorkerId | undefined> {
    const { length, reader } = request;
    const reads = this.#record(key, request);
    const bytesOf = (worker: WorkerId | undefined) => reads.assigned.get(worker) ?? 0;
    const count = reader === undefined ? 0 : this.#relayCount(reads);
    let chosen: WorkerId | undefined;
    if (count > 0) {
      await this.#peers.refresh();
      for (const relay of this.#peers.relays(request).slice(0, count))
        if (bytesOf(relay) < bytesOf(chosen)) chosen = relay;
    }
    reads.assigned.set(chosen, bytesOf(chosen) + length);
    return chosen;
  }

  #record(key: string, { offset, length, reader }: BlockRead): Reads {
    const nowMs = this.#clock.monotonicMs();
    let reads = this.#stripes.get(key);
    if (reads === undefined || reads.untilMs <= nowMs) {
      reads = {
        untilMs: nowMs + windowMs,
        allBytesBefore: this.#allBytes,
        readers: new Set(),
        pages: new Set(),
        bytes: 0,
        assigned: new Map(),
      };
      this.#stripes.set(key, reads);
    }
    if (reader !== undefined && reads.readers.size < maxWorkers) reads.readers.add(reader);
    for (let page = Math.floor(offset / pageBytes); page * pageBytes < offset + length; page++)
      reads.pages.add(page);
    reads.bytes += length;
    this.#allBytes += length;
    return reads;
  }

  #relayCount({ readers, pages, bytes, allBytesBefore }: Reads): number {
    if (readers.size < minReaders || bytes < minShare * (this.#allBytes - allBytesBefore)) return 0;
    return Math.min(readers.size, Math.floor(Math.sqrt(bytes / (pages.size * pageBytes)))) - 1;
  }
}
