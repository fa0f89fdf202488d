/**
 * Files that the kernel reads by itself, from the file of a tier that has all of their bytes: at the speed of that file, and no
 * request comes here.
 *
 * The kernel has one way for all who have a node open, its page cache or one such file, and refuses whoever is answered with another.
 * So a node stands for an inode in one of these ways: where somebody wants it in another, or in a later version, the inode goes by a
 * new node from then on. The kernel is told to look the name up again, and who reads the former node goes on undisturbed.
 *
 * Invariants
 * 1. All who have a node open are answered in the same way.
 * 2. Only a file that nobody can write to is given to the kernel, under a lease that keeps it where it is: who has that adds nothing.
 */
import type { LocalFile } from "../../client/file-system.ts";
import type { Clock } from "../../lib/clock.ts";
import { dropOldest } from "../../lib/collections/drop-oldest.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { SavedState, type SavedTable } from "../saved-state.ts";
import type { BackingCalls } from "./backing-calls.ts";
import { generations, type Node } from "./nodes.ts";

/** Of a smaller file the kernel's pages are as good, and cost less to set up. */
const minBytes = 256 * 1024;
/** For how long nobody reads a file so for whom the kernel was told to look again: he is to find the new node in the usual way. */
const turningMs = 1000;
/** Inodes whose generation, or locks, are remembered. */
const maxInodes = 100_000;

/** By which of its nodes an inode goes, and since when. */
interface Turn {
  readonly generation: number;
  readonly atMs: number;
}

interface Backing {
  readonly id: number;
  readonly node: Node;
  readonly local: Pick<LocalFile, "version" | "release">;
  readonly handles: Set<number>;
}

export interface PassthroughOptions {
  readonly calls: BackingCalls;
  /** Also pass through files that can change. Their open readers miss later writes. */
  readonly includesMutable: boolean;
  /** Descriptor of /dev/fuse. */
  readonly device: number;
  readonly clock: Clock;
  /** For how long a name may lead to a former node. */
  readonly nameMs: number;
  readonly logger: Logger;
  /** An inode goes by a new node, of which the kernel has no pages. */
  readonly onNewNode: (inode: InodeId) => void;
}

export class Passthrough {
  readonly #options: PassthroughOptions;
  readonly #turns = new Map<InodeId, Turn>();
  readonly #backings = new Map<string, Backing>();
  readonly #byHandle = new Map<number, Backing>();
  /** Programs lock these, and want to read what others wrote to them since they opened them. */
  readonly #locked = new Map<InodeId, true>();
  readonly #generations: SavedTable<number, InodeId>;
  #isRefused = false;

  constructor(options: PassthroughOptions, state = new SavedState()) {
    this.#options = options;
    this.#generations = state.table("generations");
    for (const [inode, generation] of this.#generations.inherited) {
      this.#turns.set(inode, { generation, atMs: options.clock.monotonicMs() });
    }
  }

  /** Continues a handle of the previous serving process. The kernel has kept its file open. */
  restore(
    handle: number,
    { id, node, version }: { id: number; node: Node; version: number },
  ): void {
    const local = { version, release: () => undefined };
    const backing = this.#backings.get(keyOf(node)) ?? { id, node, local, handles: new Set() };
    this.#backings.set(keyOf(node), backing);
    this.#join(backing, handle);
  }

  /** Returns the kernel's id of the file that a handle reads by passthrough. */
  backingOf(handle: number): number | undefined {
    return this.#byHandle.get(handle)?.id;
  }

  /** By which of its nodes an inode goes now. */
  generationOf(inode: InodeId): number {
    return this.#turns.get(inode)?.generation ?? 0;
  }

  /** Whether it is worth looking for the local file of one that is opened to be read. */
  suits({ inode, size, isImmutable }: FileStatus): boolean {
    if (isImmutable !== true && !this.#options.includesMutable) return false;
    const isSettled = !this.#isLate(inode, turningMs);
    return !this.#isRefused && size >= minBytes && !this.#locked.has(inode) && isSettled;
  }

  /**
   * The backing id for a file that is being opened; `cached`: it is opened in the usual way; `direct`: past the kernel's pages. It is
   * decided here at once, so whoever asks must answer the kernel accordingly without waiting for anything else.
   * @throws WeirError `Stale` when the kernel is to look the name up again
   */
  enter(
    handle: number,
    options: {
      readonly node: Node;
      readonly version: number;
      readonly isReader: boolean;
      /** Somebody has the node open in the usual way, or is about to open it in any. */
      readonly isCached: boolean;
      readonly local: LocalFile | undefined;
    },
  ): number | "cached" | "direct" {
    const { node, version, isReader, isCached, local } = options;
    const key = keyOf(node);
    const standing = this.#backings.get(key);
    const isFormer = node.generation !== this.generationOf(node.inode);
    if (standing !== undefined || isFormer) local?.release();
    if (isFormer) {
      // A name may lead there yet, or a link of /proc, which leads to no other: that is who has the file open already.
      if (this.#isLate(node.inode, this.#options.nameMs)) throw stale(node.inode);
      if (standing === undefined) return "direct";
      if (!isReader) throw stale(node.inode);
      return this.#join(standing, handle);
    }
    if (standing !== undefined) {
      if (isReader && standing.local.version === version) return this.#join(standing, handle);
      this.#turn(node);
      throw stale(node.inode);
    }
    if (local === undefined) return "cached";
    const isFit = isReader && !isCached && local.version === version;
    const id = isFit ? this.#give(local) : undefined;
    if (id === undefined) {
      local.release();
      return "cached";
    }
    const backing: Backing = { id, node, local, handles: new Set() };
    this.#backings.set(key, backing);
    return this.#join(backing, handle);
  }

  /** Before the kernel is told by which node an inode goes: that is one which nobody reads so, and can be opened in any way. */
  makeWay(inode: InodeId): void {
    const node = { inode, generation: this.generationOf(inode) };
    if (this.#backings.has(keyOf(node))) this.#turn(node);
  }

  /**
   * Somebody who may have opened the file so has got a lock on it.
   * @throws WeirError `Stale` where others wrote to it since he opened it: what he would read is not what they wrote
   */
  onLocked(handle: number, { inode, version }: FileStatus): void {
    this.#locked.set(inode, true);
    dropOldest(this.#locked, maxInodes);
    const backing = this.#byHandle.get(handle);
    if (backing === undefined || backing.local.version === version) return;
    const text = `Cannot read inode ${String(inode)} under a lock: it was written to since it was opened, open it again`;
    throw new WeirError("Stale", text);
  }

  /** Whether the kernel reads a file by itself that was opened so. */
  has(handle: number): boolean {
    return this.#byHandle.has(handle);
  }

  /** Whether anybody has the inode open so. */
  isOpen(inode: InodeId): boolean {
    for (const { node } of this.#backings.values()) if (node.inode === inode) return true;
    return false;
  }

  closed(handle: number): void {
    const backing = this.#byHandle.get(handle);
    if (backing === undefined) return;
    this.#byHandle.delete(handle);
    backing.handles.delete(handle);
    if (backing.handles.size > 0) return;
    this.#backings.delete(keyOf(backing.node));
    this.#options.calls.close(this.#options.device, backing.id);
    backing.local.release();
  }

  #join(backing: Backing, handle: number): number {
    backing.handles.add(handle);
    this.#byHandle.set(handle, backing);
    return backing.id;
  }

  #give({ descriptor }: LocalFile): number | undefined {
    const { calls, device, logger } = this.#options;
    if (calls.mayBeWritten(descriptor)) return undefined;
    try {
      return calls.open(device, descriptor);
    } catch (error) {
      const { message } = toWeirError(error, "");
      logger.warn({ error: message }, "the kernel does not read local files by itself");
      this.#isRefused = true;
      return undefined;
    }
  }

  /** The inode goes by another node from now on. */
  #turn({ inode, generation }: Node): void {
    const atMs = this.#options.clock.monotonicMs();
    this.#turns.delete(inode);
    this.#turns.set(inode, { generation: (generation + 1) % generations, atMs });
    this.#generations.set(inode, this.generationOf(inode));
    dropOldest(this.#turns, maxInodes, (each) => {
      this.#generations.delete(each);
      this.#options.onNewNode(each);
    });
    this.#options.onNewNode(inode);
  }

  /** Whether the inode got its present node within the last `ms`. */
  #isLate(inode: InodeId, ms: number): boolean {
    const turn = this.#turns.get(inode);
    return turn !== undefined && this.#options.clock.monotonicMs() - turn.atMs < ms;
  }
}

/** Has the kernel look the name up again. */
function stale(inode: InodeId): WeirError {
  const text = `Cannot open inode ${String(inode)} by its former node: it has another one now`;
  return new WeirError("Stale", text);
}

function keyOf({ inode, generation }: Node): string {
  return `${String(inode)}/${String(generation)}`;
}
