/**
 * Runs a client's large reads and writes on data threads, which own their connections, TLS and
 * checksums. The bytes are in shared memory, so the main thread need not touch what it reads.
 *
 * Invariants
 * 1. A shared buffer is reused only after the thread's call has ended, even if it was cancelled.
 * 2. The main thread connects first, and so reports every failure to connect. It also takes over
 *    a read whose thread cannot connect or has ended.
 */
import { setMaxListeners } from "node:events";
import type { WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { ThreadPool } from "../../lib/threads/pool.ts";
import { asWait, endWait, startWait, waitChannel } from "../../lib/waits.ts";
import { PathEstimate } from "../flow-control/path-estimate.ts";
import { minWindowBytes } from "../flow-control/read-window.ts";
import type { NatsSecurity } from "../nats-connection/access.ts";
import { recycle, retain, sharedBuffer } from "../../lib/memory/buffer-pool.ts";
import type { ConnectionPool } from "../nats-connection/pool.ts";
import { sentBytesOf } from "../read/limits.ts";
import type {
  BlockClient,
  BlockFileId,
  BlockFileWriter,
  BlockRead,
  ReadControl,
  WriteOptions,
} from "../types.ts";
import type {
  ClientMainFunctions,
  ClientThreadFunctions,
  ClientThreadSettings,
  Transfer,
} from "./client-calls.ts";
import { forwardRevocations, trustOf } from "./security.ts";
import { ThreadedWrites } from "./threaded-writer.ts";

/** Handing over a smaller read saves the main thread too little. */
const minReadBytes = 512 * 1024;

export interface ThreadedClientOptions extends Omit<ClientThreadSettings, "trust"> {
  /** The main thread's client and its connections. */
  readonly own: BlockClient;
  readonly pool: ConnectionPool;
  readonly security: NatsSecurity | undefined;
  /** The threads' entry point, which offers at least the `blockFunctions`. */
  readonly module: string;
  readonly maxThreads: number;
  readonly logger: Logger;
}

export class ThreadedBlockClient implements BlockClient {
  readonly threads: ThreadPool<ClientThreadFunctions>;
  readonly putWhole: BlockClient["putWhole"];
  readonly #options: ThreadedClientOptions;
  readonly #writes: ThreadedWrites;
  /** The listeners of each read on a thread. */
  readonly #reads = new Map<number, ReadControl & { onFilled(bytes: number): void }>();
  readonly #closing = new AbortController();
  readonly #stopForwarding: (() => void) | undefined;
  /** Given no round trip, this estimates the bytes of the last two seconds. */
  readonly #recent = new PathEstimate();
  #lastId = 0;

  constructor(options: ThreadedClientOptions) {
    const { own, security, clusterName, name, deadlineMs, maxThreads, logger } = options;
    this.#options = options;
    setMaxListeners(0, this.#closing.signal);
    this.putWhole = own.putWhole;
    const functions: ClientMainFunctions = {
      login: (server) => security!.login(server, this.#closing.signal),
      filled: (id, bytes) => this.#reads.get(id)?.onFilled(bytes),
      queued: (id, isQueued) => this.#reads.get(id)?.onQueued?.(isQueued),
      waitedForUfs: (id, ms) => this.#reads.get(id)?.onUfsWait?.(ms),
      waited: (ms) =>
        endWait({ startMs: performance.now() - ms, files: undefined }, { cause: "worker" }),
    };
    const settings = (): ClientThreadSettings => {
      return { clusterName, name, deadlineMs, trust: security && trustOf(security.credentials) };
    };
    const { module } = options;
    this.threads = new ThreadPool({ module, maxThreads, settings, functions, logger });
    this.#writes = new ThreadedWrites(own, this.threads, (...args) => this.#transfer(...args));
    this.#stopForwarding = security && forwardRevocations(security.credentials, this.threads);
  }

  /** The caller should `recycle` each chunk. Shared memory is not collected in time. */
  read(worker: WorkerId, request: BlockRead, options: ReadControl) {
    // A thread's window may be taken by the reads that an urgent one is to overtake.
    return sentBytesOf(request) < minReadBytes || options.isUrgent === true
      ? this.#options.own.read(worker, request, options)
      : this.#readLarge(worker, request, options);
  }

  openBlockFile(
    chain: readonly WorkerId[],
    blockFile: BlockFileId,
    options: WriteOptions,
  ): Promise<BlockFileWriter> {
    return this.#writes.open(chain, blockFile, options);
  }

  async close(): Promise<void> {
    this.#closing.abort();
    this.#stopForwarding?.();
    await Promise.all([this.#options.own.close(), this.threads.close()]);
  }

  async #transfer(worker: WorkerId, signal: AbortSignal): Promise<Transfer> {
    const { server } = await this.#options.pool.connect(worker, this.#options.deadlineMs, signal);
    return { id: ++this.#lastId, worker, server, isTraced: waitChannel.hasSubscribers };
  }

  async *#readLarge(worker: WorkerId, request: BlockRead, control: ReadControl) {
    const { signal = this.#closing.signal } = control;
    const { own } = this.#options;
    const wait = { cause: "worker", isPrivate: true } as const;
    const transfer = await asWait(wait, this.#transfer(worker, signal));
    signal.throwIfAborted();
    // Each thread has a window of its own. A slow link could not empty them all in time.
    const limit = 1 + Math.floor(this.#recent.bytesAt(performance.now()) / minWindowBytes);
    const thread = this.threads.acquire(limit);
    if (thread === undefined) {
      yield* own.read(worker, request, control);
      return;
    }
    const buffer = sharedBuffer(request.length);
    const state = { filled: 0, isOver: false, failure: undefined as Error | undefined };
    let wake: (() => void) | undefined;
    const update = (change: Partial<typeof state>) => {
      Object.assign(state, change);
      wake?.();
    };
    const cancel = () => thread.notify("cancel", transfer.id);
    signal.addEventListener("abort", cancel);
    let ufsMs = 0;
    this.#reads.set(transfer.id, {
      onFilled: (filled) => update({ filled }),
      onQueued: control.onQueued,
      onUfsWait: (ms) => {
        ufsMs += ms;
        control.onUfsWait?.(ms);
      },
    });
    const call = thread.call("read", transfer, request, buffer).then(
      (filled) => update({ filled, isOver: true }),
      (error: unknown) => update({ failure: error as Error, isOver: true }),
    );
    let done = 0;
    try {
      while (done < state.filled || !state.isOver) {
        if (done === state.filled) {
          const [start, beforeMs] = [startWait(), ufsMs];
          await new Promise<void>((resolve) => (wake = resolve));
          endWait(start, { ...wait, ufsMs: ufsMs - beforeMs });
        } else {
          const chunk = buffer.subarray(done, state.filled);
          done += chunk.length;
          yield retain(chunk);
        }
        signal.throwIfAborted();
      }
    } finally {
      signal.removeEventListener("abort", cancel);
      this.#reads.delete(transfer.id);
      if (!state.isOver) cancel();
      this.#recent.noteConsumed(done, performance.now());
      void call.then(() => {
        recycle(buffer);
        thread.release();
      });
    }
    if (done === request.length) return;
    this.#closing.signal.throwIfAborted();
    if (state.failure !== undefined && this.threads.threads.has(thread)) throw state.failure;
    const rest = { ...request, offset: request.offset + done, length: request.length - done };
    yield* own.read(worker, rest, control);
  }
}
