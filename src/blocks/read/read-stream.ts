/**
 * The client's side of one request for ranges. It verifies the order and CRC of each part that
 * arrives, and grants the worker credit (permission to send more bytes).
 *
 * A range that has the request to itself earns credit as its caller consumes data. Ranges that share
 * a request are short, and earn it on arrival. Otherwise one slow caller would stall the others.
 */
import { bufferChecksumOf, checksummed, partOf } from "../../lib/codec/chunk-checksums.ts";
import { WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import { recycle, retain } from "../../lib/memory/buffer-pool.ts";
import { endWait, startWait } from "../../lib/waits.ts";
import { ClientStream } from "../client-stream.ts";
import { smallestChunkBytes } from "../flow-control/credit.ts";
import type { ReadCredit } from "../flow-control/read-window.ts";
import { errorOf, type Message, type PartHeader } from "../messages.ts";
import type { BlockConnection } from "../nats-connection/connection.ts";
import type { ConnectionPool } from "../nats-connection/pool.ts";
import { pageBytes } from "../pages.ts";
import { type BlockRead, blockFileName, type ReadControl } from "../types.ts";
import { sentBytesOf } from "./limits.ts";
import { requestOf } from "./wire-tokens.ts";

export interface ReadOptions {
  readonly pool: ConnectionPool;
  readonly clusterName: string;
  readonly deadlineMs: number;
  /** Aborted when the client closes. */
  readonly closing: AbortSignal;
}

/**
 * To save messages, the reader waits until it can grant at least this fraction of its flow-control
 * window at once, and at least a page. It grants less only if the worker would otherwise stall.
 */
const smallGrant = 1 / 4;

/** A range that a caller waits for. It leaves `open` once, and keeps what it has received. */
export class WantedRange {
  readonly worker: WorkerId;
  readonly request: BlockRead;
  readonly control: ReadControl;
  readonly received: Uint8Array[] = [];
  state: "open" | "done" | "mismatched" | "failed" = "open";
  failure: Error | undefined;
  readonly endOffset: number;
  /** The end of the verified bytes. `arrivedTo` also moves after the range has failed. */
  nextOffset: number;
  arrivedTo: number;
  /** Set from the start of the request until the range leaves it. */
  stream: ReadStream | undefined;
  #wake: (() => void) | undefined;
  /** The UFS's part of the caller's current wait. */
  #ufsMs = 0;

  constructor(worker: WorkerId, request: BlockRead, control: ReadControl) {
    this.worker = worker;
    this.request = request;
    this.control = control;
    this.nextOffset = this.arrivedTo = request.offset;
    this.endOffset = request.offset + sentBytesOf(request);
  }

  get operation(): string {
    const { blockIndex, blockFile } = this.request;
    return `Cannot read block ${blockIndex} of "${blockFileName(blockFile)}"`;
  }

  /** Waits for more bytes or the end. That covers connecting, the client's queue and a silent worker. */
  changed(): Promise<void> {
    const start = startWait();
    this.#ufsMs = 0;
    return new Promise((resolve) => {
      this.#wake = () => {
        this.#wake = undefined;
        const isAhead = this.request.keep !== undefined;
        endWait(start, { cause: "worker", ufsMs: this.#ufsMs, isPrivate: true, isAhead });
        resolve();
      };
    });
  }

  noteUfsWait(ms: number): void {
    this.#ufsMs += ms;
    this.control.onUfsWait?.(ms);
  }

  add(chunk: Uint8Array): void {
    this.nextOffset += chunk.length;
    if (chunk.length > 0) this.received.push(retain(chunk));
    if (this.nextOffset === this.endOffset) this.end("done");
    else this.#wake?.();
  }

  end(state: WantedRange["state"], failure?: Error): void {
    if (this.state !== "open") return;
    [this.state, this.failure] = [state, failure];
    this.#wake?.();
    this.stream?.ended(this);
  }

  cancel(reason: Error): void {
    this.end("failed", reason);
  }

  /** Gives up the range's credit, and any bytes that have not arrived. */
  leave(): void {
    this.end("failed");
    this.stream?.left(this);
  }
}

export class ReadStream {
  readonly #options: ReadOptions;
  readonly #ranges: readonly WantedRange[];
  readonly #isShared: boolean;
  readonly #totalBytes: number;
  #link: { connection: BlockConnection; share: ReadCredit; stream: ClientStream } | undefined;
  /** The ranges that have not ended, and those that the worker has not ended. */
  #openCount: number;
  readonly #unanswered: Set<WantedRange>;
  #grantedBytes = 0;
  #arrivedBytes = 0;

  /** The ranges are open, and of one worker. */
  constructor(options: ReadOptions, ranges: readonly WantedRange[]) {
    this.#options = options;
    this.#ranges = ranges;
    this.#isShared = ranges.length > 1;
    this.#totalBytes = ranges.reduce((sum, { request }) => sum + sentBytesOf(request), 0);
    this.#openCount = ranges.length;
    this.#unanswered = new Set(ranges);
    for (const range of ranges) range.stream = this;
  }

  start(): void {
    this.#send().catch((error: unknown) => this.#fail(error as Error));
  }

  consumed(range: WantedRange, bytes: number): void {
    if (!this.#isShared) this.#giveBack(bytes, range.received.length === 0);
  }

  ended(range: WantedRange): void {
    if (--this.#openCount === 0) this.#link?.stream.end({ cancel: this.#unanswered.size > 0 });
    if (this.#isShared) this.left(range);
  }

  left(range: WantedRange): void {
    range.stream = undefined;
    if (this.#openCount > 0 || this.#link === undefined) return;
    const { connection, share } = this.#link;
    // Reusing this credit at once would let a slow link's queue grow until nats-server stalls the
    // worker for all readers. The answer to a ping arrives behind that queue.
    const inFlightBytes = this.#unanswered.size > 0 ? this.#grantedBytes - this.#arrivedBytes : 0;
    if (inFlightBytes > smallestChunkBytes) share.abandon(inFlightBytes, connection.flush());
    share.close();
  }

  async #send(): Promise<void> {
    const { pool, clusterName, deadlineMs, closing } = this.#options;
    const ranges = this.#ranges;
    const { worker, control, operation } = ranges[0]!;
    const signal = (this.#isShared ? undefined : control.signal) ?? closing;
    const connection = pool.connected(worker) ?? (await pool.connect(worker, deadlineMs, signal));
    const slot = await connection.credit.open({ waitMs: deadlineMs, signal });
    const requests = ranges.map(({ request }) => request);
    const mayMiss = requests.some(({ ufs, purpose }) => ufs !== undefined || purpose === "follow");
    const planned = { length: this.#totalBytes, mayMiss, isUrgent: control.isUrgent };
    const share = pool.reads.open(connection, slot, planned);
    if (share.turn !== undefined) {
      this.#tellQueued(true);
      await share.turn;
      this.#tellQueued(false);
    }
    if (this.#openCount === 0 || !connection.connected) {
      share.close();
      return this.#openCount === 0 ? undefined : this.#send();
    }
    const stream = new ClientStream({
      connection,
      clusterName,
      worker,
      deadlineMs,
      operation: this.#isShared ? `Cannot read ${ranges.length} ranges of blocks` : operation,
      onMessage: (message) => this.#receive(message),
      onFailure: (error) => this.#fail(error),
    });
    this.#link = { connection, share, stream };
    this.#grantedBytes = this.#takeCredit(this.#totalBytes);
    stream.request("read", { kind: "read", credit: this.#grantedBytes, ...requestOf(requests) });
  }

  #tellQueued(isQueued: boolean): void {
    for (const { state, control } of this.#ranges)
      if (state === "open") control.onQueued?.(isQueued);
  }

  #fail(error: Error): void {
    for (const range of this.#ranges) range.cancel(error);
  }

  #receive({ header, payload }: Message): void {
    if (header.kind === "error") {
      const range = this.#rangeAt(header.range);
      this.#unanswered.delete(range);
      if (header.ufsMs !== undefined) range.noteUfsWait(header.ufsMs);
      range.cancel(errorOf(header, `${range.operation} at worker ${range.worker}`));
      return;
    }
    if (header.kind !== "data") throw this.#violation(`unexpected "${header.kind}" message`);
    if (header.ufsMs !== undefined) {
      for (const index of new Set(header.parts.map(({ range }) => range)))
        this.#rangeAt(index).noteUfsWait(header.ufsMs);
    }
    let at = 0;
    for (const part of header.parts) {
      if (this.#openCount === 0) break;
      this.#accept(part, payload.subarray(at, (at += part.length)), header.ufsMs !== undefined);
    }
    recycle(payload);
  }

  #accept({ range: index, offset, length, crc }: PartHeader, bytes: Uint8Array, isMiss: boolean) {
    const { share, stream } = this.#link!;
    const range = this.#rangeAt(index);
    const { arrivedTo, endOffset, worker } = range;
    if (offset > arrivedTo) throw stream.unavailable(`byte ${arrivedTo} was lost in transit`);
    if (offset + length > endOffset || bytes.length !== length)
      throw this.#violation(`received data up to offset ${offset + length}, expected ${endOffset}`);
    // A worker repeats bytes if its data thread fails.
    const freshBytes = Math.max(0, offset + length - arrivedTo);
    range.arrivedTo += freshBytes;
    if (range.arrivedTo === endOffset) this.#unanswered.delete(range);
    this.#arrivedBytes += freshBytes;
    share.arrived(freshBytes, { isMiss });
    stream.expecting = this.#isShared || this.#arrivedBytes < this.#grantedBytes;
    if (this.#isShared) this.#giveBack(freshBytes, true);
    if (range.state !== "open") return;
    if (bufferChecksumOf(checksummed(bytes, offset)) === crc) {
      range.add(partOf(bytes, length - freshBytes, length));
      return;
    }
    const text = `${length} bytes at ${offset} from worker ${worker} do not match their checksum`;
    range.end("mismatched", new WeirError("Corrupt", `${range.operation}: ${text}`));
  }

  /** Returns credit to the pool, and grants more. `isDrained` means that no chunk awaits its caller. */
  #giveBack(bytes: number, isDrained: boolean): void {
    const { share, stream } = this.#link!;
    share.give(bytes);
    const remaining = this.#totalBytes - this.#grantedBytes;
    if (remaining === 0 || stream.ended) return;
    // If the sender has too little credit left for one chunk, send even a small grant now.
    // Otherwise both sides would wait forever.
    const isShort = isDrained && this.#grantedBytes - this.#arrivedBytes < smallestChunkBytes;
    const min = Math.min(Math.max(share.held * smallGrant, pageBytes), remaining);
    const more = this.#takeCredit(remaining, isShort ? 0 : min);
    if (more === 0) return;
    this.#grantedBytes += more;
    stream.expecting = true;
    stream.send({ kind: "grant", bytes: more });
  }

  /**
   * Reserves flow-control credit for up to `remaining` bytes. Rounds down to whole chunks, because
   * a partial chunk would cost an extra message. Less than a chunk is rounded to pages. Takes
   * nothing if that is less than `min`.
   */
  #takeCredit(remaining: number, min = 0): number {
    const { connection, share } = this.#link!;
    return share.take(remaining, (offered) => {
      const step = offered > connection.maxChunkBytes ? connection.maxChunkBytes : pageBytes;
      const rest = offered < remaining && offered > step ? offered % step : 0;
      return offered - rest >= min ? offered - rest : 0;
    });
  }

  #rangeAt(index = -1): WantedRange {
    const range = this.#ranges[index];
    if (range === undefined) throw this.#violation(`the request has no range ${index}`);
    return range;
  }

  #violation(text: string): WeirError {
    return new WeirError("ProtocolError", `${this.#ranges[0]!.operation}: ${text}`);
  }
}
