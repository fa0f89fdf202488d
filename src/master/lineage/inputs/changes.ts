/** Compares the files that a job read with the files that its inputs select now. */
import type { InodeId, LineageId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import type { InputChanges, InputFile } from "../../../rpc/protocol/lineage/inputs.ts";
import type { Lineage } from "../../state/core/records/lineage.ts";
import { inodeOf, may } from "../../state/core/queries.ts";
import { isUncomputed } from "../../state/core/lineage-queries.ts";
import { contentHashOf } from "../../state/lineage/input-hashes.ts";
import { fileInputsOf, inputEntriesOf } from "../../state/lineage/inputs.ts";
import { inputDigestsOf } from "../reuse.ts";
import { type InputListing, listInputs } from "./listing.ts";
import type { NamespaceView } from "./namespace-view.ts";

const maxShownChanges = 20;

type Change = InputChanges["changes"][number];
type InputPath = Pick<InputFile, "input" | "path">;

/** An input whose path now has another file or version. */
interface Rewritten {
  readonly read: InputFile;
  readonly now: InputFile;
}

/**
 * Returns how a job's input files have changed. Data is read only to hash a new version of a file
 * that has kept its size. Throws the same errors as `listInputs`.
 */
export async function inputChangesOf(
  view: NamespaceView,
  id: LineageId,
  record: Lineage,
): Promise<InputChanges> {
  // Sync the outputs too, so that `outputChanges` notices those that were changed in the UFS.
  for (const { path } of record.committed ? record.outputs : []) await view.resolve(path);
  const { files, producers, unrun } = await listInputs(view, id, record);
  const changes = await indexedChangesOf(view, record);
  if (record.history?.copies === "checkout")
    return checkoutChangesOf(view, record, { files, producers }, changes);
  let count = changes.length;
  const report = ({ input, path }: InputPath, change: Change["change"]) => {
    if (count++ < maxShownChanges)
      changes.push({ input: record.inputs[input]!.path, path, change });
  };
  // A job may read only the outputs of jobs recorded before it. If an input now comes from a later
  // job, report a change, so that this job is recorded again as a new version.
  for (const [producer, output] of producers) {
    if (producer > id && (!record.committed || unrun.has(producer))) report(output, "added");
  }
  // If the job has not run yet, its input directories cannot be out of date: they are listed only
  // when it first runs.
  const current = new Map<string, InputFile>();
  for (const file of record.committed ? files : []) {
    await view.rest();
    current.set(keyOf(file), file);
  }
  for (const file of fileInputsOf(record)) {
    const found = await view.resolve(file.path);
    if (!found.found) continue;
    const { id: inode, version } = found.inode;
    const producer = found.inode.lineage?.producer;
    current.set(keyOf(file), { ...file, inode, version });
    if (producer !== undefined && producer !== id) producers.set(producer, file);
  }
  const rewritten: Rewritten[] = [];
  for (const read of record.committed
    ? inputEntriesOf(view.reader, record)
    : fileInputsOf(record)) {
    await view.rest();
    const now = current.get(keyOf(read));
    current.delete(keyOf(read));
    if (now === undefined) report(read, "removed");
    else if (!isSameVersion(view, read, now)) rewritten.push({ read, now });
  }
  await view.loadAttributes(rewritten.map(({ now }) => now.inode));
  const candidates: InodeId[] = [];
  for (const each of rewritten) {
    await view.rest();
    if (candidateOf(view, each) !== undefined) candidates.push(each.now.inode);
  }
  await view.hash(candidates);
  for (const each of rewritten) {
    await view.rest();
    const file = candidateOf(view, each);
    if (!file || contentHashOf(view.reader, file) !== each.read.hash) report(each.read, "modified");
  }
  for (const file of current.values()) report(file, "added");
  const { ufsError } = view;
  return { changes, count, producers: [...producers.keys()].sort((a, b) => a - b), ufsError };
}

/** Compares the inputs in data sets with the current generations. A sync of other files is no change. */
async function indexedChangesOf(view: NamespaceView, { inputs }: Lineage): Promise<Change[]> {
  const changes: Change[] = [];
  for (const input of inputs) {
    if (input.indexed === undefined) continue;
    const { path } = input;
    const digest = await view.digestOf(input, input.indexed);
    if (digest !== input.indexed.digest)
      changes.push({ input: path, path, change: digest === undefined ? "removed" : "modified" });
  }
  return changes;
}

/** Compares the digests of a checked-out run's inputs, because it has no manifest of them. */
async function checkoutChangesOf(
  view: NamespaceView,
  record: Lineage,
  { files, producers }: Pick<InputListing, "files" | "producers">,
  indexedChanges: readonly Change[],
): Promise<InputChanges> {
  const { reader, caller } = view;
  const missing = new Set<number>();
  for (const [input, { kind, path, indexed }] of record.inputs.entries()) {
    const found = (kind ?? indexed) === undefined ? await view.resolve(path) : undefined;
    if (found?.found === false) missing.add(input);
    if (found?.found !== true) continue;
    const { id: inode, version } = found.inode;
    const producer = found.inode.lineage?.producer;
    files.push({ input, path, inode, version });
    if (producer !== undefined) producers.set(producer, { input, path });
  }
  await view.loadAttributes(files.map(({ inode }) => inode));
  const readable: InputFile[] = [];
  for (const file of files) {
    await view.rest();
    // A matching digest would reveal the content of a file that the caller may not read.
    const node = inodeOf(reader, file.inode);
    if (node !== undefined && may(reader, caller, node, permission.read)) readable.push(file);
  }
  await view.hash(readable.map(({ inode }) => inode));
  const digests = await inputDigestsOf(view, record, readable);
  const changes = record.inputs.flatMap(({ path }, input): Change[] =>
    digests[input] === record.history?.inputDigests?.[input]
      ? []
      : [{ input: path, path, change: missing.has(input) ? "removed" : "modified" }],
  );
  changes.push(...indexedChanges);
  return {
    changes: changes.slice(0, maxShownChanges),
    count: changes.length,
    producers: [...producers.keys()].sort((a, b) => a - b),
    ufsError: view.ufsError,
  };
}

function keyOf({ input, path }: InputPath): string {
  return `${input}:${path}`;
}

/** Returns whether the file is still the very version that the job read. */
function isSameVersion({ reader }: NamespaceView, read: InputFile, now: InputFile): boolean {
  if (read.isDirectory === true || now.isDirectory === true) {
    return read.isDirectory === now.isDirectory && read.linkedPath === now.linkedPath;
  }
  const file = read.inode === now.inode ? inodeOf(reader, read.inode) : undefined;
  if (file === undefined) return false;
  // A job may be recorded before its input is computed. Computing the input raises the file's
  // version by one, which does not count as a change.
  const isComputed =
    file.lineage?.producer === undefined
      ? file.version === file.lineage?.producedVersion
      : file.lineage?.isHollow === true || !isUncomputed(reader, file);
  return file.version === read.version || (isComputed && file.version === read.version + 1);
}

/** Returns the current file if it may have the content that the job read. */
function candidateOf({ reader, caller }: NamespaceView, { read, now }: Rewritten) {
  const file = inodeOf(reader, now.inode);
  if (file?.kind !== "file" || read.hash === undefined || file.size !== read.size) return undefined;
  // Do not compare hashes if the caller may not read the file: a match would reveal its content.
  return may(reader, caller, file, permission.read) ? file : undefined;
}
