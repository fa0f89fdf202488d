/**
 * Queries on the files that a job reads. A file input is stored in the lineage record. The files
 * that directory and glob inputs select are stored in the pages of an input manifest. An input in a
 * data set is neither: its generation names its files.
 */
import { boolean, list, struct, unsigned } from "../../../lib/codec/schema.ts";
import type { LineageId } from "../../../lib/ids.ts";
import { type InputFile, inputFile } from "../../../rpc/protocol/lineage/inputs.ts";
import type { PointReader } from "../../metastore/types.ts";
import { inputPageKey } from "../core/keys.ts";
import type { Lineage } from "../core/records/lineage.ts";
import { inodeOf } from "../core/queries.ts";
import { lineageOf } from "../core/lineage-queries.ts";

/** `inputpage/<manifest>/<page>`: one page of a job's input manifest. */
export const inputPage = list(inputFile);

/**
 * `inputgc/<manifest>`: the first `pages` pages of the manifest await deletion. With `isKept`, they
 * belong to an archived run, and only release their files.
 */
export const inputGarbage = struct({ pages: unsigned(), isKept: boolean });

type Inputs = Pick<Lineage, "inputs" | "expansion" | "history">;

/**
 * Returns the inputs that the job reads if it runs. A checkout or an archived run has none: its
 * `inputs` only describe it, and may no longer exist.
 */
export function boundInputsOf({ inputs, history }: Inputs): Lineage["inputs"] {
  return history?.copies === "checkout" || history?.isArchived === true ? [] : inputs;
}

/** Adds a file's present permission bits. */
export function withMode<T extends Pick<InputFile, "inode">>(reader: PointReader, file: T): T {
  const node = inodeOf(reader, file.inode);
  return node?.kind === "file" ? { ...file, mode: node.mode & 0o777 } : file;
}

/**
 * Returns the declared inputs for an attempt. Their modes are fixed by the first run, and not when the
 * job is recorded, because an input may then be the placeholder of a program that is yet to be built.
 */
export function attemptInputsOf(reader: PointReader, record: Lineage): Lineage["inputs"] {
  const { committed, history, inputs } = record;
  if (committed || history?.copies === "checkout" || history?.isRerun === true) return inputs;
  return inputs.map((input) => withMode(reader, input));
}

/** Returns whether the job has directory or glob inputs. */
export function hasTreeInputs(record: Inputs): boolean {
  return boundInputsOf(record).some(({ kind, indexed }) => kind !== undefined && !indexed);
}

const maxUnversionedFiles = 1000;

/**
 * Returns whether a run keeps its manifest when it is archived, so that a checkout can run the job
 * again. Without version ids that works only while no file changes, which does not justify a large
 * manifest for each run in the history.
 */
export function keepsManifest({ expansion }: Inputs): boolean {
  if (expansion === undefined) return false;
  return expansion.hasVersions === true || expansion.files <= maxUnversionedFiles;
}

/** Explains why a run that has succeeded no longer lists its input files, if it does not. */
export function droppedManifestReason(run: Inputs): string | undefined {
  if (run.expansion !== undefined || !hasTreeInputs(run)) return undefined;
  return `it read more than ${maxUnversionedFiles} files, none from a versioned bucket, so their list expired with its outputs`;
}

/** Returns the inputs that were declared as single files. */
export function fileInputsOf(record: Inputs): InputFile[] {
  return boundInputsOf(record).flatMap(({ kind, indexed, producer: _, ...file }, input) =>
    kind === undefined && indexed === undefined ? { ...file, input } : [],
  );
}

export function inputPageCount({ expansion, history }: Inputs): number {
  return 1 + (history?.isArchived === true ? 0 : (expansion?.pages ?? 0));
}

/**
 * Returns a page of the job's input files and empty directories. Page 0 has the inputs that were
 * declared as single files, and later pages come from the manifest. A file that several inputs
 * select is listed once for each.
 */
export function inputPageOf(
  reader: PointReader,
  record: Inputs,
  page: number,
): readonly InputFile[] {
  if (page === 0) return fileInputsOf(record);
  const { expansion } = record;
  return (expansion && reader.read(inputPage, inputPageKey(expansion.manifest, page))) ?? [];
}

/** Returns the entries of a manifest without its empty directories. */
export function filesAmong(entries: readonly InputFile[] = []): InputFile[] {
  return entries.filter(({ isDirectory }) => isDirectory !== true);
}

/** Returns the entries of a manifest that count as readers of their inodes. */
export function retainedAmong(entries: readonly InputFile[] = []): InputFile[] {
  return filesAmong(entries).filter(({ isReleased }) => isReleased !== true);
}

/** Yields all input files, reading one page at a time. */
export function* inputFilesOf(reader: PointReader, record: Inputs): Generator<InputFile> {
  for (const entry of inputEntriesOf(reader, record)) if (entry.isDirectory !== true) yield entry;
}

/** Yields all input files and empty directories. */
export function* inputEntriesOf(reader: PointReader, record: Inputs): Generator<InputFile> {
  for (let page = 0; page < inputPageCount(record); page++) {
    yield* inputPageOf(reader, record, page);
  }
}

/** Returns the jobs that produce the job's inputs, in ascending order. Reads no manifest pages. */
export function producersOf(reader: PointReader, { inputs, expansion }: Inputs): LineageId[] {
  const declared = inputs.flatMap(
    ({ inode, kind, producer }) =>
      (kind === undefined ? inodeOf(reader, inode)?.lineage?.producer : producer) ?? [],
  );
  const all = new Set([...declared, ...(expansion?.producers ?? [])]);
  return [...all].filter((id) => lineageOf(reader, id) !== undefined).sort((a, b) => a - b);
}
