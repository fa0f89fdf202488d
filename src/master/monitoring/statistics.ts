/**
 * Collects the traffic reports of all processes on the leader. A follower forwards the reports that
 * it receives, and keeps a copy of the leader's history so that the history survives a failover.
 */
import { hasCode, WeirError } from "../../lib/errors.ts";
import { rootInodeId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import {
  type Traffic,
  trafficKeys,
  trafficOf,
  type TrafficReport,
  maxReportedCount,
} from "../../rpc/protocol/traffic.ts";
import { reportDeadlineMs, TrafficReporter } from "../../rpc/traffic-reporter.ts";
import type { RpcClient } from "../../rpc/tcp/client.ts";
import type { RpcServer } from "../../rpc/tcp/server.ts";
import type { CallOutcome } from "../../rpc/tcp/calls.ts";
import { Activity } from "./activity.ts";
import { MountTotals } from "./mount-totals.ts";
import type { LeaderLink } from "../runtime/leader-link.ts";
import { hasRole, type Principal } from "../../security/principal.ts";
import type { MasterParts } from "../handlers/context.ts";
import { inodeUsageOf } from "../state/core/queries.ts";
import { TrafficHistory } from "./traffic-history.ts";

const namespaceReads = new Set<string>([
  "lookup",
  "resolve",
  "getStatus",
  "isWithin",
  "getXattr",
  "listXattrs",
  "testLock",
  "list",
  "layout",
] satisfies (keyof typeof masterApi)[]);
const clientCounts = new Set<keyof Traffic>([
  "readBytes",
  "shortCircuitBytes",
  "writeBytes",
  "missBytes",
]);
/**
 * Each time a follower fetches the leader's traffic history, it overlaps the previous fetch by this
 * much, because late reports can still change recent samples.
 */
const recopyMs = 3000;
/**
 * This master samples its own traffic every second. If the gap between two samples is longer than
 * this, the process is assumed to have stalled.
 */
const stallMs = 2500;
const backlogMs = 200;
/** After this long without traffic, a follower fetches the history only every `idleCopyMs`. */
const idleAfterMs = 10_000;
const idleCopyMs = 5000;

/** Returns how many metadata operations a call performed for a client. */
export function metadataOpsOf({ method, request, result, principal }: CallOutcome): number {
  if (request === undefined || principal?.role === "worker") return 0;
  if (hasCode(result, "NotLeader")) return 0;
  if (method === "mutate") return (request as { commands: unknown[] }).commands.length;
  if (method === "resolveFiles") return (request as { paths: unknown[] }).paths.length;
  // Do not count a stat of the root, with which clients check that a master has recovered.
  if (method === "getStatus" && (request as { inode: number }).inode === rootInodeId) return 0;
  return namespaceReads.has(method) ? 1 : 0;
}

export class Statistics {
  /** The sum of the reports that this process has received as the leader. */
  totals: Traffic = trafficOf(() => 0);
  readonly mounts: MountTotals;
  readonly activity: Activity;
  readonly #parts: MasterParts;
  readonly #link: LeaderLink;
  readonly #history = new TrafficHistory();
  readonly #reporter: TrafficReporter;
  #leader: RpcClient | undefined;
  #copiedUntilMs = 0;
  #copiedAtMs = Number.NEGATIVE_INFINITY;
  /** When this master, as a follower, last saw any traffic. */
  #busyAtMs: number;
  #awakeAtMs: number;
  #resumedAtMs = Number.NEGATIVE_INFINITY;

  /** `metadataOps` returns the number of operations that this master has served. */
  constructor(parts: MasterParts, link: LeaderLink, metadataOps: () => number) {
    this.#parts = parts;
    this.#link = link;
    this.mounts = new MountTotals(parts.metastore, parts.clock.wallMs());
    this.activity = new Activity(parts);
    this.#awakeAtMs = this.#busyAtMs = parts.clock.monotonicMs();
    this.#reporter = new TrafficReporter(
      () => ({ metadataOps: metadataOps() }),
      (report) => this.#everySecond(report),
    );
  }

  /** The size of the files that are not in the UFS yet, without counting replicas. */
  get unpersistedBytes(): number {
    return inodeUsageOf(this.#parts.metastore, rootInodeId)?.usage.unpersistedBytes ?? 0;
  }

  serve(server: RpcServer): void {
    server.handle(masterApi.reportTraffic, async (report, { principal, signal }) => {
      const mounts = this.mounts.permitted(report.mounts ?? [], principal);
      const activity = report.activity && this.activity.permitted(report.activity, principal);
      const traffic = permitted(report.traffic, principal);
      await this.#add({ ...report, traffic, mounts, activity }, signal);
      return {};
    });
    server.handle(masterApi.trafficHistory, async ({ afterMs }, { principal, signal }) => {
      await this.#parts.leadership.whenLeading(signal);
      const samples = this.#history.read(afterMs, this.#parts.clock.wallMs());
      const mounts = hasRole(principal, "master") ? this.mounts.read(principal) : undefined;
      return { samples, unpersistedBytes: this.unpersistedBytes, mounts };
    });
    server.handle(masterApi.mountTraffic, async (_request, { principal, signal }) => {
      await this.#parts.leadership.whenLeading(signal);
      return this.mounts.read(principal);
    });
  }

  async close(): Promise<void> {
    await this.#reporter.close();
  }

  async #everySecond(own: TrafficReport): Promise<void> {
    this.#awakeAtMs = this.#parts.clock.monotonicMs();
    if (own.spanMs > stallMs) this.#resumedAtMs = this.#awakeAtMs;
    this.#history.prune(this.#parts.clock.wallMs());
    this.mounts.prune();
    this.activity.prune();
    const isLeader = this.#parts.leading() !== undefined;
    // The leader records its report even with no traffic, so that an idle cluster has samples too.
    if (isLeader || own.traffic.metadataOps > 0) await this.#add(own);
    if (!isLeader) await this.#copyIfDue(this.#awakeAtMs);
  }

  async #copyIfDue(nowMs: number): Promise<void> {
    if (nowMs - this.#busyAtMs > idleAfterMs && nowMs - this.#copiedAtMs < idleCopyMs) return;
    const request = { afterMs: Math.max(0, this.#copiedUntilMs - recopyMs) };
    const limits = { deadlineMs: reportDeadlineMs };
    const { samples, mounts } = await this.#connectLeader().call(
      masterApi.trafficHistory,
      request,
      limits,
    );
    this.#history.copy(samples);
    if (mounts !== undefined) this.mounts.copy(mounts);
    this.#copiedUntilMs = samples.at(-1)?.timeMs ?? 0;
    this.#copiedAtMs = nowMs;
    if (samples.some(({ traffic }) => trafficKeys.some((key) => traffic[key] > 0)))
      this.#busyAtMs = nowMs;
  }

  async #add(report: TrafficReport, signal?: AbortSignal): Promise<void> {
    if (this.#parts.leading() === undefined) {
      this.#busyAtMs = this.#awakeAtMs;
      const limits = { deadlineMs: reportDeadlineMs, signal };
      await this.#connectLeader().call(masterApi.reportTraffic, report, limits);
      return;
    }
    const { clock } = this.#parts;
    const nowMs = clock.monotonicMs();
    if (nowMs - this.#awakeAtMs > stallMs) this.#resumedAtMs = nowMs;
    // Just after this process has stalled, leave reports out of the history. The reports that
    // queued up during the stall arrive together, and would show as a false traffic spike.
    if (nowMs - this.#resumedAtMs > backlogMs) {
      this.#history.add(report, clock.wallMs(), this.unpersistedBytes);
    }
    this.mounts.add(report.mounts ?? []);
    this.activity.add(report.activity ?? []);
    this.totals = trafficOf((key) => this.totals[key] + report.traffic[key]);
  }

  /**
   * Returns a connection to the leader.
   * @throws WeirError `NotLeader` if the leader is unknown or is this master
   */
  #connectLeader(): RpcClient {
    const leader = this.#link.client();
    if (leader !== this.#leader) this.#copiedUntilMs = 0;
    return (this.#leader = leader);
  }
}

/**
 * Validates a traffic report. If it comes from a client, zeroes the counters that only masters and
 * workers may report. @throws WeirError `InvalidArgument`
 */
function permitted(traffic: Traffic, principal: Principal): Traffic {
  const isServer = hasRole(principal, "master", "worker");
  return trafficOf((key) => {
    const count = traffic[key];
    if (count >= 0 && count <= maxReportedCount)
      return isServer || clientCounts.has(key) ? count : 0;
    throw new WeirError("InvalidArgument", `Cannot report traffic: "${key}" is out of range`);
  });
}
