/**
 * Faults that hit masters and workers at a chosen step of a side effect on a store. Workers ask at a gate before they go on with
 * the store; there the effect stays until its leader or its worker was killed or stopped.
 */
import type { WeirClient } from "../../../src/client/client.ts";
import type { Random } from "../../../src/lib/clock.ts";
import { masterApi } from "../../../src/rpc/protocol/master-api.ts";
import { eventually } from "../../support/eventually.ts";
import type { ControlledProcess, LocalCluster } from "../../support/local-cluster.ts";
import type { StoreCall, StoreGate } from "../../support/store-gate.ts";

/**
 * How far the effect has come: a worker has it, and has changed nothing; the store has a part of it; the store has it all, and no
 * master knows; the leader knows, and no other master.
 */
export const steps = ["handed over", "executing", "executed", "reported"] as const;
export type Step = (typeof steps)[number];

export const victims = [["worker"], ["leader"], ["leader", "worker"]] as const;

export interface Fault {
  readonly step: Step;
  readonly victims: (typeof victims)[number];
  /** Who is killed is started again; who is stopped goes on when the others have gone on without it. */
  readonly signal: "SIGKILL" | "SIGSTOP";
}

/** Which call of a worker to its store means that an effect has come to a step. */
export type Moments = Readonly<Record<Exclude<Step, "reported">, (call: StoreCall) => boolean>>;

/** Short silences, since a test waits for each to be noticed; and a leader that leads on for a while when nobody hears it. */
export const impatience = {
  master: { workerTimeoutMs: 2000, electionTicks: 32, retiredGraceMs: 2000 },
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
    /** Where a signal would be too blunt. */
    stopWorker?: ((place: number) => void) | undefined;
  }) {
    this.#cluster = options.cluster;
    this.#client = options.client;
    this.#gate = options.gate;
    this.#moments = options.moments;
    this.#stopWorker =
      options.stopWorker ?? ((place) => this.#cluster.workers[place]!.signal("SIGSTOP"));
  }

  /** Resolves when nothing is queued for a store. */
  async quiet(): Promise<void> {
    const isQuiet = async () => (await this.#client.writeback.count()) === 0;
    await eventually("the store to have everything", isQuiet, 60_000);
  }

  /** Resolves when the next effect has come to the step; there it stays until `inflict`. */
  reach(step: Step): Promise<StoreCall> {
    return this.#gate.holdNext(this.#moments[step === "reported" ? "executed" : step]);
  }

  /** Does it to those who are busy with `call`, and resolves when all are back. */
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

  /** Lets the worker report to a leader whom the other masters do not hear. */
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

  /** The process that leads, and is not `than`. */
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

  /** Resolves when the masters have given up a worker. */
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

/** Signals by chance. */
export function faultsOf(random: Random, all: readonly Pick<Fault, "step" | "victims">[]): Fault[] {
  return all.map((fault) => ({
    ...fault,
    signal: random.below(2) === 0 ? "SIGKILL" : "SIGSTOP",
  }));
}
