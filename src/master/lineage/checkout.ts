/**
 * Decides how a checkout gets its outputs. It copies the kept outputs of its run if they can be
 * read, and otherwise runs the job again on that run's inputs. One instance covers the attempts of
 * one `JobRun`.
 *
 * A checked-out version describes inputs that may be gone, so it is persisted at once and never
 * recomputed. Moving the kept inodes back would save the copy, but would break the order of ids
 * that keeps the graph acyclic, and would expose a tagged run to later writes.
 */
import { addCount } from "../../lib/collections/counts.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { LineageId } from "../../lib/ids.ts";
import type { PointReader } from "../metastore/types.ts";
import type { Lineage } from "../state/core/records/lineage.ts";
import { lineageOf } from "../state/core/lineage-queries.ts";
import { droppedManifestReason, inputFilesOf } from "../state/lineage/inputs.ts";
import { replayOf } from "../state/lineage/runs.ts";
import { shownPath } from "./attempt-verdict.ts";
import type { Upstream } from "./inputs/expander.ts";
import type { RecoverySurvey } from "./recovery/survey.ts";
import type { AttemptPlan, Reuse } from "./reuse.ts";

/** One copy may fail merely because the kept outputs were being moved in the UFS. */
const maxFailedCopies = 2;

export interface CheckoutOptions {
  readonly reader: PointReader;
  readonly survey: RecoverySurvey;
  readonly reuse: Reuse;
  readonly upstream: Upstream;
}

export class Checkout {
  /** The inputs to run the job on, once copying has been ruled out. */
  replay: Lineage | undefined;
  readonly #id: LineageId;
  readonly #options: CheckoutOptions;
  readonly #failedCopies = new Map<LineageId, number>();
  /** The runs whose outputs the masters list, but workers cannot read, each with the last error. */
  readonly #unreadable = new Map<LineageId, string>();

  constructor(id: LineageId, options: CheckoutOptions) {
    this.#id = id;
    this.#options = options;
  }

  /**
   * Recovers the kept outputs if they are lost, or else checks that the job can run again.
   * @throws WeirError `NotFound` if neither is possible, with both reasons
   */
  async prepare(): Promise<void> {
    const { reader, reuse, upstream } = this.#options;
    const record = lineageOf(reader, this.#id);
    if (record === undefined) return;
    this.replay = undefined;
    try {
      await upstream.restore(await reuse.lostFiles(this.#id, record, this.#unreadable));
    } catch (error) {
      // A copy that is made for a tag must come from the outputs that the tag will keep.
      const mayRun = record.history!.tagsReplaced === undefined;
      if (!mayRun || !hasCode(error, "NotFound", "Lost", "JobFailed")) throw error;
      const replay = replayOf(reader, record);
      const obstacle = await this.#obstacleOf(replay);
      if (obstacle !== undefined) {
        const { code, message } = error;
        throw new WeirError(code, `${message}. The job cannot run again: ${obstacle}`);
      }
      this.replay = replay;
    }
  }

  /** Plans an attempt. Returns undefined if the kept outputs have been lost meanwhile. */
  async plan(record: Lineage): Promise<AttemptPlan | undefined> {
    const { inputDigests, source: wanted } = record.history!;
    if (this.replay !== undefined) return { inputDigests, source: wanted, isRerun: true };
    const source = await this.#options.reuse.sourceOf(this.#id, record, this.#unreadable);
    return source && { source, inputDigests };
  }

  /** Handles an attempt that was interrupted. @throws WeirError as `prepare` */
  async interrupted(error: WeirError): Promise<void> {
    const source = lineageOf(this.#options.reader, this.#id)?.history?.source;
    if (source === undefined || !hasCode(error, "Stale", "NotFound", "Corrupt")) return;
    if (this.replay === undefined) {
      addCount(this.#failedCopies, source, 1);
      if (this.#failedCopies.get(source)! < maxFailedCopies) return;
      this.#unreadable.set(source, "its outputs were deleted or changed in the UFS");
    }
    await this.prepare();
  }

  async #obstacleOf(replay: Lineage | undefined): Promise<string | undefined> {
    const { reader, survey } = this.#options;
    if (replay === undefined) return "the run that it copied was dropped from the history";
    if (replay.job.deterministic === false) return "it is not deterministic";
    const dropped = droppedManifestReason(replay);
    if (dropped !== undefined) return dropped;
    await survey.compareInputs(replay);
    for (const input of inputFilesOf(reader, replay)) {
      const found = await survey.substituteOf(replay, input);
      if (typeof found !== "string") continue;
      return `it needs ${shownPath(input.path)}, which was changed or deleted, and ${found}`;
    }
    return undefined;
  }
}
