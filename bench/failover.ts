/**
 * `failover`: measures how long writes stall when the leader is lost. Clients write continuously to
 * three local master processes, with the journal fsynced by a quorum. The leader is killed
 * (SIGKILL), paused (SIGSTOP, like a power or network failure), shut down (SIGTERM), or asked to
 * transfer leadership.
 *
 * Each sample runs from the signal or request to the first write acknowledged by another leader. A
 * pause gives one sample per client, because each must detect it. The next fault waits until the
 * old leader has caught up. At the end, a newly elected leader must list every acknowledged file.
 */
import { mkdtemp } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { loadConfig } from "../src/lib/config/config.ts";
import { heartbeatTicks } from "../src/lib/config/master-config.ts";
import { type InodeId, rootInodeId } from "../src/lib/ids.ts";
import { masterApi } from "../src/rpc/protocol/master-api.ts";
import type { MasterConnection } from "../src/rpc/leader-discovery/master-connection.ts";
import { buildForBench } from "./build.ts";
import {
  ListingWorker,
  MasterCluster,
  TestSession,
} from "../test/integration/support/master-cluster.ts";
import { eventually } from "../test/support/eventually.ts";
import { etcdFailoverMs } from "./etcd.ts";
import { failoverPhases } from "./failover-phases.ts";
import { compare, type Figure, figure, percentile } from "./figure.ts";
import type { BenchOptions } from "./options.ts";

const clients = 4;
/** Creates that each client has in flight. */
const lanes = 4;
/** Writes between two failovers, to show that the cluster has fully recovered. */
const settledWrites = 200;
const catchUpMs = 60_000;
const etcdFailovers = 9;

/** Minimum time for which a leader is paused. */
const silenceMs = 3000;

/** A failover that takes longer than this is explained on standard error. */
const slowMs = 750;

type Departure = "kill" | "silence" | "terminate" | "transfer";

export async function run({ kills }: BenchOptions): Promise<Figure[]> {
  buildForBench();
  const directory = await mkdtemp(join(tmpdir(), "weir-bench-failover-"));
  const cluster = await MasterCluster.start(directory);
  const observer = cluster.connect();
  let worker: ListingWorker | undefined;
  let figures: Figure[];
  try {
    worker = await ListingWorker.start(cluster);
    figures = await measure(cluster, observer, kills);
  } finally {
    await worker?.stop();
    observer.close();
    await cluster.close();
  }
  const { tickMs, electionTicks } = loadConfig({ flags: {} }).master;
  const timers = { heartbeatMs: heartbeatTicks * tickMs, electionMs: electionTicks * tickMs };
  for (const [name, signal] of [
    ["kill-p50", "SIGKILL"],
    ["silent-p50", "SIGSTOP"],
  ] as const) {
    const timesMs: number[] = [];
    for (let i = 0; i < etcdFailovers; i++) timesMs.push(await etcdFailoverMs(signal, timers));
    const peer = {
      name: "idle etcd with the same timeouts",
      value: percentile(timesMs, 0.5),
      lowerIsBetter: true,
    };
    figures = figures.map((each) => (each.figure === name ? compare(each, peer) : each));
  }
  return figures;
}

async function measure(
  cluster: MasterCluster,
  observer: MasterConnection,
  kills: number,
): Promise<Figure[]> {
  const load = await Load.start(cluster);
  const timesMs: Record<Departure, number[]> = {
    kill: [],
    silence: [],
    terminate: [],
    transfer: [],
  };
  try {
    for (const departure of departures(kills)) {
      await load.more(settledWrites);
      const place = await cluster.leader(observer);
      const fromMs = Date.now();
      const tookMs = await depart(cluster, observer, load, place, departure);
      timesMs[departure].push(...tookMs);
      await explainIfSlow(cluster, departure, { fromMs, toMs: fromMs + Math.max(...tookMs) });
      const master = cluster.masters[place]!;
      if (departure === "kill" || departure === "terminate") {
        await master.gone();
        master.start();
        await master.ready();
      }
      await caughtUp(observer, place);
    }
    await load.more(settledWrites);
  } finally {
    await load.stop();
  }
  const lost = await lostNames(cluster, observer, load);
  const setup = `3 masters, ${String(clients)} clients with ${String(lanes)} creates each in flight, fsync`;
  const planned = [...timesMs.terminate, ...timesMs.transfer];
  const row = (name: string, value: number, unit: string, of: string) =>
    figure("failover", name, value, unit, `${setup}; ${of}`);
  const killed = `${String(timesMs.kill.length)} × SIGKILL`;
  const stopped = `${String(timesMs.silence.length / clients)} × SIGSTOP, each client`;
  const asked = `${String(timesMs.terminate.length)} × SIGTERM, ${String(timesMs.transfer.length)} × transfer`;
  return [
    row("kill-p50", percentile(timesMs.kill, 0.5), "ms", killed),
    row("kill-p99", percentile(timesMs.kill, 0.99), "ms", killed),
    row("kill-max", Math.max(...timesMs.kill), "ms", killed),
    row("silent-p50", percentile(timesMs.silence, 0.5), "ms", stopped),
    row("silent-p99", percentile(timesMs.silence, 0.99), "ms", stopped),
    row("transfer-p50", percentile(planned, 0.5), "ms", asked),
    row("transfer-p99", percentile(planned, 0.99), "ms", asked),
    row(
      "lost",
      lost,
      "writes",
      `of ${String(load.acknowledged.length)} acknowledged; ${killed}, ${stopped}, ${asked}`,
    ),
  ];
}

/**
 * Returns the fault sequence: pairs of a restart and a transfer while the cluster is still healthy,
 * then the kills, with a pause after every fourth.
 */
function departures(kills: number): Departure[] {
  const all: Departure[] = [];
  for (let i = 0; i < kills; i += 4) all.push("terminate", "transfer");
  for (let i = 0; i < kills; i++) {
    all.push("kill");
    if (i % 4 === 0) all.push("silence");
  }
  return all;
}

/**
 * Removes the leader at index `place`. Returns the time in ms until another leader acknowledges a
 * write, per client in the case of a pause.
 */
async function depart(
  cluster: MasterCluster,
  observer: MasterConnection,
  load: Load,
  place: number,
  departure: Departure,
): Promise<number[]> {
  const start = performance.now();
  if (departure === "silence") {
    const each = Array.from({ length: clients }, (_, client) => load.nextFromOther(place, client));
    cluster.masters[place]!.signal("SIGSTOP");
    try {
      const endsMs = await Promise.all(each);
      await sleep(Math.max(0, start + silenceMs - performance.now()));
      return endsMs.map((endMs) => endMs - start);
    } finally {
      cluster.masters[place]!.signal("SIGCONT");
    }
  }
  const next = load.nextFromOther(place);
  if (departure === "transfer") {
    const options = { deadlineMs: 10_000, idempotent: false };
    void observer
      .call(masterApi.transferLeadership, { to: undefined }, options)
      // A failed transfer shows up in the wait for the next leader.
      .catch(() => undefined);
  } else {
    cluster.masters[place]!.signal(departure === "kill" ? "SIGKILL" : "SIGTERM");
  }
  return [(await next) - start];
}

/** Prints the phases of a slow failover and what the masters logged during it. */
async function explainIfSlow(
  cluster: MasterCluster,
  departure: Departure,
  period: { readonly fromMs: number; readonly toMs: number },
): Promise<void> {
  const totalMs = period.toMs - period.fromMs;
  if (totalMs <= slowMs) return;
  const logs = await Promise.all(cluster.masters.map((_, place) => cluster.log(place)));
  const { electionMs, catchUpMs, clientRetryMs, timeline } = failoverPhases(logs, period);
  const ms = (value: number) => `${value.toFixed(0)} ms`;
  process.stderr.write(
    `Slow failover (${departure}): ${ms(totalMs)} = election ${ms(electionMs)} + ` +
      `catch-up ${ms(catchUpMs)} + client retry ${ms(clientRetryMs)}\n${timeline.join("\n")}\n`,
  );
}

/** Waits until the master follows and has applied what was committed when it came back. */
async function caughtUp(observer: MasterConnection, place: number): Promise<void> {
  const status = (of: number) =>
    observer.each[of]!.call(masterApi.status, { exact: false }, { deadlineMs: 1000 });
  const others = [0, 1, 2].filter((each) => each !== place);
  const known = await Promise.all(
    others.map((each) =>
      status(each)
        .then(({ commitIndex }) => commitIndex)
        .catch(() => 0),
    ),
  );
  const wanted = Math.max(...known);
  await eventually(
    "a master to catch up",
    async () => (await status(place)).appliedIndex >= wanted,
    catchUpMs,
  );
}

/** Finds acknowledged files that are missing from a newly elected leader's listing. */
async function lostNames(
  cluster: MasterCluster,
  observer: MasterConnection,
  load: Load,
): Promise<number> {
  const last = await cluster.leader(observer);
  await cluster.masters[last]!.kill();
  const session = await TestSession.open(observer);
  const found = new Set((await session.list(load.directory)).map(({ name }) => name));
  return load.acknowledged.filter((name) => !found.has(name)).length;
}

/** Clients that create files without a pause, each with a session and connections of its own. */
class Load {
  readonly directory: InodeId;
  readonly acknowledged: string[] = [];
  readonly #connections: MasterConnection[];
  #lanes: Promise<void>[] = [];
  #isStopping = false;
  #failure: unknown;
  /** Acknowledgement callbacks. They receive the indexes of the leader and the client. */
  readonly #onAcknowledged = new Set<(leader: number, client: number) => void>();
  #next = 0;

  private constructor(directory: InodeId, connections: MasterConnection[]) {
    this.directory = directory;
    this.#connections = connections;
  }

  static async start(cluster: MasterCluster): Promise<Load> {
    const connections = Array.from({ length: clients }, () => cluster.connect());
    const sessions: TestSession[] = [];
    for (const connection of connections) sessions.push(await TestSession.open(connection));
    const { status } = await sessions[0]!.create(rootInodeId, "failover", "directory");
    const load = new Load(status!.inode, connections);
    load.#lanes = sessions.flatMap((session, client) =>
      Array.from({ length: lanes }, () => load.#write(session, client)),
    );
    return load;
  }

  /**
   * Returns the `performance.now()` at which a master other than `place` first acknowledges a
   * write, optionally for one client only.
   */
  nextFromOther(place: number, of?: number): Promise<number> {
    return this.#until((leader, client) => leader !== place && (of ?? client) === client);
  }

  /** Waits for `count` more acknowledgements. */
  async more(count: number): Promise<void> {
    const wanted = this.acknowledged.length + count;
    await this.#until(() => this.acknowledged.length >= wanted);
  }

  async stop(): Promise<void> {
    this.#isStopping = true;
    await Promise.all(this.#lanes);
    for (const connection of this.#connections) connection.close();
    if (this.#failure !== undefined) throw this.#failure as Error;
  }

  async #until(enough: (leader: number, client: number) => boolean): Promise<number> {
    const reached = new Promise<number>((resolve) => {
      const look = (leader: number, client: number) => {
        if (!enough(leader, client)) return;
        this.#onAcknowledged.delete(look);
        resolve(performance.now());
      };
      this.#onAcknowledged.add(look);
    });
    const failed = Promise.all(this.#lanes).then((): never => {
      throw this.#failure as Error;
    });
    return Promise.race([reached, failed]);
  }

  async #write(session: TestSession, client: number): Promise<void> {
    const { connection } = session;
    while (!this.#isStopping && this.#failure === undefined) {
      const name = `f${String(this.#next++)}`;
      try {
        await session.create(this.directory, name);
      } catch (error) {
        this.#failure ??= error;
        return;
      }
      this.acknowledged.push(name);
      const leader = connection.each.indexOf(connection.leader);
      for (const look of this.#onAcknowledged) look(leader, client);
    }
  }
}
