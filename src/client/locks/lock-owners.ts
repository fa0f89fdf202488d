/**
 * Tracks which file locks this client holds or is waiting for, by POSIX lock owner. Closing a file
 * that has no locks then needs no unlock request to the masters.
 *
 * Invariants
 * 1. An owner is registered before its first lock request is sent. It stays registered until it
 *    unlocks the whole file or its session ends.
 * 2. A lock reported as granted stays in `held` until its owner releases it.
 */
import type { InodeId, SessionId } from "../../lib/ids.ts";
import {
  type FileLock,
  type LockRange,
  type OwnRange,
  partsWithin,
  withLock,
  withoutRange,
} from "../../rpc/inode-rules/locks.ts";

type Owner = Pick<LockRange, "family" | "owner">;

interface Locks {
  readonly session: SessionId;
  readonly held: readonly FileLock[];
}

export class LockOwners {
  /** For each inode and lock owner: the locks held, and the session that acquired them. */
  readonly #owners = new Map<InodeId, Map<string, Locks>>();
  /** The last queued rollback of each owner, by inode and owner. */
  readonly #rollbacks = new Map<string, Promise<void>>();

  add(inode: InodeId, owner: Owner, session: SessionId): void {
    const { held } = this.#locksOf(inode, owner, session);
    this.#put(inode, owner, { session, held });
  }

  sessionOf(inode: InodeId, owner: Owner): SessionId | undefined {
    return this.#owners.get(inode)?.get(nameOf(owner))?.session;
  }

  /** Returns an owner's locks, clipped to the range. */
  heldIn(inode: InodeId, range: OwnRange): FileLock[] {
    return partsWithin(range, this.#locksOf(inode, range, range.session).held);
  }

  /** Returns the locks of all owners on a file. */
  heldOn(inode: InodeId): FileLock[] {
    return [...(this.#owners.get(inode)?.values() ?? [])].flatMap(({ held }) => held);
  }

  /** Records a lock, replacing the owner's previous locks in its range. */
  hold(inode: InodeId, lock: FileLock): void {
    const { session } = lock;
    const { held } = this.#locksOf(inode, lock, session);
    this.#put(inode, lock, { session, held: withLock(lock, held) });
  }

  /** Removes the owner's locks in the range but keeps the owner registered. */
  drop(inode: InodeId, range: LockRange): void {
    const session = this.sessionOf(inode, range);
    if (session === undefined) return;
    const { held } = this.#locksOf(inode, range, session);
    this.#put(inode, range, { session, held: withoutRange({ session, ...range }, held) });
  }

  remove(inode: InodeId, owner: Owner): void {
    const owners = this.#owners.get(inode);
    owners?.delete(nameOf(owner));
    if (owners?.size === 0) this.#owners.delete(inode);
  }

  /** Removes the owners of an ended session and returns the inodes on which they held locks. */
  ended(session: SessionId): InodeId[] {
    const inodes: InodeId[] = [];
    for (const [inode, owners] of this.#owners) {
      const lost = [...owners].filter(([, locks]) => locks.session === session);
      if (lost.some(([, { held }]) => held.length > 0)) inodes.push(inode);
      for (const [owner] of lost) owners.delete(owner);
      if (owners.size === 0) this.#owners.delete(inode);
    }
    return inodes;
  }

  /** Runs `rollBack`, which must not reject, after the owner's earlier rollbacks have ended. */
  queueRollback(inode: InodeId, owner: Owner, rollBack: () => Promise<void>): void {
    const key = `${inode} ${nameOf(owner)}`;
    const done = (this.#rollbacks.get(key) ?? Promise.resolve()).then(rollBack).finally(() => {
      if (this.#rollbacks.get(key) === done) this.#rollbacks.delete(key);
    });
    this.#rollbacks.set(key, done);
  }

  isRollingBack(inode: InodeId, owner: Owner): boolean {
    return this.#rollbacks.has(`${inode} ${nameOf(owner)}`);
  }

  #locksOf(inode: InodeId, owner: Owner, session: SessionId): Locks {
    const known = this.#owners.get(inode)?.get(nameOf(owner));
    return known?.session === session ? known : { session, held: [] };
  }

  #put(inode: InodeId, owner: Owner, locks: Locks): void {
    const owners = this.#owners.get(inode);
    if (owners === undefined) this.#owners.set(inode, new Map([[nameOf(owner), locks]]));
    else owners.set(nameOf(owner), locks);
  }
}

function nameOf({ family, owner }: Owner): string {
  return `${family} ${owner}`;
}
