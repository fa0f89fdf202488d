/** Splits one failover into election, catch-up and client retry, using the masters' logs. */

/** The fields of a master's log record that matter here. */
interface LogRecord {
  readonly time: number | string;
  readonly msg: string;
  readonly role?: string;
  readonly term?: number;
  readonly durationMs?: number;
}

/** Durations in milliseconds. The first three add up to the whole failover. */
export interface FailoverPhases {
  /** From the fault until the next leader wins its election. */
  readonly electionMs: number;
  /** Until that leader has committed and applied its first entry, and serves requests. */
  readonly catchUpMs: number;
  /** Until the client has found the leader and its write is acknowledged. */
  readonly clientRetryMs: number;
  /** One line for each record that a master logged during the failover. */
  readonly timeline: readonly string[];
}

/**
 * Computes the phases of the failover between `fromMs` and `toMs` (Unix time). `logs` holds the
 * text of each master's log.
 */
export function failoverPhases(
  logs: readonly string[],
  { fromMs, toMs }: { readonly fromMs: number; readonly toMs: number },
): FailoverPhases {
  const totalMs = toMs - fromMs;
  const records = logs
    .flatMap((log, master) =>
      parseLog(log).map((record) => {
        return { ...record, master, atMs: new Date(record.time).getTime() - fromMs };
      }),
    )
    .filter(({ atMs }) => atMs >= 0 && atMs <= totalMs)
    .sort((a, b) => a.atMs - b.atMs);
  const began = records.findLast(({ msg }) => msg === "leadership began");
  const elected = records.find(({ role, term }) => role === "leader" && term === began?.term);
  const beganMs = began?.atMs ?? totalMs;
  const electionMs = elected?.atMs ?? beganMs;
  return {
    electionMs,
    catchUpMs: beganMs - electionMs,
    clientRetryMs: totalMs - beganMs,
    timeline: records.map(({ atMs, master, msg, role, term, durationMs }) => {
      const details = JSON.stringify({ role, term, durationMs });
      return `${atMs.toFixed(0).padStart(6)} ms  master-${String(master + 1)}  ${msg} ${details}`;
    }),
  };
}

function parseLog(log: string): LogRecord[] {
  return log
    .split("\n")
    .filter((line) => line.startsWith("{") && line.endsWith("}"))
    .map((line) => JSON.parse(line) as LogRecord);
}
