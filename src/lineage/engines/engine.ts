/**
 * What runs commands on other machines: Slurm, Dask, Kubernetes. An engine knows nothing of inputs, outputs or lineages. Each is made
 * for one worker, and touches no jobs but those of that one.
 */
import type { JobUser } from "../confinement.ts";
import type { JobLimits } from "../job-groups.ts";

export interface EngineJob {
  /** Never used twice; a DNS label, which begins with the name of its owner and `-`. */
  readonly name: string;
  readonly command: readonly string[];
  /** The directory that it has to see, at this path. */
  readonly root: string;
  readonly limits: JobLimits;
  /** Once it has run for so long, the engine may end it: it should have ended by itself. */
  readonly lifetimeMs: number;
}

/** Whose jobs an engine runs. */
export interface EngineOwner {
  /** The same after a restart of the worker, and no other worker's; a DNS label of at most 40 characters. */
  readonly name: string;
  /** Whom they run as. */
  readonly user: JobUser;
}

export type EngineState =
  /** It waits or runs; `detail` is what the engine says of that, for people. */
  | { readonly kind: "inFlight"; readonly detail: string }
  /** The command has ended by itself. */
  | { readonly kind: "exited"; readonly exitCode: number }
  | { readonly kind: "outOfMemory" }
  /** It was cancelled or evicted, its node has died, or the engine does not know it any more. */
  | { readonly kind: "lost"; readonly detail: string };

/** All methods throw WeirError `Unavailable` while the engine does not answer, and `ConfigInvalid` where the settings are at fault. */
export interface Engine {
  /** For people. */
  readonly title: string;
  /** Tries the settings, and ends the jobs that the owner has left. Tells whether jobs can be held to limits. */
  open(): Promise<{ readonly limitsJobs: boolean }>;
  /**
   * After `Unavailable` the job may be there all the same.
   * @throws WeirError `NotSupported` for limits that the engine would not hold it to; `JobFailed` when it refuses this job
   */
  submit(job: EngineJob): Promise<void>;
  stateOf(name: string): Promise<EngineState>;
  /** Takes the job off the engine, whatever its state, if it is there. */
  remove(name: string): Promise<void>;
  /** Lets go of what it holds on this machine. */
  close?(): Promise<void>;
}

/** How long an engine may take for one answer. */
export const answerMs = 30_000;
