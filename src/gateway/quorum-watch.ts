/**
 * Polls the masters to distinguish a brief leader election from a loss of quorum. Requests wait for
 * an election or for slow masters, but fail at once if a majority of the masters is down.
 */
import { EventEmitter, once } from "node:events";
import { sleep, systemClock } from "../lib/clock.ts";
import { isVersionMismatch } from "../lib/codec/version-mismatch.ts";
import type { Config } from "../lib/config/config.ts";
import { hasCode, WeirError } from "../lib/errors.ts";
import type { Logger } from "../lib/logger.ts";
import type { MasterConnection } from "../rpc/leader-discovery/master-connection.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";
import type { RpcClient } from "../rpc/tcp/client.ts";
import { isSilence } from "../rpc/leader-discovery/outages.ts";

export type QuorumState = "present" | "electing" | "lost";

const pollMs: Record<QuorumState, number> = { present: 500, electing: 50, lost: 250 };
const probeTimeoutMs = 2000;
/** With a majority down, the quorum is lost after this many election timeouts without a leader. */
const toleratedElections = 10;

export function noQuorumError(): WeirError {
  return new WeirError(
    "Unavailable",
    "Cannot serve the request: a majority of the masters does not respond. " +
      "Hint: run weir doctor",
  );
}

/** Emits `change` when `state` changes, and `contact` with each master that answers a poll. */
export class QuorumWatch extends EventEmitter<{ change: []; contact: [RpcClient] }> {
  hasSeenLeader = false;
  /** The deadline for a call under `unlessLost`, which must outlast a slow leader. */
  readonly maxWaitMs: number;
  readonly #masters: MasterConnection;
  readonly #logger: Logger;
  #state: QuorumState = "electing";
  /** When a master last named a leader. */
  #followedMs = Number.NEGATIVE_INFINITY;
  #isClosed = false;

  constructor(masters: MasterConnection, { master, client }: Config, logger: Logger) {
    super();
    this.#masters = masters;
    this.#logger = logger;
    this.maxWaitMs = Math.max(client.operationTimeoutMs, client.outageTimeoutMs);
    this.setMaxListeners(0);
    void this.#poll({
      toleranceMs: toleratedElections * master.electionTicks * master.tickMs,
      outageMs: client.outageTimeoutMs,
      maxGraceMs: master.electionGraceTicks * master.tickMs,
    });
  }

  get state(): QuorumState {
    return this.#state;
  }

  /** Waits for a running election. @throws WeirError `Unavailable` if the quorum is lost */
  async require(): Promise<void> {
    if (this.#state === "electing") await once(this, "change");
    if (this.#state === "lost") throw this.#masters.pin.refusal ?? noQuorumError();
  }

  /** Settles like `work`, but rejects as soon as the quorum is lost. `work` is not cancelled. */
  unlessLost<T>(work: Promise<T>): Promise<T> {
    return new Promise((resolve, reject) => {
      const check = () => {
        if (this.#state === "lost") reject(this.#masters.pin.refusal ?? noQuorumError());
      };
      this.on("change", check);
      check();
      void work.then(resolve, reject).finally(() => this.off("change", check));
    });
  }

  close(): void {
    this.#isClosed = true;
  }

  async #poll(limits: {
    toleranceMs: number;
    maxGraceMs: number;
    outageMs: number;
  }): Promise<void> {
    const { toleranceMs, maxGraceMs, outageMs } = limits;
    let leaderlessSinceMs: number | undefined;
    let leader: RpcClient | undefined;
    while (!this.#isClosed) {
      // A leader steps down without a quorum, so the others have nothing to add while it answers.
      const known = leader === undefined ? this.#masters.members : [leader];
      const candidates = [...new Set([...known, this.#masters.leader])];
      try {
        leader = await Promise.any(candidates.map((each) => this.#probe(each)));
        this.#masters.noteLeader(leader);
        leaderlessSinceMs = undefined;
        this.hasSeenLeader = true;
        this.#enter("present");
      } catch (error) {
        leader = undefined;
        const nowMs = systemClock.monotonicMs();
        leaderlessSinceMs ??= nowMs;
        const { errors } = error as AggregateError;
        const mismatch = errors.find(
          (each) => hasCode(each, "WrongCluster") || isVersionMismatch(each),
        );
        if (mismatch !== undefined) this.#masters.pin.noteRefusal(mismatch, this.#logger);
        // The election begins only once the followers have given up on a silent leader.
        const graceMs = Math.min(Math.max(0, this.#followedMs - leaderlessSinceMs), maxGraceMs);
        const hasMajority = 2 * errors.filter(mayBeRunning).length > errors.length;
        const limitMs = hasMajority ? outageMs : graceMs + toleranceMs;
        if (nowMs - leaderlessSinceMs >= limitMs) this.#enter("lost", errors.map(String));
        else if (this.#state === "present") this.#enter("electing");
      }
      await sleep(pollMs[this.#state]);
    }
  }

  /**
   * Returns `master` if it is the leader. If it names a leader that is missing from the local
   * configuration, probes that one instead. Otherwise throws.
   */
  async #probe(master: RpcClient): Promise<RpcClient> {
    const { role, leaderAddress } = await master.call(
      masterApi.status,
      { exact: false },
      { deadlineMs: probeTimeoutMs },
    );
    this.emit("contact", master);
    if (role === "leader") return master;
    if (leaderAddress !== undefined) this.#followedMs = systemClock.monotonicMs();
    const { each } = this.#masters;
    const leader = leaderAddress === undefined ? undefined : this.#masters.at(leaderAddress);
    if (leader && each.includes(master) && !each.includes(leader)) return this.#probe(leader);
    throw new WeirError("NotLeader", `${master.address} is a ${role}`);
  }

  #enter(state: QuorumState, reasons?: readonly string[]): void {
    if (state === this.#state) return;
    if (state === "lost") this.#logger.warn({ reasons }, "no quorum: serving only health routes");
    if (this.#state === "lost") this.#logger.info({}, "the quorum is back");
    this.#state = state;
    this.emit("change");
  }
}

/** Returns whether a failed probe found a master that is slow or not the leader, rather than down. */
function mayBeRunning(error: unknown): boolean {
  return isSilence(error) || hasCode(error, "NotLeader", "DeadlineExceeded");
}
