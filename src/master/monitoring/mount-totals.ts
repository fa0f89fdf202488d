/** Sums the reads and UFS fetches of each mount, in memory. Followers copy the leader's sums. */
import { WeirError } from "../../lib/errors.ts";
import type { MountId } from "../../lib/ids.ts";
import { MountCounters } from "../../rpc/mount-counters.ts";
import {
  maxReportedCount,
  type MountSums,
  type MountTraffic,
  mountTrafficKeys,
  requestKinds,
} from "../../rpc/protocol/traffic.ts";
import { hasRole, ordinaryUserOf, type Principal } from "../../security/principal.ts";
import type { StateReader } from "../metastore/types.ts";
import { mayTraverse } from "../state/access/visibility.ts";
import { mountOf, mountsOf } from "../state/core/queries.ts";

export class MountTotals {
  readonly #reader: StateReader;
  readonly #cluster = new MountCounters();
  /** The part that this process has received as the leader. Prometheus sums over the masters. */
  readonly #own = new MountCounters();
  #sinceMs: number;

  constructor(reader: StateReader, wallMs: number) {
    this.#reader = reader;
    this.#sinceMs = Math.floor(wallMs);
  }

  /** Returns the part of a report that its sender can know. @throws WeirError `InvalidArgument` */
  permitted(reported: readonly MountTraffic[], principal: Principal): MountTraffic[] {
    const isValid = (count = 0) => count >= 0 && count <= maxReportedCount;
    if (!reported.every((counts) => mountTrafficKeys.every((key) => isValid(counts[key])))) {
      throw new WeirError("InvalidArgument", "Cannot report traffic: a count is out of range");
    }
    const isServer = hasRole(principal, "master", "worker");
    return [...new Map(reported.map((counts) => [counts.mountId, counts])).values()]
      .filter(({ mountId }) => this.#isVisible(mountId, principal))
      .map((counts) => {
        const { mountId, readBytes, readRequests, passthroughBytes } = counts;
        const own = { mountId, readBytes, readRequests, passthroughBytes };
        return isServer ? counts : { ...own, fetchedBytes: 0, fetchRequests: 0 };
      });
  }

  add(reported: readonly MountTraffic[]): void {
    this.#cluster.add(reported);
    this.#own.add(reported);
  }

  /** Replaces the cluster's sums with the leader's. */
  copy({ sinceMs, mounts }: MountSums): void {
    this.#sinceMs = sinceMs;
    this.#cluster.take();
    this.#cluster.add(mounts);
  }

  /** Forgets the mounts that were removed. */
  prune(): void {
    for (const counters of [this.#cluster, this.#own])
      counters.retain((id) => mountOf(this.#reader, id) !== undefined);
  }

  /** Returns the cluster's sums for the mounts that `principal` can reach. */
  read(principal: Principal): MountSums {
    const visible = mountsOf(this.#reader).filter(({ id }) => this.#isVisible(id, principal));
    return { sinceMs: this.#sinceMs, mounts: visible.map(({ id }) => this.#cluster.of(id)) };
  }

  /** Returns one of this process's counters by mount id. Scrapers must not learn paths. */
  metric(key: (typeof mountTrafficKeys)[number]): Record<string, number> {
    return Object.fromEntries(mountsOf(this.#reader).map(({ id }) => [id, this.#own.of(id)[key]]));
  }

  /** Returns this process's counts of UFS requests, by mount id and kind. */
  requestMetric(): Record<string, number> {
    const series = requestKinds.flatMap((kind) =>
      Object.entries(this.metric(`${kind}Requests`)).map(
        ([id, sum]) => [`${id},${kind}`, sum] as const,
      ),
    );
    return Object.fromEntries(series);
  }

  #isVisible(id: MountId, principal: Principal): boolean {
    const mount = mountOf(this.#reader, id);
    const user = ordinaryUserOf(principal);
    return mount !== undefined && (!user || mayTraverse(this.#reader, user, mount.root));
  }
}
