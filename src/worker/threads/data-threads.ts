/**
 * A worker's pool of data threads, as its main thread sees it. The threads only move bytes. The main
 * thread keeps authorization, fairness and all state of the storage.
 */
import type { NatsAccess } from "../../blocks/nats-connection/access.ts";
import type { Destination } from "../../blocks/read/send-stored.ts";
import type { ServerThreads } from "../../blocks/server.ts";
import { forwardRevocations, trustOf } from "../../blocks/threads/security.ts";
import type { StoredRange } from "../../blocks/types.ts";
import type { Logger } from "../../lib/logger.ts";
import { ThreadPool } from "../../lib/threads/pool.ts";
import type { MainFunctions, ThreadFunctions, ThreadSettings } from "./functions.ts";

export interface DataThreadsOptions {
  readonly maxThreads: number;
  /** How the worker connects to its own server. */
  readonly own: NatsAccess & { readonly name: string };
  readonly logger: Logger;
}

export class DataThreads implements ServerThreads {
  readonly maxThreads: number;
  readonly pool: ThreadPool<ThreadFunctions>;
  /** Bytes that the threads have moved since the start. */
  movedBytes = 0;
  readonly #checksummedBytes = new BigUint64Array(new SharedArrayBuffer(8));
  readonly #closing = new AbortController();
  readonly #stopForwarding: (() => void) | undefined;
  /** The number of transfers in flight, since when there has been one, and the total before. */
  readonly #busy = { count: 0, sinceMs: 0, totalMs: 0 };

  constructor({ maxThreads, own, logger }: DataThreadsOptions) {
    const { name, server, security } = own;
    const settings = (): ThreadSettings => ({
      name,
      server,
      trust: security && trustOf(security.credentials),
      checksummedBytes: this.#checksummedBytes,
    });
    const functions: MainFunctions = {
      ownLogin: () => security!.login(server.name, this.#closing.signal),
    };
    const module = "worker/threads/data-thread";
    this.maxThreads = maxThreads;
    this.pool = new ThreadPool({ module, maxThreads, settings, functions, logger });
    this.#stopForwarding = security && forwardRevocations(security.credentials, this.pool);
  }

  get checksummedBytes(): number {
    return Number(Atomics.load(this.#checksummedBytes, 0));
  }

  get busyMs(): number {
    const { count, sinceMs, totalMs } = this.#busy;
    return count === 0 ? totalMs : totalMs + performance.now() - sinceMs;
  }

  async send(range: StoredRange, destination: Destination): Promise<boolean> {
    const thread = this.pool.acquire();
    if (thread === undefined) return false;
    this.#countBusy(1);
    try {
      await thread.call("send", range, destination);
      this.movedBytes += range.to - range.from;
      return true;
    } finally {
      this.#countBusy(-1);
      thread.release();
    }
  }

  close(): Promise<void> {
    this.#closing.abort();
    this.#stopForwarding?.();
    return this.pool.close();
  }

  #countBusy(change: 1 | -1): void {
    this.#busy.totalMs = this.busyMs;
    this.#busy.sinceMs = performance.now();
    this.#busy.count += change;
  }
}
