/**
 * Records the output files of a running job attempt in bounded batches. New outputs are "staged":
 * they stay hidden until the attempt commits.
 *
 * Invariant: once an output's manifest records a file's hash, only content with that hash can be
 * stored in the file.
 */
import type { InodeId, LineageId, WorkerId, WriteId } from "../../../../lib/ids.ts";
import type { CommandOf } from "../../../../rpc/protocol/commands.ts";
import { maxOutputBatch, maxOutputFiles } from "../../../../rpc/protocol/lineage/job-outputs.ts";
import type { LineageOutput } from "../../../../rpc/protocol/lineage/jobs.ts";
import { type BlockFileName, retireInode, setHolders } from "../../extents/block-files.ts";
import { setContent } from "../../content/content.ts";
import { reachOf, validationErrorOf } from "../../extents/extents.ts";
import {
  type Context,
  refuse,
  requireAtMost,
  requireDirectory,
  requireValid,
} from "../../context/context.ts";
import { outputEntryKey } from "../../core/keys.ts";
import type { Inode, Link } from "../../core/model.ts";
import type { Lineage } from "../../core/records/lineage.ts";
import { inodeOf } from "../../core/queries.ts";
import { blockFileOf } from "../../core/block-file-queries.ts";
import { isRepeatable } from "../../core/lineage-queries.ts";
import { depthOfName, maxDepth } from "../../context/depths.ts";
import { requireEdge, requireFree } from "../../namespace/links.ts";
import { defaultsBelow } from "../../core/path-policies.ts";
import { persistFile } from "../../writeback/queue.ts";
import { finishStaging, stagingOf } from "../../writeback/staging.ts";
import { requireStorableName } from "../../writeback/ufs-limits.ts";
import { attach, createHidden, createHiddenDirectory, createOutput } from "./hidden-outputs.ts";
import { chargeOutput } from "../../lineage/output-quotas.ts";
import { requireLinkTarget } from "./output-links.ts";
import { inheritRights, mayReplace } from "./output-rights.ts";
import { manifestEntry } from "../../core/output-rows.ts";
import { patchTree } from "../../lineage/output-work.ts";
import {
  childOf,
  isOfJob,
  needsContent,
  occupantOf,
  outputTreeOf,
  outputLinkOf,
  stagedOutputOf,
} from "../../lineage/outputs.ts";
import { putLineage, requireAttempt } from "../../lineage/records.ts";
import { requireOutputLink } from "./switch.ts";

type AttemptOutput = CommandOf<"fillOutputs">["files"][number];

export function stageOutputs(context: Context, command: CommandOf<"stageOutputs">): void {
  const { lineage: id, epoch, output: index, from, entries } = command;
  const record = requireAttempt(context, id, epoch);
  const declared = record.outputs[index];
  if (declared === undefined || (declared.kind === undefined && !record.committed)) {
    refuse("InvalidArgument", `output ${index} cannot be staged`);
  }
  requireAtMost(entries.length, maxOutputBatch, "entries");
  const outputLink = outputLinkOf(context.state, record, index);
  const parent = requireOutputLink(context, declared, outputLink);
  const hidden = record.hidden ?? createHiddenDirectory(context);
  let output = stagedOutputOf(record, index);
  if (output === undefined) {
    const kind = declared.kind ?? "file";
    const inode = createHidden(context, hidden, { kind, owner: record.owner, parent });
    attach(context, id, inode);
    const old = occupantOf(context.state, outputLink);
    const isReplaced = old?.kind === kind && isOfJob(context.state, id, record, old);
    inheritRights(context, inode, isReplaced ? old : undefined, { output: index });
    output = { ...declared, inode, size: undefined, hash: undefined, files: undefined };
  }
  if (output.kind === "directory") {
    const known = outputTreeOf(context.state, output.inode)!.entries;
    if (from > known) refuse("InvalidArgument", `got entry ${from}, expected entry ${known}`);
    output = addEntries(context, { id, record, output, outputLink }, entries.slice(known - from));
  }
  chargeOutput(context, record, { index, output });
  const others = record.staged?.outputs.filter((each) => each.index !== index) ?? [];
  const staged = { epoch, outputs: [...others, { index, output }] };
  putLineage(context, id, { ...record, hidden, staged });
}

/** Appends entries to a staged directory and its manifest. Returns the updated output. */
function addEntries(
  context: Context,
  {
    id,
    record,
    output,
    outputLink,
  }: { id: LineageId; record: Lineage; output: LineageOutput; outputLink: Link },
  entries: CommandOf<"stageOutputs">["entries"],
): LineageOutput {
  const { state } = context;
  const root = output.inode;
  const tree = outputTreeOf(state, root)!;
  const added = entries.filter(({ kind }) => kind === "file").length;
  const files = (output.files ?? 0) + added;
  const total = tree.entries + entries.length;
  requireAtMost(files, maxOutputFiles, `files in "${output.path}"`);
  requireAtMost(total - files, maxOutputFiles, `directories and links in "${output.path}"`);
  const replaced = occupantOf(state, outputLink);
  const declared = record.outputs.findIndex(({ path }) => path === output.path);
  const policy = defaultsBelow(state, replaced?.id ?? outputLink.parent).owner;
  for (const [i, { path, kind, target, mode }] of entries.entries()) {
    if (kind === "symlink") {
      requireLinkTarget(
        context,
        { record, path: output.path, outputLink },
        { path, target: target ?? "" },
      );
    } else if (target !== undefined) {
      refuse("InvalidArgument", `the link "${path}" leads out of "${output.path}"`);
    }
    const names = path.split("/");
    const name = names.pop()!;
    let parent = requireDirectory(context, root);
    let depth =
      context.depths.of(outputLink.parent)! + depthOfName(outputLink.name) + depthOfName(name);
    for (const each of names) {
      parent = requireDirectory(context, requireEdge(context, parent, each).child);
      depth += depthOfName(each);
    }
    if (depth > maxDepth) refuse("NameTooLong", `"${output.path}" is nested too deeply`);
    requireFree(context, parent, name);
    // The inode has no path yet, so check its name and its future path separately.
    for (const each of [name, `${outputLink.name}/${path}`]) {
      const future = { parent: outputLink.parent, name: each };
      requireStorableName(state, { mountId: parent.mountId, kind, target }, future);
    }
    const index = tree.entries + i;
    const link = { parent: parent.id, name };
    const fields = { link, target, lineage: { producer: id, part: { root, index } } };
    const inode = createOutput(context, { kind, owner: record.owner, parent, policy }, fields);
    let old = replaced;
    for (const each of [...names, name]) old = childOf(state, old, each);
    // Copy the owner, mode and ACLs from the entry being replaced now, not at publication, so that
    // entries created inside a directory inherit the right default ACL and group.
    const isReplaced =
      old?.kind === kind &&
      old.lineage?.part?.root === replaced?.id &&
      mayReplace(state, record, old);
    const entry = { path, kind, inode, size: undefined, hash: undefined, mode };
    state.add(manifestEntry, outputEntryKey(root, index), entry);
    inheritRights(context, inode, isReplaced ? old : undefined, { output: declared });
  }
  const [unfilled, unpersistedFiles] = [tree.unfilled + added, tree.unpersistedFiles + added];
  patchTree(context, root, { entries: total, unfilled, unpersistedFiles });
  return { ...output, files };
}

export function fillOutputs(context: Context, command: CommandOf<"fillOutputs">): void {
  const { lineage: id, epoch: writeId, files } = command;
  const { state, blockSizeBytes } = context;
  const record = requireAttempt(context, id, writeId);
  requireAtMost(files.length, maxOutputBatch, "files");
  const staged = new Set<InodeId>(record.staged?.outputs.map(({ output }) => output.inode));
  const declared = new Set(record.outputs.map(({ inode }) => inode));
  const filled = new Set<InodeId>();
  for (const output of files) {
    const file = inodeOf(state, output.inode);
    if (!needsContent(file, id) || blockFileOf(state, file.id, writeId) !== undefined) continue;
    const isStaged = staged.has(file.lineage?.part?.root ?? file.id);
    if (!isStaged && !(file.lineage?.part !== undefined && declared.has(file.lineage?.part.root))) {
      refuse("InvalidArgument", `inode ${file.id} was not staged by this attempt`);
    }
    requireValid(validationErrorOf(output.extents, { writeId, size: output.size, blockSizeBytes }));
    recordHash(context, file, output);
    filled.add(file.lineage?.part?.root ?? file.id);
    // Keep two replicas of content that cannot be recomputed: the output of a nondeterministic job,
    // or a rerun's output that differs from the recorded one.
    const isUnique = !isRepeatable(record) || (isStaged && record.committed);
    const wanted = isUnique ? 2 : command.wanted;
    const version = isStaged ? filledVersion : file.version;
    storeContent(context, file, output, {
      writeId,
      worker: record.running!.worker,
      wanted,
      version,
    });
  }
  for (const each of record.staged?.outputs ?? []) {
    if (filled.has(each.output.inode)) chargeOutput(context, record, each);
  }
}

/** The version of a staged file once its content is stored. The empty file has version 1. */
const filledVersion = 2;

/** Fails unless every file of a staged output has its content. */
export function requireFilled({ state }: Context, { inode, kind, path }: LineageOutput): void {
  const isFilled =
    kind === "directory"
      ? outputTreeOf(state, inode)!.unfilled === 0
      : inodeOf(state, inode)?.version === filledVersion;
  if (!isFilled) refuse("InvalidArgument", `output "${path}" is incomplete`);
}

/**
 * Records a file's hash in its output's manifest. If a hash is already recorded, fails unless the
 * two match.
 */
function recordHash(context: Context, file: Inode, { size, hash }: AttemptOutput): void {
  const part = file.lineage?.part;
  if (part?.index === undefined) return;
  const key = outputEntryKey(part.root, part.index);
  const entry = context.state.read(manifestEntry, key)!;
  if (entry.hash === undefined) {
    const { unfilled, unpersistedBytes } = outputTreeOf(context.state, part.root)!;
    requireAtMost(unpersistedBytes + size, Number.MAX_SAFE_INTEGER, "bytes");
    context.state.write(manifestEntry, key, { ...entry, size, hash });
    patchTree(context, part.root, { unfilled: unfilled - 1 });
  } else if (entry.hash !== hash || entry.size !== size) {
    refuse("Corrupt", `"${entry.path}" differs from the output of the first attempt`);
  }
}

/** Makes the block file that an attempt wrote the content of an output file. */
export function storeContent(
  context: Context,
  file: Inode,
  output: AttemptOutput,
  attempt: { writeId: WriteId; worker: WorkerId; wanted: number | undefined; version: number },
): void {
  const { writeId, worker, wanted, version } = attempt;
  const id: BlockFileName = { inode: file.id, writeId };
  if (output.extents.length > 0) {
    const size = reachOf(output.extents, context.blockSizeBytes);
    setHolders(context, id, { holders: [worker], size, wanted });
  }
  setContent(context, file, { ...output, version });
  if (output.staged !== undefined) {
    const path = stagingOf(context.state, id)?.path ?? "";
    finishStaging(context, { ...id, path, fingerprint: output.staged });
    if (file.nlink > 0) persistFile(context, inodeOf(context.state, file.id)!);
  }
  // If the output is unlinked, it was recomputed only as input for other jobs. Mark it as garbage
  // again, so that its data is reclaimed afterwards.
  retireInode(context, file.id);
}
