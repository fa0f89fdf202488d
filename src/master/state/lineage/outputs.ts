/** Queries on the outputs and versions of recorded jobs. */
import type { InodeId, LineageId } from "../../../lib/ids.ts";
import { hiddenOutputPrefix } from "../../../lib/reserved-names.ts";
import { forceHint } from "../../../rpc/protocol/lineage/job-outputs.ts";
import type { JobOwner, LineageOutput, StagedResult } from "../../../rpc/protocol/lineage/jobs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { jobNameKey, jobVersionsKey, outputEntryKey, outputTreeKey } from "../core/keys.ts";
import { type Inode, type Link, storedId, removedInodeId } from "../core/model.ts";
import type { Lineage } from "../core/records/lineage.ts";
import { edgeOf, inodeOf, isReachable, primaryLinkOf } from "../core/queries.ts";
import { lineageOf, producerOf } from "../core/lineage-queries.ts";
import {
  type JobVersions,
  jobVersions,
  type ManifestEntry,
  manifestEntry,
  type OutputTree,
  outputTree,
} from "../core/output-rows.ts";
import { isPersisted } from "../core/file-states.ts";

export { isProducedBy } from "../core/lineage-queries.ts";

/** Returns the summary of the directory output whose root is `root`. */
export function outputTreeOf(reader: PointReader, root: InodeId): OutputTree | undefined {
  return reader.read(outputTree, outputTreeKey(root));
}

/** Yields entries [from, to) of a directory output's manifest, parents first. */
export function* entriesOf(
  reader: PointReader,
  { inode }: Pick<LineageOutput, "inode">,
  from = 0,
  to = Number.MAX_SAFE_INTEGER,
): Generator<ManifestEntry> {
  for (let index = from; index < to; index++) {
    const entry = reader.read(manifestEntry, outputEntryKey(inode, index));
    if (entry === undefined) return;
    yield entry;
  }
}

/** Yields every regular file of these outputs, with the absolute path at which it was produced. */
export function* outputFilesOf(
  reader: PointReader,
  outputs: readonly LineageOutput[],
): Generator<LineageOutput> {
  for (const output of outputs) {
    if (output.kind === undefined) {
      yield output;
      continue;
    }
    for (const { path, kind, inode, size, hash } of entriesOf(reader, output)) {
      if (kind === "file") yield { path: pathBelow(output.path, path), inode, size, hash };
    }
  }
}

export function pathBelow(directory: string, path: string): string {
  return directory.endsWith("/") ? directory + path : `${directory}/${path}`;
}

/** Returns the hash of a computed job output that has not been modified since. */
export function outputHashOf(reader: PointReader, file: Inode): string | undefined {
  const { producer, part } = file.lineage ?? {};
  if (producer === undefined) return undefined;
  if (part?.index !== undefined) {
    return reader.read(manifestEntry, outputEntryKey(part.root, part.index))?.hash;
  }
  return lineageOf(reader, producer)?.outputs.find(({ inode }) => inode === file.id)?.hash;
}

/**
 * Returns the hidden output that the running attempt is writing to replace output number `index`,
 * if any.
 */
export function stagedOutputOf({ staged }: Lineage, index: number): LineageOutput | undefined {
  return staged?.outputs.find((each) => each.index === index)?.output;
}

/**
 * Returns whether an attempt of job `id` must supply the file's content. That is unnecessary if the
 * content is in the UFS, unless the file is unlinked, because its UFS object may then have been
 * deleted.
 */
export function needsContent(file: Inode | undefined, id: LineageId): file is Inode {
  return (
    file?.kind === "file" &&
    file.lineage?.producer === id &&
    !(file.content.kind === "object" && file.nlink > 0)
  );
}

/**
 * Returns the inodes under which the running attempt stores `count` entries of an output. An
 * element is undefined if the entry need not be stored.
 */
export function inodesToStore(
  reader: PointReader,
  id: LineageId,
  record: Lineage,
  { output, from, count }: { output: number; from: number; count: number },
): (InodeId | undefined)[] {
  const target = stagedOutputOf(record, output) ?? record.outputs[output];
  const entries = target?.kind ? [...entriesOf(reader, target, from, from + count)] : [target];
  return Array.from({ length: count }, (_, i) => {
    const file = entries[i] && inodeOf(reader, entries[i].inode);
    return needsContent(file, id) ? file.id : undefined;
  });
}

/** Returns the id of a job's first version, which identifies the job across updates. */
export function originOf(id: LineageId, { origin }: Lineage): LineageId {
  return origin ?? id;
}

/**
 * Returns the current and pending versions of the job to which a record belongs, or undefined if
 * the job was deleted.
 */
export function versionsOf(
  reader: PointReader,
  id: LineageId,
  record: Lineage,
): JobVersions | undefined {
  return reader.read(jobVersions, jobVersionsKey(originOf(id, record)));
}

/**
 * Returns the newest version of the owner's job with this name. All admins share one set of job
 * names.
 */
export function lineageByName(
  reader: PointReader,
  owner: Pick<JobOwner, "uid" | "isAdmin">,
  name: string,
): LineageId | undefined {
  const origin = reader.read(storedId, jobNameKey(owner, name)) as LineageId | undefined;
  const versions = origin && reader.read(jobVersions, jobVersionsKey(origin));
  return versions?.pending ?? versions?.current;
}

/** Returns whether the inode is an unmodified output of any version of the record's job. */
export function isOfJob(reader: PointReader, id: LineageId, record: Lineage, node: Inode): boolean {
  const producer = producerOf(reader, node);
  return (
    producer !== undefined && originOf(node.lineage!.producer!, producer) === originOf(id, record)
  );
}

export function foreignFileReason(path: string): string {
  const shown = Buffer.from(path, "latin1").toString();
  return `"${shown}" was not produced by this job, or was modified since; ${forceHint}`;
}

/** Returns whether the inode is an output that has yet to be published. */
export function isHiddenOutput(node: Inode | undefined): boolean {
  return node?.link?.name.startsWith(hiddenOutputPrefix) === true;
}

/**
 * Returns the directory entry at which to publish a new version of an output: the existing output's
 * current location or, if it has no path, the location that the job declared.
 */
export function outputLinkOf(reader: PointReader, record: Lineage, index: number): Link {
  const { inode } = record.outputs[index]!;
  return isReachable(reader, inode) ? primaryLinkOf(reader, inode)! : record.places![index]!;
}

export function occupantOf(reader: PointReader, { parent, name }: Link): Inode | undefined {
  const edge = edgeOf(reader, parent, name);
  return edge && inodeOf(reader, edge.child);
}

export function childOf(
  reader: PointReader,
  parent: Inode | undefined,
  name: string,
): Inode | undefined {
  if (parent === undefined || parent.childCount === 0) return undefined;
  return occupantOf(reader, { parent: parent.id, name });
}

/** Returns why a lineage cannot be deleted, or undefined if no file depends on it for recovery. */
export function reasonToKeep(
  reader: PointReader,
  id: LineageId,
  record: Lineage,
): string | undefined {
  if (record.history?.isArchived === true) return undefined;
  for (const { inode, kind, path } of record.outputs) {
    const isRead = `other recorded jobs need "${path}", which only this job can produce`;
    const isUnpersisted = `"${path}" is not persisted, and only this job can recompute it`;
    const node = inodeOf(reader, inode);
    if (kind === "directory") {
      const { deletedInputs, unpersistedFiles } = outputTreeOf(reader, inode)!;
      if (deletedInputs > 0) return isRead;
      if (unpersistedFiles > 0) return isUnpersisted;
      // Wait until the directory has been reclaimed. Other jobs may need its files, but
      // `deletedInputs` counts them only after background deletion has unlinked them.
      if (node?.link?.parent === removedInodeId) return `"${path}" is still being removed`;
    } else if (node?.lineage?.producer === id) {
      const isSafe = record.committed && (node.size === 0 || isPersisted(node));
      if (isSafe && node.nlink > 0) continue;
      if (node.lineage?.readers !== undefined) return isRead;
      if (record.committed && node.nlink > 0) return isUnpersisted;
      // This output awaits recomputation, but an earlier version is in the UFS. Deleting the job
      // would remove the file, and that version with it.
      if (node.persistedVersion > 0 && node.nlink > 0) {
        return `"${path}" awaits recomputation: run the job, or remove the file first`;
      }
    }
  }
  return undefined;
}

/** Returns the hidden outputs that a successful end of the running attempt would publish. */
export function outputsToPublish(reader: PointReader, record: Lineage): StagedResult["outputs"] {
  if (record.committed || record.hidden === undefined) return [];
  return record.outputs.flatMap((declared, index) => {
    const output = stagedOutputOf(record, index) ?? declared;
    // If a newer version of the job has taken over this output's path, do not overwrite it with the
    // output of this older version.
    if (record.isSuperseded === true && !isReachable(reader, declared.inode)) return [];
    return isHiddenOutput(inodeOf(reader, output.inode)) ? [{ index, output }] : [];
  });
}
