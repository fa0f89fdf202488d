/** Measures the leader during each phase of `scale` and collects the figures. */
import type { MasterConnection } from "../../src/rpc/leader-discovery/master-connection.ts";
import { MasterCluster } from "../../test/integration/support/master-cluster.ts";
import { compare, type Figure, figure, type Peer, shown } from "../figure.ts";
import type { BenchOptions } from "../options.ts";
import { type Longest, PauseWatch } from "./pause-watch.ts";
import { confine, cpuUs, ownProcessors } from "../process-figures.ts";

/** A master stops reporting a pause after this time. */
export const forgottenMs = 3500;

/** A phase's duration and leader CPU time. */
export interface Cost extends Longest {
  readonly seconds: number;
  readonly leaderUs: number;
}

export class Meter {
  readonly rows: Figure[] = [];
  readonly #cluster: MasterCluster;
  readonly #connection: MasterConnection;
  readonly #isApart: boolean;
  readonly #setup: string;

  constructor(
    cluster: MasterCluster,
    connection: MasterConnection,
    { masters, apart }: BenchOptions,
    files: number,
  ) {
    this.#cluster = cluster;
    this.#connection = connection;
    this.#isApart = apart;
    const which = `${String(masters)} masters${apart ? ", the leader on a processor of its own" : ""}`;
    this.#setup = `${which}, ${files.toLocaleString("en-US")} files, fsync`;
  }

  /** Runs `use` and returns its cost to the leader. */
  async during(use: () => Promise<unknown>): Promise<Cost> {
    const place = await this.#cluster.leader(this.#connection);
    const { pid } = this.#cluster.masters[place]!;
    const rejoin = this.#isApart ? await this.#setApart(pid!) : undefined;
    const pauses = await PauseWatch.start(this.#connection.each[place]!);
    const before = await cpuUs(pid!);
    const begin = performance.now();
    await use();
    const seconds = (performance.now() - begin) / 1000;
    const leaderUs = (await cpuUs(pid!)) - before;
    const longest = await pauses.end();
    await rejoin?.();
    return { seconds, leaderUs, ...longest };
  }

  /** Dedicates the first CPU to one master. Returns a function that undoes this. */
  async #setApart(leader: number): Promise<() => Promise<void>> {
    const all = await ownProcessors();
    const pids = [process.pid, ...this.#cluster.masters.flatMap(({ pid }) => pid ?? [])];
    for (const pid of pids) await confine(pid, pid === leader ? all.slice(0, 1) : all.slice(1));
    return async () => {
      for (const pid of pids) await confine(pid, all);
    };
  }

  longest(name: string, { pauseMs, turnMs, sleeperMs }: Longest, how: string): void {
    // The idle thread shares the clients' CPUs, so it is no baseline for a dedicated CPU.
    const sleeper = { name: "a thread that only sleeps", value: sleeperMs, lowerIsBetter: true };
    this.row(`${name}-pause-max`, pauseMs, "ms", how, this.#isApart ? undefined : sleeper);
    this.row(`${name}-turn-max`, turnMs, "ms", `${how}; without waiting for a processor`);
  }

  row(name: string, value: number, unit: string, how: string, peer?: Peer): void {
    const ours = figure("scale", name, value, unit, `${this.#setup}; ${how}`);
    this.rows.push(peer === undefined ? ours : compare(ours, peer));
    // Print each result immediately, in case a later step of this long run fails.
    process.stderr.write(`${name}: ${shown(value)} ${unit}\n`);
  }
}
