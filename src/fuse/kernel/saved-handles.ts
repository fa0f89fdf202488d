/**
 * Saves the state of open file handles, so that they survive a restart of the mount process.
 *
 * Invariant: a handle is marked dirty before a write starts, and stays dirty until its writes are
 * committed. After a restart, a dirty handle may have lost data, so all calls on it fail with EIO.
 */
import { constants } from "node:fs";
import { isDeepStrictEqual } from "node:util";
import pMap from "p-map";
import type { HandleState } from "../../client/file-system.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { Caller } from "../../rpc/protocol/namespace.ts";
import type { PosixOperations } from "../operations.ts";
import type { SavedState, SavedTable } from "../saved-state.ts";
import type { Node } from "./nodes.ts";
import type { Body } from "./protocol/requests.ts";

const reopenConcurrency = 64;

export interface SavedHandle {
  /** Id of the FUSE request that opened this handle. */
  readonly request: number;
  readonly node: Node;
  readonly caller: Caller | undefined;
  /** Flags of open(2). */
  readonly flags: number;
  /** Version of the file when it was opened. */
  readonly version: number;
  /** Whether its I/O bypasses the page cache. */
  readonly isDirect: boolean;
  /**
   * The id under which the kernel knows the handle's backing file, if the handle uses passthrough.
   */
  readonly backing: number | undefined;
  readonly state: HandleState;
  /** Whether a lock was ever requested through this handle. */
  readonly hasLocked?: boolean;
}

/**
 * Returns the files whose unfinished overwrite (draft) can be resumed after a restart, because none
 * of its handles has lost a write.
 */
export function intactDrafts(state: SavedState, failedHandles: readonly number[]): InodeId[] {
  const isIntact = new Map<InodeId, boolean>();
  for (const [handle, saved] of state.table<SavedHandle>("handles").inherited) {
    const { inode } = saved.node;
    if (saved.state.draft === undefined || isIntact.get(inode) === false) continue;
    isIntact.set(inode, !saved.state.isDirty && !failedHandles.includes(handle));
  }
  return [...isIntact.keys()].filter((inode) => isIntact.get(inode));
}

/**
 * Makes all inherited handles fail, after the cluster was restored from a backup. A reader has seen
 * part of version 5 of a file, and the backup has version 3. Two later writes make a different version
 * 5, which neither this handle nor its cached pages may pass for.
 */
export function abandonHandles(state: SavedState): void {
  state.rewrite<SavedHandle>("handles", (saved) => ({
    ...saved,
    version: -1,
    state: { isDirty: true, wrote: saved.state.wrote },
  }));
}

export class SavedHandles {
  readonly #operations: PosixOperations;
  readonly #table: SavedTable<SavedHandle>;
  readonly #open = new Map<number, { saved: SavedHandle; writesInFlight: number }>();

  constructor(operations: PosixOperations, state: SavedState) {
    this.#operations = operations;
    this.#table = state.table("handles");
    for (const [handle, saved] of this.#table.inherited) {
      this.#open.set(handle, { saved, writesInFlight: 0 });
    }
  }

  /**
   * Reopens the handles that were open before the mount process restarted. `failed` lists those
   * that lost a write during the restart; every later call on them fails.
   */
  async reopenAll(
    failed: readonly number[],
    onReopened: (handle: number, saved: SavedHandle) => void,
  ): Promise<void> {
    const reopen = async ([handle, saved]: [number, SavedHandle]) => {
      const { node, caller, flags, state, hasLocked = false } = saved;
      const by = caller === undefined ? this.#operations : this.#operations.as(caller);
      const resumed = { ...state, hasLocked, isDirty: state.isDirty || failed.includes(handle) };
      if (await by.reopen(handle, { inode: node.inode, flags, resumed })) onReopened(handle, saved);
      this.#refresh(handle);
    };
    await pMap(this.#table.inherited, reopen, { concurrency: reopenConcurrency });
  }

  /** Runs `serve` for a FUSE request, and updates the saved state of the file handle it uses. */
  during<T>(body: Body, serve: () => Promise<T>): Promise<T> {
    if (body.kind === "copyFileRange") return this.#writing(body.to.handle, serve);
    if (!("handle" in body) || body.handle === undefined) return serve();
    const { kind, handle } = body;
    const refresh = () => this.#refresh(handle);
    if (body.kind === "write" && !body.isSynchronous) return this.#writing(handle, serve);
    if (kind === "write" || kind === "fallocate" || kind === "setattr") {
      // Clear the handle's saved dirty flag only after the reply is sent. If this process crashes
      // before replying, the kernel resends the request. The flag makes the next process fail that
      // request instead of applying an append twice.
      return this.#writing(handle, serve).finally(() => setImmediate(refresh));
    }
    if (kind === "flush" || kind === "fsync") return serve().finally(refresh);
    if (kind === "release") return serve().finally(() => this.closed(handle));
    if (kind === "setlk" && this.#open.get(handle)?.saved.hasLocked !== true) {
      this.#update(handle, { hasLocked: true });
    }
    return serve();
  }

  /**
   * Returns the handle that a FUSE request opened, if any. Used when the kernel resends an open
   * after a restart.
   */
  openedBy(request: number): number | undefined {
    return [...this.#open].find(([, { saved }]) => saved.request === request)?.[0];
  }

  has(handle: number): boolean {
    return this.#open.has(handle);
  }

  opened(handle: number, opened: Omit<SavedHandle, "state">): SavedHandle {
    const saved = { state: this.#operations.stateOf(handle)!, ...opened };
    this.#open.set(handle, { saved, writesInFlight: 0 });
    this.#table.set(handle, saved);
    return saved;
  }

  /** Marks the handle dirty in the saved state, so that a crash is noticed, then runs `write`. */
  async #writing<T>(handle: number, write: () => Promise<T>): Promise<T> {
    const open = this.#open.get(handle);
    if (open === undefined) return write();
    const { state } = open.saved;
    if (!state.isDirty) this.#update(handle, { state: { ...state, isDirty: true, wrote: true } });
    open.writesInFlight++;
    try {
      return await write();
    } finally {
      open.writesInFlight--;
    }
  }

  /** Saves the current state of a handle if it has changed. */
  #refresh(handle: number): void {
    const open = this.#open.get(handle);
    const state = this.#operations.stateOf(handle);
    if (open === undefined || state === undefined || open.writesInFlight > 0) return;
    if (!isDeepStrictEqual(state, open.saved.state)) this.#update(handle, { state });
  }

  /**
   * Saves the state of all handles that can write or have used locks. It can change between
   * requests, for example when a background commit completes or fails.
   */
  refreshAll(): void {
    for (const [handle, { saved }] of this.#open) {
      const mayWrite = (saved.flags & (constants.O_WRONLY | constants.O_RDWR)) !== 0;
      if (mayWrite || saved.hasLocked === true) this.#refresh(handle);
    }
  }

  closed(handle: number): void {
    if (this.#open.delete(handle)) this.#table.delete(handle);
  }

  #update(handle: number, change: Partial<SavedHandle>): void {
    const open = this.#open.get(handle);
    if (open === undefined) return;
    open.saved = { ...open.saved, ...change };
    this.#table.set(handle, open.saved);
  }
}
