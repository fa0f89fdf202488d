/**
 * Decides what a worker's silence means. Giving a worker up restarts its jobs and copies its data,
 * which adds to the load that may have silenced it, so that needs evidence or a long wait:
 *
 * - After `workerSuspectMs` it is suspect. Its write-back lease has expired by then.
 * - After `workerRestartMs` it is lost if it has exited: it has no connection to this master, and
 *   its address is unused or another worker's. Neither proves much alone, because a worker closes
 *   its connection to a stalled master, and masters need not be able to reach workers.
 * - After `workerTimeoutMs` it is lost in any case, and other workers take over its stripes.
 *
 * The evidence of an exit can be wrong, so a worker that is lost early keeps its uploads until it
 * is suspect too.
 *
 * Invariant: the silence that is counted never exceeds the real one, which the lease relies on. It
 * leaves out this process's own stalls and, until a worker is suspect, earlier leader terms.
 */
import type { Config } from "../../lib/config/config.ts";
import type { WorkerId } from "../../lib/ids.ts";
import type { Command } from "../../rpc/protocol/commands.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import type { Worker } from "../state/core/model.ts";
import { workersOf } from "../state/core/queries.ts";
import type { WorkerRegistry } from "./registry.ts";
import type { TaskDispatcher } from "./task-dispatcher.ts";

/** Steps are twice as frequent, so a longer gap is a stall in which heartbeats went unread. */
const maxGapMs = 1000;
/** More frequent probes could fill the listen queue of a stalled worker. */
const probeIntervalMs = 5000;

export type WorkerTimeouts = Pick<
  Config["master"],
  "workerSuspectMs" | "workerRestartMs" | "workerTimeoutMs"
>;

/** Returns the configured timeouts. A lost worker is always suspect too. */
export function workerTimeoutsOf(master: WorkerTimeouts): WorkerTimeouts {
  const { workerSuspectMs, workerRestartMs, workerTimeoutMs } = master;
  return {
    workerSuspectMs: Math.min(workerSuspectMs, workerTimeoutMs),
    workerRestartMs,
    workerTimeoutMs,
  };
}

export interface FailureDetectorOptions extends LeaderContext, WorkerTimeouts {
  readonly registry: WorkerRegistry;
  readonly dispatcher: Pick<TaskDispatcher, "withhold">;
  /** Returns true if no process listens at a worker's address. */
  readonly isAbsent: (address: string) => Promise<boolean>;
}

interface Silence {
  /** Monotonic time of the heartbeat with which it began. */
  readonly heardMs: number | undefined;
  readonly ms: number;
  /** Whether the worker was suspect or lost at the last step. */
  readonly wasAccused: boolean;
}

export class FailureDetector {
  readonly #options: FailureDetectorOptions;
  #silences: ReadonlyMap<WorkerId, Silence> = new Map();
  #steppedMs = 0;
  readonly #nextProbeMs = new Map<WorkerId, number>();

  constructor(options: FailureDetectorOptions) {
    this.#options = options;
  }

  async step(): Promise<void> {
    const { reader, clock, dispatcher, propose, leaderTerm, logger } = this.#options;
    // Probe first, so that a heartbeat that arrives meanwhile still counts.
    const due = workersOf(reader).filter((each) => this.#isProbeDue(each));
    const absent = new Set(due.length === 0 ? [] : await this.#absentOf(due));
    const nowMs = clock.monotonicMs();
    const watched = workersOf(reader).filter((each) => isMember(each) || !each.isSuspect);
    const silences = new Map(watched.map((each) => [each.id, this.#silenceOf(each, nowMs)]));
    [this.#silences, this.#steppedMs] = [silences, nowMs];
    const commands = watched.flatMap((each) =>
      this.#verdictOn(each, silences.get(each.id)!.ms, absent.has(each.id)),
    );
    if (commands.length === 0) return;
    for (const { kind, worker } of commands) {
      logger.warn({ worker }, kind === "workerLost" ? "a worker is lost" : "a worker is suspect");
      // It may register again before the next step, and must then get the full time.
      silences.set(worker, { ...silences.get(worker)!, wasAccused: true });
    }
    // A worker that returns before the entry is applied must get no task that the entry gives away.
    await dispatcher.withhold(
      commands.map(({ worker }) => worker),
      propose(commands, leaderTerm.signal),
    );
  }

  #isProbeDue({ id, state }: Worker): boolean {
    const { registry, clock, workerRestartMs } = this.#options;
    if (state !== "live" || registry.mayBeRunning(id)) return false;
    const isLate = (this.#silences.get(id)?.ms ?? 0) >= workerRestartMs;
    return isLate && clock.monotonicMs() >= (this.#nextProbeMs.get(id) ?? 0);
  }

  async #absentOf(due: readonly Worker[]): Promise<WorkerId[]> {
    const { reader, registry, clock, isAbsent } = this.#options;
    const running = workersOf(reader).filter(({ id }) => registry.mayBeRunning(id));
    const taken = new Set(running.map(({ address }) => address));
    const probe = async ({ id, address }: Worker) => {
      this.#nextProbeMs.set(id, clock.monotonicMs() + probeIntervalMs);
      return taken.has(address) || (await isAbsent(address)) ? [id] : [];
    };
    return (await Promise.all(due.map(probe))).flat();
  }

  #silenceOf({ id, state, isSuspect }: Worker, nowMs: number): Silence {
    const heardMs = this.#options.registry.lastHeardMs(id);
    const before = this.#silences.get(id);
    const wasAccused = state !== "live" || isSuspect === true;
    const hasRegistered = before?.wasAccused === true && !wasAccused;
    if (before === undefined || hasRegistered) {
      // Otherwise frequent elections would keep a suspect worker from ever being lost.
      const ms = isSuspect === true ? nowMs - (heardMs ?? nowMs) : 0;
      return { heardMs, ms, wasAccused };
    }
    const gapMs = Math.min(nowMs - this.#steppedMs, maxGapMs);
    const ms = heardMs === before.heardMs ? before.ms + gapMs : Math.min(nowMs - heardMs!, gapMs);
    return { heardMs, ms, wasAccused };
  }

  #holdsLease(silentMs: number): boolean {
    return silentMs <= this.#options.workerSuspectMs;
  }

  #verdictOn(row: Worker, silentMs: number, isAbsent: boolean): Verdict[] {
    const { id: worker, state, isSuspect } = row;
    const { workerRestartMs, workerTimeoutMs } = this.#options;
    const holdsLease = this.#holdsLease(silentMs) && isSuspect !== true;
    const hasExited = isAbsent && silentMs > workerRestartMs;
    const lost = { kind: "workerLost", worker, ...(holdsLease && { holdsLease }) } as const;
    if (isMember(row) && silentMs > workerTimeoutMs) return [lost];
    if (state === "live" && hasExited) return [{ ...lost, mayReturn: true }];
    return holdsLease || isSuspect === true ? [] : [{ kind: "workerSuspect", worker }];
  }
}

function isMember({ state, mayReturn }: Worker): boolean {
  return state === "live" || (state === "lost" && mayReturn === true);
}

type Verdict = Extract<Command, { kind: "workerLost" | "workerSuspect" }>;
