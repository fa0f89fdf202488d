/** Compares the files that a job read with the files that its inputs select now. */
import type { LineageId } from "../../../lib/ids.ts";
import { permission } from "../../../rpc/inode-rules/access.ts";
import type { InputChanges, InputFile } from "../../../rpc/protocol/lineage/inputs.ts";
import type { Lineage } from "../../state/core/model.ts";
import { inodeOf, isUncomputed, may } from "../../state/core/queries.ts";
import { fileInputsOf, inputEntriesOf } from "../../state/lineage/inputs.ts";
import { outputHashOf } from "../../state/lineage/outputs.ts";
import { listInputs } from "./listing.ts";
import type { NamespaceView } from "./namespace-view.ts";

const maxShownChanges = 20;

type Change = InputChanges["changes"][number];
type Place = Pick<InputFile, "input" | "path">;

/** Returns how a job's input files have changed. Throws the same errors as `listInputs`. */
export async function inputChangesOf(
  view: NamespaceView,
  id: LineageId,
  record: Lineage,
): Promise<InputChanges> {
  const { files, producers, unrun } = await listInputs(view, id, record);
  const changes: Change[] = [];
  let count = 0;
  const report = ({ input, path }: Place, change: Change["change"]) => {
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
    const { id: inode, version, lineageId } = found.inode;
    current.set(keyOf(file), { ...file, inode, version });
    if (lineageId !== undefined && lineageId !== id) producers.set(lineageId, file);
  }
  for (const read of record.committed
    ? inputEntriesOf(view.reader, record)
    : fileInputsOf(record)) {
    await view.rest();
    const now = current.get(keyOf(read));
    current.delete(keyOf(read));
    if (now === undefined) report(read, "removed");
    else if (!hasSameContent(view, read, now)) report(read, "modified");
  }
  for (const file of current.values()) report(file, "added");
  return { changes, count, producers: [...producers.keys()].sort((a, b) => a - b) };
}

function keyOf({ input, path }: Place): string {
  return `${input}:${path}`;
}

function hasSameContent({ reader, caller }: NamespaceView, read: InputFile, now: InputFile) {
  if (read.isDirectory === true || now.isDirectory === true) {
    return read.isDirectory === now.isDirectory;
  }
  const [before, after] = [inodeOf(reader, read.inode), inodeOf(reader, now.inode)];
  if (before === undefined || after === undefined) return false;
  // A job may be recorded before its input is computed. Computing the input raises the file's
  // version by one, which does not count as a change.
  const isComputed =
    before.lineageId === undefined
      ? before.version === before.producedVersion
      : before.isHollow === true || !isUncomputed(reader, before);
  if (before.version !== read.version && !(isComputed && before.version === read.version + 1)) {
    return false;
  }
  if (before.id === after.id) return true;
  // Do not compare hashes if the caller may not read the file: a match would reveal its content.
  if (!may(reader, caller, after, permission.read)) return false;
  const hash = outputHashOf(reader, before);
  return hash !== undefined && hash === outputHashOf(reader, after);
}
