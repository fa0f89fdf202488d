/**
 * Interface to external schedulers: Slurm, Dask and Kubernetes. An engine runs plain commands and
 * knows nothing about lineage. Each instance manages the jobs of one worker only.
 */
import type { JobResources, ResourceOffer } from "../../rpc/protocol/lineage/job-resources.ts";
import type { Job } from "../../rpc/protocol/lineage/jobs.ts";
import type { JobLimits } from "../sandbox/job-groups.ts";
import type { JobUser } from "../runner.ts";

export interface EngineJob {
  /** The job's unique name: a DNS label that starts with `EngineOwner.name` and a hyphen. */
  readonly name: string;
  readonly command: readonly string[];
  /** The job's directory on the worker. The node that runs the job must see it at the same path. */
  readonly root: string;
  /**
   * The user to run the job as. Default: `EngineOwner.user`. Only Kubernetes supports other users.
   */
  readonly user?: JobUser;
  /** The resources must be within the engine's `offer`. */
  readonly limits: JobLimits & JobResources;
  /** Run time after which the engine may kill the job. Exceeds the job's timeout, if it has one. */
  readonly lifetimeMs: number | undefined;
}

/** The worker that an engine runs jobs for. */
export interface EngineOwner {
  /** A DNS label of up to 40 characters, unique per worker and stable across restarts. */
  readonly name: string;
  /** The user that jobs run as by default. */
  readonly user: JobUser;
}

export type EngineState =
  /** Queued or running. `detail` is the engine's status text. */
  | { readonly kind: "inFlight"; readonly detail: string }
  /** The command exited on its own, successfully or not. */
  | { readonly kind: "exited"; readonly exitCode: number }
  | { readonly kind: "outOfMemory" }
  /** The job was cancelled or evicted, its node has died, or the engine no longer knows the job. */
  | { readonly kind: "lost"; readonly detail: string };

/** Methods throw `Unavailable` if the engine is down, and `ConfigInvalid` for bad settings. */
export interface Engine {
  /** Display name. */
  readonly title: string;
  readonly offer: ResourceOffer;
  /** Returns the variables that the job gets from its node, in place of its own values. */
  nodeVariablesOf?(job: Job): readonly string[];
  /** Checks the settings and removes leftover jobs. Reports whether limits can be enforced. */
  open(): Promise<{ readonly limitsJobs: boolean }>;
  /**
   * Submits a job. After `Unavailable`, the job may still have been accepted.
   * @throws WeirError `NotSupported` for unenforceable limits; `JobFailed` if the job is rejected
   */
  submit(job: EngineJob): Promise<void>;
  stateOf(name: string): Promise<EngineState>;
  /** Removes a job in any state. Does nothing if the job is unknown. */
  remove(name: string): Promise<void>;
  /** Releases local resources. */
  close?(): Promise<void>;
}

/** Timeout of one request to an engine. */
export const engineTimeoutMs = 30_000;
