/** Queries on the history of a job: its runs, their tags and their kept outputs. */
import type { LineageId } from "../../../lib/ids.ts";
import { noHistory } from "../../../rpc/protocol/lineage/history.ts";
import type { JobOwner, LineageOutput } from "../../../rpc/protocol/lineage/jobs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { runTagKey } from "../core/keys.ts";
import { type Inode, storedId } from "../core/model.ts";
import type { Lineage } from "../core/records/lineage.ts";
import { inodeOf, isReachable } from "../core/queries.ts";
import { isRepeatable, lineageOf } from "../core/lineage-queries.ts";
import { reasonToKeep, versionsOf } from "./outputs.ts";

/** Returns the ids of the runs of the record's job, oldest first. */
export function runsOf(reader: PointReader, id: LineageId, record: Lineage): readonly LineageId[] {
  return versionsOf(reader, id, record)?.runs ?? [];
}

export function tagsOf({ history }: Pick<Lineage, "history">): readonly string[] {
  return history?.run?.tags ?? [];
}

export function runByTag(
  reader: PointReader,
  owner: Pick<JobOwner, "uid" | "isAdmin">,
  tag: string,
): LineageId | undefined {
  return reader.read(storedId, runTagKey(owner, tag)) as LineageId | undefined;
}

/** Returns whether the inode is a job's output that was retained when a later run replaced it. */
export function isKept(node: Inode | undefined): node is Inode {
  return node?.trash?.retained?.isTrash === false;
}

export function keptOutputsOf(reader: PointReader, { outputs }: Lineage): Inode[] {
  return outputs.map(({ inode }) => inodeOf(reader, inode)).filter(isKept);
}

/** Returns whether a run has kept outputs that its job could not compute again. */
export function isIrreplaceable(reader: PointReader, record: Lineage): boolean {
  return record.job.deterministic === false && keptOutputsOf(reader, record).length > 0;
}

/** Returns whether an output is kept or still has a path. Does not look inside a directory. */
export function isPresent(reader: PointReader, id: LineageId, { inode }: LineageOutput): boolean {
  const node = inodeOf(reader, inode);
  return node?.lineage?.producer === id && (isKept(node) || isReachable(reader, inode));
}

/**
 * Returns whether a newer version is copying the run's outputs, or has a copy that is neither in the
 * UFS nor recomputable.
 */
export function isBeingCopied(reader: PointReader, id: LineageId, record: Lineage): boolean {
  const { current, pending } = versionsOf(reader, id, record) ?? {};
  return [current, pending].some((version) => {
    const copy = version && lineageOf(reader, version);
    if (!copy || copy.history?.source !== id) return false;
    return (
      !copy.committed || (!isRepeatable(copy) && reasonToKeep(reader, version, copy) !== undefined)
    );
  });
}

/** Returns the run whose outputs the version's first attempt copies, until that has succeeded. */
export function sourceOf(
  reader: PointReader,
  { committed, history }: Lineage,
): Lineage | undefined {
  return committed || history?.source === undefined ? undefined : lineageOf(reader, history.source);
}

/**
 * Returns the record with which a checkout runs its job again: its own, with the inputs of the run
 * that computed its outputs, or of a reuse of that run. Returns undefined if all those were deleted.
 */
export function replayOf(reader: PointReader, record: Lineage): Lineage | undefined {
  const { copies, original } = record.history ?? {};
  const isSameRun = (each: Lineage | undefined) =>
    each?.history?.copies === "matching" && each.history.original === original;
  const run =
    copies !== "checkout"
      ? record
      : (lineageOf(reader, original!) ??
        runsOf(reader, original!, record)
          .map((id) => lineageOf(reader, id))
          .find(isSameRun));
  const history = { ...noHistory, isRerun: true };
  return run && { ...record, inputs: run.inputs, expansion: run.expansion, history };
}
