/**
 * Computes which metastore key ranges a log entry will scan. They must be loaded into memory first,
 * because applying an entry is synchronous and cannot wait for the disk.
 *
 * Invariants
 * 1. Applying an entry scans only these ranges. They are derived from ids and never from names,
 *    because an earlier command in the entry may change which inode a name refers to. A file
 *    without extents is not scanned.
 * 2. The first command on an inode or session loads only the rows that it reads. If an earlier
 *    command in the entry may have changed those rows, the whole range is loaded instead. Otherwise
 *    the result would depend on what each master happens to have cached.
 * 3. A malicious command must not be able to inflate the number of rows loaded. Commands are not
 *    yet validated at this point, and every master repeats this work, also after a restart.
 */
import type { InodeId, SessionId } from "../../lib/ids.ts";
import type { Command, EntryPayload } from "../../rpc/protocol/commands.ts";
import { maxOutputBatch } from "../../rpc/protocol/lineage/job-outputs.ts";
import type { PointReader, ScanRange } from "../metastore/types.ts";
import { clearingStep } from "./content/truncation.ts";
import { rangesOfCompaction } from "./content/compaction.ts";
import { type ContentChange, isClearedAtOnce, rangesOfChange } from "./content/extent-rows.ts";
import { validationErrorOf } from "./content/extents.ts";
import { holeIn, rangesOfHole } from "./content/holes.ts";
import {
  allDraftsRange,
  allExtents,
  allLeasesRange,
  responsesRange,
  clearingKey,
  blockFileRange,
  draftRange,
  extentKey,
  extentRange,
  leaseRange,
  lockerRange,
  parseGarbageKey,
  resultRange,
  retainedRange,
  xattrRange,
  wholeInode,
} from "./core/keys.ts";
import { clearing, type Inode } from "./core/model.ts";
import { clusterOf, inodeOf, writebackOpOf } from "./core/queries.ts";
import { blockFilesToReap } from "./namespace/reap-commands.ts";
import { closeStepLimit } from "./sessions/commands.ts";

/** Commands that use range scans. */
const scanning: ReadonlySet<Command["kind"]> = new Set([
  "commit",
  "truncate",
  "punch",
  "commitAttempt",
  "fillOutputs",
  "invalidateLineage",
  "ufsDone",
  "closeSession",
  "resumeSession",
  "reapGarbage",
  "clearExtents",
  "compactContent",
  "updateMount",
]);
const none: readonly ScanRange[] = [];

/** Returns the ranges to load before `applyEntry`. All earlier entries must have been applied. */
export function rangesOf(entry: EntryPayload, reader: PointReader): readonly ScanRange[] {
  if (!entry.requests.some(({ commands }) => commands.some(({ kind }) => scanning.has(kind)))) {
    return none;
  }
  const commands = entry.requests.flatMap((request) => request.commands);
  const collector = new RangeCollector(reader, blockSizeOf(commands, reader));
  for (const command of commands) collector.add(command);
  for (const request of entry.requests) {
    const resumes = request.commands.some(({ kind }) => kind === "resumeSession");
    if (resumes) collector.ranges.push(leaseRange(request.session), draftRange(request.session));
  }
  return collector.ranges;
}

/**
 * Returns the file whose extents a command reads, if any. Avoid putting two such commands for one
 * file in an entry, because all of the file's extents would have to be loaded for the second
 * command.
 */
export function contentOf(command: Command, reader: PointReader): InodeId | undefined {
  const { kind } = command;
  if (kind === "commit" || kind === "truncate" || kind === "punch") return command.inode;
  if (kind === "clearExtents" || kind === "compactContent") return command.inode;
  const action = kind === "ufsDone" ? writebackOpOf(reader, command.op)?.action : undefined;
  return action?.kind === "persist" ? action.inode : undefined;
}

/** Collects the metastore key ranges that the commands of one log entry will scan. */
class RangeCollector {
  readonly ranges: ScanRange[] = [];
  readonly #reader: PointReader;
  readonly #blockSizeBytes: number;
  readonly #inodes = new Set<InodeId>();
  /** Inodes whose extents are loaded in full. */
  readonly #whole = new Set<InodeId>();
  /** Inodes that lose block files in this entry. */
  readonly #reaped = new Set<InodeId>();
  /** Inodes that gain extended attributes in this entry. */
  readonly #marked = new Set<InodeId>();
  readonly #sessions = new Set<SessionId>();
  /**
   * True if an earlier command in this log entry may have deleted rows that belong to a session,
   * such as its leases or locks.
   */
  #areSessionsTouched = false;

  constructor(reader: PointReader, blockSizeBytes: number) {
    this.#reader = reader;
    this.#blockSizeBytes = blockSizeBytes;
  }

  add(command: Command): void {
    this.#add(command);
    // Most commands may delete rows of some session, so a later `closeSession` in this entry must
    // load all of its session's rows. An earlier `closeSession` does not count, because it deletes
    // only its own session's rows.
    if (command.kind !== "closeSession") this.#areSessionsTouched = true;
  }

  #add(command: Command): void {
    if (command.kind === "commit") {
      const { inode, extents, writeId, size } = command;
      const expected = { writeId, size, blockSizeBytes: this.#blockSizeBytes };
      if (validationErrorOf(extents, expected) !== undefined) return;
      this.#change(inode, { added: extents, size });
    } else if (command.kind === "truncate") {
      this.#change(command.inode, { added: [], size: command.size });
    } else if (command.kind === "punch") {
      this.#extents(command.inode, (inode) =>
        rangesOfHole(inode, holeIn(inode, command), this.#blockSizeBytes),
      );
    } else if (command.kind === "createFile") {
      // `createFile` scans nothing itself, but a later command may scan the new file's rows.
      const { inode } = command.reserved;
      if (inodeOf(this.#reader, inode) !== undefined) return;
      this.#inodes.add(inode);
      this.#marked.add(inode);
    } else if (command.kind === "setXattr" || command.kind === "publish") {
      this.#marked.add(command.inode);
    } else if (command.kind === "commitAttempt") {
      for (const { inode } of command.outputs) this.#extents(inode, rangesOfAll);
    } else if (command.kind === "fillOutputs") {
      if (command.files.length > maxOutputBatch) return;
      for (const { inode } of command.files) this.#extents(inode, rangesOfAll);
    } else if (command.kind === "invalidateLineage") {
      for (const inode of new Set(command.outputs)) {
        // Load the extents of the job's existing outputs. An output created within this log entry
        // has extents only if an earlier command in the entry wrote to it.
        const isOutput = inodeOf(this.#reader, inode)?.lineageId === command.lineage;
        if (isOutput || this.#inodes.has(inode)) this.#extents(inode, rangesOfAll);
      }
    } else if (command.kind === "ufsDone" && command.fingerprint !== undefined) {
      const action = writebackOpOf(this.#reader, command.op)?.action;
      if (action?.kind === "persist") this.#extents(action.inode, rangesOfAll);
    } else if (command.kind === "closeSession") {
      this.#session(command.session);
    } else if (command.kind === "updateMount") {
      if (command.readOnly === true) this.ranges.push(allLeasesRange, allDraftsRange);
    } else if (command.kind === "reapGarbage") {
      for (const key of command.keys) {
        const garbage = parseGarbageKey(key);
        if (garbage?.writeId === wholeInode) this.#inode(garbage.inode);
        else if (garbage !== undefined) this.#reaped.add(garbage.inode);
      }
    } else if (command.kind === "clearExtents") {
      this.#clearing(command);
    } else if (command.kind === "compactContent") {
      const { inode, writeId } = command;
      this.#extents(inode, (inode) => rangesOfCompaction(inode, writeId, this.#blockSizeBytes));
    }
  }

  #change(inode: InodeId, change: ContentChange): void {
    this.#extents(inode, (inode) => rangesOfChange(inode, change, this.#blockSizeBytes));
  }

  #clearing({ inode, generation }: { inode: InodeId; generation: number }): void {
    const from = this.#reader.read(clearing, clearingKey(inode, generation))?.from;
    this.#extents(inode, () =>
      from === undefined ? [] : [clearingStep({ inode, generation, from })],
    );
  }

  #extents(id: InodeId, partOf: (inode: Inode) => readonly ScanRange[]): void {
    if (this.#whole.has(id)) return;
    if (this.#inodes.has(id)) {
      this.#whole.add(id);
      this.ranges.push(...allExtents(id));
      return;
    }
    this.#inodes.add(id);
    const inode = inodeOf(this.#reader, id);
    if (inode !== undefined && (inode.extentCount > 0 || inode.cleared !== undefined)) {
      for (const range of partOf(inode)) this.ranges.push(range);
    }
  }

  #inode(id: InodeId): void {
    const isWhole = this.#inodes.has(id) || this.#reaped.has(id);
    this.ranges.push(isWhole ? blockFileRange(id) : blockFilesToReap(id));
    this.#extents(id, rangesOfAll);
    const hasXattrs = inodeOf(this.#reader, id)?.xattrCount !== undefined;
    if (hasXattrs || this.#marked.has(id)) this.ranges.push(xattrRange(id));
  }

  #session(id: SessionId): void {
    const isWhole = this.#areSessionsTouched || this.#sessions.has(id);
    const limit = isWhole ? undefined : closeStepLimit;
    this.#sessions.add(id);
    for (const range of [
      leaseRange,
      draftRange,
      lockerRange,
      retainedRange,
      responsesRange,
      resultRange,
    ]) {
      this.ranges.push(limit === undefined ? range(id) : { ...range(id), limit });
    }
  }
}

/**
 * Returns the key range of all of a file's extents, or nothing if the file has too many extents to
 * delete in one command.
 */
function rangesOfAll(inode: Inode): readonly ScanRange[] {
  if (!isClearedAtOnce(inode)) return [];
  const { from, to } = extentRange(inode);
  return [inode.extentCount === 1 ? { from, to, soleKey: extentKey(inode, 0) } : { from, to }];
}

function blockSizeOf(commands: readonly Command[], reader: PointReader): number {
  const known = clusterOf(reader);
  if (known !== undefined) return known.blockSizeBytes;
  const first = commands.find((command) => command.kind === "bootstrap");
  return first?.blockSizeBytes ?? 1;
}
