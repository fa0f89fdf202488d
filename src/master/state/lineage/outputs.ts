/** Queries on the outputs and versions of recorded jobs. */
import type { InodeId, LineageId } from "../../../lib/ids.ts";
import type { JobOwner, LineageOutput } from "../../../rpc/protocol/namespace.ts";
import type { PointReader } from "../../metastore/types.ts";
import { jobNameKey, jobVersionsKey, outputEntryKey, outputTreeKey } from "../core/keys.ts";
import { type Inode, type Lineage, storedId } from "../core/model.ts";
import { inodeOf, lineageOf } from "../core/queries.ts";
import {
  type JobVersions,
  jobVersions,
  type ManifestEntry,
  manifestEntry,
  type OutputTree,
  outputTree,
} from "./output-rows.ts";

export { isProducedBy } from "../core/queries.ts";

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
  const { id, lineageId, part } = file;
  if (lineageId === undefined) return undefined;
  if (part?.index !== undefined) {
    return reader.read(manifestEntry, outputEntryKey(part.root, part.index))?.hash;
  }
  return lineageOf(reader, lineageId)?.outputs.find(({ inode }) => inode === id)?.hash;
}

/** Returns the running attempt's hidden counterpart of a declared output, if it has one. */
export function stagedOutputOf({ staged }: Lineage, index: number): LineageOutput | undefined {
  return staged?.outputs.find((each) => each.index === index)?.output;
}

/**
 * Returns whether an attempt must supply the file's content. An unlinked file is not safe in the
 * UFS, because its object may have been deleted.
 */
export function needsContent(file: Inode | undefined, id: LineageId): file is Inode {
  return file?.kind === "file" && file.lineageId === id && !(file.form === "source" && file.nlink > 0);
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

/** Returns the live versions of the job to which a record belongs, unless the job was deleted. */
export function versionsOf(
  reader: PointReader,
  id: LineageId,
  record: Lineage,
): JobVersions | undefined {
  return reader.read(jobVersions, jobVersionsKey(originOf(id, record)));
}

/** Returns the newest version of the owner's job with this name. Admins share their names. */
export function lineageByName(
  reader: PointReader,
  owner: Pick<JobOwner, "uid" | "isAdmin">,
  name: string,
): LineageId | undefined {
  const origin = reader.read(storedId, jobNameKey(owner, name)) as LineageId | undefined;
  const versions = origin && reader.read(jobVersions, jobVersionsKey(origin));
  return versions?.pending ?? versions?.current;
}
