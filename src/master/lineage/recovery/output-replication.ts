/**
 * Replicates the outputs of jobs that have just run, while the jobs that read them go ahead. Lives
 * for one leader term. The next leader's background scan finishes the copies that this one began.
 */
import { backoffMs } from "../../../lib/backoff.ts";
import type { InodeId, LineageId } from "../../../lib/ids.ts";
import type { PointReader } from "../../metastore/types.ts";
import { lineageOf } from "../../state/core/queries.ts";
import { producersOf } from "../../state/lineage/inputs.ts";
import { outputFilesOf } from "../../state/lineage/outputs.ts";
import type { RecoverySurvey } from "./survey.ts";

export interface OutputReplicationOptions {
  readonly reader: PointReader;
  readonly survey: RecoverySurvey;
  /** Gives the files their minimum number of replicas. Returns false if a copy failed. */
  replicate(inodes: Iterable<InodeId> | AsyncIterable<InodeId>): Promise<boolean>;
  /** Sleeps. Rejects with `NotLeader` when the leader term ends. */
  pause(delayMs: number): Promise<void>;
}

const firstRetryMs = 100;
const longestRetryMs = 5000;

export class OutputReplication {
  readonly #options: OutputReplicationOptions;
  readonly #pending = new Map<LineageId, Promise<boolean>>();

  constructor(options: OutputReplicationOptions) {
    this.#options = options;
  }

  /** Starts to replicate a job's outputs in the background. */
  start(id: LineageId): void {
    // Waiters get the error from `replicate`. Without one, the background scan takes over.
    this.replicate(id).catch(() => undefined);
  }

  /**
   * Replicates a job's outputs, and waits for the copies that were started for its upstream jobs.
   * Returns false if one of its own outputs was lost first.
   * @throws WeirError `NotLeader`
   */
  replicate(id: LineageId): Promise<boolean> {
    const present = this.#pending.get(id);
    if (present !== undefined) return present;
    const { reader } = this.#options;
    const record = lineageOf(reader, id);
    const producers = record === undefined ? [] : producersOf(reader, record);
    const upstream = producers.flatMap((each) => this.#pending.get(each) ?? []);
    const pending = Promise.all([this.#copy(id), ...upstream])
      .then(([isReplicated]) => isReplicated)
      .finally(() => this.#pending.delete(id));
    this.#pending.set(id, pending);
    return pending;
  }

  async #copy(id: LineageId): Promise<boolean> {
    const { reader, survey } = this.#options;
    const files = () =>
      survey.remainingOutputs(id, outputFilesOf(reader, lineageOf(reader, id)?.outputs ?? []));
    for (let retries = 0; !(await this.#options.replicate(files())); retries++) {
      await this.#options.pause(backoffMs(retries, firstRetryMs, longestRetryMs));
      if ((await survey.missingAmong(files())).length > 0) return false;
    }
    return true;
  }
}
