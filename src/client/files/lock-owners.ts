/**
 * Which programs of this client may have locks, so that the end of one that has none costs nothing, and who of them waits.
 *
 * Invariants
 * 1. An owner is known from before the masters are asked for a lock until they are told that all of his are over, or their
 *    session is: then he has none.
 * 2. What a program was told that it has is in `held` until it wants to have it no more.
 */
import type { InodeId, Position, SessionId } from "../../lib/ids.ts";
import {
  type FileLock,
  type LockRange,
  type OwnRange,
  partsWithin,
  withLock,
  withoutRange,
} from "../../rpc/posix/locks.ts";

type Owner = Pick<LockRange, "family" | "owner">;

interface Locks {
  readonly session: SessionId;
  readonly held: readonly FileLock[];
}

export class LockOwners {
  /** Inode → owner → his locks there, and the session that they are of. */
  readonly #owners = new Map<InodeId, Map<string, Locks>>();
  /** Waits for locks, and whom to tell of their end. */
  readonly #waits = new Map<Position, () => void>();

  add(inode: InodeId, owner: Owner, session: SessionId): void {
    const { held } = this.#locksOf(inode, owner, session);
    this.#put(inode, owner, { session, held });
  }

  sessionOf(inode: InodeId, owner: Owner): SessionId | undefined {
    return this.#owners.get(inode)?.get(nameOf(owner))?.session;
  }

  /** What an owner has in a range, cut to that. */
  heldIn(inode: InodeId, range: OwnRange): FileLock[] {
    return partsWithin(range, this.#locksOf(inode, range, range.session).held);
  }

  /** The owner has the lock, in the place of what he had there. */
  hold(inode: InodeId, lock: FileLock): void {
    const { session } = lock;
    const { held } = this.#locksOf(inode, lock, session);
    this.#put(inode, lock, { session, held: withLock(lock, held) });
  }

  /** The owner has nothing in the range any more, and is known all the same. */
  drop(inode: InodeId, range: LockRange): void {
    const session = this.sessionOf(inode, range);
    if (session === undefined) return;
    const { held } = this.#locksOf(inode, range, session);
    this.#put(inode, range, { session, held: withoutRange({ session, ...range }, held) });
  }

  remove(inode: InodeId, owner: Owner): void {
    const there = this.#owners.get(inode);
    there?.delete(nameOf(owner));
    if (there?.size === 0) this.#owners.delete(inode);
  }

  /** A session is over: forgets its owners, and answers the inodes on which one had a lock. Who only asked has lost nothing. */
  ended(session: SessionId): InodeId[] {
    const inodes: InodeId[] = [];
    for (const [inode, there] of this.#owners) {
      const lost = [...there].filter(([, of]) => of.session === session);
      if (lost.some(([, { held }]) => held.length > 0)) inodes.push(inode);
      for (const [owner] of lost) there.delete(owner);
      if (there.size === 0) this.#owners.delete(inode);
    }
    this.wakeAll();
    return inodes;
  }

  /** `wake` is called when the wait may be over; the returned function calls it off. */
  watch(wait: Position, wake: () => void): () => void {
    this.#waits.set(wait, wake);
    return () => this.#waits.delete(wait);
  }

  /** Waits that are over, of whatever client. */
  wake(waits: readonly Position[]): void {
    if (this.#waits.size === 0) return;
    for (const wait of waits) this.#waits.get(wait)?.();
  }

  /** Any wait may be over. */
  wakeAll(): void {
    for (const wake of [...this.#waits.values()]) wake();
  }

  #locksOf(inode: InodeId, owner: Owner, session: SessionId): Locks {
    const known = this.#owners.get(inode)?.get(nameOf(owner));
    return known?.session === session ? known : { session, held: [] };
  }

  #put(inode: InodeId, owner: Owner, locks: Locks): void {
    const there = this.#owners.get(inode);
    if (there === undefined) this.#owners.set(inode, new Map([[nameOf(owner), locks]]));
    else there.set(nameOf(owner), locks);
  }
}

function nameOf({ family, owner }: Owner): string {
  return `${family} ${owner}`;
}
