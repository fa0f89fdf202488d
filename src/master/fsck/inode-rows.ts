/**
 * Checks each inode together with the rows keyed by its id: hard links, extents, block files and
 * directory entries. References to other inodes are recorded for cross-checking. Pure.
 */
import {
  type InodeId,
  indexOfPosition,
  rootInodeId,
  type WorkerId,
  type WriteId,
  type MountId,
} from "../../lib/ids.ts";
import { hiddenOutputPrefix } from "../../lib/reserved-names.ts";
import { lockersOf } from "../state/content/locks.ts";
import { depthOfName } from "../state/context/depths.ts";
import { decodeExtent } from "../state/extents/extent-rows.ts";
import {
  clearingOfKey,
  firstIdOf,
  generationOfExtent,
  inodeKey,
  nameOfEdge,
  wholeInode,
  writeIdOfBlockFile,
  uploadLeaseKey,
} from "../state/core/keys.ts";
import * as model from "../state/core/model.ts";
import * as sessionModel from "../state/core/records/sessions.ts";
import { referencedSourceId } from "../state/core/block-file-queries.ts";
import { type CheckContext, facts, recordOf } from "./check-context.ts";
import { UsageRows } from "./usage-rows.ts";
import { XattrRows } from "./xattr-rows.ts";
import type { DirectoryTree } from "./directory-tree.ts";
import type { CheckName } from "../../rpc/protocol/fsck-items.ts";
import { isLeaseWanted } from "../state/content/lease-queue.ts";
import { isInodeUnused } from "../state/extents/block-files.ts";
import { addPartReferences, checkPartLease } from "./multipart-rows.ts";
import { checkRetainedInode } from "./retention-rows.ts";
import { draftOf, sourceOf } from "../state/core/file-states.ts";
import { checkInodeReferences } from "./inode-references.ts";

/**
 * Key prefixes of the tables keyed by inode id, in the order in which fsck reads an inode's rows.
 */
export const inodeTables = [
  "inode/",
  "parent/",
  "reading/",
  "recall/",
  "lock/",
  "clearing/",
  "compact/",
  "sparse/",
  "extent/",
  "extents/",
  "blockFile/",
  "edge/",
  "xattr/",
  "policy/",
] as const;

/**
 * Returns whether any worker can serve a block file. `live` lists the live workers that should have
 * it according to the metadata.
 */
export type Holders = (
  options: { readonly inode: InodeId; readonly writeId: WriteId },
  live: readonly WorkerId[],
) => boolean;

/** Returns whether an entry is in a hidden directory whose children may be on any mount. */
function isDetached(parent: InodeId, name: string): boolean {
  return parent === model.removedInodeId || name.startsWith(hiddenOutputPrefix);
}

export class InodeRows {
  readonly #context: CheckContext;
  readonly #tree: DirectoryTree;
  readonly #hardLinks = new Map<MountId, number>();
  readonly #holders: Holders;
  #id = 0 as InodeId;
  #inode: model.Inode | undefined;
  #links: model.Links | undefined;
  #extentCount = 0;
  #contentEnd = 0;
  /**
   * The extents that were truncated away but not yet deleted. Maps an extent generation (one
   * version of the file's extent table) to the file offset at which those extents start.
   */
  readonly #clearings = new Map<number, number>();
  #isRecalled = false;
  #needsCompaction = false;
  #needsBlockFileGc = false;
  #locks: sessionModel.Locks | undefined;
  #readings: sessionModel.Readings = [];
  /**
   * How the file's extents use each block file: how many refer to it (`count`), the highest offset
   * that they use (`reach`), and whether any is still file content (`counts`).
   */
  readonly #uses = new Map<WriteId, { count: number; reach: number; counts: boolean }>();
  #edgeCount = 0;
  #directoryCount = 0;
  readonly #xattrs: XattrRows;
  readonly #usage: UsageRows;
  /**
   * Tables that have rows for the current inode id although no such inode exists. Each is reported
   * once.
   */
  readonly #orphanedTables = new Set<string>();

  #inodeCount = 0;
  #greatestId = 0;

  constructor(
    context: CheckContext,
    tree: DirectoryTree,
    holders: Holders = (_, live) => live.length > 0,
  ) {
    this.#context = context;
    this.#tree = tree;
    this.#holders = holders;
    this.#xattrs = new XattrRows(context);
    this.#usage = new UsageRows(context);
  }

  get count(): number {
    return this.#inodeCount;
  }

  get greatestId(): number {
    return this.#greatestId;
  }

  /** Checks the global counts. Call after the last inode. */
  counts(): void {
    this.#usage.counts();
    for (const { id, hardLinks } of this.#context.tables.mounts.values()) {
      const found = this.#hardLinks.get(id) ?? 0;
      if (hardLinks === found) continue;
      const is = `records ${hardLinks} hard links`;
      this.#context.report({
        check: "links",
        subject: `mount ${id}`,
        is,
        wanted: `${found}`,
      });
    }
  }

  /** Checks the next row. `table` is an index into `inodeTables`. */
  row(table: number, key: string, value: Uint8Array): void {
    const id = firstIdOf(key) as InodeId;
    if (id !== this.#id) {
      this.end();
      this.#id = id;
    }
    const prefix = inodeTables[table]!;
    if (prefix === "inode/") this.#begin(key, value);
    else if (this.#inode === undefined) this.#orphanedTables.add(prefix);
    else this.#rowOf(this.#inode, prefix, key, value);
  }

  #rowOf(
    inode: model.Inode,
    prefix: Exclude<(typeof inodeTables)[number], "inode/">,
    key: string,
    value: Uint8Array,
  ): void {
    switch (prefix) {
      case "parent/":
        this.#links = recordOf(this.#context, model.links, key, value);
        break;
      case "reading/":
        this.#readings = recordOf(this.#context, sessionModel.readings, key, value) ?? [];
        break;
      case "recall/":
        this.#isRecalled = true;
        break;
      case "compact/":
        this.#needsCompaction = true;
        break;
      case "sparse/":
        this.#needsBlockFileGc = true;
        break;
      case "lock/":
        this.#locks = recordOf(this.#context, sessionModel.locks, key, value);
        break;
      case "clearing/": {
        const clearing = recordOf(this.#context, model.clearing, key, value);
        if (clearing !== undefined) {
          this.#clearings.set(clearingOfKey(key).generation, clearing.from);
        }
        break;
      }
      case "extent/":
      case "extents/":
        this.#extent(inode, key, value);
        break;
      case "blockFile/":
        this.#blockFile(inode, key, value);
        break;
      case "edge/":
        this.#edge(inode, key, value);
        break;
      case "xattr/":
        this.#xattrs.row(key, value);
        break;
      case "policy/":
        this.#usage.policy(key, value);
        break;
    }
  }

  /** Finishes the current inode after its last row. */
  end(): void {
    const inode = this.#inode;
    for (const table of this.#orphanedTables) {
      this.#report(
        "row",
        `${table} rows of inode ${this.#id}`,
        "are orphaned",
        "an existing inode",
      );
    }
    if (inode !== undefined) {
      this.#names(inode);
      this.#content(inode);
      this.#others(inode);
      for (const [is, wanted] of this.#xattrs.end(inode)) {
        this.#report("attributes", `inode ${inode.id}`, is, wanted);
      }
      const parent = (inode.link ?? this.#links?.[0])?.parent;
      for (const [check, is, wanted] of this.#usage.end(inode, parent)) {
        this.#report(check, `inode ${inode.id}`, is, wanted);
      }
    }
    this.#inode = this.#links = undefined;
    this.#extentCount = this.#contentEnd = this.#edgeCount = this.#directoryCount = 0;
    this.#uses.clear();
    this.#clearings.clear();
    this.#isRecalled = this.#needsCompaction = this.#needsBlockFileGc = false;
    this.#readings = [];
    this.#locks = undefined;
    this.#orphanedTables.clear();
  }

  #begin(key: string, value: Uint8Array): void {
    const inode = recordOf(this.#context, model.inode, key, value);
    if (inode === undefined) return;
    if (inodeKey(inode.id) !== key) {
      this.#report("row", `inode ${this.#id}`, `records inode id ${inode.id}`, "the id in its key");
      return;
    }
    this.#inode = inode;
    if (this.#context.mode !== "check") return;
    this.#inodeCount++;
    this.#greatestId = inode.id;
  }

  #extent(inode: model.Inode, key: string, value: Uint8Array): void {
    if (recordOf(this.#context, model.storedExtent, key, value) === undefined) return;
    const extent = decodeExtent([key, value]);
    const { fileOffset, length, writeId } = extent;
    const { blockSizeBytes } = this.#context.tables;
    const subject = `extent at ${fileOffset} of inode ${inode.id}`;
    const end = fileOffset + length;
    const generation = generationOfExtent(key);
    const isPresent = generation === (inode.cleared?.generation ?? 0);
    if (isPresent) this.#extentCount++;
    // An extent awaiting deletion still references its block file, but is not file content.
    const counts = isPresent && fileOffset < (inode.cleared?.tailFrom ?? Number.MAX_SAFE_INTEGER);
    if (!counts && fileOffset < (this.#clearings.get(generation) ?? Number.MAX_SAFE_INTEGER)) {
      const wanted = "a row that schedules its deletion";
      this.#report("content", subject, `of generation ${generation} is leaked`, wanted);
    }
    if (counts && fileOffset < this.#contentEnd) {
      this.#report(
        "content",
        subject,
        "starts before the end of the previous extent",
        `${this.#contentEnd}`,
      );
    }
    if (counts) this.#contentEnd = Math.max(this.#contentEnd, end);
    if (length === 0 || extent.offset + length > blockSizeBytes) {
      const is = `has ${length} bytes at block offset ${extent.offset}`;
      this.#report("content", subject, is, `1 to ${blockSizeBytes} bytes of one block`);
    }
    const begin = extent.blockIndex * blockSizeBytes + extent.offset;
    const source = sourceOf(inode);
    if (source === undefined || writeId !== referencedSourceId(inode)) {
      const use = this.#uses.get(writeId);
      const reach = begin + length;
      if (use === undefined) this.#uses.set(writeId, { count: 1, reach, counts });
      else {
        use.count++;
        use.reach = Math.max(use.reach, reach);
        use.counts ||= counts;
      }
    } else if (counts && (begin !== fileOffset || end > source.size)) {
      const is = `references bytes ${begin} to ${begin + length} of a UFS object of size ${source.size}`;
      this.#report(
        "content",
        subject,
        is,
        "a range inside the object, at the same offset as in the file",
      );
    }
  }

  #blockFile(inode: model.Inode, key: string, value: Uint8Array): void {
    const blockFile = recordOf(this.#context, model.blockFile, key, value);
    if (blockFile === undefined) return;
    const writeId = writeIdOfBlockFile(key);
    const { relation, tables, index, mode } = this.#context;
    const subject = `block file ${inode.id}.${writeId}`;
    const use = this.#uses.get(writeId);
    this.#uses.delete(writeId);
    const { multipart, id: file } = inode;
    const upload = multipart?.kind === "whole" ? multipart.upload : undefined;
    const hasPartLease =
      upload !== undefined && tables.uploadKeys.has(uploadLeaseKey(file, writeId));
    const isUnused =
      blockFile.references === 0 && inode.lease?.writeId !== writeId && !hasPartLease;
    if (isUnused && this.#leaks(writeId)) {
      this.#report("garbage", subject, "is unreferenced and leaks", "a garbage row");
    }
    if (mode === "garbage") return;
    const surplus = blockFile.references - (use?.count ?? 0);
    if (upload !== undefined && surplus > 0) {
      addPartReferences(this.#context, { upload, file }, { writeId, count: -surplus });
    } else if (surplus !== 0) {
      const is = `has reference count ${blockFile.references}`;
      this.#report("content", subject, is, `${use?.count ?? 0}`);
    }
    if (use !== undefined && use.reach > blockFile.size) {
      this.#report(
        "content",
        subject,
        `has ${blockFile.size} bytes`,
        `at least ${use.reach} to cover its extents`,
      );
    }
    if (indexOfPosition(writeId) > index) {
      this.#report(
        "content",
        subject,
        "has a write id beyond the applied log index",
        `index ${index} or less`,
      );
    }
    for (const worker of blockFile.holders) {
      relation.add(facts.dirty(worker, inode.id, writeId), -1);
      if (tables.workers.has(worker)) continue;
      this.#report(
        "holders",
        subject,
        `is held by unknown worker ${worker}`,
        "a registered worker",
      );
    }
    if (blockFile.staged !== undefined) {
      if (this.#context.known.has(facts.staging(inode.id, writeId, blockFile.staged.path))) return;
      this.#report("content", subject, "is staged, and has no row in staging/", "such a row");
      return;
    }
    const { length: count } = blockFile.holders;
    if (count < (blockFile.wanted ?? 1)) relation.add(facts.short(count, inode.id, writeId), -1);
    const live = blockFile.holders.filter((holder) => tables.live.has(holder));
    // Nobody misses the data of an unacknowledged upload, or of a file that awaits deletion.
    if (inode.unpublished !== undefined || hasPartLease || isInodeUnused(inode)) return;
    if (blockFile.references > 0 && !this.#holders({ inode: inode.id, writeId }, live)) {
      const is = "is referenced by the file, but no live worker has it";
      this.#report("lost", subject, is, "a replica on one of its holders");
    }
  }

  #edge(inode: model.Inode, key: string, value: Uint8Array): void {
    const edge = recordOf(this.#context, model.edge, key, value);
    if (edge === undefined) return;
    const name = nameOfEdge(key);
    if (inode.kind !== "directory" && this.#edgeCount === 0) {
      this.#report(
        "names",
        `inode ${inode.id}`,
        `is a ${inode.kind} but has directory entries`,
        "a directory",
      );
    }
    this.#edgeCount++;
    if (edge.kind === "directory") this.#directoryCount++;
    const { relation, tables } = this.#context;
    const isElsewhere = isDetached(inode.id, name) || tables.mountRoots.has(edge.child);
    const mount = isElsewhere ? 0 : inode.mountId;
    relation.add(facts.name(edge.child, inode.id, edge.kind, mount, name), 1);
  }

  #names(inode: model.Inode): void {
    if (this.#context.mode === "garbage") return;
    const links = inode.link === undefined ? (this.#links ?? []) : [inode.link];
    const subject = `inode ${inode.id}`;
    if (inode.link !== undefined && this.#links !== undefined) {
      this.#report("names", subject, "has both an inline parent link and a parent row", "one");
    }
    if (links.length > 1) {
      this.#hardLinks.set(
        inode.mountId,
        (this.#hardLinks.get(inode.mountId) ?? 0) + links.length - 1,
      );
    }
    const isElsewhere = this.#context.tables.mountRoots.has(inode.id);
    for (const { parent, name } of links) {
      const mount = isElsewhere || isDetached(parent, name) ? 0 : inode.mountId;
      this.#context.relation.add(facts.name(inode.id, parent, inode.kind, mount, name), -1);
    }
    if (inode.kind === "directory") {
      this.#directory(inode, links);
    } else if (inode.nlink !== links.length) {
      this.#report(
        "links",
        subject,
        `has nlink ${inode.nlink}`,
        `${links.length}, the number of its links`,
      );
    }
  }

  #directory(inode: model.Inode, links: model.Links): void {
    const subject = `directory ${inode.id}`;
    const { covered } = this.#context.tables;
    const isRoot =
      inode.id === rootInodeId || inode.id === model.removedInodeId || covered.has(inode.id);
    // A removed directory has no link, but its inode remains while a session has it open. Its
    // expected link count is then 0.
    const isRemoved = !isRoot && links.length === 0 && inode.nlink === 0;
    const nlink = isRemoved ? 0 : 2 + this.#directoryCount;
    if (inode.nlink !== nlink)
      this.#report("links", subject, `has nlink ${inode.nlink}`, `${nlink}`);
    if (inode.childCount !== this.#edgeCount) {
      this.#report("links", subject, `records ${inode.childCount} entries`, `${this.#edgeCount}`);
    }
    const wanted = isRoot || isRemoved ? 0 : 1;
    if (links.length !== wanted) {
      this.#report("names", subject, `has ${links.length} names`, `${wanted}`);
    }
    if (this.#context.mode !== "check") return;
    const link = wanted === 0 ? undefined : links[0];
    const height = inode.height ?? 0;
    const reach = link !== undefined ? height + depthOfName(link.name) : 0;
    this.#tree.add(inode.id, wanted === 0 ? 0 : (link?.parent ?? inode.id), { height, reach });
  }

  #content(inode: model.Inode): void {
    if (this.#context.mode === "garbage") return;
    const subject = `inode ${inode.id}`;
    const partOf = inode.multipart?.kind === "part" ? inode.multipart : undefined;
    for (const [writeId, { count, counts }] of this.#uses) {
      if (partOf !== undefined) addPartReferences(this.#context, partOf, { writeId, count });
      // Do not report a missing block file if all of its extents await deletion. Such extents may
      // legitimately refer to a UFS object that no longer exists.
      if (!counts || partOf !== undefined) continue;
      this.#report(
        "content",
        subject,
        `has extents of block file ${writeId}`,
        "a record of that block file",
      );
    }
    if (inode.extentCount !== this.#extentCount) {
      this.#report(
        "content",
        subject,
        `records ${inode.extentCount} extents`,
        `${this.#extentCount}`,
      );
    }
    const pending = inode.cleared?.pending ?? 0;
    if (pending !== this.#clearings.size) {
      const is = `records ${pending} extent generations awaiting deletion`;
      this.#report("content", subject, is, `${this.#clearings.size}`);
    }
    const isCut = this.#clearings.has(inode.cleared?.generation ?? 0);
    if (isCut !== (inode.cleared?.tailFrom !== undefined)) {
      const is = isCut
        ? "has live extents scheduled for deletion"
        : "has a truncated tail that is not scheduled for deletion";
      this.#report("content", subject, is, "a clearing row that matches the inode");
    }
    this.#compaction(inode);
    this.#blockFileGc(inode);
    const { content } = inode;
    if (content.kind === "overlay" && content.shown > Math.min(inode.size, content.source.size)) {
      const is = `exposes ${content.shown} bytes of a UFS object of size ${content.source.size}`;
      this.#report("content", subject, is, "at most the object size and the file size");
    }
    if (this.#contentEnd > inode.size) {
      const is = `has ${inode.size} bytes, and extents up to ${this.#contentEnd}`;
      this.#report("content", subject, is, "extents within its size");
    }
    if (content.kind !== "object") return;
    if (this.#extentCount > 0) {
      this.#report("content", subject, "is an unmodified UFS object but has extents", "none");
    }
    if (content.source.size !== inode.size) {
      const is = `has size ${inode.size}, but its UFS object has size ${content.source.size}`;
      this.#report("content", subject, is, "equal sizes");
    }
  }

  #compaction(inode: model.Inode): void {
    const { isWanted = false, running } = inode.compaction ?? {};
    const subject = `inode ${inode.id}`;
    if (this.#needsCompaction !== isWanted) {
      const is = isWanted
        ? "has a compaction flag but no index row"
        : "has a compaction index row but no flag";
      this.#report("content", subject, is, "both or none");
    }
    if (running === undefined) return;
    const { from, to, writeId } = running;
    const end = Math.min(inode.size, inode.cleared?.tailFrom ?? inode.size);
    if (!isWanted || inode.content.kind === "object" || from >= to || to > end) {
      const is = `is compacting bytes ${from} to ${to} of ${end}`;
      this.#report("content", subject, is, "a valid range in a file flagged for compaction");
    }
    if (indexOfPosition(writeId) > this.#context.index) {
      this.#report("content", subject, `is compacted by write ${writeId}`, "an applied write");
    }
  }

  #blockFileGc({ id, blockFileGc }: model.Inode): void {
    const isWanted = blockFileGc?.isWanted === true;
    if (this.#needsBlockFileGc === isWanted) return;
    const is = isWanted
      ? "has a block file GC flag but no index row"
      : "has a block file GC index row but no flag";
    this.#report("content", `inode ${id}`, is, "both or none");
  }

  #others(inode: model.Inode): void {
    const { relation, mode } = this.#context;
    const subject = `inode ${inode.id}`;
    const isKept = inode.lineage?.isHollow === true && inode.lineage?.readers !== undefined;
    const isUnused = isInodeUnused(inode) && !isKept;
    if (isUnused && this.#leaks(wholeInode)) {
      this.#report("garbage", subject, "has no name, hold or lease, and leaks", "a garbage row");
    }
    if (mode === "garbage") return;
    const readers = new Set(this.#readings.map(({ session }) => session)).size;
    if (readers > inode.holds || this.#readings.some(({ version }) => version > inode.version)) {
      const is = `has version ${inode.version} and ${inode.holds} holds, and ${readers} sessions read versions of it`;
      this.#report("holds", subject, is, "a hold for each, and no later version");
    }
    if (this.#isRecalled !== isLeaseWanted(inode)) {
      const is = this.#isRecalled
        ? "has a recall row but no recalled lease or waiter"
        : "has a recalled lease or a waiter but no recall row";
      this.#report("leases", subject, is, "both or none");
    }
    const locks = this.#locks ?? { held: [], waiting: [] };
    for (const session of lockersOf(locks)) relation.add(facts.locker(session, inode.id), -1);
    for (const { lock } of locks.waiting) {
      relation.add(facts.lockWait(lock.session, inode.id), -1);
    }
    const draft = draftOf(inode);
    if (draft !== undefined) relation.add(facts.draft(draft.session, inode.id), -1);
    if (inode.lease !== undefined) relation.add(facts.lease(inode.lease.session, inode.id), -1);
    checkPartLease(this.#context, inode);
    checkRetainedInode(this.#context, inode);
    if (inode.holds > 0) relation.add(facts.hold(inode.id), -inode.holds);
    checkInodeReferences(this.#context, inode);
  }

  /**
   * Returns whether an unused block file or inode is missing from the garbage queue, and so would
   * never be freed. This check may be split over several passes, each covering some inode ids; it
   * returns false for the others.
   */
  #leaks(writeId: WriteId): boolean {
    const { part, parts, known } = this.#context;
    return this.#id % parts === part && !known.has(facts.garbage(this.#id, writeId));
  }

  #report(check: CheckName, subject: string, is: string, wanted: string): void {
    if (check !== "garbage" && this.#context.mode === "garbage") return;
    this.#context.report({ check, inode: this.#id, subject, is, wanted });
  }
}
