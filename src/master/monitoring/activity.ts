/** Collects who uses which files, on the leader. Serves `weir top`, and the metrics by mount and share. */
import { addCount } from "../../lib/collections/counts.ts";
import { WeirError } from "../../lib/errors.ts";
import { isDataSetId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import { maxTopRows, maxWindowMs } from "../../rpc/protocol/master/monitoring.ts";
import { maxReportedCount } from "../../rpc/protocol/traffic.ts";
import {
  type ActivitySample,
  maxReportedSamples,
  type Measure,
  measures,
} from "../../rpc/protocol/types/activity.ts";
import { noShare } from "../../rpc/protocol/types/cache-shares.ts";
import { hasRole, ordinaryUserOf, type Principal } from "../../security/principal.ts";
import { requireReachable } from "../auth/read-permissions.ts";
import { existingInode, type MasterParts, type MasterServer } from "../handlers/context.ts";
import { shareOf, sharesIn } from "../state/core/path-policies.ts";
import { mountsOf } from "../state/core/queries.ts";
import { Occupancy, sampledInodeOf } from "./occupancy.ts";
import { RecentActivity } from "./recent-activity.ts";
import { topOf } from "./top.ts";

export class Activity {
  readonly #parts: MasterParts;
  readonly #recent = new RecentActivity();
  readonly #occupancy: Occupancy;
  /** What this process has received as the leader, by the id of each mount and share. */
  readonly #sums = { mount: newSums(), share: newSums() };

  constructor(parts: MasterParts) {
    this.#parts = parts;
    this.#occupancy = new Occupancy(parts);
  }

  /** Returns what the sender can know of its samples. @throws WeirError `InvalidArgument` */
  permitted(samples: readonly ActivitySample[], principal: Principal): ActivitySample[] {
    const isValid = ({ amount, inode }: ActivitySample) =>
      amount > 0 && amount <= maxReportedCount && (inode === undefined || !isDataSetId(inode));
    if (samples.length > maxReportedSamples || !samples.every(isValid))
      throw new WeirError("InvalidArgument", "Cannot report traffic: a sample is out of range");
    const [isServer, user] = [hasRole(principal, "master", "worker"), ordinaryUserOf(principal)];
    return samples
      .filter(({ measure }) => measures.includes(measure))
      .filter(({ measure }) => isServer || measure !== "fetchRequests")
      .map((each) => (user === undefined ? each : { ...each, uid: user.uid }));
  }

  add(samples: readonly ActivitySample[]): void {
    const { metastore, clock } = this.#parts;
    this.#recent.add(samples, clock.monotonicMs());
    const hasShares = sharesIn(metastore).length > 0;
    for (const each of samples) {
      const { measure, amount } = each;
      const needsFile = hasShares || each.mountId === undefined;
      const file = needsFile ? sampledInodeOf(metastore, each) : undefined;
      const mountId = each.mountId ?? file?.mountId;
      if (mountId !== undefined) addCount(this.#sums.mount[measure], mountId, amount);
      addCount(this.#sums.share[measure], file ? shareOf(metastore, file.id) : noShare, amount);
    }
  }

  /** Forgets old samples, and the mounts and shares that do not exist. */
  prune(): void {
    this.#recent.prune(this.#parts.clock.monotonicMs());
    for (const label of ["mount", "share"] as const) {
      const all = Object.values(this.#sums[label]).filter(({ size }) => size > 0);
      const ids = new Set(all.length === 0 ? [] : this.#idsOf(label));
      for (const sums of all) for (const id of sums.keys()) if (!ids.has(id)) sums.delete(id);
    }
  }

  /** Returns a counter by the id of each mount or share. Scrapers must not learn paths. */
  metric(label: "mount" | "share", measure: Measure): Record<string, number> {
    const sums = this.#sums[label][measure];
    return Object.fromEntries(this.#idsOf(label).map((id) => [id, Math.round(sums.get(id) ?? 0)]));
  }

  #idsOf(label: "mount" | "share"): number[] {
    const { metastore } = this.#parts;
    if (label === "share") return [noShare, ...sharesIn(metastore)];
    return mountsOf(metastore).map(({ id }) => id);
  }

  serve(server: MasterServer): void {
    const { metastore, clock } = this.#parts;
    server.handle(masterApi.top, async (request, { signal }) => {
      const { directory, windowMs, limit, caller } = request;
      if (windowMs > maxWindowMs || limit > maxTopRows) {
        const expected = `a window of up to ${maxWindowMs / 60_000} min, and up to ${maxTopRows} rows`;
        throw new WeirError("InvalidArgument", `Cannot show the activity: expected ${expected}`);
      }
      await this.#parts.leader(signal);
      const { samples, unresponsive } = await this.#occupancy.sample();
      existingInode(metastore, directory);
      requireReachable(metastore, caller, directory, "first");
      const since = (measure: Measure) =>
        this.#recent.since(clock.monotonicMs() - windowMs, measure);
      const rows = await topOf(metastore, request, {
        readBytes: since("readBytes"),
        writtenBytes: since("writtenBytes"),
        missBytes: since("missBytes"),
        fetchRequests: since("fetchRequests"),
        occupiedBytes: samples,
      });
      return { ...rows, seesAllUsers: caller === "superuser", unresponsive };
    });
  }
}

function newSums(): Record<Measure, Map<number, number>> {
  return {
    readBytes: new Map(),
    writtenBytes: new Map(),
    missBytes: new Map(),
    fetchRequests: new Map(),
  };
}
