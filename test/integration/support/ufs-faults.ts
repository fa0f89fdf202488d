/**
 * Injects faults into masters and workers at a chosen step of a write-back operation. A gate blocks
 * the worker's UFS call until the leader or the worker has been killed or paused.
 */
import type { WeirClient } from "../../../src/client/client.ts";
import type { Random } from "../../../src/lib/clock.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../support/eventually.ts";
import type { ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import type { StoreCall, StoreGate } from "../../support/store-gate.ts";

/**
 * The steps of an operation: assigned to a worker but not started; partly applied to the UFS; fully
 * applied but not reported; reported to the leader but not replicated.
 */
export const steps = ["handed over", "executing", "executed", "reported"] as const;
export type Step = (typeof steps)[number];

export const victims = [["worker"], ["leader"], ["leader", "worker"]] as const;

export interface Fault {
  readonly step: Step;
  readonly victims: (typeof victims)[number];
  /** A killed process is restarted. A paused one resumes after the cluster has failed over. */
  readonly signal: "SIGKILL" | "SIGSTOP";
}

/** For each step, a predicate for the UFS call that marks it. */
export type Moments = Readonly<Record<Exclude<Step, "reported">, (call: StoreCall) => boolean>>;

/** Short failure timeouts to keep tests fast. An isolated leader still stays leader for a while. */
export const impatience = {
  master: { workerTimeoutMs: 2000, electionTicks: 32, electionGraceTicks: 0, retiredGraceMs: 2000 },
  worker: { heartbeatMs: 250 },
};

export class StoreFaults {
  readonly #cluster: LocalCluster;
  readonly #client: WeirClient;
  readonly #gate: StoreGate;
  readonly #moments: Moments;
  readonly #stopWorker: (place: number) => void;

  constructor(options: {
    cluster: LocalCluster;
    client: WeirClient;
    gate: StoreGate;
    moments: Moments;
    /** Pauses a worker in cases where a signal is too imprecise. */
    stopWorker?: ((place: number) => void) | undefined;
  }) {
    this.#cluster = options.cluster;
    this.#client = options.client;
    this.#gate = options.gate;
    this.#moments = options.moments;
    this.#stopWorker =
      options.stopWorker ?? ((place) => this.#cluster.workers[place]!.signal("SIGSTOP"));
  }

  /** Resolves when the write-back queue is empty. */
  async quiet(): Promise<void> {
    const isQuiet = async () => (await this.#client.writeback.count()) === 0;
    await eventually("the store to have everything", isQuiet, 60_000);
  }

  /** Resolves when the next operation reaches `step`, and blocks it there until `inflict`. */
  reach(step: Step): Promise<StoreCall> {
    return this.#gate.holdNext(this.#moments[step === "reported" ? "executed" : step]);
  }

  /** Applies the fault to the processes handling `call`, and resolves when all have recovered. */
  async inflict({ step, victims, signal }: Fault, call: StoreCall): Promise<void> {
    const leader = await this.#leader();
    const others = this.#cluster.masters.filter((master) => master !== leader);
    if (step === "reported") await this.#report(leader, others);
    const worker = this.#cluster.workers[call.worker]!;
    const hit = victims.map((victim) => (victim === "leader" ? leader : worker));
    for (const process of hit) {
      if (process === worker && signal === "SIGSTOP") this.#stopWorker(call.worker);
      else process.signal(signal);
    }
    this.#gate.open();
    for (const master of others) master.resume();
    if (signal === "SIGKILL") {
      await Promise.all(hit.map(restart));
      return;
    }
    if (hit.includes(leader)) await this.#leader(leader);
    if (hit.includes(worker)) await this.#loss();
    for (const process of hit) process.resume();
  }

  /** Lets the worker report to a leader that cannot reach the other masters. */
  async #report(leader: ControlledProcess, others: readonly ControlledProcess[]): Promise<void> {
    const master = this.#client.masters.each[this.#cluster.masters.indexOf(leader)]!;
    const lastIndex = async () =>
      (await master.call(masterApi.clusterMembers, {}, { deadlineMs: 1000 })).lastIndex;
    for (const other of others) other.pause();
    const before = await lastIndex();
    this.#gate.open();
    await eventually("an entry that is not committed, or the end of the leader term", () =>
      lastIndex().then(
        (now) => now > before,
        () => true,
      ),
    );
  }

  /** Waits for a leader other than `than`, and returns its process. */
  async #leader(than?: ControlledProcess): Promise<ControlledProcess> {
    return eventually("a leader", async () => {
      for (const [place, process] of this.#cluster.masters.entries()) {
        if (process === than || !process.running) continue;
        const asked = this.#client.masters.each[place]!.call(
          masterApi.status,
          { exact: false },
          { deadlineMs: 1000 },
        );
        if ((await asked.catch(() => undefined))?.role === "leader") return process;
      }
      return undefined;
    });
  }

  /** Resolves when the masters have declared a worker lost. */
  async #loss(): Promise<void> {
    await eventually("a worker to be lost", async () =>
      (await this.#client.replicas.workers()).some(({ state }) => state === "lost"),
    );
  }
}

async function restart(process: ControlledProcess): Promise<void> {
  await process.gone();
  process.start();
  await process.ready();
}

/** Assigns a random signal to each fault. */
export function faultsOf(random: Random, all: readonly Pick<Fault, "step" | "victims">[]): Fault[] {
  return all.map((fault) => ({
    ...fault,
    signal: random.below(2) === 0 ? "SIGKILL" : "SIGSTOP",
  }));
}
