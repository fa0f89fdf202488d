/**
 * Runs a job on a local mount and records its file accesses with strace(1). The FUSE server cannot
 * record them itself: a request carries only a thread id, and the thread may exit before the server
 * can look up which job it belongs to.
 */
import { mkdir, mkdtemp, readFile, realpath } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { WeirError } from "../../lib/errors.ts";
import { quoteJobOutput } from "../../lib/job-output.ts";
import type { Job } from "../../rpc/protocol/lineage/jobs.ts";
import { programOf, throwIfCancelled, startOf } from "../attempt-steps.ts";
import { mountAliases, stageCode } from "../code-tree.ts";
import { findProgram } from "../find-program.ts";
import { runProcess } from "../job-process.ts";
import { OutputTails } from "../output-tails.ts";
import { removeTrees } from "../remove-trees.ts";
import type { OutputSink } from "../runner.ts";
import { eventsOf, straceOptions } from "./strace-log.ts";
import { type TouchedFiles, touchedFiles } from "./touched-files.ts";

const limits = { killGraceMs: 2000, stdout: undefined };

/**
 * Runs a job under strace and returns the files it accessed. The job gets the same environment as
 * on a worker, and no standard input. Files that it writes to the mount remain even if it fails.
 * @throws WeirError `JobFailed` for a non-zero exit, `NotSupported` without strace, or `Cancelled`
 */
export async function traceJob(
  job: Job & { readonly mount: { readonly point: string } },
  signal: AbortSignal,
  sink?: OutputSink,
): Promise<TouchedFiles> {
  const strace = await findStrace();
  const root = await mkdtemp(join(tmpdir(), "weir-trace-"));
  try {
    const attempt = { job, inputs: [], outputs: [], root, directory: join(root, "work"), signal };
    await mkdir(attempt.directory);
    await stageCode(attempt, job.code?.files ?? [], new Date());
    const start = startOf(attempt);
    // Convert both paths to the form used in the strace log: latin1, with symlinks resolved.
    const startsIn = await realpath(start.directory, "latin1");
    const point = await realpath(job.mount.point, "latin1");
    const aliases = await mountAliases(attempt, point);
    const log = join(root, "log");
    const command = [strace, ...straceOptions, "-o", log, "--", ...start.command] as const;
    const output = new OutputTails(sink);
    const { exitCode } = await runProcess(
      { ...start, command },
      { ...limits, timeoutMs: job.timeoutMs, signal, output },
    );
    throwIfCancelled(attempt);
    if (exitCode !== 0) {
      const detail = quoteJobOutput("error", output.texts().stderrTail);
      throw new WeirError(
        "JobFailed",
        `Cannot trace "${programOf(job)}": it exited with status ${exitCode}${detail}`,
      );
    }
    const events = eventsOf((await readFile(log, "latin1")).split("\n"), startsIn, aliases);
    return touchedFiles(events, point);
  } finally {
    await removeTrees(root);
  }
}

/** Returns the path of strace(1). @throws WeirError `NotSupported` if it is not installed */
export async function findStrace(): Promise<string> {
  try {
    const searchPath = process.env["PATH"] ?? "/usr/bin";
    return (await findProgram("strace", { directory: "/", searchPath })).path;
  } catch (cause) {
    throw new WeirError(
      "NotSupported",
      "Cannot trace: strace is missing; on Debian: apt-get install strace",
      { cause },
    );
  }
}
