/**
 * What must be loaded before an entry is applied: apply is synchronous and scans only these ranges.
 *
 * Invariants
 * 1. Apply scans nothing else. Ranges follow from ids in the commands alone, never from names: what a name stands for may
 *    change within the entry. The extents of an inode without any (most writes: new files) are not loaded for the first
 *    command on it; its count is 0 then in apply too, which does not scan.
 * 2. The first command on a thing loads the part that it looks at. That part is as it was before the entry: what a second
 *    command of the entry looks at is loaded whole, once. So is what other commands may have taken rows from: how much of
 *    the rest a master finds in its heap differs from one to the next.
 */
import type { InodeId, SessionId } from "../../lib/ids.ts";
import type { Command, EntryPayload } from "../../rpc/protocol/commands.ts";
import type { PointReader, ScanRange } from "../metastore/types.ts";
import { clearingStep } from "./content/truncation.ts";
import { rangesOfCompaction } from "./content/compaction.ts";
import { type ContentChange, isClearedAtOnce, rangesOfChange } from "./content/extent-rows.ts";
import { holeIn, rangesOfHole } from "./content/holes.ts";
import {
  allDraftsRange,
  allExtents,
  allLeasesRange,
  answersRange,
  clearingKey,
  blockFileRange,
  draftRange,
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

/** Commands that scan. */
const scanning: ReadonlySet<Command["kind"]> = new Set([
  "commit",
  "truncate",
  "punch",
  "commitAttempt",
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

/** Ranges to `load` before `applyEntry` of this entry; the state must stand just before it. */
export function rangesOf(entry: EntryPayload, reader: PointReader): readonly ScanRange[] {
  if (!entry.requests.some(({ commands }) => commands.some(({ kind }) => scanning.has(kind)))) {
    return none;
  }
  const commands = entry.requests.flatMap((request) => request.commands);
  const wanted = new Wanted(reader, blockSizeOf(commands, reader));
  for (const command of commands) wanted.add(command);
  for (const request of entry.requests) {
    const resumes = request.commands.some(({ kind }) => kind === "resumeSession");
    if (resumes) wanted.ranges.push(leaseRange(request.session), draftRange(request.session));
  }
  return wanted.ranges;
}

/**
 * The file whose extents a command looks at, or undefined. Two of one file are better not in one entry, however they came in:
 * the second one would have to load all extents.
 */
export function contentOf(command: Command, reader: PointReader): InodeId | undefined {
  const { kind } = command;
  if (kind === "commit" || kind === "truncate" || kind === "punch") return command.inode;
  if (kind === "clearExtents" || kind === "compactContent") return command.inode;
  const action = kind === "ufsDone" ? writebackOpOf(reader, command.op)?.action : undefined;
  return action?.kind === "persist" ? action.inode : undefined;
}

/** The ranges of the commands of one entry. */
class Wanted {
  readonly ranges: ScanRange[] = [];
  readonly #reader: PointReader;
  readonly #blockSizeBytes: number;
  readonly #inodes = new Set<InodeId>();
  /** Those of them with all extents. */
  readonly #whole = new Set<InodeId>();
  /** Lose block files by this entry. */
  readonly #reaped = new Set<InodeId>();
  /** Get attributes by this entry. */
  readonly #marked = new Set<InodeId>();
  readonly #sessions = new Set<SessionId>();
  /** There were commands by which any session may have lost leases, locks, holds or answers. */
  #areSessionsTouched = false;

  constructor(reader: PointReader, blockSizeBytes: number) {
    this.#reader = reader;
    this.#blockSizeBytes = blockSizeBytes;
  }

  add(command: Command): void {
    this.#add(command);
    // The end of a session takes nothing from another one.
    if (command.kind !== "closeSession") this.#areSessionsTouched = true;
  }

  #add(command: Command): void {
    if (command.kind === "commit") {
      this.#change(command.inode, { added: command.extents, size: command.size });
    } else if (command.kind === "truncate") {
      this.#change(command.inode, { added: [], size: command.size });
    } else if (command.kind === "punch") {
      this.#extents(command.inode, (inode) =>
        rangesOfHole(inode, holeIn(inode, command), this.#blockSizeBytes),
      );
    } else if (command.kind === "setXattr") {
      this.#marked.add(command.inode);
    } else if (command.kind === "commitAttempt") {
      for (const { inode } of command.outputs) this.#extents(inode, rangesOfAll);
    } else if (command.kind === "invalidateLineage") {
      for (const inode of command.outputs) this.#extents(inode, rangesOfAll);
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
      this.ranges.push(...partOf(inode));
    }
  }

  #inode(id: InodeId): void {
    const isWhole = this.#inodes.has(id) || this.#reaped.has(id);
    this.ranges.push(isWhole ? blockFileRange(id) : blockFilesToReap(id, false));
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
      answersRange,
      resultRange,
    ]) {
      this.ranges.push(limit === undefined ? range(id) : { ...range(id), limit });
    }
  }
}

/** All extents, where a command looks at all: else they are taken away in steps. */
function rangesOfAll(inode: Inode): readonly ScanRange[] {
  return isClearedAtOnce(inode) ? [extentRange(inode)] : [];
}

function blockSizeOf(commands: readonly Command[], reader: PointReader): number {
  const known = clusterOf(reader);
  if (known !== undefined) return known.blockSizeBytes;
  const first = commands.find((command) => command.kind === "bootstrap");
  return first?.blockSizeBytes ?? 1;
}
