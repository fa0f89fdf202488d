/**
 * Chooses the worker for a range within one segment of a file, and reads it from there. Data that
 * is in the UFS is read in place from the pages of a co-located worker, and dirty data from its
 * leased block file. Everything else is streamed.
 */
import { buffer } from "node:stream/consumers";
import { byRendezvous } from "../../lib/rendezvous.ts";
import { readLayout, sourceOf } from "../../blocks/read/layout-reader.ts";
import type { BlockClient } from "../../blocks/types.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { FileLayout, Segment } from "../../rpc/protocol/namespace.ts";
import type { BytesTaker } from "../file-system.ts";
import type { ColocatedWorker } from "../short-circuit/colocated-workers.ts";
import type { LocalStorage } from "../short-circuit/local-storage.ts";
import type { Workers } from "../workers.ts";
import type { BlockOffset, LocatedPages } from "./located-pages.ts";
import { distanceTo, type ReplicaChoice } from "./replica-choice.ts";

export interface SegmentSources {
  readonly local: LocalStorage;
  readonly pages: LocatedPages;
  readonly workers: Workers;
  readonly blocks: BlockClient;
  readonly replicas: ReplicaChoice;
}

/** A file offset, and the segment that contains it. The segment is not a hole. */
export interface Cursor {
  readonly layout: FileLayout;
  readonly segment: Segment;
  readonly position: number;
}

export class SegmentReader {
  readonly #sources: SegmentSources;
  /** Once a known place was stale, so may the others be, and read-ahead asks for each again. */
  #trustsPlaces = true;

  constructor(sources: SegmentSources) {
    this.#sources = sources;
  }

  /** Reads into the start of `target` if that needs no load. Returns the byte count, or 0. */
  async readLocally(cursor: Cursor, target: Uint8Array): Promise<number> {
    // Prefer a leased file, because passthrough of a large one needs it to have been verified.
    const isLeased = this.#leased(cursor, target.length) !== undefined;
    const count = isLeased ? 0 : await this.#sources.pages.read(blockOffsetOf(cursor), target);
    if (count === undefined) this.#trustsPlaces = false;
    else if (count > 0) return count;
    const file = await this.#lease(cursor, target.length);
    return (await file?.read(target, inBlockFile(cursor))) === true ? target.length : 0;
  }

  /** Offers a range for a zero-copy read; see `FileHandle.readInPlace`. */
  show(cursor: Cursor, length: number, take: BytesTaker): boolean {
    const shown = this.#leased(cursor, length)?.show(inBlockFile(cursor), length, take);
    return shown ?? this.#sources.pages.show(blockOffsetOf(cursor), length, take);
  }

  #leased(cursor: Cursor, length: number) {
    const open = this.#sources.local.opened(blockOffsetOf(cursor).blockFile);
    return open !== undefined && open.length >= inBlockFile(cursor) + length ? open : undefined;
  }

  /** Returns the block file with `length` bytes at `cursor` if it is open, or local and dirty. */
  async #lease(cursor: Cursor, length: number) {
    const { local } = this.#sources;
    const { layout, segment } = cursor;
    const { blockFile } = blockOffsetOf(cursor);
    const end = inBlockFile(cursor) + length;
    const open = this.#leased(cursor, length);
    if (open !== undefined || sourceOf(layout, segment.block!) !== undefined) return open;
    return local.open(blockFile, segment.locations, end, { promote: layout.promote });
  }

  /**
   * Makes a range within one stripe readable by `readLocally`, loading it if necessary. Returns
   * false if no worker on this machine has it or will cache it.
   */
  async makeLocal(cursor: Cursor, length: number): Promise<boolean> {
    const { pages } = this.#sources;
    const { layout, segment } = cursor;
    const range = { ...blockOffsetOf(cursor), blockLength: segment.block!.length, length };
    if (this.#trustsPlaces && pages.has(range, length)) return true;
    if ((await this.#lease(cursor, length)) !== undefined) return true;
    const source = sourceOf(layout, segment.block!);
    const [first, ...others] = source === undefined ? [] : await this.#colocated(cursor);
    if (first === undefined) return false;
    // The layout may be older than the replicas, so ask the other workers here before a load.
    for (const { shared } of segment.locations.includes(first.id) ? [] : others) {
      await pages.locate(shared, [range], layout);
      if (pages.has(range, length)) return true;
    }
    const partial = segment.partial?.map(({ worker }) => worker) ?? [];
    const from = [...segment.locations, ...partial].filter((id) => id !== first.id);
    const ufs = layout.cache === false ? undefined : source;
    await pages.locate(first.shared, [{ ...range, ufs, from }], layout);
    return pages.has(range, length);
  }

  /** Yields a range over the network, from a replica or else through any worker from the UFS. */
  async *stream(cursor: Cursor, length: number, signal: AbortSignal): AsyncGenerator<Uint8Array> {
    const { blocks: client, replicas, local } = this.#sources;
    const { layout, segment, position: offset } = cursor;
    const rankOf = (id: WorkerId) => (replicas.avoids(id) ? 2 : local.sharesNow(id) ? 0 : 1);
    const order = await this.#candidates(cursor);
    const anyWorker = () => order.sort((a, b) => rankOf(a) - rankOf(b));
    const { cache = true, promote } = layout;
    const sources = { client, replicas, anyWorker, signal, cache, promote };
    yield* readLayout({ ...layout, segments: [segment] }, { offset, length }, sources);
  }

  async readRemotely(cursor: Cursor, target: Uint8Array): Promise<void> {
    target.set(await buffer(this.stream(cursor, target.length, new AbortController().signal)));
  }

  /** Returns the workers that are co-located, or that have an address of this machine. */
  nearWorkers(): WorkerId[] {
    const { local, workers } = this.#sources;
    const near = workers
      .liveNow()
      .filter(({ id, address }) => distanceTo(address, local.sharesNow(id)) < 2);
    return near.map(({ id }) => id);
  }

  /** Returns the workers that have some of the block, and then the other live ones. */
  async #candidates({ layout, segment }: Cursor): Promise<WorkerId[]> {
    const { workers } = this.#sources;
    // Use an outdated list while it is refreshed, so that reads continue without the masters.
    const refreshed = workers.live();
    refreshed.catch(() => undefined);
    if (workers.liveNow().length === 0) await refreshed;
    const live = workers.liveNow().map(({ id }) => id);
    const hashed = byRendezvous(live, layout.status.inode, segment.block!.blockIndex);
    const partial = hashed.filter((id) => segment.partial?.some(({ worker }) => worker === id));
    return [...new Set([...segment.locations, ...partial, ...hashed])];
  }

  /**
   * Returns the healthy candidates whose storage this process can read. Waits for that check only
   * until it has found one, and only if the worker has the block or an address of this machine.
   */
  async #colocated(cursor: Cursor): Promise<{ id: WorkerId; shared: ColocatedWorker }[]> {
    const { local, replicas } = this.#sources;
    const found: { id: WorkerId; shared: ColocatedWorker }[] = [];
    const candidates = await this.#candidates(cursor);
    const likely = [...cursor.segment.locations, ...this.nearWorkers()];
    for (const id of candidates) {
      if (replicas.avoids(id)) continue;
      const proof = local.sharing.prove(id);
      const isAwaited = local.sharesNow(id) || (found.length === 0 && likely.includes(id));
      const shared = isAwaited ? await proof : undefined;
      if (shared !== undefined) found.push({ id, shared });
    }
    return found;
  }
}

export function blockOffsetOf({ layout, segment, position }: Cursor): BlockOffset {
  const { writeId, blockIndex, offset } = segment.block!;
  const blockFile = { inode: layout.status.inode, writeId };
  return { blockFile, blockIndex, offset: offset + position - segment.fileOffset };
}

function inBlockFile({ layout, segment: { block, fileOffset }, position }: Cursor): number {
  return block!.blockIndex * layout.blockSizeBytes + block!.offset + position - fileOffset;
}
