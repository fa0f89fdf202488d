/**
 * Registers the worker, reports its replicas to all masters, receives tasks from the leader and
 * delivers their results. Task state is in worker/tasks/task-table.ts.
 *
 * Invariants
 * 1. Each master receives, in order, every change since its last acknowledged report, or a full
 *    report on request.
 * 2. A task result is resent until a leader acknowledges it or the leader's term ends. Lookups
 *    are repeated instead (lookups.ts).
 */
import { randomBytes } from "node:crypto";
import { setMaxListeners } from "node:events";
import { sleep, sleepOn, systemClock } from "../../lib/clock.ts";
import { hasCode, toWeirError, WeirError } from "../../lib/errors.ts";
import { isVersionMismatch } from "../../lib/codec/version-mismatch.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import { cpuStarvation } from "../../lib/os/cpu-starvation.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import type { RpcClient } from "../../rpc/tcp/client.ts";
import { sendResults } from "../../rpc/protocol/older-listings.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { isLookup, type Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import type { HeartbeatReply } from "../../rpc/protocol/worker/heartbeats.ts";
import { type BlockFileId, blockFileName } from "../../blocks/types.ts";
import type { BlockStore } from "../storage/block-store.ts";
import type { Pins } from "../maintenance/pins.ts";
import { runLookups } from "./lookups.ts";
import { OrphanedData } from "./orphaned-data.ts";
import { Reporter } from "./reporter.ts";
import type { Attempt } from "../mounts/attempt.ts";
import { WorkerTasks } from "../tasks/task-table.ts";
import type { Throttles } from "../mounts/throttles.ts";
import { silentAfterMs } from "../../rpc/protocol/worker-silence.ts";
import type { Shares } from "../data-sets/shares.ts";
import type { Infer } from "../../lib/codec/schema.ts";

type Heartbeat = Infer<typeof masterApi.heartbeat.request>;

export interface HeartbeatOptions {
  readonly masters: MasterConnection;
  readonly blockStore: BlockStore;
  readonly identity: Omit<Infer<typeof masterApi.registerWorker.request>, "tiers">;
  readonly secretFingerprints?: () => readonly string[];
  readonly heartbeatMs: number;
  readonly execute: (task: Task, attempt: Attempt) => Promise<TaskResult>;
  /** Maximum number of concurrent tasks, excluding jobs and lookups. */
  readonly slots: number;
  /** Returns the fields that describe the rest of the worker: its jobs, mounts and services. */
  readonly status: () => Partial<Heartbeat> & Pick<Heartbeat, "jobs">;
  /** Receives the URI schemes of the mounts, with every response of the leader. */
  readonly onSchemes?: (schemes: readonly string[]) => void;
  readonly throttles?: Pick<Throttles, "apply" | "isLimited">;
  readonly pins: Pick<Pins, "misplaced" | "after" | "take">;
  readonly shares?: Pick<Shares, "reports" | "take">;
  readonly logger: Logger;
  /** Called if the masters reject the worker or change its id. The worker must stop. */
  readonly onFatal: (error: WeirError) => void;
}

export interface Registration {
  readonly worker: WorkerId;
  readonly clusterId: string;
  /** The block size, which is the same throughout the cluster. */
  readonly blockSizeBytes: number | undefined;
}

const minBeatMs = 20;
/** A late response still renews the write-back lease. Pings detect a master that is gone. */
const responseTimeoutMs = 15_000;
const resultsPerCall = 64;

interface Reporting {
  readonly ending: AbortController;
  /** The address that the master reports for itself. */
  knownAs: string;
}

export class WorkerHeartbeat {
  readonly #options: HeartbeatOptions;
  readonly #incarnation = randomBytes(8).toString("hex");
  readonly #stopping = new AbortController();
  readonly #tasks: WorkerTasks;
  readonly #orphans: OrphanedData;
  readonly #loops: Promise<void>[] = [];
  /** One heartbeat loop per master, keyed by the address used to connect to it. */
  readonly #reporting = new Map<string, Reporting>();
  #registration: Registration | undefined;
  #restoredId: string | undefined;
  #registering: Promise<void> | undefined;
  #leaderAnsweredMs = Number.NEGATIVE_INFINITY;
  #hasReported = false;
  #wakeResults: (() => void) | undefined;

  constructor(options: HeartbeatOptions) {
    this.#options = options;
    this.#tasks = new WorkerTasks({
      execute: options.execute,
      onResult: () => this.#wakeResults?.(),
      clock: systemClock,
      isLimited: (mount) => options.throttles?.isLimited(mount) === true,
    });
    this.#orphans = new OrphanedData(options);
    setMaxListeners(0, this.#stopping.signal);
  }

  /** The cluster id in the names of new hidden UFS files. Known once the worker is registered. */
  get ufsOwner(): string {
    return this.#restoredId ?? this.#registration!.clusterId;
  }

  /**
   * Registers the worker, waiting indefinitely for a leader. Rejects if the worker stops.
   * @throws WeirError `ConfigInvalid` if it is incompatible, `PermissionDenied` for a wrong secret
   */
  async register(): Promise<Registration> {
    await this.#register();
    return this.#registration!;
  }

  /** Time since a leader last answered this worker. */
  get leaderSilentMs(): number {
    return performance.now() - this.#leaderAnsweredMs;
  }

  /** Whether a leader has received a complete block report since this worker started. */
  get hasReported(): boolean {
    return this.#hasReported;
  }

  /** Starts reporting and accepting tasks. Call once the worker is ready to serve. */
  start(): void {
    for (const master of this.#options.masters.each) this.#startReporting(master);
    this.#reportToAny([this.#options.masters.leader]);
    this.#loops.push(this.#deliver());
    void this.#orphans.run(this.#stopping.signal);
    void this.#correctQuotas();
  }

  /** Cancels running tasks and stops reporting. */
  async stop(): Promise<void> {
    const error = new WeirError("Unavailable", "The worker is stopping");
    this.#stopping.abort(error);
    this.#tasks.stop(error);
    this.#wakeResults?.();
    await Promise.allSettled(this.#loops);
  }

  async #register(): Promise<void> {
    const { masters, blockStore, identity, logger, onFatal } = this.#options;
    const { signal } = this.#stopping;
    const retry = new Retry(policies.reconnect, { signal });
    for (;;) {
      signal.throwIfAborted();
      const secretFingerprints = this.#options.secretFingerprints?.();
      try {
        const { cacheShares, ...response } = await masters.call(
          masterApi.registerWorker,
          {
            ...identity,
            incarnation: this.#incarnation,
            secretFingerprints,
            tiers: blockStore.usage.map(({ medium, quotaBytes }) => ({ medium, quotaBytes })),
          },
          { deadlineMs: 10_000, signal, idempotent: true },
        );
        const known = this.#registration;
        if (known !== undefined && known.worker !== response.worker) {
          onFatal(
            new WeirError(
              "Stale",
              `Cannot continue as worker ${known.worker}: the masters assigned the new id ${response.worker}, probably because this worker was removed as lost; restart it`,
            ),
          );
        }
        this.#registration ??= response;
        blockStore.fillings.noteClusterVersion(response.clusterVersion);
        if (cacheShares !== undefined) blockStore.space.shares.take(cacheShares);
        this.#leaderAnsweredMs = performance.now();
        this.#tasks.follow(response.term ?? 0);
        logger.info(response, "registered");
        return;
      } catch (err) {
        signal.throwIfAborted();
        // A false retirement ends only when a majority has been heard. Every response, even a
        // refusal, follows that master's revocations.
        if (secretFingerprints && hasCode(err, "PermissionDenied")) {
          const limits = { deadlineMs: 10_000, signal };
          await Promise.allSettled(
            masters.each.map((each) => each.call(masterApi.processInfo, {}, limits)),
          );
          signal.throwIfAborted();
        }
        if (secretFingerprints?.join() !== this.#options.secretFingerprints?.().join()) continue;
        // A rejected cluster secret is fatal only at the first registration. A worker that has
        // registered before keeps retrying until its secret matches the masters' again.
        const isBarred = this.#registration === undefined && hasCode(err, "PermissionDenied");
        if (isBarred || hasCode(err, "ConfigInvalid") || isVersionMismatch(err)) {
          // A retry cannot fix these errors, so stop the worker.
          onFatal(toWeirError(err, "Cannot register the worker"));
          throw err;
        }
        if (retry.failures === 0)
          logger.warn({ err }, "no leader to register with; will keep trying");
        await retry.pause();
      }
    }
  }

  #registerAgain(): Promise<void> {
    return (this.#registering ??= this.#register().finally(() => {
      this.#registering = undefined;
    }));
  }

  /** Registers again if the startup scan changed the tiers' capacities. */
  async #correctQuotas(): Promise<void> {
    const { blockStore } = this.#options;
    const quotas = () => blockStore.usage.map(({ quotaBytes }) => quotaBytes).join();
    const reported = quotas();
    await blockStore.scanned;
    if (quotas() === reported || this.#stopping.signal.aborted) return;
    await this.#register().catch(() => undefined);
  }

  /**
   * Starts reporting to those of these masters that get no reports yet. Responses to heartbeats
   * usually name new masters. But a worker that joined when there was one master gets no response
   * once that master is gone, and the cluster continues on others or is restored there.
   */
  #reportToAny(candidates: readonly RpcClient[]): void {
    for (const master of candidates) {
      const isKnown = [...this.#reporting].some(([address, { knownAs }]) =>
        [address, knownAs].includes(master.address),
      );
      if (!isKnown) this.#startReporting(master);
    }
  }

  #startReporting(master: RpcClient): void {
    const ending = new AbortController();
    const reporting = { ending, knownAs: master.address };
    this.#reporting.set(master.address, reporting);
    const signal = AbortSignal.any([this.#stopping.signal, ending.signal]);
    setMaxListeners(0, signal);
    this.#loops.push(this.#reportTo(master, reporting, signal));
  }

  /**
   * Starts reporting to masters that have joined the cluster. Stops reporting to masters that have
   * left it, unless the config file lists them.
   */
  #updateMasters({ masters: addresses, ownAddress, leader }: HeartbeatReply, by: Reporting): void {
    const { masters, logger } = this.#options;
    if (addresses === undefined) return;
    by.knownAs = ownAddress ?? by.knownAs;
    const isListed = (address: string) => masters.each.some((each) => each.address === address);
    const known = new Set([...this.#reporting.values()].map(({ knownAs }) => knownAs));
    for (const address of addresses) {
      const master = known.has(address) ? undefined : masters.at(address);
      if (master === undefined || this.#reporting.has(address)) continue;
      logger.info({ master: address }, "reporting to a new master");
      this.#startReporting(master);
    }
    for (const [address, reporting] of this.#reporting) {
      if (isListed(address)) continue;
      const isGone = leader && !addresses.includes(address);
      // Keep only one report loop for a master that is known under two host names. Two loops would
      // send it conflicting sequence numbers.
      const isDuplicate = reporting !== by && reporting.knownAs === by.knownAs;
      if (!isGone && !isDuplicate) continue;
      this.#reporting.delete(address);
      reporting.ending.abort(
        new WeirError("Cancelled", `Cannot report to "${address}": it is no longer a master`),
      );
    }
  }

  async #reportTo(master: RpcClient, reporting: Reporting, signal: AbortSignal): Promise<void> {
    const { blockStore, heartbeatMs, logger } = this.#options;
    const reporter = new Reporter(blockStore);
    const failures = new FailureLog(`the heartbeat to ${master.address}`, this.#options);
    let silent = false;
    let hadTasks = false;
    let repeatedMs = 0;
    while (!signal.aborted) {
      const startedMs = performance.now();
      // The leader answers a heartbeat as soon as it has a task, so a busy worker sends heartbeats
      // very often. Listing dirty replicas is expensive, so a busy worker does it only once per
      // `heartbeatMs`.
      const repeatsDirty: boolean = !hadTasks || startedMs - repeatedMs >= heartbeatMs;
      if (repeatsDirty) repeatedMs = startedMs;
      const report = reporter.next({ repeatsDirty });
      try {
        const waitMs = report.more ? 0 : heartbeatMs;
        const reply = await master.call(
          masterApi.heartbeat,
          {
            worker: this.#registration!.worker,
            incarnation: this.#incarnation,
            sequence: report.sequence,
            full: report.full,
            changed: report.changed,
            removed: report.removed,
            slot: report.slot,
            usedBytes: blockStore.usage.map(({ usedBytes }) => usedBytes),
            dirtyBytes: blockStore.dirtyBytes,
            isFull: blockStore.isFull,
            freeSlots: Math.max(0, this.#options.slots - this.#tasks.usedSlots),
            waitMs,
            complete: report.complete,
            obsoleteAfter: this.#orphans.obsoleteAfter,
            misplaced: this.#options.pins.misplaced,
            pinsAfter: this.#options.pins.after,
            held: blockStore.tiers.map((tier) => blockStore.index.heldIn(tier)),
            pinRoomBytes: blockStore.uses.pinRoomBytes,
            tierWrittenBytes: blockStore.tiers
              .flatMap(({ directories }) => directories)
              .reduce((sum, { writtenBytes }) => sum + writtenBytes, 0),
            capacityBytes: blockStore.tiers
              .filter(({ isInService }) => isInService)
              .reduce((sum, { limitBytes }) => sum + Math.floor(limitBytes), 0),
            disks: blockStore.diskTrouble,
            term: this.#tasks.term,
            ending: this.#tasks.ending,
            formerOps: this.#tasks.formerOps,
            taskIds: this.#tasks.ids,
            retried: this.#tasks.retries.report(),
            dataSetShares: this.#options.shares?.reports,
            cacheShares: blockStore.space.shares.any ? blockStore.space.shares.reports : undefined,
            starvation: cpuStarvation(),
            ...this.#options.status(),
          },
          { deadlineMs: waitMs + responseTimeoutMs, signal },
        );
        silent = false;
        blockStore.fillings.noteClusterVersion(reply.clusterVersion);
        hadTasks = reply.tasks.length > 0;
        if (reply.leader) this.#leaderAnsweredMs = performance.now();
        this.#hasReported ||= reply.leader && report.complete && !reply.resync;
        if (report.slot === "wanted") reporter.slotAnswered(reply.slot);
        else if (reply.resync) reporter.reset();
        else reporter.acknowledged();
        if (reply.term >= this.#tasks.term) this.#updateMasters(reply, reporting);
        // Remember the leader, so that task results are not sent to an unresponsive former leader.
        if (reply.leader && reply.term >= this.#tasks.term)
          this.#options.masters.noteLeader(master);
        await this.#handleReply(master, reply, startedMs);
        failures.succeeded();
        // Avoid a busy loop if the master responds immediately without tasks.
        const tookMs = performance.now() - startedMs;
        if (!report.more && reply.tasks.length === 0 && tookMs < minBeatMs)
          await sleep(minBeatMs, signal);
      } catch (err) {
        if (signal.aborted) return;
        const { masters } = this.#options;
        if (this.leaderSilentMs > silentAfterMs) this.#reportToAny(masters.members);
        // A copy of this worker has registered while this one was cut off. Only one of them may go on.
        if (hasCode(err, "Stale")) await this.#registerAgain().catch(() => undefined);
        // One stray master of another cluster does not keep this worker from its work.
        const isRefused = hasCode(err, "WrongCluster") && this.leaderSilentMs > silentAfterMs;
        if (isRefused) masters.pin.noteRefusal(err, logger);
        else if (!silent && hasCode(err, "PermissionDenied"))
          logger.warn({ err, master: master.address }, "heartbeat failed");
        else failures.failed(err);
        silent = true;
        const pauseMs = isRefused ? heartbeatMs : Math.min(policies.reconnect.firstMs, heartbeatMs);
        await sleepOn(systemClock, pauseMs, signal);
      }
    }
  }

  async #handleReply(master: RpcClient, reply: HeartbeatReply, sentMs: number): Promise<void> {
    const { blockStore, logger } = this.#options;
    // The master takes the next report as proof that the others are gone.
    for (const blockFile of reply.wanted ?? []) blockStore.tracked.track(blockFile);
    if (reply.register) await this.#registerAgain();
    this.#restoredId = reply.restoredId ?? this.#restoredId;
    if (reply.schemes !== undefined) this.#options.onSchemes?.(reply.schemes);
    this.#options.throttles?.apply(reply.rateLimits ?? []);
    const tasks = reply.tasks.filter((task) => !isLookup(task));
    if (!reply.leader || !this.#tasks.take({ ...reply, tasks }, sentMs)) return;
    if (reply.cacheShares !== undefined) blockStore.space.shares.take(reply.cacheShares);
    if (reply.pins !== undefined) this.#options.pins.take(reply.pins);
    if (reply.dataSets !== undefined) this.#options.shares?.take(reply.dataSets);
    const source = {
      master,
      term: reply.term,
      worker: this.#registration!.worker,
      incarnation: this.#incarnation,
      table: this.#tasks,
      clock: systemClock,
      logger,
      stopping: this.#stopping.signal,
    };
    runLookups(source, reply.tasks.filter(isLookup));
    // Do not await the disk updates. The changes take effect in memory at once, and waiting for a
    // hung disk would block heartbeats.
    const warn = (blockFile: BlockFileId) => (err: unknown) =>
      logger.warn({ err, blockFile }, "failed to mark a block file as clean");
    const { released = [], untracked = [] } = reply;
    const inUfs = new Set(untracked.map(blockFileName));
    const committed = new Map(reply.abandoned?.map((each) => [blockFileName(each), each.size]));
    // A release may be long in coming, or never come. The operator must hear of the data before that.
    for (const each of reply.abandoned ?? []) blockStore.tracked.noteAbandoned(each, each.size);
    for (const id of released) {
      const name = blockFileName(id);
      blockStore
        .release(id, { isInUfs: inUfs.has(name), abandonedAt: committed.get(name) ?? Infinity })
        .catch(warn(id));
    }
    for (const id of untracked) blockStore.tracked.untrack(id).catch(warn(id));
    for (const each of reply.carryOvers ?? []) blockStore.carryOvers.add(each);
    if (reply.obsolete !== undefined) await this.#orphans.take(reply.obsolete);
  }

  async #deliver(): Promise<void> {
    const { masters } = this.#options;
    const { signal } = this.#stopping;
    const retry = new Retry(policies.reconnect, { signal });
    const failures = new FailureLog("the delivery of task results", this.#options);
    while (!signal.aborted) {
      const results = this.#tasks.results(resultsPerCall);
      if (results.length === 0) {
        await new Promise<void>((resolve) => {
          this.#wakeResults = resolve;
        });
        this.#wakeResults = undefined;
        continue;
      }
      try {
        const { worker } = this.#registration!;
        const options = { deadlineMs: 5000, signal, idempotent: true };
        await sendResults(results, (each) =>
          masters.call(masterApi.taskResults, { worker, results: each }, options),
        );
        this.#tasks.delivered(results);
        failures.succeeded();
      } catch (thrown) {
        if (signal.aborted) return;
        failures.failed(thrown, { results: results.length });
        await retry.pause();
      }
    }
  }
}
