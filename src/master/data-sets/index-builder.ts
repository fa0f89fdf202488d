/**
 * Has workers build and check the indexes of data sets, for one leader term. The unfinished work is in
 * the replicated state, so a lost worker or leader costs only the parts that were being made.
 *
 * A bad source or a refusal fails a build. Any other failure is retried, and the current generation
 * stays meanwhile.
 */
import { hasCode, toWeirError } from "../../lib/errors.ts";
import type { MountId } from "../../lib/ids.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { type IndexPart, type IndexWork, workKey } from "../../rpc/protocol/data-sets.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import type { StateEvent } from "../state/context/context.ts";
import {
  buildOf,
  builtPartsOf,
  type DataSet,
  dataSetsOf,
  type GenerationOf,
  hasMarks,
} from "../state/core/data-sets.ts";
import type { IndexBuild } from "../state/core/index-rows.ts";
import { clusterOf, mountOf, mountTargetOf, ufsOwnerOf, workersOf } from "../state/core/queries.ts";
import { failureOf } from "../ufs-sync/ufs-lister.ts";
import type { TaskDispatcher } from "../workers/task-dispatcher.ts";

/** A listing waits for the bucket most of the time. More than this would delay a worker's readers. */
const rangesPerWorker = 8;
/** Sorting needs a processor, and holds its rows in memory. */
const reportsPerWorker = 2;
/**
 * A part has at least 6 MB, which take half a minute to list. Later ones are larger, so that the row of
 * a generation of two billion files lists only about 4,000.
 */
const rowsPerPart = { min: 2 ** 17, max: 2 ** 19, ofTotal: 1 / 1000 };
const reportedFailures = 3;

interface Options extends LeaderContext {
  readonly run: TaskDispatcher["run"];
}

export class IndexBuilder {
  readonly #options: Options;
  readonly #failures: FailureLog;
  /** `MOUNT BUILD WORK` for each piece of work that has a task. */
  readonly #running = new Set<string>();
  /** By the id of the build. */
  readonly #errors = new Map<number, string>();
  /** By the id of the part. */
  readonly #checks = new Map<string, Promise<boolean>>();

  constructor(options: Options) {
    this.#options = options;
    this.#failures = new FailureLog("the build of an index", options);
    this.#startTasks();
  }

  applied(events: readonly StateEvent[]): void {
    if (events.some(({ kind }) => kind === "indexBuildStarted")) this.#startTasks();
  }

  /** Returns why a task of a build keeps failing, unless another has succeeded since. */
  errorOf(build: IndexBuild | undefined): string | undefined {
    return build && this.#errors.get(build.id);
  }

  /**
   * Verifies a part, and records it if it is damaged. A client's word is not enough: its own read may have
   * failed for other reasons, and it could otherwise have the bucket listed again and again.
   * @throws WeirError if no worker can tell
   */
  check({ mount, generation }: GenerationOf, part: IndexPart): Promise<boolean> {
    const { run, propose, leaderTerm } = this.#options;
    const check = async () => {
      const result = await run({ kind: "checkPart", part }, { urgent: true }, leaderTerm.signal);
      if (result.kind !== "partChecked") throw failureOf(result, "Cannot check an index");
      if (result.damage === undefined) return false;
      const damage = { mount: mount.id, revision: generation.revision, reason: result.damage };
      this.#options.logger.error(damage, "the index of a data set is damaged; rebuilding it");
      await propose([{ kind: "markIndexDamaged", ...damage }], leaderTerm.signal);
      return true;
    };
    const checking =
      this.#checks.get(part.id) ?? check().finally(() => this.#checks.delete(part.id));
    this.#checks.set(part.id, checking);
    return checking;
  }

  #startTasks(): void {
    const { reader, leaderTerm } = this.#options;
    for (const mount of leaderTerm.signal.aborted ? [] : dataSetsOf(reader)) {
      const build = buildOf(reader, mount);
      if (build === undefined) continue;
      const live = workersOf(reader).filter(({ state }) => state === "live");
      const each = build.pending[0]!.kind === "range" ? rangesPerWorker : reportsPerWorker;
      const slots = each * Math.max(1, live.length);
      for (const work of build.pending.slice(0, slots)) {
        const name = `${mount.id} ${build.id} ${workKey(work)}`;
        if (this.#running.has(name)) continue;
        this.#running.add(name);
        void this.#do(mount.id, build.id, work, slots).then(() => {
          this.#running.delete(name);
          this.#startTasks();
        });
      }
    }
  }

  /** Repeats a task until its work has left the build. Never rejects. */
  async #do(mount: MountId, id: number, work: IndexWork, slots: number): Promise<void> {
    const { reader, run, propose, clock, leaderTerm } = this.#options;
    const [{ signal }, key] = [leaderTerm, workKey(work)];
    for (const retry = new Retry(policies.background, { clock, signal }); !signal.aborted;) {
      const build = buildOf(reader, { id: mount });
      if (build?.id !== id || !build.pending.some((each) => workKey(each) === key)) break;
      try {
        const result = await run(
          this.#taskOf(mount, build, work, slots),
          { urgent: false },
          signal,
        );
        const ids = { mount, build: id };
        if (result.kind === "indexed") {
          const { parts, rest, skipped, hasPrivate, commit } = result;
          const done = { work: key, parts, rest, skipped, hasPrivate, commit };
          await propose([{ kind: "addIndexPart", ...ids, ...done }], signal);
          break;
        }
        const error = failureOf(result, "Cannot index a data set");
        if (!isPermanent(error)) throw error;
        await propose([{ kind: "failIndexBuild", ...ids, error: error.message }], signal);
      } catch (thrown) {
        if (signal.aborted) return;
        // A worker that restarts fails its tasks once. That is no news for those who wait for the build.
        if (retry.failures + 1 >= reportedFailures)
          this.#errors.set(id, toWeirError(thrown, "Cannot index a data set").message);
        this.#failures.failed(thrown, { mount });
        await retry.pause();
      }
    }
    this.#errors.delete(id);
  }

  #taskOf(mount: MountId, build: IndexBuild, work: IndexWork, slots: number) {
    const { reader } = this.#options;
    const overlaps = ({ firstKey, lastKey }: IndexPart) =>
      work.kind === "range" && lastKey > work.after && firstKey <= (work.upTo ?? firstKey);
    const share = Math.floor(build.totals.rows * rowsPerPart.ofTotal);
    const dataSet = mountOf(reader, mount) as DataSet;
    // A repair must find the rows that the generation's own build has found.
    const generation = dataSet.index.generations.find(
      ({ number }) => number === build.repairs?.number,
    );
    const readsMarks = generation ? hasMarks(reader, { mount: dataSet, generation }) : true;
    return {
      kind: "buildIndex",
      mount: mountTargetOf(dataSet),
      work,
      source: build.source,
      runs: builtPartsOf(reader, mount, 0, build.sortResults).filter(overlaps),
      splits: build.pending.length < slots,
      maxRows: Math.min(Math.max(share, rowsPerPart.min), rowsPerPart.max),
      omitsPrivate: build.omitsPrivate,
      untilMs: build.repairs?.untilMs,
      owner: ufsOwnerOf(reader),
      readsMarks: (readsMarks && clusterOf(reader)!.version >= 18) || undefined,
    } as const;
  }
}

/** Returns whether only a person can mend the cause of an error, such as a bad list or a wrong key. */
function isPermanent(error: unknown): boolean {
  return hasCode(
    error,
    "InvalidArgument",
    "NameTooLong",
    "NotFound",
    "NotDirectory",
    "IsDirectory",
    "NotSupported",
    "PermissionDenied",
    "UfsRejected",
    "Stale",
    "Corrupt",
  );
}
