/**
 * Sends all of a client's requests for ranges, to the workers that routes.ts chooses. A co-located worker
 * returns a range's place, and any other its bytes. Only `stream` hedges and retries, so it is the last
 * resort after any other failure.
 */
import { setImmediate as nextTurn } from "node:timers/promises";
import { readLayout } from "../../blocks/read/layout-reader.ts";
import { readRange } from "../../blocks/read/whole-range.ts";
import type { BlockClient, BlockRange, BlockRead } from "../../blocks/types.ts";
import { hasCode, redirectOf } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import { Slots } from "../../lib/slots.ts";
import { onBehalfOf, startWait } from "../../lib/waits.ts";
import { isSilence } from "../../rpc/leader-discovery/outages.ts";
import { maxLocatedFiles } from "../../rpc/protocol/bulk-reads.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import { ReadPlan } from "../executor/read-plan.ts";
import type { ColocatedWorker, ColocatedWorkers } from "../short-circuit/colocated-workers.ts";
import type { ClientTraffic } from "../traffic.ts";
import { type Cursor, type Piece, pieceAt, piecesOf, stripeOf, tokenOf } from "./block-ranges.ts";
import { objectWindow, segmentAt } from "./layouts.ts";
import type { LocatedPages, LocateOutcome } from "./located-pages.ts";
import type { Owners } from "./owners.ts";
import type { ReplicaChoice } from "./replica-choice.ts";
import { chooseRoutes, type Route, type RoutedRead } from "./routes.ts";

const localReadsAtOnce = 4;

export interface TransferSources extends Pick<ClientTraffic, "readBytes" | "byMount"> {
  readonly sharing: ColocatedWorkers;
  readonly pages: LocatedPages;
  readonly owners: Owners;
  readonly blocks: BlockClient;
  readonly replicas: ReplicaChoice;
}

export class Transfers {
  readonly #sources: TransferSources;
  readonly #localReads = new Slots(localReadsAtOnce);
  /** The calls that will be sent at the end of this turn of the event loop. */
  readonly #locating = new Map<
    string,
    { pieces: Piece[]; files: InodeId[]; done: Promise<unknown> }
  >();

  constructor(sources: TransferSources) {
    this.#sources = sources;
  }

  routesOf(piece: Piece, kind: RoutedRead["kind"], hasMissed = false): Route[] {
    const { holders } = piece.range;
    return chooseRoutes({ kind, holders, stripe: stripeOf(piece), hasMissed }, this.#sources);
  }

  /** Sets the `content` of the pieces that it can read, with few requests per worker. */
  async read(pieces: readonly Piece[]): Promise<void> {
    await this.#sources.owners.ready();
    await Promise.all(pieces.map((piece) => this.#read(piece)));
  }

  /** Yields a range within one stripe over the network. Call `Owners.ready` before. */
  stream(cursor: Cursor, length: number, signal: AbortSignal) {
    const { blocks: client, replicas, owners } = this.#sources;
    const { layout, segment, position: offset } = cursor;
    const routes = this.routesOf(pieceAt(cursor, length), "stream");
    const { cache = true, promote } = layout;
    const sources = { client, replicas, routes, reader: owners.reader, signal, cache, promote };
    return readLayout({ ...layout, segments: [segment] }, { offset, length }, sources);
  }

  /** Adds all of a `stream` to the plan. */
  async addRemote(plan: ReadPlan, cursor: Cursor, length: number): Promise<void> {
    await this.#sources.owners.ready();
    const { signal } = new AbortController();
    for await (const chunk of this.stream(cursor, length, signal)) plan.addReceived(chunk);
  }

  /** Reads a range of a file that is all of one UFS object. @throws WeirError as `readLayout` */
  async readObject(first: FileLayout, offset: number, length: number): Promise<Buffer> {
    const [plan, bytes] = [new ReadPlan(), Buffer.allocUnsafeSlow(length)];
    try {
      for (const { range } of piecesOf(first, { offset, length })) {
        const position = offset + plan.length;
        const layout = first.objectHolders ? objectWindow(first, position) : first;
        const cursor = { layout, segment: segmentAt(layout, position)!, position };
        await this.addRemote(plan, cursor, range.length);
      }
      await plan.fill(bytes);
      return bytes;
    } finally {
      plan.release();
    }
  }

  /** Has the owner cache a piece that is in a UFS. Returns the owner if it does. */
  async keep(
    piece: Piece,
    keeping: Pick<BlockRange, "keep" | "loadId">,
  ): Promise<WorkerId | undefined> {
    const { owners } = this.#sources;
    await owners.ready();
    const owner = owners.first(stripeOf(piece)!);
    if (owner !== undefined)
      await this.request(owner, piece, { ...keeping, reader: owners.reader });
    return piece.content && owner;
  }

  /**
   * Makes a piece readable in place, loading it if necessary. Returns undefined if no worker on this
   * machine has it or will cache it. It shares no call, since each ends with its slowest load.
   */
  async makeLocal(piece: Piece): Promise<LocateOutcome | undefined> {
    const { pages, owners, sharing } = this.#sources;
    const { range } = piece;
    const isDirty = range.ufs === undefined;
    if (!isDirty) await owners.ready();
    let mayLoad = true;
    for (const { worker, loads } of this.routesOf(piece, "inPlace")) {
      // Dirty data has few holders, so each is worth a test, whatever the name of its machine.
      const shared = await (isDirty ? sharing.prove(worker) : owners.shared(worker));
      if (shared === undefined) continue;
      const outcome = await this.#locate(shared, [piece], loads && mayLoad);
      // Otherwise every part would wait for a stalled holder before it tries the others.
      if (outcome === "silent" && isDirty) sharing.forget(shared.connection);
      if (pages.has(range, range.length)) return outcome;
      // Only one worker is asked to load. It may have passed immutable data to a neighbor.
      if (loads && range.ufs?.wholeBytes === undefined) break;
      mayLoad &&= !loads;
    }
    return undefined;
  }

  /** Learns where a co-located worker has a piece. Concurrent calls share a request. */
  async locate(worker: ColocatedWorker, piece: Piece, { loads = false } = {}): Promise<void> {
    const key = `${worker.id} ${loads}`;
    const send = async (pieces: Piece[]) => {
      await nextTurn();
      if (this.#locating.get(key)?.pieces === pieces) this.#locating.delete(key);
      await this.#locate(worker, pieces, loads);
    };
    let call = this.#locating.get(key);
    if (call === undefined || call.pieces.length === maxLocatedFiles) {
      const [pieces, files] = [[] as Piece[], [] as InodeId[]];
      call = { pieces, files, done: onBehalfOf(files, () => send(pieces)) };
      this.#locating.set(key, call);
    }
    call.files.push(...(startWait()?.files ?? []));
    call.pieces.push(piece);
    await call.done;
  }

  /** Asks a worker for a piece over the network, with `fields` in place of its own. Never rejects. */
  async request(
    worker: WorkerId,
    piece: Piece,
    fields: Partial<BlockRange>,
    signal?: AbortSignal,
  ): Promise<void> {
    const { blocks, replicas } = this.#sources;
    if (replicas.isDown(worker)) return;
    const request = { ...piece.range, ...fields, token: tokenOf(piece) };
    if (request.ufs === undefined) request.purpose = "probe";
    const read = replicas.begin(worker);
    try {
      piece.content = await readRange(blocks, worker, request, { signal });
      read.ended("done");
    } catch (error) {
      piece.isDeclined = hasCode(error, "NoSpace");
      read.ended(isSilence(error) ? "failed" : "done");
      const relay = redirectOf(error);
      if (relay === undefined || request.isRedirected === true) return;
      await this.request(relay, piece, { ...fields, ufs: piece.range.ufs, isRedirected: true });
    }
  }

  async #locate(worker: ColocatedWorker, pieces: readonly Piece[], loads: boolean) {
    const { pages, blocks } = this.#sources;
    const renewed = new Map<BlockToken | undefined, BlockToken | undefined>();
    const ranges: BlockRead[] = [];
    for (const piece of pieces) {
      const ufs = loads && piece.range.cache ? piece.range.ufs : undefined;
      const token = ufs && tokenOf(piece);
      if (token !== undefined && !renewed.has(token))
        renewed.set(token, (await blocks.currentToken?.(token)) ?? token);
      ranges.push({ ...piece.range, ufs, token: renewed.get(token) });
    }
    return await pages.locate(worker, ranges);
  }

  async #read(piece: Piece): Promise<void> {
    const { owners, readBytes, byMount } = this.#sources;
    const { layout, range } = piece;
    await this.#readLocated(piece);
    let hasLoader = false;
    for (const { worker, loads, transport } of piece.content ? [] : this.routesOf(piece, "batch")) {
      // Only the first co-located worker is asked to load.
      if (transport === "inPlace" && hasLoader) continue;
      const shared = transport === "network" ? undefined : await owners.shared(worker);
      if (shared !== undefined) {
        hasLoader ||= transport === "inPlace";
        await this.locate(shared, piece, { loads });
        await this.#readLocated(piece);
      } else if (transport !== "inPlace") {
        const ufs = loads ? range.ufs : undefined;
        await this.request(worker, piece, { ufs, reader: owners.reader });
        readBytes.remote += piece.content?.length ?? 0;
      }
      if (piece.content !== undefined) break;
    }
    if (piece.content === undefined || layout.ufs?.writeId !== range.blockFile.writeId) return;
    const counts = byMount.of(layout.ufs.mountId);
    counts.readBytes += range.length;
    counts.readRequests++;
  }

  async #readLocated(piece: Piece): Promise<void> {
    const { pages, readBytes } = this.#sources;
    const { range } = piece;
    if (!pages.has(range, range.length)) return;
    await this.#localReads.run(async () => {
      const target = Buffer.allocUnsafeSlow(range.length);
      if ((await pages.read(range, target)) !== target.length) return;
      piece.content = target;
      readBytes.local += target.length;
    });
  }
}
