import type { Job } from "../../src/rpc/protocol/lineage/jobs.ts";

/** Returns a job that runs a script once, with its standard output as the first output. */
export function shellJob(script: string, changes: Partial<Job> = {}): Job {
  const settings = { environment: {}, timeoutMs: 60_000, captureStdout: true, attempts: 1 };
  return { argv: [script], shell: true, ...settings, ...changes };
}
