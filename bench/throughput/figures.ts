/** Turns the costs of transfers into figures, and the figures of several runs into medians. */
import { compare, type Figure, figure, percentile, shown } from "../figure.ts";
import { totalSeconds } from "./cpu-times.ts";
import type { Cost } from "./metered-cluster.ts";
import { gib } from "./workload.ts";

export function row(name: string, value: number, unit: string, setup: string): Figure {
  return figure("throughput", name, value, unit, setup);
}

export function pipeRow(name: string, pipe: number): Figure {
  return row(name, pipe, "s/GiB", "CPU time of both ends of a TLS stream between Node processes");
}

/** The CPU time of all of Weir's processes. `pipe` is in CPU seconds per GiB. */
export function allProcesses(name: string, cost: Cost, pipe: number, setup: string): Figure {
  const pipeSeconds = (pipe * cost.bytes) / gib;
  const shares = new Map<string, number>();
  for (const { owner, seconds } of cost.processes) {
    const group = owner.startsWith("master") ? "masters" : owner;
    if (seconds > 0) shares.set(group, (shares.get(group) ?? 0) + seconds / pipeSeconds);
  }
  const parts = [...shares]
    .sort((a, b) => b[1] - a[1])
    .map(([group, pipes]) => `${group} ${pipes.toFixed(2)}`);
  const pipes = totalSeconds(cost.processes) / pipeSeconds;
  const machine = `whole machine ${(cost.machineSeconds / pipeSeconds).toFixed(2)}`;
  const details = [setup, `${shown(pipes * pipe)} s/GiB`, parts.join(", "), machine];
  return row(name, pipes, "pipes", details.join("; "));
}

/** The busiest thread among the processes of `owner`. A worker is charged by its own bytes. */
export function busiestThread(name: string, cost: Cost, pipe: number, owner: string): Figure {
  const pipeSeconds = (pipe * (cost.workerBytes.get(owner) ?? cost.bytes)) / gib;
  const threads = cost.threads
    .filter((thread) => thread.owner === owner)
    .sort((a, b) => b.seconds - a.seconds);
  const top = threads[0]!;
  const main = threads.find(({ id, pid }) => id === pid)!;
  const inPipes = (seconds: number) => (seconds / pipeSeconds).toFixed(2);
  const which = top === main ? "the main thread" : `thread ${top.id} (${top.name})`;
  const next = threads.slice(1, 10).map(({ seconds }) => inPipes(seconds));
  const setup = [
    `${which} of ${owner}, process ${top.pid}`,
    `main thread ${inPipes(main.seconds)}`,
    `all threads ${inPipes(totalSeconds(threads))}`,
    `next busiest ${next.join(" ")}`,
  ];
  return row(name, top.seconds / pipeSeconds, "pipes", setup.join("; "));
}

/** The busiest thread of the worker that moved the most bytes, and that worker's NATS server. */
export function busiestWorker(prefix: string, cost: Cost, pipe: number): Figure[] {
  // Both replicas of a write store the same bytes, but only the first of a chain forwards them.
  const load = (owner: string) => busiestThread(prefix, cost, pipe, owner).value;
  const [worker, bytes] = [...cost.workerBytes].sort(
    (a, b) => b[1] - a[1] || load(b[0]) - load(a[0]),
  )[0]!;
  // Goroutines move between threads, so the busiest one says nothing about a Go program.
  const seconds = totalSeconds(cost.processes.filter(({ owner }) => owner === `${worker}-nats`));
  const setup = `all threads of the server of ${worker}, which moved ${shown(bytes / gib)} GiB`;
  return [
    busiestThread(`${prefix}-worker-thread`, cost, pipe, worker),
    row(`${prefix}-nats`, seconds / ((pipe * bytes) / gib), "pipes", setup),
  ];
}

/** Prints figures as they arrive, because a whole run takes many minutes. Returns them. */
export function logged(figures: Figure[]): Figure[] {
  for (const { figure: name, value, unit, peer, peerValue, setup } of figures) {
    const other = peerValue === null ? "" : ` (${peer}: ${shown(peerValue)})`;
    process.stderr.write(`${name}: ${shown(value)} ${unit}${other}; ${setup}\n`);
  }
  return figures;
}

/** Returns the median figure of each name, compared with the median of its peer. */
export function medians(figures: readonly Figure[]): Figure[] {
  return [...new Set(figures.map((each) => each.figure))].map((name) => {
    const rows = figures.filter((each) => each.figure === name).sort((a, b) => a.value - b.value);
    const median = rows[rows.length >> 1]!;
    if (median.peerValue === null) return median;
    const peerValues = rows.map(({ peerValue }) => peerValue!);
    const value = percentile(peerValues, 0.5);
    return compare(median, { name: median.peer, value, lowerIsBetter: median.unit === "s" });
  });
}
