/** The longest pauses of a master's event loop, as it tells of them itself, and those of a thread that does nothing meanwhile. */
import { once } from "node:events";
import { setTimeout as sleep } from "node:timers/promises";
import { Worker } from "node:worker_threads";
import { masterApi } from "../../src/rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../src/rpc/discovery/master-connection.ts";

export interface Longest {
  /** Of the leader's event loop. */
  readonly pauseMs: number;
  readonly turnMs: number;
  /** Of a thread that only sleeps: no program has shorter ones on this machine at this time. */
  readonly sleeperMs: number;
}

export const noPauses: Longest = { pauseMs: 0, turnMs: 0, sleeperMs: 0 };

/** So long after a turn a master tells of it. */
const toldMs = 300;

/** Wakes as often as a master looks; tells by how much it was late at most when it is asked. */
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

/** Asks a master every second for its longest pause of the last ones. */
export class PauseWatch {
  readonly #master: MasterConnection["each"][number];
  readonly #timer: NodeJS.Timeout;
  readonly #sleeper = new Worker(sleeper, { eval: true, execArgv: [] });
  #longest = noPauses;

  /** Resolves when the master looks closely, as it does for who has asked. */
  static async start(master: MasterConnection["each"][number]): Promise<PauseWatch> {
    // What it tells is of the time before.
    await master.call(masterApi.status, { exact: false }, { deadlineMs: 30_000 });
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
      .call(masterApi.status, { exact: false }, options)
      // One that does not answer is told of by the calls that are measured.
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
