/**
 * Decides which threads read /dev/fuse. The kernel copies the data of a WRITE in the thread that reads
 * the request, and the fast path answers in that thread. One reader would limit both. But a request that another thread has read
 * reaches the main thread later, which slows programs that make one small call after the other.
 *
 * So each request changes a balance by what it gains or loses from being read by another thread:
 *
 *              balance ≥ takeOver               balance = 0, or a pause
 *     main ──────────────────────▶ threads ─────────────────────────────▶ stopping
 *      ▲                              │ every reader is idle or has failed    │ all readers have returned
 *      └──────────────────────────────┴───────────────────────────────────────┘
 *
 * Readers are added while requests queue up, and each returns when it has been idle for a moment.
 *
 * Invariants
 * 1. The main thread reads only while no reader runs and all inboxes are empty.
 * 2. The main thread gets each request once, in the kernel's order (inbox.ts), even if its reader dies.
 */
import type { Logger } from "../../../lib/logger.ts";
import { recycle, sharedBuffer } from "../../../lib/memory/buffer-pool.ts";
import { maxFuseReaders } from "../../../lib/memory/limit.ts";
import { Epoll } from "../../../lib/os/epoll.ts";
import type { CLibrary } from "../../../lib/os/libc.ts";
import { policies } from "../../../lib/retry/policies.ts";
import { Retry } from "../../../lib/retry/retry.ts";
import { type PoolThread, ThreadPool } from "../../../lib/threads/pool.ts";
import { type Device, type DeviceListener, isWrite, messageBytes } from "../device.ts";
import { AnswerLog, type AnswerLogMemory } from "../fast-path/answer-log.ts";
import type { FastPath } from "../fast-path/fast-path.ts";
import { Responder, type ResponderMemory } from "../fast-path/responder.ts";
import { decodeHeader } from "../protocol/requests.ts";
import type { KernelServer } from "../server.ts";
import { arrivalsIn, commonCell, Inbox, type InboxMemory, newCommonCells } from "./inbox.ts";

/** A request for the service costs a point. One of the fast path gains one, as do these bytes of a WRITE. */
const bytesPerPoint = 32 * 1024;
const balance = { takeOver: 256, max: 512 };

export interface ReaderTask {
  readonly device: number;
  readonly poller: number;
  readonly memory: InboxMemory;
  readonly answers: AnswerLogMemory;
  readonly fastPath: ResponderMemory | undefined;
}

export interface ReaderFunctions {
  /** Reads requests until it is idle or told to stop, or the device fails. */
  read(task: ReaderTask): Promise<void>;
  /** Delivers the buffer of a replaced slot. */
  replace(slot: number, buffer: Uint8Array): void;
}

export interface ReaderListener {
  arrived(): void;
}

export interface ReadersOptions {
  readonly device: Pick<Device, "descriptor" | "pause" | "resume" | "send">;
  readonly server: Pick<KernelServer, "onRequest" | "onGone" | "mark">;
  readonly fastPath: Pick<FastPath, "memory" | "onChange" | "allowUpTo" | "account">;
  /** Without it, only the main thread reads. */
  readonly library: CLibrary | undefined;
  readonly maxThreads: number;
  readonly logger: Logger;
}

interface Reader {
  readonly thread: PoolThread<ReaderFunctions>;
  readonly polling: ReturnType<Epoll["open"]>;
  readonly answers: AnswerLog;
  hasReturned: boolean;
}

export class Readers implements DeviceListener {
  readonly pool: ThreadPool<ReaderFunctions>;
  readonly #options: ReadersOptions;
  readonly #epoll: Epoll | undefined;
  readonly #maxThreads: number;
  readonly #common = newCommonCells();
  /** A reader stays here until it has returned and its inbox is empty. */
  readonly #readers = new Map<Inbox, Reader>();
  /** Set unless the main thread has the device. */
  #turn: PromiseWithResolvers<void> | undefined;
  /** The main thread's own. */
  #responder: Responder | undefined;
  #balance = 0;
  #isPaused = false;
  readonly #starts = new Retry(policies.background);
  #nextStartMs = 0;

  constructor(options: ReadersOptions) {
    const { library, logger, fastPath } = options;
    this.#options = options;
    this.#maxThreads = library ? Math.min(options.maxThreads, maxFuseReaders()) : 0;
    this.#epoll = library && new Epoll(library);
    this.pool = new ThreadPool({
      module: "fuse/kernel/intake/reader-thread",
      name: "reader",
      maxThreads: this.#maxThreads,
      settings: () => undefined,
      functions: { arrived: () => this.#collect() } satisfies ReaderListener,
      logger,
    });
    fastPath.onChange = () => this.#renewResponders();
  }

  /** The number of threads that are reading. */
  get count(): number {
    return this.#readers.size;
  }

  onRequest(message: Buffer): void {
    this.#deliver(message);
    if (this.#balance >= balance.takeOver && !this.#isPaused) this.#addReader();
  }

  onClosing(): Promise<void> {
    return this.pause();
  }

  onGone(): void {
    void this.pool.close();
    this.#options.server.onGone();
  }

  /** Leaves further requests queued in the kernel. Resolves when those that were read are delivered. */
  async pause(): Promise<void> {
    this.#isPaused = true;
    this.#options.device.pause();
    await this.#stop();
  }

  resume(): void {
    this.#isPaused = false;
    if (this.#turn === undefined) this.#options.device.resume();
  }

  #deliver(message: Buffer): void {
    const { server, fastPath } = this.#options;
    if (this.#responder !== undefined) {
      fastPath.allowUpTo(server.mark(decodeHeader(message).unique));
      if (this.#responder.answer(message)) {
        this.#weigh(1);
        return;
      }
    }
    this.#weigh((isWrite(message) ? Math.floor(message.length / bytesPerPoint) : 0) - 1);
    server.onRequest(message);
  }

  /** The readers got the fast path's memory when they started, so they start again. */
  #renewResponders(): void {
    const { device, fastPath } = this.#options;
    this.#responder =
      fastPath.memory &&
      new Responder(fastPath.memory, {
        log: (answer) => fastPath.account(answer),
        send: (chunks) => device.send(chunks),
      });
    void this.#stop();
  }

  #weigh(points: number): void {
    this.#balance = Math.min(Math.max(this.#balance + points, 0), balance.max);
  }

  /** Does nothing if no thread is ready. The pool then starts one, for a later request to find. */
  #addReader(): void {
    if (this.#readers.size >= this.#maxThreads || performance.now() < this.#nextStartMs) return;
    const thread = this.pool.acquire();
    if (thread?.users !== 1) return thread?.release();
    const { device, fastPath } = this.#options;
    let polling: Reader["polling"];
    try {
      polling = this.#epoll!.open(device.descriptor);
    } catch (error) {
      thread.release();
      this.#onFailure(error);
      return;
    }
    if (this.#turn === undefined) {
      this.#turn = Promise.withResolvers();
      Atomics.store(this.#common, commonCell.isStopping, 0);
      device.pause();
    }
    const inbox = Inbox.create(this.#common, () => sharedBuffer(messageBytes));
    const reader = { thread, polling, answers: new AnswerLog(), hasReturned: false };
    this.#readers.set(inbox, reader);
    const memory = { memory: inbox, answers: reader.answers.memory, fastPath: fastPath.memory };
    void thread
      .call("read", { device: device.descriptor, poller: polling.poller, ...memory })
      .catch((error: unknown) => this.#onFailure(error))
      .then(() => {
        reader.hasReturned = true;
        inbox.recover();
        this.#collect();
      });
  }

  #onFailure(err: unknown): void {
    this.#options.logger.warn({ err }, "a thread cannot read requests; other threads take over");
    this.#nextStartMs = performance.now() + this.#starts.nextPauseMs();
  }

  /** Delivers the requests in the inboxes, and then adjusts the number of readers. */
  #collect(): void {
    const common = this.#common;
    Atomics.store(common, commonCell.isSignalled, 0);
    // A read that ends without a request sends no signal, unless it sees that we wait for it. So say
    // that first, and then look again.
    if (this.#deliverReady()) {
      Atomics.store(common, commonCell.isBlocked, 1);
      if (!this.#deliverReady()) Atomics.store(common, commonCell.isBlocked, 0);
    } else Atomics.store(common, commonCell.isBlocked, 0);
    for (const [inbox, reader] of this.#readers)
      if (reader.hasReturned && !inbox.buffers.some((_, slot) => inbox.isFull(slot)))
        this.#remove(inbox, reader);
    if (this.#turn === undefined) return;
    if (this.#readers.size === 0) this.#giveBack();
    else if (this.#balance === 0) void this.#stop();
    else if (Atomics.load(common, commonCell.isStopping) === 0) {
      if (Atomics.exchange(common, commonCell.wantsHelp, 0) === 1) this.#addReader();
    }
  }

  /** Returns whether requests are left that must wait for a running read. */
  #deliverReady(): boolean {
    const { ready, areMore } = arrivalsIn(this.#common, [...this.#readers.keys()]);
    // The answers before these requests are all logged by now.
    for (const { answers } of this.#readers.values())
      this.#weigh(answers.drain((answer) => this.#options.fastPath.account(answer)));
    for (const { inbox, slot, message } of ready) {
      const replacement = isWrite(message) ? sharedBuffer(messageBytes) : undefined;
      this.#deliver(message);
      inbox.free(slot, replacement);
      if (replacement) this.#readers.get(inbox)!.thread.notify("replace", slot, replacement);
    }
    return areMore;
  }

  #remove(inbox: Inbox, { thread, polling }: Reader): void {
    this.#readers.delete(inbox);
    inbox.buffers.forEach(recycle);
    polling.close();
    thread.release();
  }

  #stop(): Promise<void> | undefined {
    if (Atomics.exchange(this.#common, commonCell.isStopping, 1) === 0)
      for (const { polling } of this.#readers.values()) polling.wake();
    return this.#turn?.promise;
  }

  #giveBack(): void {
    this.#turn!.resolve();
    this.#turn = undefined;
    this.#balance = 0;
    if (!this.#isPaused) this.#options.device.resume();
  }
}
