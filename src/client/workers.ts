/** Caches the masters' list of workers, with a control connection to each. */
import { type Clock, waitAtMost } from "../lib/clock.ts";
import type { WorkerId } from "../lib/ids.ts";
import type { Logger } from "../lib/logger.ts";
import type { Placement } from "../rpc/placement.ts";
import { RpcClient } from "../rpc/tcp/client.ts";
import type { MasterConnection } from "../rpc/leader-discovery/master-connection.ts";
import { neverHeardMs, type WorkerInfo } from "../rpc/protocol/types/workers.ts";
import { workerApi } from "../rpc/protocol/worker-api.ts";
import { isSilent } from "../rpc/protocol/worker-silence.ts";
import { WorkerList } from "../rpc/worker-list.ts";

/**
 * A cached worker list older than `freshMs` is still used, but refreshed in the background. If it
 * is older than `staleMs`, callers wait for the refresh.
 */
const freshMs = 2000;
const staleMs = 10_000;
/** After a worker fails, other workers are preferred for this long. */
const distrustMs = 10_000;
const probeTimeoutMs = 1000;
/** How long a write waits for a fresh list before it uses the cached one. */
const freshWaitMs = 200;
/** Longest wait for an unresponsive worker. A healthy one sends keep-alives twice a second. */
const maxAttemptMs = 10_000;

/**
 * Returns the timeout for one worker: a fraction of the operation's, so others can still be tried.
 */
export function attemptTimeoutMs(operationTimeoutMs: number): number {
  return Math.min(maxAttemptMs, operationTimeoutMs / 3);
}

export class Workers {
  readonly #masters: MasterConnection;
  readonly #clock: Clock;
  readonly #logger: Logger;
  readonly #timeoutMs: number;
  readonly #connections = new Map<string, RpcClient>();
  readonly #distrustedUntilMs = new Map<WorkerId, number>();
  readonly #list: WorkerList;
  readonly #known: ReadonlyMap<WorkerId, WorkerInfo>;
  #fetchedMs = Number.NEGATIVE_INFINITY;
  #fetching: Promise<void> | undefined;

  constructor(options: {
    masters: MasterConnection;
    clock: Clock;
    logger: Logger;
    operationTimeoutMs: number;
  }) {
    this.#masters = options.masters;
    this.#list = new WorkerList(options.masters);
    this.#known = this.#list.known;
    this.#clock = options.clock;
    this.#logger = options.logger;
    this.#timeoutMs = options.operationTimeoutMs;
  }

  /** The live workers, from a list that is at most ten seconds old. */
  async live(): Promise<WorkerInfo[]> {
    await this.refreshIfOld();
    return this.liveNow();
  }

  /** Waits only if the list is more than ten seconds old. */
  async refreshIfOld(): Promise<void> {
    const ageMs = this.#clock.monotonicMs() - this.#fetchedMs;
    if (ageMs > staleMs || this.#known.size === 0) await this.refresh();
    else if (ageMs > freshMs) this.refresh().catch(() => undefined);
  }

  /** Like `live`, but waits briefly for a running refresh, which may reveal a silent worker. */
  async liveForWrite(): Promise<WorkerInfo[]> {
    // Avoiding a worker can cost a replica, so check that it has not returned since.
    const mayBeBack = (worker: WorkerInfo) => isSilent(worker) && worker.isSuspect !== true;
    if ((await this.live()).some(mayBeBack)) this.refresh().catch(() => undefined);
    if (this.#fetching !== undefined) {
      await waitAtMost(freshWaitMs, this.#fetching, this.#clock).catch(() => undefined);
    }
    return this.liveNow();
  }

  /** Returns whether new data should go to other workers, if there are any. */
  isAvoided(worker: WorkerInfo): boolean {
    // A master that has just started has heard from no worker yet, which says nothing about them.
    const hasFallenSilent = isSilent(worker) && worker.silentMs !== neverHeardMs;
    return hasFallenSilent || worker.isSuspect === true || this.distrusts(worker.id);
  }

  /** Returns the live workers from the cache, with recently failed ones last. */
  liveNow(): WorkerInfo[] {
    const live = [...this.#known.values()].filter((worker) => worker.state === "live");
    return live.sort(
      (a, b) => Number(this.distrusts(a.id)) - Number(this.distrusts(b.id)) || a.id - b.id,
    );
  }

  /** The owners of stripes, by the cached list. */
  get placement(): Placement {
    return this.#list.placement;
  }

  get(id: WorkerId): WorkerInfo | undefined {
    return this.#known.get(id);
  }

  /** Remembers that a transfer with the worker failed. */
  distrust(id: WorkerId): void {
    this.#distrustedUntilMs.set(id, this.#clock.monotonicMs() + distrustMs);
    this.#fetchedMs = Number.NEGATIVE_INFINITY;
  }

  /**
   * Returns whether the worker has failed recently, or has been silent since it failed. A silent
   * worker can stay live for minutes, and each new try would stall a write.
   */
  distrusts(id: WorkerId): boolean {
    const untilMs = this.#distrustedUntilMs.get(id);
    if (untilMs === undefined) return false;
    if (untilMs > this.#clock.monotonicMs() || this.isSilent(id)) return true;
    this.#distrustedUntilMs.delete(id);
    return false;
  }

  /** Returns whether the cached list shows the worker as live but without recent heartbeats. */
  isSilent(id: WorkerId): boolean {
    const worker = this.#known.get(id);
    return worker !== undefined && isSilent(worker);
  }

  /** Returns whether the cached list shows the worker as running and connected to NATS. */
  isUp(id: WorkerId): boolean {
    const worker = this.#known.get(id);
    return worker?.state === "live" && !isSilent(worker) && worker.natsProblem === undefined;
  }

  /**
   * Refreshes the worker list and pings the given workers. Those that do not respond are marked as
   * recently failed, so that others are preferred.
   */
  async distrustUnresponsive(ids: readonly WorkerId[]): Promise<void> {
    await this.refresh().catch(() => undefined);
    await Promise.all(
      ids.map(async (id) => {
        if ((await this.#probe(id)) === undefined) this.distrust(id);
      }),
    );
  }

  /** Returns whether the worker is up, has not failed recently, and responds now. */
  async isHealthy(id: WorkerId): Promise<boolean> {
    return this.isUp(id) && !this.distrusts(id) && (await this.#probe(id)) !== undefined;
  }

  /** Returns whether the worker reports that it has just refused a write for lack of space. */
  async isFull(id: WorkerId): Promise<boolean> {
    return (await this.#probe(id))?.isFull === true;
  }

  /** Returns a worker's status, or undefined if it does not respond. */
  async #probe(id: WorkerId) {
    const worker = this.#known.get(id);
    const connection = worker && this.connection(worker);
    const options = { deadlineMs: probeTimeoutMs };
    return connection?.call(workerApi.status, {}, options).catch(() => undefined);
  }

  refresh(): Promise<void> {
    this.#fetching ??= this.#fetch().finally(() => {
      this.#fetching = undefined;
    });
    return this.#fetching;
  }

  /** The control connection to a worker's address. */
  connection(worker: WorkerInfo): RpcClient {
    const { credentials, pin } = this.#masters;
    return this.#connections.getOrInsertComputed(worker.address, (address) =>
      RpcClient.at(address, { logger: this.#logger, credentials, serverRole: "worker", pin }),
    );
  }

  close(): void {
    for (const client of this.#connections.values()) client.close();
    this.#connections.clear();
  }

  async #fetch(): Promise<void> {
    await this.#list.refresh({ deadlineMs: this.#timeoutMs });
    this.#fetchedMs = this.#clock.monotonicMs();
    const addresses = new Set([...this.#known.values()].map((worker) => worker.address));
    for (const [address, client] of this.#connections) {
      if (addresses.has(address)) continue;
      client.close();
      this.#connections.delete(address);
    }
  }
}
