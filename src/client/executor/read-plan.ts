/**
 * The plan of one read: the pieces that make up its bytes. The main thread builds it, and a data thread
 * then reads, verifies and delivers the pieces (pieces.ts). The main thread runs the same functions
 * itself for a small read, without a ready thread, and after a thread's crash.
 *
 * A disk can hang, and would take a data thread with all its connections along. Bytes that are not in
 * the page cache are therefore first loaded by libuv's threads, under the directory's timeout.
 *
 * Invariant: descriptors stay open, and buffers unchanged, until `release`. A run ends only once its
 * thread has finished or exited.
 */
import { PathEstimate } from "../../blocks/flow-control/path-estimate.ts";
import { recycle, sharedBuffer } from "../../lib/memory/buffer-pool.ts";
import type { Channel } from "../../lib/threads/channel.ts";
import type { PoolThread } from "../../lib/threads/pool.ts";
import type { ClientTraffic } from "../traffic.ts";
import type { ClientFunctions, ClientThreads } from "./functions.ts";
import { type Fault, fillFrom, isStored, type Piece, type StoredPiece } from "./pieces.ts";
import { verifyPieces } from "./pieces.ts";

/** A smaller read costs the main thread about as much as handing it over. */
const minThreadBytes = 128 * 1024;
/** Starting a thread costs as much as reading 100 MiB. Each takes this much in the last two seconds. */
const bytesPerThread = 8 * 1024 * 1024;

/** The open tier file behind a stored piece. No method rejects. */
export interface PieceSource {
  /** Whether the page cache probably lacks the piece. */
  readonly isCold: boolean;
  /** Reads all of the piece from its disk. Returns false after an error or a timeout. */
  load(target: Uint8Array): Promise<boolean>;
  onRead(): void;
  /** Reports that byte `offset` of the piece is corrupt or unreadable. */
  onFault(offset: number): Promise<void>;
  release(): void;
}

/** One function on pieces, as the main thread and as a data thread run it. It may run repeatedly. */
export interface Delivery {
  here(pieces: readonly Piece[]): Fault | undefined;
  there?:
    | ((
        thread: Channel<ClientFunctions>,
        pieces: readonly Piece[],
      ) => Promise<Fault | undefined> | undefined)
    | undefined;
}

/** Runs the plans of one client. */
export class Executor {
  readonly readBytes: ClientTraffic["readBytes"];
  readonly #threads: ClientThreads | undefined;
  readonly #recent = new PathEstimate();
  #running = 0;

  constructor(threads?: ClientThreads, readBytes = { local: 0, remote: 0 }) {
    this.#threads = threads;
    this.readBytes = readBytes;
  }

  mayHandOver(length: number): boolean {
    return this.#threads !== undefined && length >= minThreadBytes;
  }

  /** Returns a thread for a read of `length` bytes, which the caller must `release`. */
  acquire(length: number): PoolThread<ClientFunctions> | undefined {
    if (!this.mayHandOver(length)) return undefined;
    const nowMs = performance.now();
    this.#recent.noteConsumed(length, nowMs);
    const earned = Math.floor(this.#recent.bytesAt(nowMs) / bytesPerThread);
    // Taking turns among all threads would leave each with cold caches and unoptimized code.
    const limit = Math.min(this.#running + 1, Math.max(earned, this.#threads!.threads.size));
    const thread = this.#threads!.acquire(limit);
    if (thread !== undefined) this.#running++;
    return thread;
  }

  release(thread: PoolThread<ClientFunctions>): void {
    this.#running--;
    thread.release();
  }
}

export class ReadPlan {
  readonly pieces: Piece[] = [];
  length = 0;
  /** False if this client may write the file at any moment, so that only `runAtOnce` is in order. */
  isStable = true;
  readonly #executor: Executor | undefined;
  /** The source of each stored piece, at the same index. */
  readonly #sources: (PieceSource | undefined)[] = [];
  /** Whether a message to a thread would copy no data. */
  #isShared = true;
  readonly #counted = { local: 0, remote: 0 };

  /** Without an `executor`, the plan runs on the main thread and counts in no statistics. */
  constructor(executor?: Executor) {
    this.#executor = executor;
  }

  /** Adds verified bytes from the network, and takes over the caller's reference to them. */
  addReceived(bytes: Uint8Array): void {
    this.#isShared &&= bytes.buffer instanceof SharedArrayBuffer;
    this.#add(bytes, bytes.length);
    this.#count("remote", bytes.length);
  }

  addStored(piece: StoredPiece, source: PieceSource): void {
    this.#add(piece, piece.to - piece.from, source);
    this.#count("local", piece.to - piece.from);
  }

  addHole(length: number): void {
    this.#add(length, length);
  }

  /** Copies the bytes to the start of `target`, on a data thread if that is shared memory. See `run`. */
  fill(target: Uint8Array): Promise<boolean> {
    const isShared = target.buffer instanceof SharedArrayBuffer;
    return this.run({
      here: (pieces) => fillFrom(pieces, target),
      there: isShared ? (thread, pieces) => thread.call("fill", pieces, target) : undefined,
    });
  }

  /** Verifies the stored pieces, for a caller that then sends them from their files. See `run`. */
  verify(): Promise<boolean> {
    return this.run({ here: verifyPieces, there: (thread, all) => thread.call("verify", all) });
  }

  /**
   * Delivers the bytes. Returns false if a stored piece was corrupt, unreadable or gone. Its
   * location has then been reported, and another plan will avoid it.
   */
  async run(delivery: Delivery): Promise<boolean> {
    const mayHandOver = this.#isShared && delivery.there !== undefined;
    const thread = mayHandOver ? this.#executor?.acquire(this.length) : undefined;
    let fault: Fault | undefined;
    try {
      // Asking a thread only to learn that it needs the disk would cost a second hand-over.
      const cold = thread ? this.#sources.findIndex((source) => source?.isCold) : -1;
      if (cold >= 0) fault = { piece: cold, offset: 0, needsDisk: true };
      do {
        if (fault !== undefined && !(await this.#load(fault.piece))) break;
        fault = thread
          ? await delivery.there!(thread, this.pieces)?.catch(() => delivery.here(this.pieces))
          : delivery.here(this.pieces);
      } while (fault?.needsDisk === true);
    } finally {
      if (thread !== undefined) this.#executor!.release(thread);
    }
    if (fault === undefined) return this.#succeed();
    this.#uncount();
    await this.#sources[fault.piece]!.onFault(fault.offset);
    return false;
  }

  /** Runs a plan that needs neither a thread nor a disk. After false, nothing has happened. */
  runAtOnce(here: Delivery["here"]): boolean {
    if (this.isStable && this.#executor?.mayHandOver(this.length) === true) return false;
    return here(this.pieces) === undefined && this.#succeed();
  }

  /** Gives up the descriptors and buffers. Call it in any case, but not during a run. */
  release(): void {
    while (this.pieces.length > 0) {
      this.#sources.pop()?.release();
      const piece = this.pieces.pop()!;
      const bytes = isStored(piece) ? piece.loaded : piece;
      if (typeof bytes === "object") recycle(bytes);
    }
  }

  /** Empties a plan that has not run. */
  discard(): void {
    if (this.length === 0) return;
    this.#uncount();
    this.release();
    this.length = 0;
    this.#isShared = true;
  }

  #succeed(): true {
    for (const source of this.#sources) source?.onRead();
    return true;
  }

  #add(piece: Piece, length: number, source?: PieceSource): void {
    this.pieces.push(piece);
    this.#sources.push(source);
    this.length += length;
  }

  /** Counts in advance, because a program may look at the statistics before a thread has reported. */
  #count(kind: "local" | "remote", bytes: number): void {
    this.#counted[kind] += bytes;
    if (this.#executor !== undefined) this.#executor.readBytes[kind] += bytes;
  }

  #uncount(): void {
    for (const kind of ["local", "remote"] as const) this.#count(kind, -this.#counted[kind]);
  }

  #load(index: number): Promise<boolean> {
    const piece = this.pieces[index] as StoredPiece;
    // After a timeout the disk may still fill this buffer, and `recycle` then keeps it out of the pool.
    return this.#sources[index]!.load((piece.loaded = sharedBuffer(piece.length)));
  }
}
