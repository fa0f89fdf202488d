/**
 * Reads a range within one segment of a file from the workers that routes.ts chooses. It is read in place
 * from the files of a co-located worker if possible, and otherwise streamed.
 */
import { allowsRead } from "../../blocks/access.ts";
import { readLayout, sourceOf } from "../../blocks/read/layout-reader.ts";
import { readRange } from "../../blocks/read/whole-range.ts";
import { type BlockClient, maxProbeBytes } from "../../blocks/types.ts";
import type { StripeAt } from "../../rpc/placement.ts";
import type { FileLayout, Segment } from "../../rpc/protocol/namespace.ts";
import type { PageRange } from "../../rpc/protocol/worker-api.ts";
import { ReadPlan } from "../executor/read-plan.ts";
import type { LocalStorage } from "../short-circuit/local-storage.ts";
import type { Workers } from "../workers.ts";
import type { BlockOffset, LocatedPages } from "./located-pages.ts";
import type { Owners } from "./owners.ts";
import type { ReplicaChoice } from "./replica-choice.ts";
import { chooseRoutes, type Route, type RoutedRead } from "./routes.ts";
import { blockInodeOf } from "../../blocks/pages.ts";

export interface SegmentSources {
  readonly local: LocalStorage;
  readonly pages: LocatedPages;
  readonly workers: Workers;
  readonly owners: Owners;
  readonly blocks: BlockClient;
  readonly replicas: ReplicaChoice;
}

/** A file offset, and the segment that contains it. The segment is not a hole. */
export interface Cursor {
  readonly layout: FileLayout;
  readonly segment: Segment;
  readonly position: number;
}

/**
 * How a read uses the files of co-located workers. A `trusted` one relies on any recent verification of
 * a memory tier, and a `verified` one only if it is shorter than a unit.
 */
export type LocalUse = "trusted" | "verified" | "avoided";

/** While `get` keeps missing, it is tried only once in this many reads. */
const maxStreamsBetweenGets = 64;

export class SegmentReader {
  readonly #sources: SegmentSources;
  /** Once a known place was stale, so may the others be, and read-ahead asks for each again. */
  #trustsPlaces = true;
  readonly #onStale = () => void (this.#trustsPlaces = false);
  /** A `get` of data that is cold or local is wasted, so this many streams must come first. */
  #streamsBeforeGet = 4;
  #missesInRow = 0;
  #hasMissed = false;

  constructor(sources: SegmentSources) {
    this.#sources = sources;
  }

  /** Adds a start of the range to the plan, if its place on this machine is known. */
  async addLocal(plan: ReadPlan, cursor: Cursor, length: number, use: LocalUse): Promise<boolean> {
    if (use === "avoided") return false;
    const wanted = { length, isTrusting: use === "trusted", onStale: this.#onStale };
    return await this.#sources.pages.addTo(plan, blockOffsetOf(cursor), wanted);
  }

  /** Adds all of the range to the plan, if that needs no wait. It is `trusted`. */
  addAtHand(plan: ReadPlan, cursor: Cursor, length: number): boolean {
    const wanted = { length, isTrusting: true, onStale: this.#onStale };
    return this.#sources.pages.addAtHand(plan, blockOffsetOf(cursor), wanted);
  }

  /**
   * Makes a range within one stripe readable by `addLocal`, loading it if necessary. Returns
   * false if no worker on this machine has it or will cache it.
   */
  async makeLocal(cursor: Cursor, length: number): Promise<boolean> {
    const { pages, owners, local } = this.#sources;
    const { layout, segment } = cursor;
    const range = { ...blockOffsetOf(cursor), blockLength: segment.block!.length, length };
    if (this.#trustsPlaces && pages.has(range, length)) return true;
    const source = sourceOf(layout, segment.block!);
    if (source !== undefined) await owners.ready();
    const { promote, cache } = layout;
    for (const { worker, loads, holders } of this.#routes("inPlace", cursor)) {
      // Dirty data has few holders, so each is worth a test, whatever the name of its machine.
      const shared = await (source ? owners.shared(worker) : local.sharing.prove(worker));
      if (shared === undefined) continue;
      const load = { ...range, ufs: cache === false ? undefined : source, holders };
      const options = loads && { tokens: await this.#tokensFor(layout, load) };
      const responds = await pages.locate(shared, [loads ? load : range], { promote, ...options });
      // Otherwise every part would wait for a stalled holder before it tries the others.
      if (!responds && source === undefined) local.sharing.forget(shared.connection);
      // Only one worker is asked to load. If it declines, the caller streams the range.
      if (loads || pages.has(range, length)) return pages.has(range, length);
    }
    return false;
  }

  async #tokensFor({ tokens, blockSizeBytes }: FileLayout, range: PageRange) {
    const token = tokens?.find((each) =>
      allowsRead(each, { ...range, cache: true }, blockSizeBytes),
    );
    return token && [(await this.#sources.blocks.currentToken?.(token)) ?? token];
  }

  /** Returns whether `get` is worth trying. */
  mayGet({ layout }: Cursor, length: number): boolean {
    return this.#streamsBeforeGet <= 0 && length <= maxProbeBytes && layout.promote !== true;
  }

  /** Adds a range with one probe, without hedging. Returns false if that misses or is late. */
  async get(plan: ReadPlan, cursor: Cursor, length: number): Promise<boolean> {
    const { blocks, replicas } = this.#sources;
    const { tokens, blockSizeBytes } = cursor.layout;
    const { blockFile, blockIndex, offset } = blockOffsetOf(cursor);
    const blockLength = cursor.segment.block!.length;
    const range = { blockFile, blockIndex, blockLength, offset, length, cache: false };
    const token = tokens?.find((each) => allowsRead(each, range, blockSizeBytes));
    const worker = this.#routes("get", cursor)[0]?.worker;
    if (worker === undefined) return false;
    const late = new AbortController();
    const cancelTimer = replicas.whenLate(() => late.abort());
    const request = { ...range, purpose: "probe", token } as const;
    const bytes = await readRange(blocks, worker, request, late).catch(() => undefined);
    cancelTimer();
    if (bytes === undefined) {
      this.#hasMissed = true;
      this.#streamsBeforeGet = Math.min(2 ** this.#missesInRow++, maxStreamsBetweenGets);
      return false;
    }
    this.#missesInRow = 0;
    plan.addReceived(bytes);
    return true;
  }

  #routes(kind: RoutedRead["kind"], cursor: Cursor): Route[] {
    const { block, locations: holders } = cursor.segment;
    const stripe = sourceOf(cursor.layout, block!) && stripeOf(cursor);
    const read = { kind, holders, stripe, hasMissed: this.#hasMissed };
    return chooseRoutes(read, this.#sources);
  }

  /** Yields a range within one stripe over the network, from its holders or its owner. */
  async *stream(cursor: Cursor, length: number, signal: AbortSignal): AsyncGenerator<Uint8Array> {
    const { blocks: client, replicas, owners } = this.#sources;
    const { layout, segment, position: offset } = cursor;
    this.#streamsBeforeGet--;
    await owners.ready();
    const routes = this.#routes("stream", cursor);
    const { cache = true, promote } = layout;
    const { reader } = owners;
    const sources = { client, replicas, routes, reader, signal, cache, promote };
    yield* readLayout({ ...layout, segments: [segment] }, { offset, length }, sources);
  }

  async addRemote(plan: ReadPlan, cursor: Cursor, length: number): Promise<void> {
    const { signal } = new AbortController();
    for await (const chunk of this.stream(cursor, length, signal)) plan.addReceived(chunk);
  }

  async readRemotely(cursor: Cursor, target: Uint8Array): Promise<void> {
    const plan = new ReadPlan();
    const filled = this.addRemote(plan, cursor, target.length).then(() => plan.fill(target));
    await filled.finally(() => plan.release());
  }
}

export function blockOffsetOf({ layout, segment, position }: Cursor): BlockOffset {
  const { writeId, blockIndex, offset } = segment.block!;
  const blockFile = { inode: blockInodeOf(layout), writeId };
  return { blockFile, blockIndex, offset: offset + position - segment.fileOffset };
}

function stripeOf(cursor: Cursor): StripeAt {
  const { layout, segment } = cursor;
  const { wholeBytes } = sourceOf(layout, segment.block!) ?? {};
  const { blockSizeBytes } = layout;
  return { inode: blockInodeOf(layout), offset: inBlockFile(cursor), blockSizeBytes, wholeBytes };
}

function inBlockFile({ layout, segment: { block, fileOffset }, position }: Cursor): number {
  return block!.blockIndex * layout.blockSizeBytes + block!.offset + position - fileOffset;
}
