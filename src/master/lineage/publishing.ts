/**
 * Checks that publishing a job's outputs removes only files that the job produced. An output
 * directory can be too large for the state machine to scan in one command. The leader therefore
 * scans it first, and the command only verifies that the directory has not changed since. The scan
 * also finds entries whose permissions changed after the new outputs were prepared.
 */
import { batchesOf } from "../../lib/collections/batches.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import { maxOutputBatch } from "../../rpc/protocol/lineage/job-outputs.ts";
import type { StateReader } from "../metastore/types.ts";
import { namePages } from "../reads/listings.ts";
import { inodeKey } from "../state/core/keys.ts";
import type { Inode } from "../state/core/model.ts";
import { inodeOf, lineageOf, pathOf } from "../state/core/queries.ts";
import { hasRightsOf } from "../state/lineage/output-rights.ts";
import {
  childOf,
  foreignFileReason,
  isOfJob,
  occupantOf,
  outputsToPublish,
  outputTreeOf,
  placeOf,
} from "../state/lineage/outputs.ts";
import { isMarkedImmutable } from "../state/policies/immutable.ts";
import { ufsMayHold } from "../state/writeback/queue.ts";
import { shownPath } from "./attempt-verdict.ts";

type Publication = CommandOf<"commitAttempt" | "acceptOutputs">;
type Inheritance = CommandOf<"inheritOutputRights">;

interface PublishingOptions {
  readonly reader: StateReader;
  readonly propose: (command: Publication | Inheritance) => Promise<CommandResult>;
  /** Syncs a directory with the UFS, or only its entry `name`. */
  readonly sync: (directory: InodeId, name?: string) => Promise<unknown>;
}

const pageSize = 500;

/**
 * Proposes the command unless it would remove a user's data. If it would, the result has the code
 * `AlreadyExists`. `Busy` means that an output changed meanwhile and that the call can be repeated.
 */
export async function proposePublishing(
  options: PublishingOptions,
  command: Publication,
): Promise<CommandResult> {
  const { reader, propose, sync } = options;
  const record = lineageOf(reader, command.lineage);
  if (record === undefined) return propose(command);
  const outputs =
    command.kind === "acceptOutputs" ? record.diverged?.outputs : outputsToPublish(reader, record);
  const checked: { root: InodeId; index: number }[] = [];
  for (const { index, output } of outputs ?? []) {
    const place = placeOf(reader, record, index);
    const old = occupantOf(reader, place);
    if (old === undefined || !isOfJob(reader, command.lineage, record, old)) continue;
    if (old.kind === "directory") {
      checked.push({ root: old.id, index: outputTreeOf(reader, old.part!.root)!.changedIndex });
      const found = await search(options, old, inodeOf(reader, output.inode));
      if (typeof found === "string") return { ok: false, code: "AlreadyExists", detail: found };
      const { lineage } = command;
      for (const entries of batchesOf(found, maxOutputBatch)) {
        const result = await propose({ kind: "inheritOutputRights", lineage, entries });
        if (!result.ok) return result;
      }
    } else if (old.persistence === "persisted") await sync(place.parent, place.name);
  }
  return propose(checked.length === 0 ? command : { ...command, checked });
}

/**
 * Scans the output directory that is about to be replaced, and describes the first entry that must
 * not be removed. If all may be removed, returns the entries below `newRoot` whose permissions
 * differ from those of the entries that they replace.
 */
async function search(
  { reader, sync }: PublishingOptions,
  root: Inode,
  newRoot: Inode | undefined,
): Promise<string | Inheritance["entries"]> {
  const outdated: Inheritance["entries"][number][] = [];
  const directories = [{ directory: root, newDirectory: newRoot }];
  for (const { directory, newDirectory } of directories) {
    if (ufsMayHold(directory)) await sync(directory.id);
    await ownLoopIteration();
    for await (const page of namePages(reader, directory.id, pageSize)) {
      await reader.readAhead(page.map(({ child }) => inodeKey(child)));
      for (const { name, child } of page) {
        const node = inodeOf(reader, child);
        if (node === undefined) continue;
        const path = () => `${pathOf(reader, directory.id) ?? ""}/${name}`;
        if (node.part?.root !== root.part!.root) return foreignFileReason(path());
        if (node.lease !== undefined)
          return `${shownPath(path())} is being written; close it first`;
        if (isMarkedImmutable(reader, node)) return `${shownPath(path())} is immutable`;
        const next = childOf(reader, newDirectory, name);
        if (next?.kind === node.kind && !hasRightsOf(reader, next, node)) {
          outdated.push({ inode: next.id, replaces: child });
        }
        if (node.kind === "directory") directories.push({ directory: node, newDirectory: next });
      }
      if (page.length === pageSize) await ownLoopIteration();
    }
  }
  return outdated;
}
