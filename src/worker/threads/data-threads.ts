/**
 * A worker's pool of data threads, as its main thread sees it. The threads only move bytes. The
 * main thread keeps authorization, fairness and all state of the storage. It also moves the bytes
 * of small transfers, of scrubbing, of moves between tiers and of encrypted hidden objects.
 */
import type { NatsAccess } from "../../blocks/nats-connection/access.ts";
import type { PoolOptions } from "../../blocks/nats-connection/pool.ts";
import { type Destination, lengthOf, type Part } from "../../blocks/read/send-parts.ts";
import type { LargeWrite, ServerThreads } from "../../blocks/server.ts";
import { forwardRevocations, trustOf } from "../../blocks/threads/security.ts";
import type { Logger } from "../../lib/logger.ts";
import { recycle, sharedBuffer } from "../../lib/memory/buffer-pool.ts";
import { writeMemory } from "../../ufs/object-store/upload-memory.ts";
import { type PoolThread, ThreadPool } from "../../lib/threads/pool.ts";
import { moveTransfersTo } from "../../ufs/transfers/movers.ts";
import type { MainFunctions, ThreadFunctions, ThreadSettings } from "./functions.ts";
import { sharedBufferBytes } from "./shared-buffers.ts";
import { ThreadedWrite } from "./threaded-write.ts";

/**
 * Each holds a shared buffer, and one of the 16 subscriptions that NATS allows a connection. Further
 * writes stay on the main thread. Lanes are optional, and leave half of the places to other writes.
 */
const writesPerThread = 8;

export interface DataThreadsOptions {
  readonly maxThreads: number;
  /** How the worker connects to its own server. */
  readonly own: NatsAccess & { readonly name: string };
  /** How it finds and connects to those of other workers. */
  readonly peers: Pick<PoolOptions, "workers" | "security">;
  readonly logger: Logger;
}

export class DataThreads implements ServerThreads {
  readonly maxThreads: number;
  readonly pool: ThreadPool<ThreadFunctions>;
  /** Bytes that the threads have moved since the start. */
  movedBytes = 0;
  readonly #checksummedBytes = new BigUint64Array(new SharedArrayBuffer(8));
  readonly #closing = new AbortController();
  readonly #stopTransfers: () => void;
  readonly #stopForwarding: (() => void) | undefined;
  /** The number of reads in flight, since when there has been one, and the total before. */
  readonly #busy = { count: 0, sinceMs: 0, totalMs: 0 };
  readonly #workers: PoolOptions["workers"];
  readonly #writes = new Map<number, ThreadedWrite>();
  readonly #writeCounts = new WeakMap<PoolThread<ThreadFunctions>, number>();
  #lastId = 0;

  constructor({ maxThreads, own, peers, logger }: DataThreadsOptions) {
    const { name, server, security } = own;
    const settings = (): ThreadSettings => ({
      name,
      server,
      trust: security && trustOf(security.credentials),
      checksummedBytes: this.#checksummedBytes,
    });
    const functions: MainFunctions = {
      ownLogin: () => security!.login(server.name, this.#closing.signal),
      peerLogin: (peer) => peers.security!.login(peer, this.#closing.signal),
      locate: (ids) =>
        peers.workers.refresh().then(() => ids.map((id) => peers.workers.get(id)?.nats)),
      open: (id) => this.#writes.get(id)!.open(),
      append: (id, batch) =>
        this.#writes.get(id)!.append(batch, (bytes) => {
          this.movedBytes += bytes;
          this.#busy.totalMs += (batch.busyMs * bytes) / (batch.to - batch.from);
        }),
      preferDisk: (id) => this.#writes.get(id)!.run(async (sink) => sink.preferDisk?.()),
      flush: (id, options) => this.#writes.get(id)!.run((sink) => sink.flush(options)),
      close: (id, options) => this.#writes.get(id)!.run((sink) => sink.close(options)),
      abort: (id) => void this.#writes.get(id)?.abort(),
    };
    this.#workers = peers.workers;
    const module = "worker/threads/data-thread";
    this.maxThreads = maxThreads;
    this.pool = new ThreadPool({ module, maxThreads, settings, functions, logger });
    this.#stopTransfers = moveTransfersTo(this.pool);
    this.#stopForwarding = security && forwardRevocations(security.credentials, this.pool);
  }

  get checksummedBytes(): number {
    return Number(Atomics.load(this.#checksummedBytes, 0));
  }

  get busyMs(): number {
    const { count, sinceMs, totalMs } = this.#busy;
    return count === 0 ? totalMs : totalMs + performance.now() - sinceMs;
  }

  async send(parts: readonly Part[], destination: Destination): Promise<boolean> {
    const thread = this.pool.acquire();
    if (thread === undefined) return false;
    this.#countBusy(1);
    try {
      await thread.call("send", parts, destination);
      this.movedBytes += lengthOf(...parts);
      return true;
    } finally {
      this.#countBusy(-1);
      thread.release();
    }
  }

  async write(write: LargeWrite): Promise<boolean> {
    const { batches } = writeMemory();
    if (!batches.tryTake(sharedBufferBytes)) return false;
    using cleanup = new DisposableStack();
    cleanup.defer(() => batches.giveBack(sharedBufferBytes));
    const thread = await this.pool.acquireForLong();
    if (thread === undefined) return false;
    cleanup.defer(() => thread.release());
    cleanup.defer(() => this.#countWrite(thread, -1));
    const max = write.header.lane?.joins === true ? writesPerThread / 2 : writesPerThread;
    if (this.#countWrite(thread, 1) > max) return false;
    const isReady = await thread.call("connect").then(
      () => true,
      () => false,
    );
    if (!isReady) return false;
    await this.#writeOn(thread, write, cleanup.adopt(sharedBuffer(sharedBufferBytes), recycle));
    return true;
  }

  close(): Promise<void> {
    this.#closing.abort();
    this.#stopTransfers();
    this.#stopForwarding?.();
    return this.pool.close();
  }

  async #writeOn(thread: PoolThread<ThreadFunctions>, write: LargeWrite, buffer: Uint8Array) {
    const { clusterName, worker, header, stream, attemptTimeoutMs } = write;
    stream.signal.throwIfAborted();
    const id = ++this.#lastId;
    const threaded = new ThreadedWrite(write, buffer);
    this.#writes.set(id, threaded);
    const inbox = stream.handOver((kind) => thread.notify("relay", id, { kind }));
    const [next] = header.chain;
    const nextServer = next === undefined ? undefined : this.#workers.get(next)?.nats;
    const transfer = { id, clusterName, worker, inbox, header, nextServer, attemptTimeoutMs };
    try {
      await thread.call("write", { buffer, ...transfer });
    } finally {
      this.#writes.delete(id);
      await threaded.end();
    }
    stream.end();
  }

  #countWrite(thread: PoolThread<ThreadFunctions>, change: 1 | -1): number {
    const count = (this.#writeCounts.get(thread) ?? 0) + change;
    this.#writeCounts.set(thread, count);
    return count;
  }

  #countBusy(change: 1 | -1): void {
    this.#busy.totalMs = this.busyMs;
    this.#busy.sinceMs = performance.now();
    this.#busy.count += change;
  }
}
