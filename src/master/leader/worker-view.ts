/** Selects workers by their replicated state and their recent heartbeats. */
import type { WorkerId } from "../../lib/ids.ts";
import { silentAfterMs } from "../../rpc/protocol/worker-silence.ts";
import type { StateReader } from "../metastore/types.ts";
import type { Worker } from "../state/core/model.ts";
import { workerOf, workersOf } from "../state/core/queries.ts";
import { evictionWatermark } from "../workers/cache-shares.ts";
import type { WorkerRegistry } from "../workers/registry.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";

/**
 * When dirty data fills this fraction of a worker's capacity, the leader starts moving it to the
 * UFS to free space.
 */
const spillWatermark = 0.75;

export class WorkerView {
  readonly #reader: StateReader;
  readonly #registry: WorkerRegistry;
  readonly #leaderTerm: LeaderTerm;

  constructor(reader: StateReader, registry: WorkerRegistry, leaderTerm: LeaderTerm) {
    this.#reader = reader;
    this.#registry = registry;
    this.#leaderTerm = leaderTerm;
  }

  readonly isLive = (id: WorkerId) => workerOf(this.#reader, id)?.state === "live";
  readonly isSuspect = (id: WorkerId) => workerOf(this.#reader, id)?.isSuspect === true;
  readonly responds = (id: WorkerId) => this.#registry.silentMs(id) < silentAfterMs;

  /** The live workers with a recent heartbeat. */
  readonly reachable = () =>
    workersOf(this.#reader).filter(({ id, state }) => state === "live" && this.responds(id));

  /** The reachable workers that are not draining. */
  readonly staying = () => this.reachable().filter(({ draining }) => draining !== true);

  /** The workers that can take new replicas, with their space that dirty data does not use. */
  readonly targets = () =>
    this.staying().map(({ id, host, zone, tiers }) => ({
      id,
      host,
      zone,
      freeBytes: quotaOf(tiers) - this.#registry.dirtyBytes(id),
      pinRoomBytes: this.#registry.pinRoomBytes(id),
      media: tiers.map(({ medium }) => medium),
    }));

  /** The bytes that a worker can cache beside its pinned and dirty data. */
  readonly roomOn = (id: WorkerId) => {
    const held = this.#registry.heldBytes(id);
    const heldBytes = held.reduce((sum, each) => sum + each.pinnedBytes + each.dirtyBytes, 0);
    const capacityBytes =
      this.#registry.capacityBytes(id) ?? quotaOf(workerOf(this.#reader, id)?.tiers ?? []);
    return evictionWatermark * capacityBytes - heldBytes;
  };

  /** Returns a value that changes whenever a worker stores or finds data. */
  readonly cacheActivity = () =>
    this.reachable()
      .flatMap(({ id }) => [
        id,
        this.#registry.tierWrittenBytes(id),
        ...this.#registry.usedBytes(id),
      ])
      .join();

  /** True if dirty data fills more than half of any worker's capacity. */
  readonly isCrowded = () =>
    workersOf(this.#reader).some(
      (worker) => worker.state === "live" && this.#isFilled(worker, 0.5),
    );

  readonly shortOfSpace = () =>
    this.reachable()
      .filter(
        (worker) => this.#registry.isFull(worker.id) || this.#isFilled(worker, spillWatermark),
      )
      .map(({ id }) => id);

  /**
   * True once the reachable workers have reported their blocks. The report of a worker with a hung
   * disk may never complete, so it is not awaited.
   */
  readonly isInformed = () =>
    this.reachable().every(
      ({ id }) =>
        this.#registry.hasFullReport(id, this.#leaderTerm.term) ||
        this.#registry.disks(id)?.failing.some(({ hangs }) => hangs) === true,
    );

  #isFilled({ id, tiers }: Worker, fraction: number): boolean {
    return this.#registry.dirtyBytes(id) > fraction * quotaOf(tiers);
  }
}

function quotaOf(tiers: Worker["tiers"]): number {
  return tiers.reduce((sum, { quotaBytes }) => sum + quotaBytes, 0);
}
