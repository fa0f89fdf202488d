/** The tour: a self-checking demonstration of the cluster with real data and programs. */
import { mkdirSync } from "node:fs";
import type { WeirClient } from "../../client/client.ts";
import { type Output, paint } from "../format/output.ts";
import type { LocalCluster } from "../start/local-cluster.ts";
import { chooseData } from "./data.ts";
import { failedRecord, logsStay, type StepRecord, stepText, summaryText } from "./report.ts";
import { Runner } from "./run.ts";
import type { Step, TourContext } from "./step.ts";
import { clusterUp } from "./steps/cluster-up.ts";
import { leaderKill } from "./steps/leader-kill.ts";
import { lostOutput } from "./steps/lost-output.ts";
import { realTree } from "./steps/real-tree.ts";
import { s3Bucket } from "./steps/s3-bucket.ts";
import { writing } from "./steps/writing.ts";

export type TourOutcome = "passed" | "failed" | "interrupted";

export interface TourOptions {
  readonly cluster: LocalCluster;
  readonly client: WeirClient;
  readonly output: Output;
  readonly signal: AbortSignal;
  readonly data: string | undefined;
  readonly s3: boolean;
  /** Whether the cluster stops after the tour, in which case no next steps are suggested. */
  readonly once: boolean;
}

/** Runs all steps, even after a failure, and prints a line for each. */
export async function runTour(options: TourOptions): Promise<TourOutcome> {
  const { cluster, output, signal } = options;
  const { layout } = cluster;
  mkdirSync(layout.tour, { recursive: true });
  const context: TourContext = {
    cluster,
    client: options.client,
    data: await chooseData(options.data),
    mount: cluster.fuse ? layout.mountPoint : undefined,
    scratch: layout.tour,
    runner: new Runner({ config: layout.config, home: layout.home, signal }),
    signal,
  };
  const steps: Step[] = [clusterUp, realTree, writing, leaderKill, lostOutput];
  if (options.s3) steps.push(s3Bucket);

  if (!output.json) output.write(`\n${paint(output, "bold", "Weir")} on ${context.data}\n\n`);
  const records: StepRecord[] = [];
  for (const [index, step] of steps.entries()) {
    // The first step's duration includes the cluster's start-up time.
    const headStartMs = index === 0 ? cluster.upAfterMs : 0;
    const stopProgress = showProgress(output, step, context.runner);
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
      mount: context.mount,
      once: options.once,
      leftOut: cluster.fuse
        ? []
        : ["the mount (--no-fuse): reads and writes went through the CLI and the SDK"],
    };
    output.write(summaryText(records, about, output));
  }
  return failed === 0 ? "passed" : "failed";
}

/** Shows the elapsed time and the running command until the returned function is called. */
function showProgress(output: Output, { title }: Step, runner: Runner): () => void {
  if (output.json) return () => undefined;
  // A terminal gets one line that is updated in place; a log gets a new line now and then.
  const [clear, end, interval] = output.colour ? ["\r\x1b[K", "", 1] : ["", "\n", 10];
  let seconds = 0;
  const timer = setInterval(() => {
    seconds += interval;
    output.write(clear + `   … ${title}, ${seconds} s  ${runner.current}`.slice(0, 79) + end);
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
