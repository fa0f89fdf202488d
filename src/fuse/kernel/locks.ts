/**
 * Locks as the kernel asks for them: flock(2) on behalf of an open file, fcntl(2) on behalf of a process, or of an open file where
 * it says F_OFD_…. An owner is 8 bytes that mean something to the kernel alone.
 *
 * Invariant: a lock ends when its owner closes the file by any descriptor, and at the latest with the open file that it was taken
 * by: the kernel tells only the release of an open file that has F_OFD_… locks, or that is closed without a flush.
 */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId } from "../../lib/ids.ts";
import { endless, type LockRange, type LockWanted } from "../../rpc/posix/locks.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { PosixOperations } from "../operations.ts";
import { SavedState, type SavedTable } from "../saved-state.ts";
import { emptyReply, lockReply } from "./protocol/replies.ts";
import type { LockBody } from "./protocol/requests.ts";
import type { Answer } from "./service.ts";

export class KernelLocks {
  readonly #operations: PosixOperations;
  readonly #onLocked: (handle: number, status: FileStatus) => Promise<void>;
  /** Inode → open file → owners that took locks on bytes by it, and have not closed since. */
  readonly #owners = new Map<InodeId, Map<number, Set<string>>>();
  /** Owners that have closed the file and whose locks are still being released. */
  readonly #closing = new Set<{ node: InodeId; owner: string; handles: number[] }>();
  /** Both of these, so that a successor process releases the locks if this one cannot. */
  readonly #saved: SavedTable<Pick<LockBody, "handle" | "owner">[], InodeId>;

  /** `onLocked`: the file as whoever has the lock is to see it; he has it once that is done. */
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

  /** Whether programs of this mount may have locks on bytes of the file. */
  areOn(node: InodeId): boolean {
    return this.#owners.has(node);
  }

  /** F_GETLK. */
  async test(node: InodeId, body: LockBody): Promise<Answer> {
    return { reply: lockReply(await this.#operations.testLock(node, wantedBy(body))) };
  }

  async set(node: InodeId, body: LockBody, signal: AbortSignal | undefined): Promise<Answer> {
    const wanted = wantedBy(body);
    if (body.type === "unlock") {
      await this.#operations.unlock(node, wanted);
      return { reply: emptyReply };
    }
    if (wanted.family === "fcntl") this.#enter(node, body);
    const { waits } = body;
    const follow = (status: FileStatus) => this.#onLocked(body.handle, status);
    await this.#operations.lock(node, wanted, { waits, signal, follow });
    // Another thread may have closed the file while this one waited: its owner was forgotten then.
    if (wanted.family === "fcntl") this.#enter(node, body);
    const giveBack = () => this.#operations.unlock(node, wanted).catch(() => undefined);
    return { reply: emptyReply, onLost: () => void giveBack() };
  }

  /** An owner has closed a descriptor of the file. */
  async closed(node: InodeId, owner: string): Promise<void> {
    const there = this.#owners.get(node);
    if (there === undefined) return;
    const handles: number[] = [];
    for (const [handle, owners] of there) {
      if (owners.delete(owner)) handles.push(handle);
      if (owners.size === 0) there.delete(handle);
    }
    if (there.size === 0) this.#owners.delete(node);
    if (handles.length === 0) return;
    const closing = { node, owner, handles };
    this.#closing.add(closing);
    try {
      await this.#operations.unlock(node, allOf("fcntl", owner));
    } finally {
      this.#closing.delete(closing);
      this.#save(node);
    }
  }

  /** An open file is gone; `flockOwner`: it had a lock by flock(2). */
  async released(node: InodeId, handle: number, flockOwner: string | undefined): Promise<void> {
    const owners = this.#owners.get(node)?.get(handle) ?? [];
    for (const owner of [...owners]) await this.closed(node, owner);
    if (flockOwner !== undefined) await this.#operations.unlock(node, allOf("flock", flockOwner));
  }

  #enter(node: InodeId, body: LockBody): void {
    if (this.#owners.get(node)?.get(body.handle)?.has(body.owner) === true) return;
    this.#add(node, body);
    this.#save(node);
  }

  #add(node: InodeId, { handle, owner }: Pick<LockBody, "handle" | "owner">): void {
    let there = this.#owners.get(node);
    if (there === undefined) this.#owners.set(node, (there = new Map<number, Set<string>>()));
    const owners = there.get(handle);
    if (owners === undefined) there.set(handle, new Set([owner]));
    else owners.add(owner);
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

/** @throws WeirError `InvalidArgument` for bytes that no file has */
function wantedBy({ family, owner, start, end, type, process }: LockBody): LockWanted {
  if (start >= endless - 1) {
    throw new WeirError("InvalidArgument", `Cannot lock from byte ${String(start)}: it is too far`);
  }
  // The kernel names the last byte; the last of all is the end of any file.
  const to = end >= endless - 1 ? endless : end + 1;
  return { family, owner, from: start, to, isExclusive: type === "write", process };
}
