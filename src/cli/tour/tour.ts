/** The tour: a self-checking demonstration of the cluster with real processes and files. */
import type { WeirClient } from "../../client/client.ts";
import { type Output, paint } from "../format/output.ts";
import type { LocalCluster } from "../start/local-cluster.ts";
import { failedRecord, logsStay, type StepRecord, stepText, summaryText } from "./report.ts";
import type { Step, TourContext } from "./step.ts";
import { clusterUp } from "./steps/cluster-up.ts";
import { leaderKill } from "./steps/leader-kill.ts";
import { lostOutput } from "./steps/lost-output.ts";
import { slowStore } from "./steps/slow-store.ts";

export type TourOutcome = "passed" | "failed" | "interrupted";

export interface TourOptions {
  readonly cluster: LocalCluster;
  readonly client: WeirClient;
  readonly output: Output;
  readonly signal: AbortSignal;
  /** Whether the cluster stops after the tour, in which case no next steps are suggested. */
  readonly once: boolean;
}

const steps = [clusterUp, slowStore, leaderKill, lostOutput];

/** Runs all steps, even after a failure, and prints the result of each. */
export async function runTour(options: TourOptions): Promise<TourOutcome> {
  const { cluster, client, output, signal } = options;
  const { layout } = cluster;
  const mount = cluster.fuse ? layout.mountPoint : undefined;
  const context: TourContext = { cluster, client, mount, signal };
  await client.mkdir("/tour", { parents: true });

  if (!output.json) output.write(`\n${paint(output, "bold", "A tour of Weir")}\n\n`);
  const records: StepRecord[] = [];
  for (const [index, step] of steps.entries()) {
    // The first step's duration includes the cluster's start-up time.
    const headStartMs = index === 0 ? cluster.upAfterMs : 0;
    const stopProgress = showProgress(output, step);
    const record = await runStep(step, index + 1, context, headStartMs).finally(stopProgress);
    if (signal.aborted) return "interrupted";
    records.push(record);
    output.write(output.json ? `${JSON.stringify(record)}\n` : stepText(record, output));
  }
  const failed = records.filter((record) => !record.passed).length;
  if (output.json) {
    const logs = logsStay({ ...options, failed }) ? layout.logs : undefined;
    output.write(`${JSON.stringify({ passed: records.length - failed, failed, logs })}\n`);
  } else {
    const about = {
      number: steps.length + 1,
      logs: layout.logs,
      mount,
      once: options.once,
      leftOut: cluster.fuse ? [] : ["the mount (--no-fuse); the CLI read the files instead"],
    };
    output.write(summaryText(records, about, output));
  }
  return failed === 0 ? "passed" : "failed";
}

/** Shows the elapsed time until the returned function is called. */
function showProgress(output: Output, { title }: Step): () => void {
  if (output.json) return () => undefined;
  // A terminal gets one line that is updated in place; a log gets a new line now and then.
  const [clear, end, interval] = output.colour ? ["\r\x1b[K", "", 1] : ["", "\n", 10];
  let seconds = 0;
  const timer = setInterval(() => {
    seconds += interval;
    output.write(`${clear}   … ${title}, ${seconds} s${end}`);
  }, interval * 1000);
  return () => {
    clearInterval(timer);
    output.write(clear);
  };
}

async function runStep(
  step: Step,
  number: number,
  context: TourContext,
  headStartMs: number,
): Promise<StepRecord> {
  const startedMs = performance.now() - headStartMs;
  const head = () => ({ number, title: step.title, durationMs: performance.now() - startedMs });
  try {
    const figures = await step.run(context);
    return { ...head(), passed: true, figures };
  } catch (error) {
    return failedRecord(head(), error, context.cluster.layout.logs);
  }
}
