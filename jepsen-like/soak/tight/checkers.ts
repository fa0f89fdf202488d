/**
 * Judges the records of the tight soak against the promises of progress. The checkers are pure, and
 * compare order and counts. A busy machine delays everything alike, and so changes no verdict.
 */
import type { Measure, Sample } from "../growth.ts";

export const checkers = [
  "progress",
  "markers",
  "turns",
  "reasons",
  "outcomes",
  "retries",
  "downloads",
  "log bytes",
  "hidden files",
  "descriptors",
  "memory",
  "idle requests",
  "idle entries",
  "idle logs",
  "idle calls",
] as const;
export type Checker = (typeof checkers)[number];

export interface Finding {
  /** `run` is a failed call or a step that never ended. */
  readonly checker: Checker | "run";
  readonly text: string;
}

/** A version of a file that a program wrote. All times are on the machine's monotonic clock. */
export interface Change {
  /** A `shard` is written once. Shards make up the backlog, and so measure its progress. */
  readonly kind: "shard" | "save" | "log" | "data" | "marker";
  readonly key: string;
  /** Rises with each change of the key. 0 for a file that is written once. */
  readonly version: number;
  readonly beganMs: number;
  readonly endedMs: number;
  /** The key prefix of a marker's tree. */
  readonly tree?: string;
}

/** The moment at which the store had a version. */
export interface Arrival {
  readonly key: string;
  readonly version: number;
  readonly atMs: number;
}

/** One request for a lock or a write lease. */
export interface Turn {
  readonly kind: "flock" | "fcntl" | "append";
  readonly client: string;
  readonly beganMs: number;
  readonly endedMs: number;
}

/** A claim, by a command or a listing, that write-back has ended. */
export interface Outcome {
  readonly subject: string;
  /** Undefined if the command never ended. */
  readonly status: number | undefined;
  readonly output: string;
  /** The files that the UFS lacked at that moment. */
  readonly missing: readonly string[];
}

/** What Weir said about a wait whose cause the test knows. */
export interface Explanation {
  readonly subject: string;
  readonly cause: RegExp;
  readonly said: string;
}

/** What an idle cluster did in one window. */
export interface Noise {
  readonly seconds: number;
  readonly requests: readonly string[];
  readonly entries: number;
  readonly lines: readonly string[];
  /** Calls to the masters, by method. */
  readonly calls: Readonly<Record<string, number>>;
}

/** The counts of one cycle. */
export interface Costs {
  readonly seconds: number;
  readonly logBytes: number;
  readonly downloadedBytes: number;
  /** Bytes that were read or pinned, or that were written and so displaced pinned ones. */
  readonly demandedBytes: number;
  readonly refusedFiles: number;
  readonly refusedRequests: number;
  readonly refusedSeconds: number;
}

/** The documented delays. An open log waits for its first 30 s, a minute, and the leader's scans. */
const delaysMs = { file: 35_000, log: 120_000 };
/** Uploads that run at the same time may end in any order. */
const parallelUploads = 64;
/**
 * The operations that a change needs one after the other, each of which runs beside other uploads. A
 * file may be renamed into place. A marker first waits for such a file.
 */
const steps = { shard: 1, log: 1, save: 2, data: 2, marker: 4 };
/** A request takes time to reach the queue. These many turns last at least 7 s and 15 s. */
const maxOvertakes = { flock: 25, fcntl: 25, append: 300 };
/** The calls that timers and long polls make, whatever the cluster holds. */
const periodicCalls =
  /^(heartbeat|status|pollRelay|pollLookups|confirmFeed|keepSession|ownProblems)$|traffic/i;
const probeCalls = /^(taskResults|mountTargets|workerChanges)$/;

/** How far a measure at rest may exceed its value before any load, and rise in a run's second half. */
const restAllowances: Partial<Record<Measure, [Checker, total: number, late: number]>> = {
  "Live heap and buffers (MiB)": ["memory", 64, 12],
  "Resident memory (MiB)": ["memory", 512, 128],
  "Open descriptors": ["descriptors", 150, 20],
};

/**
 * Finds changes that never arrived, or arrived after shards that were begun more than their delay
 * later. A newer version stands for the older ones. Each election restarts the delays.
 */
export function checkProgress(
  changes: readonly Change[],
  arrivals: readonly Arrival[],
  elections: number,
): Finding[] {
  const arrivalOf = arrivalTimes(arrivals);
  const shards = changes
    .filter(({ kind }) => kind === "shard")
    .map((shard) => ({ beganMs: shard.beganMs, atMs: arrivalOf(shard) }));
  const late = new Map<string, string>();
  for (const change of changes) {
    const { kind, key, version, endedMs } = change;
    if (late.has(key)) continue;
    const atMs = arrivalOf(change);
    const delayMs = delaysMs[kind === "log" ? "log" : "file"] * (1 + elections);
    const passed = shards.filter((each) => each.beganMs > endedMs + delayMs && each.atMs < atMs);
    if (atMs === Infinity) late.set(key, `version ${version} of ${key} never arrived`);
    else if (passed.length > parallelUploads * steps[kind])
      late.set(key, `version ${version} of ${key} arrived after ${passed.length} later files`);
  }
  return findings("progress", [...late.values()]);
}

/** Finds markers that arrived before a file that their tree already had. */
export function checkMarkers(changes: readonly Change[], arrivals: readonly Arrival[]): Finding[] {
  const arrivalOf = arrivalTimes(arrivals);
  const early = changes.flatMap((marker) => {
    const { tree, beganMs } = marker;
    if (tree === undefined) return [];
    return changes
      .filter(({ key, endedMs }) => key.startsWith(tree) && endedMs <= beganMs)
      .filter((data) => arrivalOf(marker) < arrivalOf(data))
      .map(({ key }) => `${marker.key} arrived before ${key}`);
  });
  return findings("markers", early);
}

/** Finds waiters that were passed by many later requests of other clients. */
export function checkTurns(turns: readonly Turn[]): Finding[] {
  const sorted = turns.toSorted((a, b) => a.beganMs - b.beganMs);
  const passed = sorted.flatMap(({ kind, client, endedMs }, i) => {
    let count = 0;
    for (let j = i + 1; j < sorted.length && sorted[j]!.beganMs < endedMs; j++) {
      const other = sorted[j]!;
      if (other.kind === kind && other.client !== client && other.endedMs < endedMs) count++;
    }
    return count > maxOvertakes[kind] ? `${count} later requests passed ${kind} of ${client}` : [];
  });
  return findings("turns", passed);
}

export function checkReasons(explanations: readonly Explanation[]): Finding[] {
  const wrong = explanations
    .filter(({ cause, said }) => !cause.test(said))
    .map(({ subject, cause, said }) => `${subject} does not match ${cause}: "${said}"`);
  return findings("reasons", wrong);
}

/** Every cause of a wait has been removed, so each outcome must be a success, and a true one. */
export function checkOutcomes(outcomes: readonly Outcome[]): Finding[] {
  const wrong = outcomes.flatMap(({ subject, status, output, missing }) => {
    if (status === undefined) return `${subject} never ended: ${output}`;
    if (status !== 0) return `${subject} failed with status ${status}: ${output}`;
    if (missing.length === 0) return [];
    return `${subject} succeeded without ${missing.length} files, such as ${missing[0]!}`;
  });
  return findings("outcomes", wrong);
}

export function checkCosts(costs: Costs): Finding[] {
  const limit = (checker: Checker, count: number, max: number, unit: string) =>
    findings(checker, count > max ? [`${count} ${unit}, expected at most ${Math.floor(max)}`] : []);
  // Each file has a few attempts of its own. After those, the retries take turns.
  const maxRefusals = 6 * costs.refusedFiles + 3 * costs.refusedSeconds;
  return [
    ...limit("retries", costs.refusedRequests, maxRefusals, "refused requests"),
    ...limit("downloads", costs.downloadedBytes, 2 * costs.demandedBytes, "bytes downloaded"),
    // 100 MB in two days, and the first ten reports of each error, which have stack traces.
    ...limit("log bytes", costs.logBytes, 128_000 + 580 * costs.seconds, "bytes logged"),
  ];
}

/** `keys` are the hidden names in a UFS at rest. The markers of Weir's own directories may stay. */
export function checkHidden(keys: readonly string[]): Finding[] {
  const left = keys.filter((key) => !/^[^/]+\/[^/]+\/$/.test(key)).map((key) => `${key} remains`);
  return findings("hidden files", left);
}

export function checkSilence({ seconds, requests, entries, lines, calls }: Noise): Finding[] {
  // The test's client and the two mounts each renew their session every 10 s.
  const hasEntries = entries > Math.min(calls["keepSession"] ?? 0, 3 * Math.ceil(seconds / 10));
  // Reading the leader's metrics has two workers list each of five mounts, once in 30 s.
  const maxProbes = 10 * Math.ceil(seconds / 30);
  const others = requests.filter((request) => !/&max-keys=1&prefix=\w+%2F$/.test(request));
  const unexpected = Object.entries(calls)
    .filter(([method]) => !periodicCalls.test(method))
    .filter(([method, count]) => count > (probeCalls.test(method) ? maxProbes : 0))
    .map(([method, count]) => `${count} calls of ${method}`);
  return [
    ...findings("idle requests", requests.length - others.length > maxProbes ? requests : others),
    ...findings("idle entries", hasEntries ? [`${entries} in ${Math.round(seconds)} s`] : []),
    ...findings("idle logs", lines),
    ...findings("idle calls", unexpected),
  ];
}

/**
 * Judges the samples of one process and measure, taken before any load and after each cycle. A leak
 * puts each of the last two above all of the first half, which a single outlier does not.
 */
export function checkRests(series: readonly Sample[]): Finding[] {
  const { measure, subject } = series[0]!;
  const [checker, total, late] = restAllowances[measure] ?? [];
  if (checker === undefined) return [];
  const values = series.map(({ value }) => value);
  const firstHalf = values.slice(0, Math.ceil(values.length / 2));
  const rises =
    values.length >= 7 && Math.min(...values.slice(-2)) > Math.max(...firstHalf) + late!;
  if (!rises && values.at(-1)! <= values[0]! + total!) return [];
  return findings(checker, [`${measure} of ${subject}: ${values.map(Math.round).join(" ")}`]);
}

/** Returns a function that gives the time at which the store first had a change, or Infinity. */
export function arrivalTimes(arrivals: readonly Arrival[]): (change: Change) => number {
  const byKey = new Map<string, Arrival[]>();
  for (const each of arrivals) byKey.set(each.key, [...(byKey.get(each.key) ?? []), each]);
  return ({ key, version }) =>
    Math.min(
      ...(byKey.get(key) ?? []).flatMap((each) => (each.version >= version ? each.atMs : [])),
    );
}

/** Summarizes a checker's complaints as one finding, if it has any. */
function findings(checker: Checker, complaints: readonly string[]): Finding[] {
  if (complaints.length === 0) return [];
  const more = complaints.length > 4 ? `; and ${complaints.length - 4} more` : "";
  return [{ checker, text: complaints.slice(0, 4).join("; ") + more }];
}
