/** Finds the recorded version of one job, checks whether it is stale, and updates it. */
import { isDeepStrictEqual } from "node:util";
import { hasCode, undefinedOn, WeirError } from "../../../lib/errors.ts";
import type { LineageId } from "../../../lib/ids.ts";
import { moveBetween } from "../../../rpc/protocol/lineage/job-location.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { LineageInfo } from "../../../rpc/protocol/lineage/jobs.ts";
import { jobsTimeoutMs, type LineageDefinition, type Lineages } from "../lineages.ts";
import type { Watch } from "../logs/watch.ts";
import { requireRecordable } from "../outputs.ts";
import { placeholdersOf } from "../trace-placeholders.ts";
import { toText } from "../../path-names.ts";
import type { Paths } from "../../paths.ts";
import {
  definitionChanges,
  type JobDefinition,
  settingsOf,
  type StaleReason,
  warningsOf,
} from "./definition.ts";
import { plainPath } from "./producers.ts";

export interface Submitted {
  readonly id: LineageId;
  readonly action: "recorded" | "updated" | "unchanged";
  /** Whether deleting lineage `id` restores the previous state. */
  readonly isReversible: boolean;
}

export interface Inspection {
  /** Why the job must run, regardless of its upstream jobs. */
  readonly reasons: readonly StaleReason[];
  /** The jobs that produce its inputs now. */
  readonly producers: readonly LineageId[];
  /** Why `reasons` may be incomplete. */
  readonly warnings?: readonly string[] | undefined;
}

const neverRan: StaleReason = { kind: "new", message: "has not run yet" };

export class Versions {
  readonly #paths: Paths;
  readonly #lineages: Lineages;

  constructor(paths: Paths, lineages: Lineages) {
    this.#paths = paths;
    this.#lineages = lineages;
  }

  /**
   * Returns the newest version of the caller's job with this name, or else with these outputs. A name
   * identifies a job whatever its outputs, so that they can be renamed.
   * @throws WeirError `AlreadyExists` if a job of another name has only some of the outputs
   */
  async find(wanted: JobDefinition): Promise<LineageInfo | undefined> {
    const { name } = wanted;
    const outputs = wanted.outputs.map(plainPath);
    const { lineage } = await this.#paths.read(masterApi.findLineage, { name, outputs });
    if (lineage === undefined) return undefined;
    const record = await this.#lineages.get(lineage).catch(undefinedOn("NotFound"));
    // A concurrent update has just replaced this job version, so look the job up again.
    if (record === undefined) return this.find(wanted);
    const dropped = record.outputs.filter(({ path }) => !outputs.includes(plainPath(path)));
    if (dropped.length === 0 || (name !== undefined && name === record.name)) return record;
    const conflict = `produces one of its outputs, and also "${dropped[0]!.path}". Hint: choose other outputs`;
    throw new WeirError(
      "AlreadyExists",
      `Cannot record the job: lineage ${lineage} ${conflict}, or remove that job with weir lineage rm`,
    );
  }

  /**
   * Compares `wanted` and the current files with the job's last successful run. The files are
   * synced with the UFS, unless that has happened since `sinceMs` (as of `performance.now`).
   */
  async inspect(
    record: LineageInfo | undefined,
    wanted: JobDefinition,
    sinceMs?: number,
  ): Promise<Inspection> {
    if (record === undefined) return { reasons: [neverRan], producers: [] };
    const own = await this.#changes(record, wanted, sinceMs);
    if (record.committed === true) return own;
    const previous = await this.#published(record);
    const reasons =
      previous === undefined ? [] : [...(await this.#changes(previous, wanted, sinceMs)).reasons];
    if (record.state === "failed") reasons.push({ kind: "new", message: "its last run failed" });
    return { ...own, reasons: reasons.length > 0 ? reasons : [neverRan] };
  }

  /**
   * Records `wanted` as a new version of the job `record`, unless it would produce the same
   * outputs.
   */
  async update(record: LineageInfo | undefined, wanted: JobDefinition): Promise<Submitted> {
    requireRecordable(wanted);
    if (record === undefined) return this.#record(undefined, wanted);
    // A version that has not run yet is recorded again if the files in its way have changed.
    const existing =
      record.committed === true ? undefined : await this.#lineages.existingOutputs(wanted, record);
    const hasSameExisting =
      existing?.every(
        (now, i) =>
          now === undefined || isDeepStrictEqual({ ...now }, { ...record.outputs[i]?.existing }),
      ) ?? true;
    if (hasSameExisting && (await this.#isCurrent(record, wanted))) {
      const action = (await this.configure(record, wanted)) ? "updated" : "unchanged";
      return { id: record.id, action, isReversible: false };
    }
    const previous = await this.#published(record);
    if (previous !== undefined && (await this.#isCurrent(previous, wanted))) {
      // The user reverted an edit before the new version ran, so delete that version and use the
      // previous one. The delete fails with `NotEmpty` if other jobs already depend on the new
      // version's outputs.
      const removed = await this.#lineages.delete(record.id).catch(undefinedOn("NotEmpty"));
      if (removed !== undefined) {
        await this.configure(previous, wanted);
        return { id: previous.id, action: "updated", isReversible: false };
      }
    }
    const { mount } = wanted.job;
    if (mount?.trace === undefined) return this.#record(record, { ...wanted, existing });
    const placeholders = await placeholdersOf(this.#paths, { ...record, job: wanted.job });
    const job = { ...wanted.job, mount: { ...mount, trace: { ...mount.trace, placeholders } } };
    return this.#record(record, { ...wanted, job, existing });
  }

  /**
   * Applies the settings that need no new version, and follows a moved project so that later edits
   * are found there. Returns whether anything changed.
   */
  async configure(record: LineageInfo, wanted: JobDefinition): Promise<boolean> {
    const settings = settingsOf({ name: wanted.name ?? record.name, job: wanted.job });
    const move = moveBetween(record.job, wanted.job);
    if (move === undefined && isDeepStrictEqual(settings, settingsOf(record))) return false;
    const command = { kind: "configureLineage", lineage: record.id, ...settings, move } as const;
    await this.#paths.execute(command, `Cannot update lineage ${record.id}`);
    return true;
  }

  /**
   * Runs job version `id`. If a concurrent caller has replaced it with an identical version, runs
   * that version instead.
   */
  async run(
    id: LineageId,
    wanted: JobDefinition,
    signal?: AbortSignal,
    watch?: Watch,
  ): Promise<LineageId> {
    try {
      return (await this.#lineages.run(id, signal, watch)).id;
    } catch (error) {
      const twin = signal?.aborted === true ? undefined : await this.#newerTwin(id, wanted);
      if (twin === undefined) throw error;
      return this.run(twin, wanted, signal, watch);
    }
  }

  async #record(previous: LineageInfo | undefined, wanted: LineageDefinition): Promise<Submitted> {
    const action = previous === undefined ? "recorded" : "updated";
    const isReversible = previous === undefined || previous.committed === true;
    const request = { paths: wanted.inputs };
    const options = { deadlineMs: jobsTimeoutMs, idempotent: true };
    if (request.paths.length > 0)
      await this.#paths.masters.call(masterApi.syncInputs, request, options);
    // A new version runs in a copy of the project's present directory.
    const { code } = wanted.job;
    const job = code?.origin ? { ...wanted.job, code: { ...code, origin: undefined } } : wanted.job;
    try {
      return {
        id: await this.#lineages.record({ ...wanted, job, replaces: previous?.id, reuses: true }),
        action,
        isReversible,
      };
    } catch (error) {
      // The response may have been lost, or a concurrent caller may have recorded the same job.
      const id = await this.#newerTwin(previous?.id ?? 0, wanted);
      if (id === undefined) throw error;
      const isOurs = error instanceof WeirError && error.outcome === "unknown";
      return isOurs
        ? { id, action, isReversible }
        : { id, action: "unchanged", isReversible: false };
    }
  }

  /** Returns a version after `id` that has the definition `wanted`, if one can be found. */
  async #newerTwin(id: number, wanted: JobDefinition): Promise<LineageId | undefined> {
    const found = await this.find(wanted).catch(() => undefined);
    const isTwin = found && found.id > id && definitionChanges(found, wanted).length === 0;
    return isTwin ? found.id : undefined;
  }

  /**
   * If `record` is an update that has not run yet, returns the previous version, whose outputs are
   * still in place.
   */
  async #published({ committed, replaces }: LineageInfo): Promise<LineageInfo | undefined> {
    if (committed === true || replaces === undefined) return undefined;
    const previous = await this.#lineages.get(replaces).catch(undefinedOn("NotFound"));
    return previous?.committed === true && previous.isSuperseded !== true ? previous : undefined;
  }

  async #isCurrent(record: LineageInfo, wanted: JobDefinition): Promise<boolean> {
    if (definitionChanges(record, wanted).length > 0) return false;
    return (await this.#changes(record, wanted)).reasons.length === 0;
  }

  async #changes(
    record: LineageInfo,
    wanted: JobDefinition,
    sinceMs = performance.now(),
  ): Promise<Inspection> {
    const reasons = definitionChanges(record, wanted);
    const request = { lineage: record.id };
    try {
      // This call comes first, because it also syncs the outputs. It may have to hash large files.
      const inputs = await this.#paths.masters.call(
        masterApi.inputChanges,
        { ...request, maxAgeMs: Math.floor(performance.now() - sinceMs) },
        { deadlineMs: jobsTimeoutMs, idempotent: true },
      );
      // Skip the output check for a version whose outputs are hidden until it has run.
      const isHidden =
        record.replaces !== undefined || record.outputs.some((each) => each.existing);
      if (record.committed === true || !isHidden) {
        reasons.push(
          ...fileReasons("output", await this.#paths.read(masterApi.outputChanges, request)),
        );
      }
      for (const change of inputs.moduleChanges ?? []) reasons.push({ kind: "code", ...change });
      const warnings = [...warningsOf(record), ...(inputs.runtimeChanges ?? [])];
      if (inputs.ufsError !== undefined) {
        warnings.push(
          `was compared with cached metadata, because the UFS could not be read (${inputs.ufsError})`,
        );
      }
      return {
        reasons: [...fileReasons("input", inputs), ...reasons],
        producers: inputs.producers,
        warnings,
      };
    } catch (error) {
      // If this job's inputs are unusable or it was just replaced, the other jobs must still be
      // checked.
      if (
        !hasCode(
          error,
          "NotFound",
          "NotDirectory",
          "PermissionDenied",
          "InvalidArgument",
          "TooLarge",
        )
      )
        throw error;
      return {
        reasons: [{ kind: "input", message: toText((error as Error).message) }, ...reasons],
        producers: [],
      };
    }
  }
}

const adjectives = { added: "new", removed: "missing", modified: "changed" } as const;

interface FileChanges {
  readonly changes: readonly { path: string; input?: string; change: keyof typeof adjectives }[];
  readonly count: number;
}

function fileReasons(kind: "input" | "output", { changes, count }: FileChanges): StaleReason[] {
  const reasons = changes.map(({ path, input = path, change }): StaleReason => {
    const match = change === "added" && input !== path ? ` in "${input}"` : "";
    return {
      kind,
      message: toText(`${adjectives[change]} ${kind} "${path}"${match}`),
      path: toText(path),
    };
  });
  if (count > changes.length) reasons.push({ kind, message: `and ${count - changes.length} more` });
  return reasons;
}
