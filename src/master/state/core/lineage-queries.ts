/** Point queries on the recorded jobs, and on which files they can recompute. */
import type { LineageId } from "../../../lib/ids.ts";
import type { LineageInfo, LineageInput } from "../../../rpc/protocol/lineage/jobs.ts";
import type { PointReader } from "../../metastore/types.ts";
import * as keys from "./keys.ts";
import type { Inode } from "./model.ts";
import { type Lineage, lineage } from "./records/lineage.ts";
import { formerOf } from "./file-states.ts";

export function lineageOf(reader: PointReader, id: LineageId): Lineage | undefined {
  return reader.read(lineage, keys.lineageKey(id));
}

/** Returns the record of the job whose output the inode is, if any. */
export function producerOf(reader: PointReader, node: Inode | undefined): Lineage | undefined {
  return node?.lineage?.producer && lineageOf(reader, node.lineage.producer);
}

/** Describes a lineage for clients. A running attempt is listed last. */
export function lineageInfoOf(id: LineageId, lineage: Lineage): LineageInfo {
  const running = lineage.running;
  const attempts =
    running === undefined
      ? lineage.attempts
      : [
          ...lineage.attempts,
          { ...running, durationMs: undefined, exitCode: undefined, error: undefined },
        ];
  const { outputs, job, owner, state, failures, unrecordedCode } = lineage;
  const inputs = lineage.inputs.map((input) => ({ ...input, object: undefined }));
  const { committed, name, replaces, replacedBy, isSuperseded, diverged, history } = lineage;
  const version = { committed, name, replaces, replacedBy, isSuperseded, diverged, history };
  return { id, inputs, outputs, job, owner, state, attempts, failures, unrecordedCode, ...version };
}

/**
 * Returns whether a job's input file still has the content that the job was recorded with. A file
 * that is another job's output is assumed to have it. For other files, the versions are compared.
 */
export function isAsRecorded(inode: Inode, input: Pick<LineageInput, "version">): boolean {
  if (inode.lineage?.producer !== undefined) return true;
  return inode.version === input.version || inode.version === inode.lineage?.producedVersion;
}

/**
 * For a job input that has since been modified, returns whether the UFS still has the version that
 * the job read.
 */
export function hasFormer(file: Inode, input: Pick<LineageInput, "version">): boolean {
  if (formerOf(file) === undefined) return false;
  const { persistedVersion, lineage } = file;
  return persistedVersion === input.version || persistedVersion === lineage?.producedVersion;
}

/** Returns whether running the job again would reproduce its outputs. */
export function isRepeatable({ job, history }: Lineage): boolean {
  return job.deterministic !== false && history?.copies !== "checkout";
}

/** Returns whether the file is an output of a repeatable job. */
export function canBeRecomputed(reader: PointReader, file: Inode): boolean {
  const record = producerOf(reader, file);
  return record !== undefined && isRepeatable(record) && isProducedBy(record, file);
}

/**
 * Returns whether the inode belongs to the job's recorded outputs. Returns false for an output that
 * an attempt has written (staged) but not committed.
 */
export function isProducedBy({ outputs }: Lineage, { id, lineage }: Inode): boolean {
  const root = lineage?.part?.root ?? id;
  return lineage?.producer !== undefined && outputs.some(({ inode }) => inode === root);
}

/** Returns whether a job output has no content, because it was never computed or was reclaimed. */
export function isUncomputed(reader: PointReader, inode: Inode): boolean {
  return inode.lineage?.isHollow === true || producerOf(reader, inode)?.committed === false;
}
