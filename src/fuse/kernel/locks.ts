/**
 * Serves the kernel's lock requests. flock(2) and F_OFD_… locks belong to an open file, other
 * fcntl(2) locks to a process. An owner is an opaque 8-byte value.
 *
 * Invariants
 * 1. A lock is released when its owner closes any descriptor of the file, and at the latest with
 *    the handle that acquired it. For flock(2) and F_OFD_… locks, and for handles closed without
 *    FLUSH, RELEASE is the only notification.
 * 2. A lock request waits for the locks that an earlier RELEASE is still giving up. close(2) does
 *    not wait for RELEASE, so a program could otherwise be refused because of a file that it has
 *    closed. Worse, the owner is derived from the address of the open file, which the kernel reuses:
 *    the late unlock could remove a lock that was taken through the next open.
 * 3. Another mount's RELEASE cannot be awaited like that. HDF5 locks each file with flock(2), never
 *    waits, and unlocks by closing. If one host closes a file and then tells another to open it, the
 *    lock may still be held. So a refusal because of another mount's flock(2) lock is delayed.
 */
import { addToSet, deleteFromSet } from "../../lib/collections/groups.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil } from "../../lib/retry/retry.ts";
import { endless, type LockRange, type RequestedLock } from "../../rpc/inode-rules/locks.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { PosixOperations } from "../operations.ts";
import { SavedState, type SavedTable } from "../saved-state.ts";
import { emptyReply, lockReply, type KernelResponse } from "./protocol/replies.ts";
import type { LockBody } from "./protocol/requests.ts";

/** The time that another mount gets to release the lock of a closed file, which takes two commits. */
const releaseGraceMs = 250;

export class KernelLocks {
  readonly #operations: PosixOperations;
  readonly #onLocked: (handle: number, status: FileStatus) => Promise<void>;
  /**
   * The lock owners that may hold byte-range locks, by inode and then by the file handle they used.
   */
  readonly #owners = new Map<InodeId, Map<number, Set<string>>>();
  /** Owners that have closed the file and whose locks are still being released. */
  readonly #closing = new Set<{ node: InodeId; owner: string; handles: number[] }>();
  /** The RELEASE requests in flight for handles that may hold locks. */
  readonly #releases = new Map<InodeId, Set<Promise<void>>>();
  /**
   * A saved copy of the lock owners, so that their locks can still be released after the FUSE
   * process restarts.
   */
  readonly #saved: SavedTable<Pick<LockBody, "handle" | "owner">[], InodeId>;

  /**
   * `onLocked` is awaited with the file's current status before each lock is reported as granted.
   */
  constructor(
    operations: PosixOperations,
    onLocked: (handle: number, status: FileStatus) => Promise<void>,
    state = new SavedState(),
  ) {
    this.#operations = operations;
    this.#onLocked = onLocked;
    this.#saved = state.table("lockOwners");
    for (const [node, owners] of this.#saved.inherited) {
      for (const owner of owners) this.#add(node, owner);
    }
  }

  /** Returns whether programs on this mount may hold byte-range locks on the file. */
  areOn(node: InodeId): boolean {
    return this.#owners.has(node);
  }

  /** Handles F_GETLK: reports a lock that would conflict with the requested one, if any. */
  async test(node: InodeId, body: LockBody): Promise<KernelResponse> {
    const releases = this.#releases.get(node);
    if (releases !== undefined) await Promise.allSettled(releases);
    return { reply: lockReply(await this.#operations.files.testLock(node, lockRequestOf(body))) };
  }

  async set(
    node: InodeId,
    body: LockBody,
    signal: AbortSignal | undefined,
  ): Promise<KernelResponse> {
    const request = lockRequestOf(body);
    if (body.type === "unlock") {
      await this.#operations.files.unlock(node, request);
      return { reply: emptyReply };
    }
    const releases = this.#releases.get(node);
    if (releases !== undefined) await Promise.allSettled(releases);
    if (request.family === "fcntl") this.#enter(node, body);
    const { waits } = body;
    const follow = (status: FileStatus) => this.#onLocked(body.handle, status);
    const lock = () => this.#operations.files.lock(node, request, { waits, signal, follow });
    await lock().catch(async (error: unknown) => {
      const mayBeClosed = request.family === "flock" && hasCode(error, "Locked");
      if (!mayBeClosed || !(await this.#becomesFree(node, request))) throw error;
      await lock();
    });
    // Record the lock owner again. While this request waited, another thread may have closed the
    // file, which removes that record.
    if (request.family === "fcntl") this.#enter(node, body);
    const giveBack = () => this.#operations.files.unlock(node, request).catch(() => undefined);
    return { reply: emptyReply, onLost: () => void giveBack() };
  }

  /** Waits briefly for other mounts to release the locks that block a request (invariant 3). */
  async #becomesFree(node: InodeId, request: RequestedLock): Promise<boolean> {
    let isFree = false;
    await pollUntil(policies.poll, { timeoutMs: releaseGraceMs }, async () => {
      const obstacle = await this.#operations.files.testLock(node, request);
      isFree = obstacle === undefined;
      // Only this mount's locks show their process.
      return obstacle?.process !== 0;
    });
    return isFree;
  }

  /** Releases an owner's byte-range locks when it closes a descriptor of the file. */
  async closed(node: InodeId, owner: string): Promise<void> {
    const byHandle = this.#owners.get(node);
    if (byHandle === undefined) return;
    const handles: number[] = [];
    for (const [handle, owners] of byHandle) {
      if (owners.delete(owner)) handles.push(handle);
      if (owners.size === 0) byHandle.delete(handle);
    }
    if (byHandle.size === 0) this.#owners.delete(node);
    if (handles.length === 0) return;
    const closing = { node, owner, handles };
    this.#closing.add(closing);
    try {
      await this.#operations.files.unlock(node, allOf("fcntl", owner));
    } finally {
      this.#closing.delete(closing);
      this.#save(node);
    }
  }

  /**
   * Releases a handle's locks once `closing`, which commits its writes, has ended. Must be called
   * as soon as RELEASE arrives. `flockOwner` is set if the handle held a flock(2) lock.
   */
  release(
    node: InodeId,
    { handle, flockOwner }: { readonly handle: number; readonly flockOwner: string | undefined },
    closing: Promise<void>,
  ): Promise<void> {
    const release = closing.finally(() => this.#unlockAll(node, handle, flockOwner));
    if (flockOwner === undefined && this.#owners.get(node)?.has(handle) !== true) return release;
    addToSet(this.#releases, node, release);
    return release.finally(() => deleteFromSet(this.#releases, node, release));
  }

  async #unlockAll(node: InodeId, handle: number, flockOwner: string | undefined): Promise<void> {
    const owners = this.#owners.get(node)?.get(handle) ?? [];
    for (const owner of [...owners]) await this.closed(node, owner);
    if (flockOwner !== undefined)
      await this.#operations.files.unlock(node, allOf("flock", flockOwner));
  }

  #enter(node: InodeId, body: LockBody): void {
    if (this.#owners.get(node)?.get(body.handle)?.has(body.owner) === true) return;
    this.#add(node, body);
    this.#save(node);
  }

  #add(node: InodeId, { handle, owner }: Pick<LockBody, "handle" | "owner">): void {
    let byHandle = this.#owners.get(node);
    if (byHandle === undefined) this.#owners.set(node, (byHandle = new Map<number, Set<string>>()));
    addToSet(byHandle, handle, owner);
  }

  #save(node: InodeId): void {
    const open = [...(this.#owners.get(node) ?? [])].flatMap(([handle, owners]) =>
      [...owners].map((owner) => ({ handle, owner })),
    );
    const closing = [...this.#closing]
      .filter((each) => each.node === node)
      .flatMap(({ owner, handles }) => handles.map((handle) => ({ handle, owner })));
    if (open.length + closing.length === 0) this.#saved.delete(node);
    else this.#saved.set(node, [...open, ...closing]);
  }
}

function allOf(family: LockRange["family"], owner: string): LockRange {
  return { family, owner, from: 0, to: endless };
}

/** @throws WeirError `InvalidArgument` if the range starts beyond the maximum offset */
function lockRequestOf({ family, owner, start, end, type, process }: LockBody): RequestedLock {
  if (start >= endless - 1) {
    throw new WeirError(
      "InvalidArgument",
      `Cannot lock from byte ${start}: the offset is too large`,
    );
  }
  // The kernel's end is inclusive, and its maximum value means end of file.
  const to = end >= endless - 1 ? endless : end + 1;
  return { family, owner, from: start, to, isExclusive: type === "write", process };
}
