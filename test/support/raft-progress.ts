/** Counts log entries and session renewals, from the metrics of masters. */

export interface RaftProgress {
  readonly entries: number;
  /** Each is one of the entries, and is counted only after that has been applied. */
  readonly renewals: number;
}

export async function raftProgress(metricsUrls: readonly string[]): Promise<RaftProgress> {
  let [entries, renewals] = [0, 0];
  for (const url of metricsUrls) {
    const text = await (await fetch(new URL("/metrics", url))).text();
    const calls = /^weir_rpc_duration_seconds_count\{.*"keepSession".*\} (\d+)$/m.exec(text);
    entries = Math.max(entries, Number(/^weir_raft_applied_index\S* (\d+)$/m.exec(text)![1]));
    renewals += Number(calls?.[1] ?? 0);
  }
  return { entries, renewals };
}
