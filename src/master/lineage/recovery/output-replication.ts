/**
 * Replicates the outputs of jobs that have just run, while the jobs that read them go ahead. Lives
 * for one leader term. The next leader's background scan finishes the copies that this one began.
 *
 * Determinism is only the author's promise. Unpersisted outputs are therefore never evicted, and
 * get a second replica unless the job is lazy.
 */
import type { InodeId, LineageId } from "../../../lib/ids.ts";
import { policies } from "../../../lib/retry/policies.ts";
import { Retry } from "../../../lib/retry/retry.ts";
import type { PointReader } from "../../metastore/types.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import { producersOf } from "../../state/lineage/inputs.ts";
import { outputFilesOf } from "../../state/lineage/outputs.ts";
import type { RecoverySurvey } from "./survey.ts";

export interface OutputReplicationOptions {
  readonly reader: PointReader;
  readonly survey: RecoverySurvey;
  /** Gives the files their minimum number of replicas. Returns false if a copy failed. */
  replicate(inodes: Iterable<InodeId> | AsyncIterable<InodeId>): Promise<boolean>;
  /** Recomputes lost files. */
  restore(inodes: readonly InodeId[]): Promise<unknown>;
  /** Sleeps. Rejects with `NotLeader` when the leader term ends. */
  pause(delayMs: number): Promise<void>;
}

export class OutputReplication {
  readonly #options: OutputReplicationOptions;
  readonly #pending = new Map<LineageId, Promise<unknown>>();

  constructor(options: OutputReplicationOptions) {
    this.#options = options;
  }

  /** Starts to replicate the outputs of a job's first run. */
  start(id: LineageId): void {
    const { reader } = this.#options;
    const record = lineageOf(reader, id);
    const producers = record === undefined ? [] : producersOf(reader, record);
    const upstream = producers.flatMap((each) => this.#pending.get(each) ?? []);
    const pending = Promise.all([this.#copy(id), ...upstream]);
    this.#pending.set(id, pending);
    // Waiters get any error from `finish`. Without one, the background scan takes over.
    const forget = () => this.#pending.delete(id);
    pending.then(forget, forget);
  }

  /**
   * Waits until a job's outputs are replicated, and for the copies that were started for its upstream
   * jobs. Outputs that are lost before their copy are recomputed.
   * @throws WeirError as `RecoveryService.recover`
   */
  async finish(id: LineageId): Promise<void> {
    await this.#pending.get(id);
    // Another leader may have run the job, or a replica may have been lost during the wait.
    await this.#copy(id);
  }

  async #copy(id: LineageId): Promise<void> {
    const { reader, survey } = this.#options;
    const files = () =>
      survey.remainingOutputs(id, outputFilesOf(reader, lineageOf(reader, id)?.outputs ?? []));
    const retry = new Retry(policies.restart);
    while (!(await this.#options.replicate(files()))) {
      await this.#options.pause(retry.nextPauseMs());
      await this.#options.restore(await survey.missingAmong(files()));
    }
  }
}
