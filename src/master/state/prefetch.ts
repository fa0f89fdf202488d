/**
 * Predicts the rows that a log entry will read, so that uncached ones can be fetched in batches
 * without blocking the event loop. The prediction need not be complete: a missed row is read
 * synchronously when the entry is applied.
 *
 * Rows that are nearly always cached (ancestors, mounts, counters) and new rows are omitted.
 */
import type { InodeId } from "../../lib/ids.ts";
import { maxLoweredDirectories } from "../../rpc/protocol/client-commands.ts";
import type { Command, EntryPayload } from "../../rpc/protocol/commands.ts";
import type { PointReader, StateWriter } from "../metastore/types.ts";
import { clearingStep } from "./extents/truncation.ts";
import { decodeExtent } from "./extents/extent-rows.ts";
import {
  allLeasesRange,
  baseKey,
  clearingKey,
  blockFileKey,
  draftRange,
  edgeKey,
  extentKey,
  inodeAtEnd,
  inodeKey,
  inputGarbageKey,
  inputPageKey,
  holderIndexKey,
  leaseRange,
  lockerRange,
  lockKey,
  parentKey,
  parseGarbageKey,
  policyRowKey,
  retainedRange,
  uploadPartKey,
  writebackOpKey,
  wholeInode,
  writeIdOfBlockFile,
} from "./core/keys.ts";
import { clearing, type Link, storedExtent } from "./core/model.ts";
import { inputGarbage, inputPage } from "./lineage/inputs.ts";
import { maxLeasesSeen } from "./commands/mounts.ts";
import { edgeOf, inodeOf } from "./core/queries.ts";
import { blockFileInodeOf, blockFileOf } from "./core/block-file-queries.ts";
import { blockFilesToReap } from "./commands/removal/reap.ts";
import { closeStepLimit } from "./commands/sessions.ts";
import type { BlockFileName } from "./extents/block-files.ts";
import { maxJoinedExtents, multipartPageSize, uploadPart } from "../../rpc/protocol/multipart.ts";
import { targetsOf } from "./command-table.ts";
import { uploadOpOf } from "./core/file-states.ts";

function keyOf({ inode, writeId }: BlockFileName): string {
  return blockFileKey(inode, writeId);
}

/** The keys to prefetch for one log entry. */
export class PrefetchPlan {
  readonly #commands: readonly Command[];
  readonly #names: Link[] = [];
  readonly #inodes = new Set<InodeId>();
  readonly #blockFiles: BlockFileName[] = [];
  /** Other rows that the commands name. */
  readonly #keys: string[] = [];
  /** Inodes whose locks will be released. */
  readonly #locked: InodeId[] = [];

  constructor({ requests }: EntryPayload) {
    // Creates are the most common commands and have nothing to prefetch. Nor does a lone removal
    // read enough rows for a batch.
    const isLone = requests.length === 1 && requests[0]!.commands.length === 1;
    const isCheap = ({ kind }: Command) =>
      kind === "create" ||
      kind === "createFile" ||
      (isLone && (kind === "unlink" || kind === "rmdir"));
    this.#commands = requests.flatMap(({ commands }) =>
      commands.filter((command) => !isCheap(command)),
    );
    for (const command of this.#commands) this.#add(command);
  }

  #add(command: Command): void {
    for (const target of targetsOf(command)) {
      if (typeof target === "number") this.#inodes.add(target);
      else this.#names.push(target);
    }
    if ("blockFiles" in command) for (const each of command.blockFiles) this.#addBlockFile(each);
    if (command.kind === "lowerHeight") {
      for (const inode of command.below.slice(0, maxLoweredDirectories)) this.#inodes.add(inode);
    } else if (command.kind === "moveExtents") {
      const from = new Set(command.extents.map(({ writeId }) => writeId));
      for (const writeId of from) this.#blockFiles.push({ inode: command.inode, writeId });
    } else if (command.kind === "joinParts") {
      for (const { number, inode } of command.parts.slice(0, maxJoinedExtents)) {
        this.#inodes.add(inode);
        this.#keys.push(uploadPartKey(command.upload, number));
      }
    } else if (command.kind === "reapUpload") {
      for (const number of command.numbers.slice(0, multipartPageSize)) {
        this.#keys.push(uploadPartKey(command.upload, number));
      }
    } else if (command.kind === "clearExtents") {
      this.#keys.push(clearingKey(command.inode, command.generation));
    } else if (command.kind === "touchAtimes") {
      for (const { inode } of command.reads) this.#inodes.add(inode);
    } else if (command.kind === "reapGarbage") {
      for (const key of command.keys) this.#addGarbage(key);
    }
  }

  #addBlockFile(blockFile: BlockFileName): void {
    this.#blockFiles.push(blockFile);
    this.#inodes.add(blockFile.inode);
  }

  #addGarbage(key: string): void {
    const garbage = parseGarbageKey(key);
    if (garbage === undefined) return;
    this.#keys.push(key);
    if (garbage.writeId === wholeInode) this.#inodes.add(garbage.inode);
    else this.#addBlockFile(garbage);
  }

  /**
   * Returns the keys that the commands reference directly. Load these first, because `rangesOf`
   * needs some of them to work out which key ranges the entry will scan.
   */
  named(): string[] {
    return [
      ...this.#keys,
      ...this.#names.map(({ parent, name }) => edgeKey(parent, name)),
      ...Array.from(this.#inodes, inodeKey),
      ...this.#blockFiles.map(keyOf),
    ];
  }

  /**
   * Yields batches of keys that are only known once other rows are read, such as the inode behind a
   * directory entry. Load each batch before requesting the next. Before calling this, apply all
   * earlier log entries and load the ranges from `rangesOf`.
   */
  *following(state: StateWriter): Generator<readonly string[], void, undefined> {
    if (this.#commands.length === 0) return;
    const known = this.#blockFiles.length;
    for (const command of this.#commands) this.#addFound(command, state);
    for (const { parent, name } of this.#names) {
      const child = edgeOf(state, parent, name)?.child;
      if (child !== undefined) this.#inodes.add(child);
    }
    const joined = this.#commands.flatMap((command) => firstExtentsOf(state, command));
    yield [
      ...joined.map(({ key }) => key),
      ...Array.from(this.#inodes, inodeKey),
      ...this.#blockFiles.slice(known).map(keyOf),
      ...this.#locked.map(lockKey),
      ...this.#commands.flatMap((command) => listedBases(state, command)),
      ...this.#commands.flatMap((command) => movedBy(state, command)),
    ];
    yield [
      ...joined.flatMap(({ file, key }) => {
        const extent = state.read(storedExtent, key);
        return extent === undefined ? [] : blockFileKey(file, extent.writeId);
      }),
      ...Array.from(this.#inodes, (inode) => relatedKeys(state, inode)).flat(),
      ...this.#blockFiles.flatMap(({ inode, writeId }) => {
        const holders = blockFileOf(state, inode, writeId)?.holders ?? [];
        return holders.map((worker) => holderIndexKey(worker, inode, writeId));
      }),
    ];
  }

  /**
   * Runs the range scans that a command will run, and adds the inodes and block files that they
   * find to the plan.
   */
  #addFound(command: Command, state: StateWriter): void {
    if (command.kind === "closeSession") {
      for (const range of [leaseRange, draftRange, retainedRange]) {
        const held = state.scan({ ...range(command.session), limit: closeStepLimit });
        for (const [key] of held) this.#inodes.add(inodeAtEnd(key));
      }
      const lockers = state.scan({ ...lockerRange(command.session), limit: closeStepLimit });
      for (const [key] of lockers) this.#locked.push(inodeAtEnd(key));
    } else if (command.kind === "updateMount" && command.readOnly === true) {
      const leases = state.scan({ ...allLeasesRange, limit: maxLeasesSeen });
      for (const [key] of leases) this.#inodes.add(inodeAtEnd(key));
    } else if (command.kind === "reapGarbage") {
      for (const key of command.keys) {
        const garbage = parseGarbageKey(key);
        if (garbage?.writeId !== wholeInode) continue;
        const { inode } = garbage;
        for (const [rowKey] of state.scan(blockFilesToReap(inode))) {
          this.#blockFiles.push({ inode, writeId: writeIdOfBlockFile(rowKey) });
        }
      }
    } else if (command.kind === "dropInputs") {
      const last = state.read(inputGarbage, inputGarbageKey(command.manifest))?.pages ?? 0;
      const files = state.read(inputPage, inputPageKey(command.manifest, last)) ?? [];
      for (const { inode } of files) this.#inodes.add(inode);
    } else if (command.kind === "reapUpload") {
      for (const number of command.numbers.slice(0, multipartPageSize)) {
        const part = state.read(uploadPart, uploadPartKey(command.upload, number));
        if (part !== undefined) this.#inodes.add(part.inode);
      }
    } else if (command.kind === "clearExtents") {
      const { inode, generation } = command;
      const file = inodeOf(state, inode);
      const from = state.read(clearing, clearingKey(inode, generation))?.from;
      if (from === undefined || file === undefined) return;
      const extents = state.scan(clearingStep({ inode, generation, from })).map(decodeExtent);
      for (const writeId of new Set(extents.map((each) => each.writeId))) {
        this.#blockFiles.push({ inode: blockFileInodeOf(file), writeId });
      }
    }
  }
}

/** Returns the key of the first extent of each part that a `joinParts` command names. */
function firstExtentsOf(reader: PointReader, command: Command): { file: InodeId; key: string }[] {
  if (command.kind !== "joinParts") return [];
  return command.parts.slice(0, maxJoinedExtents).flatMap(({ inode }) => {
    const part = inodeOf(reader, inode);
    return part === undefined ? [] : { file: command.inode, key: extentKey(part, 0) };
  });
}

/** Returns the metastore keys of the extents that a `moveExtents` command changes. */
function movedBy(reader: PointReader, command: Command): string[] {
  if (command.kind !== "moveExtents") return [];
  const inode = inodeOf(reader, command.inode);
  return inode ? command.extents.map(({ fileOffset }) => extentKey(inode, fileOffset)) : [];
}

/** Returns the keys of the rows that hold an inode's hard links, policy and pending write-back. */
function relatedKeys(reader: PointReader, id: InodeId): string[] {
  const inode = inodeOf(reader, id);
  if (inode === undefined) return [];
  const keys: string[] = [];
  if (inode.link === undefined && inode.nlink > 0) keys.push(parentKey(id));
  if (inode.policies !== undefined) keys.push(policyRowKey(id));
  const op = uploadOpOf(inode);
  if (op !== undefined) keys.push(writebackOpKey(inode.mountId, op));
  return keys;
}

/** Returns the keys of the base versions with which a listing compares the names that Weir knows. */
function listedBases(reader: PointReader, command: Command): string[] {
  if (command.kind !== "loadPage") return [];
  const { directory, entries } = command;
  const known = entries.filter(({ name }) => edgeOf(reader, directory, name) !== undefined);
  return known.map(({ name }) => baseKey(directory, name));
}
