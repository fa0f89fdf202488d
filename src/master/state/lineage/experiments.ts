/**
 * Groups a job's history into the runs that users see. A version that only copied an earlier result
 * is no experiment of its own, so it is shown as part of the run that computed the result.
 *
 * A commit also records the runs that produced its inputs, if they have the same owner. Such a link
 * names a job and an original, so it outlasts archival. Links are not reference counted: a run
 * whose upstream run was dropped reports the gap.
 */
import type { LineageId } from "../../../lib/ids.ts";
import type { RunInfo, RunLink, VersionHistory } from "../../../rpc/protocol/lineage/history.ts";
import type { PointReader } from "../../metastore/types.ts";
import { jobVersionsKey } from "../core/keys.ts";
import type { Lineage } from "../core/records/lineage.ts";
import { lineageOf } from "../core/lineage-queries.ts";
import { producersOf } from "./inputs.ts";
import { jobVersions } from "../core/output-rows.ts";
import { originOf } from "./outputs.ts";
import { isPresent, tagsOf } from "./runs.ts";

/** Returns the version that computed a version's outputs. It may have left the history. */
export function originalOf(reader: PointReader, id: LineageId, record: Lineage): LineageId {
  const { original = id } = record.history ?? {};
  const other = original === id ? undefined : lineageOf(reader, original);
  // Either may have accepted the different result of a rerun since.
  return other === undefined || resultOf(other) === resultOf(record) ? original : id;
}

/** Returns what led to a version that has just succeeded. A copy inherits that from its original. */
export function provenanceOf(
  reader: PointReader,
  record: Lineage,
): Pick<VersionHistory, "original" | "upstream"> {
  const { original, source, upstream } = record.history ?? {};
  if (original !== undefined) return { original, upstream };
  const copied = source && lineageOf(reader, source);
  if (copied) {
    return { original: originalOf(reader, source, copied), upstream: copied.history?.upstream };
  }
  const { isAdmin, uid } = record.owner;
  const links = producersOf(reader, record).flatMap((id) => {
    const producer = lineageOf(reader, id)!;
    const { owner } = producer;
    // Other users' jobs are private, and only they decide which of their runs is in place.
    if (owner.isAdmin !== isAdmin || (!isAdmin && owner.uid !== uid)) return [];
    return { job: originOf(id, producer), run: originalOf(reader, id, producer) };
  });
  return { original: undefined, upstream: links };
}

function resultOf({ outputs }: Lineage): string {
  return JSON.stringify(outputs.map(({ path, kind, hash }) => [path, kind, hash]));
}

interface Version {
  readonly id: LineageId;
  readonly record: Lineage;
  readonly original: LineageId;
  readonly result: string;
}

const bestFirst = ["current", "kept", "partial", "gone"] as const;

/** The history of one job, as of the moment of construction. */
export class Experiments {
  readonly #reader: PointReader;
  readonly #job: LineageId;
  /** Oldest first. */
  readonly #versions: readonly Version[];
  /** The versions of each run, oldest first, by their original. */
  readonly #runs: ReadonlyMap<LineageId, readonly Version[]>;

  /** @param job The id of the job's first version. */
  constructor(reader: PointReader, job: LineageId) {
    this.#reader = reader;
    this.#job = job;
    this.#versions = (reader.read(jobVersions, jobVersionsKey(job))?.runs ?? []).flatMap((id) => {
      const record = lineageOf(reader, id);
      if (record?.committed !== true || record.history?.run === undefined) return [];
      return { id, record, original: originalOf(reader, id, record), result: resultOf(record) };
    });
    this.#runs = Map.groupBy(this.#versions, ({ original }) => original);
  }

  get owner(): Lineage["owner"] | undefined {
    return this.#versions[0]?.record.owner;
  }

  /** The ids of the runs, oldest first. */
  get ids(): LineageId[] {
    return [...this.#runs.values()].map((versions) => versions[0]!.id);
  }

  /** Describes the run that a version is or copies. Returns undefined if it left the history. */
  describe(version: RunLink["run"]): RunInfo | undefined {
    const original = this.#versions.find(({ id }) => id === version)?.original ?? version;
    const versions = this.#runs.get(original);
    if (versions === undefined) return undefined;
    const { id, record, result } = versions[0]!;
    const { name, job, history } = record;
    const states = versions.map((each) => this.#stateOf(each));
    // A job that ran again with an unchanged result has the same outputs in another run.
    const twins = this.#versions.filter(
      (each) => each.original !== original && each.result === result,
    );
    const whole = twins.filter((each) => ["current", "kept"].includes(this.#stateOf(each)));
    const twin = whole.find((each) => tagsOf(each.record).length > 0) ?? whole.at(-1);
    const newest = this.#versions.at(-1)!.record;
    return {
      id,
      job: this.#job,
      name: newest.name ?? name,
      path: newest.outputs[0]!.path,
      argv: job.argv,
      environment: job.environment,
      params: job.params ?? {},
      run: {
        ...history!.run!,
        // A job that starts to declare an existing output as its metrics reuses its result.
        metrics: versions.map((each) => each.record.history!.run!.metrics).findLast(Boolean),
        tags: versions.flatMap((each) => tagsOf(each.record)),
      },
      outputs: bestFirst.find((state) => states.includes(state) || (state === "kept" && twin))!,
      versions: versions.map((each, i) => ({
        id: each.id,
        outputs: states[i]!,
        tags: tagsOf(each.record),
      })),
      twins: twins.map((each) => each.id),
      wholeTwin: twin?.id,
      upstream: history!.upstream ?? [],
    };
  }

  #stateOf({ id, record }: Version): RunInfo["outputs"] {
    if (record.isSuperseded !== true) return "current";
    if (record.history?.isArchived === true) return "gone";
    const present = record.outputs.filter((output) => isPresent(this.#reader, id, output)).length;
    if (present === 0) return "gone";
    return present === record.outputs.length ? "kept" : "partial";
  }
}
