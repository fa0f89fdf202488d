/**
 * FUSE passthrough: the kernel reads a file directly from a local block file that holds all of its
 * content, without sending requests.
 *
 * The kernel requires all handles of a node to use the same mode: the page cache or one backing
 * file. When an open needs another mode or a later version, the inode gets a new node id
 * (generation), and ESTALE makes the kernel repeat the lookup. Existing readers keep the old node.
 *
 * Invariants
 * 1. All handles of a node use the same mode.
 * 2. A backing file has no writers and is held in place by a lease.
 * 3. An open by name gets a backing file only if that very replica has just passed verification.
 */
import { type LocalFile, minLocalFileBytes } from "../../client/file-system.ts";
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Logger } from "../../lib/logger.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import { SavedState, type SavedTable } from "../saved-state.ts";
import type { BackingCalls } from "./backing-calls.ts";
import { generations, type Node } from "./nodes.ts";

/**
 * After an inode gets a new node id, it is opened without passthrough for this long. Otherwise the
 * open that the kernel retries after ESTALE could conflict with a new reader and fail again.
 */
const settleMs = 1000;
/** Maximum number of inodes remembered in each of the `#current` and `#locked` caches. */
const maxInodes = 100_000;

/** The generation number in an inode's current FUSE node id, and when it was assigned. */
interface Generation {
  readonly generation: number;
  readonly atMs: number;
}

interface Backing {
  readonly id: number;
  readonly node: Node;
  readonly local: Pick<LocalFile, "version" | "replica" | "release">;
  readonly handles: Set<number>;
}

export interface PassthroughOptions {
  readonly calls: BackingCalls;
  /**
   * Whether to use passthrough for mutable files too. A program that has such a file open will not
   * see later writes to it.
   */
  readonly includesMutable: boolean;
  /** Descriptor of /dev/fuse. */
  readonly device: number;
  readonly clock: Clock;
  /** How long the kernel caches name lookups, and so may keep using an inode's previous node id. */
  readonly nameMs: number;
  readonly logger: Logger;
  /** Called when an inode gets a new FUSE node id. The kernel's page cache for that id is empty. */
  readonly onNewNode: (inode: InodeId) => void;
}

export class Passthrough {
  readonly #options: PassthroughOptions;
  readonly #current = lru<InodeId, Generation>(maxInodes, (_, inode) => {
    this.#generations.delete(inode);
    this.#options.onNewNode(inode);
  });
  readonly #backings = new Map<string, Backing>();
  readonly #byHandle = new Map<number, Backing>();
  /**
   * Files that a program has locked at some point. They are opened without passthrough, because a
   * lock holder must see other clients' writes.
   */
  readonly #locked = lru<InodeId, true>(maxInodes);
  readonly #generations: SavedTable<number, InodeId>;
  #isRefused = false;

  constructor(options: PassthroughOptions, state = new SavedState()) {
    this.#options = options;
    this.#generations = state.table("generations");
    for (const [inode, generation] of this.#generations.inherited) {
      this.#current.set(inode, { generation, atMs: options.clock.monotonicMs() });
    }
  }

  /** Registers a handle inherited from the previous process. Its backing file is still open. */
  restore(
    handle: number,
    { id, node, version }: { id: number; node: Node; version: number },
  ): void {
    const local = { version, replica: "", release: () => undefined };
    const backing = this.#backings.get(keyOf(node)) ?? { id, node, local, handles: new Set() };
    this.#backings.set(keyOf(node), backing);
    this.#join(backing, handle);
  }

  /** Returns the kernel's id for the handle's backing file, if the handle uses passthrough. */
  backingOf(handle: number): number | undefined {
    return this.#byHandle.get(handle)?.id;
  }

  generationOf(inode: InodeId): number {
    return this.#current.get(inode)?.generation ?? 0;
  }

  /** Returns whether a file opened for reading is a candidate for passthrough. */
  suits({ inode, size, isImmutable }: FileStatus): boolean {
    if (isImmutable !== true && !this.#options.includesMutable) return false;
    const isSettled = !this.#changedWithin(inode, settleMs);
    return !this.#isRefused && size >= minLocalFileBytes && !this.#locked.has(inode) && isSettled;
  }

  /**
   * Decides how the kernel does I/O on a newly opened handle. Returns a backing file id for
   * passthrough, `cached` for the page cache, or `direct` for neither. The caller must reply to the
   * open before awaiting anything.
   * @throws WeirError `Stale` to make the kernel repeat the lookup
   */
  enter(
    handle: number,
    options: {
      readonly node: Node;
      readonly version: number;
      readonly isReader: boolean;
      /** Whether another handle uses this FUSE node through the page cache, or is about to. */
      readonly isCached: boolean;
      /** Whether the open cannot reach another node, so that ESTALE would reach the program. */
      readonly isReopen?: boolean;
      readonly local: LocalFile | undefined;
    },
  ): number | "cached" | "direct" {
    const { node, version, isReader, isCached, isReopen, local } = options;
    const key = keyOf(node);
    const existing = this.#backings.get(key);
    const isFormer = node.generation !== this.generationOf(node.inode);
    if (existing !== undefined || isFormer) local?.release();
    if (isReopen && isReader && existing?.local.version === version)
      return this.#join(existing, handle);
    if (isFormer) {
      // The open uses an outdated node id. If the id changed recently, the kernel may have cached
      // the old one, so force a new lookup with ESTALE. Otherwise the file is being reopened
      // through /proc/PID/fd, which involves no lookup, so serve the old node.
      if (this.#changedWithin(node.inode, this.#options.nameMs)) throw stale(node.inode);
      if (existing === undefined) return "direct";
      if (!isReader) throw stale(node.inode);
      return this.#join(existing, handle);
    }
    if (existing !== undefined) {
      const isVerified = existing.local.replica === local?.replica;
      if (isReader && isVerified && existing.local.version === version)
        return this.#join(existing, handle);
      this.#nextGeneration(node);
      throw stale(node.inode);
    }
    if (local === undefined) return "cached";
    const isUsable = isReader && !isCached && local.version === version;
    const id = isUsable ? this.#register(local) : undefined;
    if (id === undefined) {
      local.release();
      return "cached";
    }
    const backing: Backing = { id, node, local, handles: new Set() };
    this.#backings.set(key, backing);
    return this.#join(backing, handle);
  }

  /**
   * Gives the inode a new node id if the current one uses passthrough, so that the next open does
   * not fail with ESTALE.
   */
  retireBackedNode(inode: InodeId): void {
    const node = { inode, generation: this.generationOf(inode) };
    if (this.#backings.has(keyOf(node))) this.#nextGeneration(node);
  }

  /**
   * Records that a lock was granted through a handle.
   * @throws WeirError `Stale` if the handle uses passthrough and the file has changed since the
   *   open
   */
  onLocked(handle: number, { inode, version }: FileStatus): void {
    this.#locked.set(inode, true);
    const backing = this.#byHandle.get(handle);
    if (backing === undefined || backing.local.version === version) return;
    const text = `Cannot read inode ${inode} under a lock: it was modified after it was opened; open it again`;
    throw new WeirError("Stale", text);
  }

  /** Returns whether the handle uses passthrough. */
  has(handle: number): boolean {
    return this.#byHandle.has(handle);
  }

  /** Returns whether any handle of the inode uses passthrough. */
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

  #register({ descriptor }: LocalFile): number | undefined {
    const { calls, device, logger } = this.#options;
    if (calls.mayBeWritten(descriptor)) return undefined;
    try {
      return calls.open(device, descriptor);
    } catch (error) {
      const { message } = toWeirError(error, "");
      logger.warn({ error: message }, "passthrough failed and is now disabled");
      this.#isRefused = true;
      return undefined;
    }
  }

  #nextGeneration({ inode, generation }: Node): void {
    const atMs = this.#options.clock.monotonicMs();
    this.#current.set(inode, { generation: (generation + 1) % generations, atMs });
    this.#generations.set(inode, this.generationOf(inode));
    this.#options.onNewNode(inode);
  }

  /** Returns whether the inode's generation changed within the last `ms`. */
  #changedWithin(inode: InodeId, ms: number): boolean {
    const current = this.#current.get(inode);
    return current !== undefined && this.#options.clock.monotonicMs() - current.atMs < ms;
  }
}

/** Returns the error that makes the kernel repeat the lookup. */
function stale(inode: InodeId): WeirError {
  const text = `Cannot open inode ${inode}: its FUSE node id has changed`;
  return new WeirError("Stale", text);
}

function keyOf({ inode, generation }: Node): string {
  return `${inode}/${generation}`;
}
