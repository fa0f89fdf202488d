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
import { clearingStep } from "./content/truncation.ts";
import { decodeExtent } from "./content/extent-rows.ts";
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
  writebackOpKey,
  wholeInode,
  writeIdOfBlockFile,
} from "./core/keys.ts";
import { clearing, count, type Link } from "./core/model.ts";
import { inputPage } from "./lineage/inputs.ts";
import { maxLeasesSeen } from "./mounts/commands.ts";
import { blockFileOf, edgeOf, inodeOf } from "./core/queries.ts";
import { blockFilesToReap } from "./namespace/reap-commands.ts";
import { closeStepLimit } from "./sessions/commands.ts";
import type { BlockFileName } from "./content/block-files.ts";

function keyOf({ inode, writeId }: BlockFileName): string {
  return blockFileKey(inode, writeId);
}

/** The keys to prefetch for one log entry. */
export class PrefetchPlan {
  readonly #commands: readonly Command[];
  readonly #names: Link[] = [];
  readonly #inodes = new Set<InodeId>();
  readonly #blockFiles: BlockFileName[] = [];
  readonly #garbage: string[] = [];
  /** Inodes whose locks will be released. */
  readonly #locked: InodeId[] = [];

  constructor({ requests }: EntryPayload) {
    // Creates are the most common commands and have nothing to prefetch.
    this.#commands = requests.flatMap(({ commands }) =>
      commands.filter(({ kind }) => kind !== "create" && kind !== "createFile"),
    );
    for (const command of this.#commands) this.#add(command);
  }

  #add(command: Command): void {
    if ("inode" in command) this.#inodes.add(command.inode);
    if ("parent" in command) this.#names.push(command);
    if ("names" in command) {
      for (const name of command.names) this.#names.push({ parent: command.directory, name });
    }
    if ("blockFiles" in command) for (const each of command.blockFiles) this.#addBlockFile(each);
    if (command.kind === "rename") {
      const { sourceParent, sourceName, targetParent, targetName } = command;
      this.#names.push({ parent: sourceParent, name: sourceName });
      this.#names.push({ parent: targetParent, name: targetName });
    } else if (command.kind === "lowerHeight") {
      const below = command.below.slice(0, maxLoweredDirectories);
      for (const inode of [command.directory, ...below]) this.#inodes.add(inode);
    } else if (command.kind === "moveExtents") {
      const from = new Set(command.extents.map(({ writeId }) => writeId));
      for (const writeId of from) this.#blockFiles.push({ inode: command.inode, writeId });
    } else if (command.kind === "expandInputs") {
      for (const { inode } of command.files) this.#inodes.add(inode);
    } else if (command.kind === "touchAtimes") {
      for (const { inode } of command.reads) this.#inodes.add(inode);
    } else if (command.kind === "loadPage") {
      const listed = [...command.entries, ...(command.missing ?? [])];
      for (const { name } of listed) this.#names.push({ parent: command.directory, name });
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
    this.#garbage.push(key);
    if (garbage.writeId === wholeInode) this.#inodes.add(garbage.inode);
    else this.#addBlockFile(garbage);
  }

  /**
   * Returns the keys that the commands reference directly. Load these first, because `rangesOf`
   * needs some of them to work out which key ranges the entry will scan.
   */
  named(): string[] {
    return [
      ...this.#garbage,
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
    yield [
      ...Array.from(this.#inodes, inodeKey),
      ...this.#blockFiles.slice(known).map(keyOf),
      ...this.#locked.map(lockKey),
      ...this.#commands.flatMap((command) => listedBases(state, command)),
      ...this.#commands.flatMap((command) => movedBy(state, command)),
    ];
    yield [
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
      const last = state.read(count, inputGarbageKey(command.manifest)) ?? 0;
      const files = state.read(inputPage, inputPageKey(command.manifest, last)) ?? [];
      for (const { inode } of files) this.#inodes.add(inode);
    } else if (command.kind === "clearExtents") {
      const { inode, generation } = command;
      const from = state.read(clearing, clearingKey(inode, generation))?.from;
      if (from === undefined || inodeOf(state, inode) === undefined) return;
      const extents = state.scan(clearingStep({ inode, generation, from })).map(decodeExtent);
      for (const writeId of new Set(extents.map((each) => each.writeId))) {
        this.#blockFiles.push({ inode, writeId });
      }
    }
  }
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
  if (inode.persistOp !== undefined) keys.push(writebackOpKey(inode.mountId, inode.persistOp));
  return keys;
}

/** Returns the keys of the base versions with which a listing compares the names that Weir knows. */
function listedBases(reader: PointReader, command: Command): string[] {
  if (command.kind !== "loadPage") return [];
  const { directory, entries } = command;
  const known = entries.filter(({ name }) => edgeOf(reader, directory, name) !== undefined);
  return known.map(({ name }) => baseKey(directory, name));
}
