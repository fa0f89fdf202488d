/**
 * One row of benchmark output. With --json, standard output contains only these objects, one per
 * line. A benchmark fails if it cannot run its peer, the system that Weir is compared with.
 */

export interface Figure {
  readonly bench: string;
  readonly figure: string;
  readonly value: number;
  readonly unit: string;
  /** The comparison system and its setup, or "-" if there is none. */
  readonly peer: string;
  readonly peerValue: number | null;
  /** Weir's value divided by the peer's, inverted for durations. Higher is better. */
  readonly ratio: number | null;
  /** Weir's setup: tier medium, write type, sizes, concurrency and use of fsync. */
  readonly setup: string;
}

/** A figure without a peer. */
export function figure(
  bench: string,
  name: string,
  value: number,
  unit: string,
  setup: string,
): Figure {
  return { bench, figure: name, value, unit, peer: "-", peerValue: null, ratio: null, setup };
}

export interface Peer {
  readonly name: string;
  readonly value: number;
  readonly lowerIsBetter?: boolean;
}

/** Adds the peer's value and the ratio, which is inverted if `lowerIsBetter`. */
export function compare(ours: Figure, peer: Peer): Figure {
  const ratio = peer.lowerIsBetter ? peer.value / ours.value : ours.value / peer.value;
  return { ...ours, peer: peer.name, peerValue: peer.value, ratio };
}

/** Formats the figures as an aligned table. */
export function table(figures: readonly Figure[]): string {
  const header = ["figure", "value", "unit", "peer", "peer's", "ratio", "set-up"];
  const rows = figures.map((row) => [
    row.figure,
    shown(row.value),
    row.unit,
    row.peer,
    row.peerValue === null ? "" : shown(row.peerValue),
    row.ratio === null ? "" : row.ratio.toFixed(2),
    row.setup,
  ]);
  const widths = header.map((title, column) =>
    Math.max(title.length, ...rows.map((row) => row[column]!.length)),
  );
  return [header, ...rows]
    .map((row) =>
      row
        .map((cell, column) => cell.padEnd(widths[column]!))
        .join("  ")
        .trimEnd(),
    )
    .join("\n");
}

/** Formats a value with three significant digits, or as an integer. */
export function shown(value: number): string {
  if (value >= 100) return Math.round(value).toLocaleString("en-US");
  return value.toPrecision(3);
}

/** The value below which `fraction` (0 … 1) of the samples lie. */
export function percentile(samples: readonly number[], fraction: number): number {
  const sorted = samples.toSorted((a, b) => a - b);
  return sorted[Math.min(sorted.length - 1, Math.floor(fraction * sorted.length))] ?? Number.NaN;
}

/** Seconds that `work` takes. */
export async function timed(work: () => Promise<unknown>): Promise<number> {
  const beganMs = performance.now();
  await work();
  return (performance.now() - beganMs) / 1000;
}
