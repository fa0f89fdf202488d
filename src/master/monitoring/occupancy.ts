/** Asks the workers for samples of what they store, because the masters do not track cached data. */
import { timeoutSignal } from "../../lib/clock.ts";
import {
  type InodeId,
  isDataSetId,
  type MountId,
  rootMountId,
  type WorkerId,
} from "../../lib/ids.ts";
import { thinned } from "../../rpc/activity-counters.ts";
import { silentAfterMs } from "../../rpc/protocol/worker-silence.ts";
import { tagOfBlockFile, tagOfDataSet } from "../../security/object-ids.ts";
import type { MasterParts } from "../handlers/context.ts";
import type { PointReader } from "../metastore/types.ts";
import { dataSetsOf } from "../state/core/data-sets.ts";
import { inodeKey } from "../state/core/keys.ts";
import { inodeOf, mountOf, workersOf } from "../state/core/queries.ts";
import { maxSamples } from "./recent-activity.ts";

const timeoutMs = 5000;
const maxAgeMs = 5000;

/** Bytes in the workers' tiers, with all replicas. Without `mountId`, their file is gone. */
export interface Occupied {
  /** The file's owner. */
  readonly uid: number | undefined;
  readonly mountId: MountId | undefined;
  readonly inode: InodeId | undefined;
  readonly amount: number;
}

export interface OccupancySample {
  readonly samples: readonly Occupied[];
  readonly unresponsive: readonly WorkerId[];
}

export class Occupancy {
  readonly #parts: MasterParts;
  #latest: { atMs: number; state: string; result: Promise<OccupancySample> } | undefined;

  constructor(parts: MasterParts) {
    this.#parts = parts;
  }

  /**
   * Returns a sample that is at most `maxAgeMs` old, or after which nothing has been stored or dropped.
   * An idle worker is thus not asked again. Call it on the leader.
   */
  async sample(): Promise<OccupancySample> {
    const { clock, registry, metastore } = this.#parts;
    const live = workersOf(metastore).flatMap(({ id, state }) => (state === "live" ? id : []));
    const state = live
      .map((id) => [id, this.#responds(id), registry.tierWrittenBytes(id), registry.usedBytes(id)])
      .join();
    const [latest, atMs] = [this.#latest, clock.monotonicMs()];
    if (latest === undefined || (state !== latest.state && atMs - latest.atMs >= maxAgeMs)) {
      const own = (this.#latest = { atMs, state, result: this.#ask(live) });
      const forget = () => void (own.state = "");
      own.result.then(({ unresponsive }) => unresponsive.length > 0 && forget(), forget);
    }
    const { samples, unresponsive } = await this.#latest!.result;
    const keys = samples.flatMap(({ inode }) => (inode === undefined ? [] : inodeKey(inode)));
    await metastore.readAhead(keys);
    const owned = samples.map((each) => this.#owned(each));
    metastore.evictReadAhead(keys);
    return { samples: owned, unresponsive };
  }

  #responds(id: WorkerId): boolean {
    return this.#parts.registry.silentMs(id) < silentAfterMs;
  }

  async #ask(workers: readonly WorkerId[]): Promise<OccupancySample> {
    const { clock, metastore } = this.#parts;
    const dispatcher = this.#parts.leading()?.dispatcher;
    if (dispatcher === undefined) return { samples: [], unresponsive: workers };
    const [signal, unresponsive] = [timeoutSignal(timeoutMs, clock), [] as WorkerId[]];
    // The sample of all workers together must fit in memory.
    const limit = Math.ceil((4 * maxSamples) / workers.length) + 16;
    const task = { kind: "findCached", objects: [], maxSamples: limit } as const;
    const ask = async (only: WorkerId) => {
      const result = this.#responds(only)
        ? await dispatcher.run(task, { only, urgent: true }, signal).catch(() => undefined)
        : undefined;
      if (result?.kind === "cached" && result.samples !== undefined) return result.samples;
      unresponsive.push(only);
      return [];
    };
    const found = (await Promise.all(workers.map(ask))).flat();
    const origins = dataSetsOf(metastore).filter(({ index }) => index.origin === undefined);
    const byTag = new Map(origins.map(({ id }) => [tagOfDataSet(id), id]));
    // The parts of indexes have no tag, and are stored in the root UFS.
    byTag.set(0, rootMountId);
    const all = found.map(({ inode, bytes: amount }) =>
      isDataSetId(inode)
        ? { uid: undefined, mountId: byTag.get(tagOfBlockFile(inode)), inode: undefined, amount }
        : { uid: undefined, mountId: undefined, inode, amount },
    );
    return { samples: thinned(all, 2 * maxSamples), unresponsive };
  }

  #owned(each: Occupied): Occupied {
    const file = sampledInodeOf(this.#parts.metastore, each);
    return { ...each, uid: file?.uid, mountId: file?.mountId };
  }
}

/** Returns the file of a sample, or the root of its data set, unless that is gone. */
export function sampledInodeOf(
  reader: PointReader,
  { inode, mountId }: Pick<Occupied, "inode" | "mountId">,
) {
  const id = inode ?? (mountId === undefined ? undefined : mountOf(reader, mountId)?.root);
  return id === undefined ? undefined : inodeOf(reader, id);
}
