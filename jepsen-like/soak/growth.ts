/**
 * Decides whether sampled resources keep growing. It compares the floors of consecutive windows, so
 * that bursts and the sawtooth of garbage collection or compaction do not count.
 *
 * A cache that is still filling at the end looks like a leak. An election, as an overloaded machine
 * can cause one, resets the leader's own state.
 */
import { quantile } from "../report/shown.ts";

/** The rise that each measure may show without counting as growth, in the measure's unit. */
export const allowances = {
  "Live heap and buffers (MiB)": 8,
  // Includes a master's two write buffers of 16 MiB, which take long to fill.
  "Resident memory (MiB)": 64,
  "Open descriptors": 10,
  "Tiers and scratch space (MiB)": 6,
  "Metastore rows (KiB)": 64,
  // LevelDB compacts only after several write buffers.
  "Metastore and journal on disk (MiB)": 64,
  "Hidden UFS objects": 25,
} as const;

export type Measure = keyof typeof allowances;

export interface Sample {
  /** Time since the work began. */
  readonly atMs: number;
  readonly measure: Measure;
  /** The process or store that was measured. */
  readonly subject: string;
  readonly value: number;
  /** Set if a restart resets the value. */
  readonly pid?: number | undefined;
}

export interface Growth {
  readonly measure: Measure;
  readonly subject: string;
  readonly verdict: "bounded" | "growing" | "restarted" | "too few samples" | "too short";
  /** The lower quartile of each window. Empty if a window has too few samples. */
  readonly floors: readonly number[];
}

/** The share of a run in which caches, the trash and the history of jobs fill. */
export const warmUpShare = 1 / 3;
export const shortestJudgedMs = 15 * 60_000;
const windowCount = 6;
const minWindowSamples = 3;

/** Returns one verdict for each measure of each subject. */
export function judgeGrowth(samples: readonly Sample[], durationMs: number): Growth[] {
  const fromMs = durationMs * warmUpShare;
  const windowOf = ({ atMs }: Sample) =>
    Math.floor(((atMs - fromMs) / (durationMs - fromMs)) * windowCount);
  return seriesOf(samples).map((series) => {
    const { measure, subject } = series[0]!;
    const windows = Array.from({ length: windowCount }, (_, i) =>
      series.filter((sample) => windowOf(sample) === i),
    );
    const isCovered = windows.every(({ length }) => length >= minWindowSamples);
    const floors = isCovered ? windows.map(floorOf) : [];
    const judge = (): Growth["verdict"] => {
      if (new Set(windows.flat().map(({ pid }) => pid)).size > 1) return "restarted";
      if (durationMs < shortestJudgedMs) return "too short";
      if (!isCovered) return "too few samples";
      return keepsRising(floors, allowances[measure]) ? "growing" : "bounded";
    };
    return { measure, subject, floors, verdict: judge() };
  });
}

/** Returns the failures among the verdicts. Only the subjects in `victims` may have restarted. */
export function growthProblems(all: readonly Growth[], victims: readonly string[]): string[] {
  const missing = Object.keys(allowances).filter((name) =>
    all.every(({ measure, verdict }) => measure !== name || verdict === "restarted"),
  );
  return all
    .filter(({ verdict }) => verdict !== "bounded" && verdict !== "too short")
    .filter(({ verdict, subject }) => verdict !== "restarted" || !victims.includes(subject))
    .map(growthText)
    .concat(missing.map((name) => `${name}: no uninterrupted series`));
}

export function growthText({ measure, subject, verdict, floors }: Growth): string {
  return `${measure}, ${subject}: ${verdict} [${floors.map((each) => each.toFixed(1)).join(" ")}]`;
}

/** Groups samples by measure and subject, keeping their order. */
export function seriesOf(samples: readonly Sample[]): Sample[][] {
  const series = new Map<string, Sample[]>();
  for (const sample of samples) {
    const key = `${sample.measure} ${sample.subject}`;
    if (!series.has(key)) series.set(key, []);
    series.get(key)!.push(sample);
  }
  return [...series.keys()].toSorted().map((key) => series.get(key)!);
}

function floorOf(window: readonly Sample[]): number {
  const sorted = window.map(({ value }) => value).toSorted((a, b) => a - b);
  return quantile(sorted, 0.25);
}

/** The second condition passes a cache that was full before the last two windows. */
function keepsRising(floors: readonly number[], allowance: number): boolean {
  const last = floors.at(-1)!;
  return (
    last - Math.min(...floors) > allowance &&
    last - Math.max(...floors.slice(0, -2)) > allowance / 4
  );
}
