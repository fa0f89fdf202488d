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
import type { Command, CommandOf, Request } from "../../rpc/protocol/commands.ts";
import { maxOutputBatch } from "../../rpc/protocol/lineage/job-outputs.ts";
import type { PointReader, ScanRange } from "../metastore/types.ts";
import { clearingStep } from "./extents/truncation.ts";
import { rangesOfCompaction } from "./extents/compaction.ts";
import {
  type ContentChange,
  isClearedAtOnce,
  rangesOfChange,
  replacedByKey,
} from "./extents/extent-rows.ts";
import { validationErrorOf } from "./extents/extents.ts";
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
import { clusterOf, inodeOf } from "./core/queries.ts";
import { writebackOpOf } from "./core/op-queries.ts";
import { blockFilesToReap } from "./commands/removal/reap.ts";
import { closeStepLimit } from "./commands/sessions.ts";

/** The ranges that each scanning command needs. */
export const scan = {
  commit: (plan: RangePlan, command: CommandOf<"commit">) => {
    const { inode, extents, writeId, size, baseVersion } = command;
    const expected = { writeId, size, blockSizeBytes: plan.blockSizeBytes };
    if (validationErrorOf(extents, expected) !== undefined) return;
    const change = { added: extents, size };
    plan.extents(inode, (file) => {
      // With another version, the commit can apply only after something else has changed the extents.
      const isKnown = file.version === baseVersion && replacedByKey(plan.reader, file, change);
      return isKnown ? [] : rangesOfChange(file, change, plan.blockSizeBytes);
    });
  },
  truncate: (plan: RangePlan, { inode, size, draft }: CommandOf<"truncate">) => {
    if (draft === true) plan.ranges.push(xattrRange(inode));
    plan.change(inode, { added: [], size });
  },
  revert: (plan: RangePlan, { inode }: CommandOf<"revert">) => {
    plan.ranges.push(xattrRange(inode));
  },
  punch: (plan: RangePlan, hole: CommandOf<"punch">) => {
    plan.extents(hole.inode, (file) => rangesOfHole(file, holeIn(file, hole), plan.blockSizeBytes));
  },
  compact: (plan: RangePlan, { inode, writeId }: CommandOf<"compactContent">) => {
    plan.extents(inode, (file) => rangesOfCompaction(file, writeId, plan.blockSizeBytes));
  },
  clearExtents: (plan: RangePlan, { inode, generation }: CommandOf<"clearExtents">) => {
    const from = plan.reader.read(clearing, clearingKey(inode, generation))?.from;
    plan.extents(inode, ({ multipart }) => {
      // An earlier command in the entry can empty a multipart upload's files without naming them.
      const mayExist = (from ?? multipart) !== undefined;
      return mayExist ? [clearingStep({ inode, generation, from: from ?? 0 })] : [];
    });
  },
  commitAttempt: (plan: RangePlan, { outputs }: CommandOf<"commitAttempt">) => {
    for (const { inode } of outputs) plan.extents(inode, rangesOfAll);
  },
  fillOutputs: (plan: RangePlan, { files }: CommandOf<"fillOutputs">) => {
    if (files.length > maxOutputBatch) return;
    for (const { inode } of files) plan.extents(inode, rangesOfAll);
  },
  ufsDone: (plan: RangePlan, done: CommandOf<"ufsDone">) => {
    const inode = uploadedBy(done, plan.reader);
    if (inode !== undefined) plan.extents(inode, rangesOfAll);
  },
  updateMount: (plan: RangePlan, { readOnly }: CommandOf<"updateMount">) => {
    if (readOnly === true) plan.ranges.push(allLeasesRange, allDraftsRange);
  },
  resume: (plan: RangePlan, _: unknown, session: SessionId) => {
    plan.ranges.push(leaseRange(session), draftRange(session));
  },
  closeSession: (plan: RangePlan, { session }: CommandOf<"closeSession">) => plan.close(session),
  reapGarbage: (plan: RangePlan, { keys }: CommandOf<"reapGarbage">) => plan.reap(keys),
};

/** Returns the file that a write-back operation has uploaded, unless it stored nothing. */
export function uploadedBy(done: CommandOf<"ufsDone">, reader: PointReader): InodeId | undefined {
  const action =
    done.fingerprint === undefined ? undefined : writebackOpOf(reader, done.op)?.action;
  return action?.kind === "persist" ? action.inode : undefined;
}

/** Collects the metastore key ranges that the commands of one log entry will scan. */
export class RangePlan {
  readonly ranges: ScanRange[] = [];
  readonly reader: PointReader;
  readonly blockSizeBytes: number;
  readonly #inodes = new Set<InodeId>();
  /** Inodes whose extents are loaded in full. */
  readonly #whole = new Set<InodeId>();
  /** Inodes that lose block files in this entry. */
  readonly #reaped = new Set<InodeId>();
  /** Inodes that may gain extended attributes in this entry. */
  readonly #marked = new Set<InodeId>();
  readonly #sessions = new Set<SessionId>();
  /**
   * True if an earlier command in this log entry may have deleted rows that belong to a session,
   * such as its leases or locks.
   */
  #areSessionsTouched = false;

  constructor(reader: PointReader, requests: readonly Request[]) {
    this.reader = reader;
    this.blockSizeBytes = blockSizeOf(requests, reader);
  }

  /** Call this after each command, with the inodes that it addresses. */
  passed({ kind }: Command, inodes: readonly InodeId[]): void {
    for (const inode of inodes) this.#marked.add(inode);
    // Most commands may delete rows of some session, so a later `closeSession` in this entry must
    // load all of its session's rows. An earlier `closeSession` does not count, because it deletes
    // only its own session's rows.
    if (kind !== "closeSession") this.#areSessionsTouched = true;
  }

  /** Notes a file that is created with extents and extended attributes, unless it exists. */
  created(inode: InodeId): void {
    if (inodeOf(this.reader, inode) !== undefined) return;
    this.#inodes.add(inode);
    this.#marked.add(inode);
  }

  extended(inode: InodeId): void {
    this.#inodes.add(inode);
  }

  reap(keys: readonly string[]): void {
    for (const key of keys) {
      const garbage = parseGarbageKey(key);
      if (garbage?.writeId === wholeInode) this.#inode(garbage.inode);
      else if (garbage !== undefined) this.#reaped.add(garbage.inode);
    }
  }

  change(inode: InodeId, change: ContentChange): void {
    this.extents(inode, (inode) => rangesOfChange(inode, change, this.blockSizeBytes));
  }

  extents(id: InodeId, partOf: (inode: Inode) => readonly ScanRange[]): void {
    if (this.#whole.has(id)) return;
    if (this.#inodes.has(id)) {
      this.#whole.add(id);
      this.ranges.push(...allExtents(id));
      return;
    }
    this.#inodes.add(id);
    const inode = inodeOf(this.reader, id);
    if (inode !== undefined && (inode.extentCount > 0 || inode.cleared !== undefined)) {
      for (const range of partOf(inode)) this.ranges.push(range);
    }
  }

  #inode(id: InodeId): void {
    const isWhole = this.#inodes.has(id) || this.#reaped.has(id);
    this.ranges.push(isWhole ? blockFileRange(id) : blockFilesToReap(id));
    this.extents(id, rangesOfAll);
    const hasXattrs = inodeOf(this.reader, id)?.xattrCount !== undefined;
    if (hasXattrs || this.#marked.has(id)) this.ranges.push(xattrRange(id));
  }

  close(id: SessionId): void {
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

function blockSizeOf(requests: readonly Request[], reader: PointReader): number {
  const known = clusterOf(reader);
  if (known !== undefined) return known.blockSizeBytes;
  const first = requests
    .flatMap(({ commands }) => commands)
    .find((command) => command.kind === "bootstrap");
  return first?.blockSizeBytes ?? 1;
}
