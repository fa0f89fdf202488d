/** Types shared by the steps of the tour, a guided demonstration that runs on a local cluster. */
import type { WeirClient } from "../../client/client.ts";
import type { LocalCluster } from "../start/local-cluster.ts";
import { type Runner, StepFailure } from "./run.ts";

export interface Step {
  readonly title: string;
  /** Runs the step and returns the figures to print. @throws StepFailure or any other error */
  run(tour: TourContext): Promise<readonly string[]>;
}

export interface TourContext {
  readonly cluster: LocalCluster;
  readonly client: WeirClient;
  /** A local directory whose files the tour uses as sample data. */
  readonly data: string;
  /** The mount point; undefined without FUSE. */
  readonly mount: string | undefined;
  /** A directory for the tour's temporary files. It is deleted with the cluster's state. */
  readonly scratch: string;
  readonly runner: Runner;
  readonly signal: AbortSignal;
}

/** @throws StepFailure when `got` is not `expected` */
export function expectEqual<T extends string | number>(
  what: string,
  got: T,
  expected: T,
  log?: string,
): void {
  if (got !== expected) {
    throw new StepFailure(`${what}: ${expected}`, String(got), log);
  }
}
