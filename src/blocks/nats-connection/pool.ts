/**
 * The connections of one process to the workers' NATS servers. Each is opened on first use and
 * closed when idle. Workers that advertise the same server share a connection.
 *
 * Invariants
 * 1. All connections draw on one flow control budget.
 * 2. They share nothing else, so a server that is down or slow fails only its own streams.
 */
import { systemClock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { scopedWait } from "../../lib/scoped-wait.ts";
import { CreditPool } from "../flow-control/credit.ts";
import { ReadWindow } from "../flow-control/read-window.ts";
import type { NatsSecurity, NatsServer } from "./access.ts";
import { BlockConnection, type Resumption } from "./connection.ts";

export interface PoolOptions {
  /** A cached list of the workers. Concurrent calls of `refresh` should share one request. */
  readonly workers: {
    get(id: WorkerId): { readonly nats?: NatsServer | undefined } | undefined;
    refresh(): Promise<unknown>;
    /** Whether the list shows that the worker and its server are running. */
    isUp?(id: WorkerId): boolean;
  };
  /** Absent for a cluster that runs without security. */
  readonly security?: NatsSecurity | undefined;
  /** The client name shown in the NATS servers' monitoring. */
  readonly name: string;
  readonly logger: Logger;
  readonly credit?: CreditPool | undefined;
  readonly reads?: ReadWindow | undefined;
  /** A connection is closed after one to two times this long without streams. Default: 1 min. */
  readonly idleMs?: number | undefined;
  /** How long a worker's failure may take to show in the list. Default: 10 s. */
  readonly noticeMs?: number | undefined;
}

/** A running server has never been reached from here. That is no outage, so waiting is useless. */
export class NeverReached extends WeirError {}

/** How long a failed connection waits for the masters to tell whether the worker has moved. */
const movedWaitMs = 1000;

const keyOf = ({ name, url }: NatsServer) => `${name} ${url}`;

interface Entry {
  readonly server: NatsServer;
  readonly connection: BlockConnection;
  wasUsed: boolean;
}

export class ConnectionPool {
  readonly credit: CreditPool;
  readonly reads: ReadWindow;
  readonly #options: PoolOptions;
  readonly #entries = new Map<string, Entry>();
  /** The logins of closed connections, by the server's name. */
  readonly #resumptions = new Map<string, Resumption>();
  /** The names of the servers that have accepted a connection, or were only too slow to. */
  readonly #reached = new Set<string>();
  /** Since when each other server has failed although the list shows its worker as running. */
  readonly #failingSinceMs = new Map<WorkerId, number>();
  readonly #sweeper: NodeJS.Timeout;
  #isClosed = false;

  constructor(options: PoolOptions) {
    this.#options = options;
    this.credit = options.credit ?? new CreditPool();
    this.reads = options.reads ?? new ReadWindow();
    this.#sweeper = setInterval(() => this.#closeIdle(), options.idleMs ?? 60_000).unref();
  }

  /** The number of servers that are in use. */
  get size(): number {
    return this.#entries.size;
  }

  /** Returns the connection to the worker's server if it is ready now. */
  connected(worker: WorkerId): BlockConnection | undefined {
    const server = this.#options.workers.get(worker)?.nats;
    const entry = server && this.#entries.get(keyOf(server));
    if (entry?.connection.connected !== true) return undefined;
    entry.wasUsed = true;
    return entry.connection;
  }

  /**
   * Returns a ready connection to the worker's server. It waits up to `waitMs` for a silent server,
   * and not at all for one that refuses the connection.
   * @throws WeirError `Unavailable`; the signal's reason
   */
  async connect(worker: WorkerId, waitMs: number, signal?: AbortSignal): Promise<BlockConnection> {
    const { workers } = this.#options;
    const known = workers.get(worker)?.nats;
    let failure: unknown;
    if (known !== undefined) {
      try {
        return await this.#ready(known, waitMs, signal);
      } catch (error) {
        failure = error;
      }
    }
    signal?.throwIfAborted();
    // The worker may be new, or may have restarted at another address.
    const isFresh = await this.#refresh(known ? Math.min(waitMs, movedWaitMs) : waitMs, signal);
    const current = workers.get(worker)?.nats;
    if (current !== undefined && (known === undefined || keyOf(current) !== keyOf(known))) {
      try {
        return await this.#ready(current, waitMs, signal);
      } catch (error) {
        failure = error;
      }
    }
    signal?.throwIfAborted();
    const reason = failure instanceof Error ? failure.message : "its NATS server is unknown";
    if (this.#isNeverReached(worker, isFresh)) {
      const hint = "open worker.nats.port to this machine, and test it with weir doctor";
      const text = `Cannot connect to worker ${worker}, which is running: ${reason}. Hint: ${hint}`;
      throw new NeverReached("Unavailable", text, { cause: failure });
    }
    throw new WeirError(
      "Unavailable",
      `Cannot connect: worker ${worker} does not answer: ${reason}`,
      {
        cause: failure,
        // Callers treat this like any other silence of the worker: they avoid it, or wait for it.
        outcome: "unknown",
      },
    );
  }

  async close(): Promise<void> {
    this.#isClosed = true;
    clearInterval(this.#sweeper);
    const entries = [...this.#entries.values()];
    this.#entries.clear();
    await Promise.all(entries.map(({ connection }) => connection.close()));
  }

  /** Records a failed connection, and returns whether no outage can explain it. */
  #isNeverReached(worker: WorkerId, isListFresh: boolean): boolean {
    const { workers, noticeMs = 10_000 } = this.#options;
    const name = workers.get(worker)?.nats?.name;
    if (name === undefined || this.#reached.has(name)) return false;
    if (!isListFresh || workers.isUp?.(worker) !== true) {
      this.#failingSinceMs.delete(worker);
      return false;
    }
    const sinceMs = this.#failingSinceMs.get(worker) ?? performance.now();
    this.#failingSinceMs.set(worker, sinceMs);
    return performance.now() - sinceMs >= noticeMs;
  }

  /** Returns whether a fresh list of workers has arrived. If not, the cached one remains in use. */
  async #refresh(waitMs: number, signal: AbortSignal | undefined): Promise<boolean> {
    if (this.#isClosed) return false;
    return scopedWait<boolean>(({ resolve, onEnd, onAbort }) => {
      const giveUp = (): void => resolve(false);
      onEnd(systemClock.after(waitMs, giveUp));
      onAbort(signal, giveUp);
      this.#options.workers.refresh().then(() => resolve(true), giveUp);
    });
  }

  async #ready(server: NatsServer, waitMs: number, signal: AbortSignal | undefined) {
    if (this.#isClosed) throw new WeirError("Unavailable", "the client is closed");
    const key = keyOf(server);
    const connection = this.#entries.get(key)?.connection ?? this.#open(server);
    this.#entries.set(key, { server, connection, wasUsed: true });
    await connection.ready(waitMs, signal).finally(() => {
      // A large job starts, and its first handshakes time out on the busy machines. Taking that for
      // a closed port would fail its writes, although they only need to wait.
      if (connection.connected || connection.isSlow) this.#reached.add(server.name);
    });
    return connection;
  }

  #open(server: NatsServer): BlockConnection {
    const { security, name, logger } = this.#options;
    const resume = this.#resumptions.get(server.name);
    this.#resumptions.delete(server.name);
    return new BlockConnection({ server, security, name, logger, credit: this.credit, resume });
  }

  #closeIdle(): void {
    for (const [key, entry] of this.#entries) {
      if (!entry.wasUsed && !entry.connection.hasStreams) {
        this.#entries.delete(key);
        const { resumption } = entry.connection;
        if (resumption !== undefined) this.#resumptions.set(entry.server.name, resumption);
        entry.connection.close().catch(() => undefined);
      }
      entry.wasUsed = entry.connection.hasStreams;
    }
  }
}
