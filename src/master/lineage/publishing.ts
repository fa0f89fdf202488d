/**
 * Checks that publishing a job's outputs removes only files that the job produced or may replace
 * (existing-outputs.ts). An output directory can be too large for the state machine to scan in one
 * command. The leader therefore scans it first, and the command only verifies that the directory has
 * not changed since. The scan also finds entries whose permissions changed after the new outputs
 * were prepared.
 */
import { batchesOf } from "../../lib/collections/batches.ts";
import { ownLoopIteration } from "../../lib/event-loop.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { CommandResult } from "../../rpc/protocol/command-result.ts";
import type { CommandOf } from "../../rpc/protocol/commands.ts";
import {
  maxAdoptedEntries,
  maxOutputBatch,
  maxOutputFiles,
} from "../../rpc/protocol/lineage/job-outputs.ts";
import type { StateReader } from "../metastore/types.ts";
import { namePages } from "../reads/listings.ts";
import { inodeKey } from "../state/core/keys.ts";
import type { Inode } from "../state/core/model.ts";
import { inodeOf, pathOf } from "../state/core/queries.ts";
import { lineageOf } from "../state/core/lineage-queries.ts";
import { hasRightsOf } from "../state/commands/lineage/output-rights.ts";
import {
  childOf,
  foreignFileReason,
  isOfJob,
  occupantOf,
  outputHashOf,
  outputsToPublish,
  outputTreeOf,
  outputLinkOf,
} from "../state/lineage/outputs.ts";
import { isMarkedImmutable } from "../state/context/immutable.ts";
import { hasPendingAttributes } from "../state/writeback/pending-attributes.ts";
import { ufsMayHave } from "../state/writeback/queue-rows.ts";
import { shownPath } from "./attempt-verdict.ts";
import { type ForeignEntry, reasonToKeep } from "./existing-outputs.ts";
import { isPersisted } from "../state/core/file-states.ts";

type Publication = CommandOf<"commitAttempt" | "acceptOutputs">;
type Inheritance = CommandOf<"inheritOutputRights">;

export interface PublishingOptions {
  readonly reader: StateReader;
  readonly propose: (command: Publication | Inheritance) => Promise<CommandResult>;
  /** Syncs a directory with the UFS, or only its entry `name`. */
  readonly sync: (directory: InodeId, name?: string) => Promise<unknown>;
  /** Fetches the owners and modes that a UFS listing did not include. */
  readonly loadAttributes?: (inodes: readonly InodeId[]) => Promise<unknown>;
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
  const replaced: NonNullable<CommandOf<"commitAttempt">["existing"]>[number][] = [];
  const refusal = (detail: string) => ({ ok: false, code: "AlreadyExists", detail }) as const;
  const hashOf = (file: Inode) =>
    outputHashOf(reader, file) ??
    ("outputs" in command ? command.outputs : []).find(({ inode }) => inode === file.id)?.hash;
  for (const { index, output } of outputs ?? []) {
    const { lineage } = command;
    const { path, existing } = record.outputs[index]!;
    const outputLink = outputLinkOf(reader, record, index);
    const before = occupantOf(reader, outputLink);
    if (before?.kind === "file" && isPersisted(before)) {
      await sync(outputLink.parent, outputLink.name);
    }
    const old = occupantOf(reader, outputLink);
    if (old === undefined) continue;
    const isOwn = isOfJob(reader, lineage, record, old);
    if (!isOwn && existing === undefined) continue;
    if (isOwn && old.kind === "directory") {
      checked.push({
        root: old.id,
        index: outputTreeOf(reader, old.lineage!.part!.root)!.changedIndex,
      });
    }
    const [parent, next] = [inodeOf(reader, outputLink.parent)!, inodeOf(reader, output.inode)];
    const root = { below: "", node: old, parent, next };
    const found = await search(options, root, { isOwn, mayBeForeign: existing !== undefined });
    if (typeof found === "string") return refusal(found);
    const hasContent = found.foreign.some(({ below, node }) => below || node.kind !== "directory");
    if (existing !== undefined && hasContent) {
      const reason = reasonToKeep(reader, found.foreign, { record, path, existing, hashOf });
      if (reason !== undefined) return refusal(reason);
      for (const entry of found.foreign) {
        const { id: inode, kind, version, ctime, childCount } = entry.node;
        const name = entry.below.split("/").at(-1) || outputLink.name;
        const link = entry.node.link ? undefined : { parent: entry.parent.id, name };
        const heir = entry.next?.kind === kind ? entry.next.id : undefined;
        replaced.push({ inode, version, ctime, childCount, output: index, link, heir });
      }
    }
    for (const entries of batchesOf(found.outdated, maxOutputBatch)) {
      const result = await propose({ kind: "inheritOutputRights", lineage, entries });
      if (!result.ok) return result;
    }
  }
  if (replaced.length > maxAdoptedEntries) {
    return refusal(`more than ${maxAdoptedEntries} files exist already; move or remove them first`);
  }
  return propose({
    ...command,
    ...(checked.length > 0 && { checked }),
    ...(replaced.length > 0 && { existing: replaced }),
  });
}

/**
 * Scans the output that is about to be replaced, and describes the first entry that must not be
 * removed. Otherwise returns the entries that the job did not produce, parents first, and the new
 * entries whose permissions differ from those of the entries that they replace.
 */
async function search(
  { reader, sync, loadAttributes }: PublishingOptions,
  root: ForeignEntry,
  { isOwn, mayBeForeign }: { isOwn: boolean; mayBeForeign: boolean },
): Promise<string | { foreign: ForeignEntry[]; outdated: Inheritance["entries"] }> {
  const outdated: Inheritance["entries"][number][] = [];
  const isForeign = ({ lineage }: Inode) =>
    !isOwn || lineage?.part?.root !== root.node.lineage?.part?.root;
  if (root.node.kind !== "directory") {
    const { lease, id } = root.node;
    if (isOwn || lease === undefined) return { foreign: isOwn ? [] : [root], outdated };
    return `${shownPath(pathOf(reader, id) ?? "")} is being written; close it first`;
  }
  const foreign: ForeignEntry[] = [];
  const directories = [root];
  for (const entry of directories) {
    if (ufsMayHave(entry.node) && !entry.node.mountPoint) await sync(entry.node.id);
    await ownLoopIteration();
    // Read the directory before its entries, so that the commit notices any entry added later.
    const directory = inodeOf(reader, entry.node.id) ?? entry.node;
    if (isForeign(directory)) foreign.push({ ...entry, node: directory });
    if (directory.mountPoint) continue;
    for await (const page of namePages(reader, directory.id, pageSize)) {
      await reader.readAhead(page.map(({ child }) => inodeKey(child)));
      const pending = page.flatMap(({ child }) =>
        hasPendingAttributes(reader, child) ? child : [],
      );
      if (pending.length > 0) await loadAttributes?.(pending);
      for (const { name, child } of page) {
        const node = inodeOf(reader, child);
        if (node === undefined) continue;
        const path = () => `${pathOf(reader, directory.id) ?? ""}/${name}`;
        if (isForeign(node) && !mayBeForeign) return foreignFileReason(path());
        // The job's owner may be unable to list a foreign directory, so name only the output.
        const shown = () =>
          isForeign(directory)
            ? `an entry of ${shownPath(pathOf(reader, root.node.id) ?? "")}`
            : shownPath(path());
        if (node.lease !== undefined) return `${shown()} is being written; close it first`;
        if (isMarkedImmutable(reader, node)) return `${shown()} is immutable`;
        const next = childOf(reader, entry.next, name);
        if (next?.kind === node.kind && !hasRightsOf(reader, next, node)) {
          outdated.push({ inode: next.id, replaces: child });
        }
        const found = { below: `${entry.below}/${name}`, node, parent: directory, next };
        if (node.kind === "directory") directories.push(found);
        else if (isForeign(node)) foreign.push(found);
      }
      if (foreign.length + directories.length > 4 * maxOutputFiles) {
        return `${shownPath(pathOf(reader, root.node.id) ?? "")} has too many entries to replace`;
      }
      if (page.length === pageSize) await ownLoopIteration();
    }
  }
  return { foreign, outdated };
}
