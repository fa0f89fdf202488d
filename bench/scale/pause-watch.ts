/** Tracks a master's longest event loop pause, with an idle thread as the baseline. */
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { Worker } from "node:worker_threads";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";

export interface Longest {
  /** Longest pause of the leader's event loop. */
  readonly pauseMs: number;
  readonly turnMs: number;
  /** Longest pause of an idle thread: the lower bound for any program on this machine. */
  readonly sleeperMs: number;
}

export const noPauses: Longest = { pauseMs: 0, turnMs: 0, sleeperMs: 0 };

/** Delay before a master reports an event loop iteration. */
const toldMs = 300;

/** A thread that wakes at the master's sampling interval and reports its longest delay. */
const sleeper = `
  const { parentPort } = require("node:worker_threads");
  let [longestMs, beforeMs] = [0, performance.now()];
  setInterval(() => {
    const nowMs = performance.now();
    [longestMs, beforeMs] = [Math.max(longestMs, nowMs - beforeMs - 5), nowMs];
  }, 5);
  parentPort.once("message", () => parentPort.postMessage(Math.round(longestMs)));`;

export function longestOf(phases: readonly Longest[]): Longest {
  return {
    pauseMs: Math.max(...phases.map(({ pauseMs }) => pauseMs)),
    turnMs: Math.max(...phases.map(({ turnMs }) => turnMs)),
    sleeperMs: Math.max(...phases.map(({ sleeperMs }) => sleeperMs)),
  };
}

/** Polls a master every second for its longest recent pause. */
export class PauseWatch {
  readonly #master: MasterConnection["each"][number];
  readonly #timer: NodeJS.Timeout;
  readonly #sleeper = new Worker(sleeper, { eval: true, execArgv: [] });
  #longest = noPauses;

  /** Resolves once a status request has switched the master to fine-grained sampling. */
  static async start(master: MasterConnection["each"][number]): Promise<PauseWatch> {
    // Discard the first response, which covers the time before the measurement.
    await master.call(masterApi.status, { exact: false, withPauses: true }, { deadlineMs: 30_000 });
    await sleep(toldMs);
    return new PauseWatch(master);
  }

  private constructor(master: MasterConnection["each"][number]) {
    this.#master = master;
    this.#timer = setInterval(() => void this.#look(), 1000);
    this.#sleeper.unref();
  }

  async #look(): Promise<void> {
    const options = { deadlineMs: 30_000 };
    const status = await this.#master
      .call(masterApi.status, { exact: false, withPauses: true }, options)
      // An unresponsive master shows up in the measured calls.
      .catch(() => undefined);
    const seen = { pauseMs: status?.longestPauseMs ?? 0, turnMs: status?.longestTurnMs ?? 0 };
    this.#longest = longestOf([this.#longest, { ...noPauses, ...seen }]);
  }

  async end(): Promise<Longest> {
    await sleep(toldMs);
    clearInterval(this.#timer);
    await this.#look();
    this.#sleeper.postMessage("ask");
    const [sleeperMs] = (await once(this.#sleeper, "message")) as [number];
    await this.#sleeper.terminate();
    return { ...this.#longest, sleeperMs };
  }
}
