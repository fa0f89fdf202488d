/**
 * Lock delegations, as in NFSv4. SQLite makes nine lock calls per transaction, and each would be a log
 * entry. A client that keeps locking a file that nobody else locks therefore gets the right to grant
 * the file's locks itself. The masters answer all lock requests on it with `Busy` until the client has
 * returned the delegation, together with the locks that are held by then.
 *
 *   (none) --> acquiring --> held --> returning --> (none)
 *
 * A delegation is returned after a second, so a missed recall delays others by no more than that. It is
 * also returned at the first conflict between local owners, so that only the masters queue requests. If
 * it was well used and not recalled, the next lock requests another.
 *
 * Releasing locks in the background would be simpler, but another mount's non-blocking request
 * could then fail after the unlock had returned.
 *
 * Invariants
 * 1. A delegation is requested only while no lock command for the file is in flight, and none is sent
 *    until it has ended. The masters grant it only if `LockOwners` agrees with them, which from then
 *    on has exactly the locks that the session holds on the file.
 * 2. From before the request until the return, those locks are saved for a successor process.
 */
import type { Clock } from "../../lib/clock.ts";
import { lru } from "../../lib/collections/lru.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, SessionId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import {
  type FileLock,
  firstConflictingLock,
  maxReturnedLocks,
} from "../../rpc/inode-rules/locks.ts";
import type { Session } from "../session/session.ts";
import type { Waits } from "../session/waits.ts";
import type { LockOwners } from "./lock-owners.ts";
import { addCount } from "../../lib/collections/counts.ts";

const delegationMs = 1000;
/** A delegation takes two log entries. It is requested after this many within `delegationMs`. */
export const minCommands = 16;
/** How long the masters decide on a file's locks after a conflict, a recall or a refusal. */
const contendedMs = 10_000;
/** Each change scans and saves all locks of the file. */
const maxLocks = maxReturnedLocks / 2;

/** Storage that outlives this process. `inherited` has the rows that its predecessor left. */
export interface SavedLocks {
  readonly inherited: ReadonlyMap<InodeId, DelegatedLocks>;
  set(inode: InodeId, value: DelegatedLocks): void;
  delete(inode: InodeId): void;
}

interface DelegatedLocks {
  readonly session: SessionId;
  readonly locks: readonly FileLock[];
}

interface Delegation {
  readonly session: SessionId;
  state: "acquiring" | "held" | "returning";
  /** Resolves when the state is next `held`, or the delegation has ended. Never rejects. */
  settled: Promise<void>;
  /** Monotonic time from which no lock is granted, even if the timer is late. */
  readonly endMs: number;
  stops: (() => void)[];
  /** The number of lock commands that it has saved. */
  changeCount: number;
}

interface Dependencies {
  readonly session: Session;
  readonly clock: Clock;
  readonly owners: LockOwners;
  readonly waits: Pick<Waits, "watch">;
}

export class LockDelegations {
  /** Only a client with the right to take exclusive locks gets delegations. */
  hasLockedExclusively = false;
  readonly #parts: Dependencies;
  readonly #delegations = new Map<InodeId, Delegation>();
  /** The number of lock calls and rollbacks that are waiting for the masters. */
  readonly #inFlight = new Map<InodeId, number>();
  /** The lock commands since a monotonic time, which lies ahead while the file is contended. */
  readonly #demand = lru<InodeId, { readonly sinceMs: number; count: number }>(1024);
  #saved: SavedLocks | undefined;
  #isClosed = false;

  constructor(parts: Dependencies) {
    this.#parts = parts;
  }

  /** Returns the delegations of the process whose session was resumed, and saves all later ones. */
  async saveIn(saved: SavedLocks): Promise<void> {
    this.#saved = saved;
    await Promise.all([...saved.inherited].map(([inode, held]) => this.#send(inode, held)));
    for (const inode of saved.inherited.keys()) saved.delete(inode);
  }

  /** Returns undefined if the masters decide on the file's locks. */
  stateOf(inode: InodeId): Delegation["state"] | undefined {
    return this.#delegations.get(inode)?.state;
  }

  async settled(inode: InodeId): Promise<void> {
    await this.#delegations.get(inode)?.settled;
  }

  /** Records that a lock command is about to be sent. Returns the function that records its end. */
  begin(inode: InodeId): () => void {
    const nowMs = this.#parts.clock.monotonicMs();
    const demand = this.#demand.get(inode);
    if (demand === undefined || nowMs - demand.sinceMs > delegationMs)
      this.#demand.set(inode, { sinceMs: nowMs, count: 1 });
    else if (nowMs >= demand.sinceMs) demand.count++;
    addCount(this.#inFlight, inode, 1);
    return () => addCount(this.#inFlight, inode, -1);
  }

  /** Starts to acquire the file's delegation as the user of `caller`, if that is worthwhile. */
  request(inode: InodeId, caller: Session): void {
    const { clock, owners } = this.#parts;
    const [session, demand, nowMs] = [caller.current, this.#demand.get(inode), clock.monotonicMs()];
    if (session === undefined || demand === undefined || !this.hasLockedExclusively) return;
    if (demand.count < minCommands || nowMs - demand.sinceMs > delegationMs) return;
    if (this.#inFlight.has(inode) || this.#delegations.has(inode)) return;
    if (owners.heldOn(inode).length >= maxLocks) return;
    this.#demand.delete(inode);
    const endMs = nowMs + delegationMs;
    const settled = Promise.resolve();
    const delegation: Delegation = {
      session,
      state: "acquiring",
      settled,
      endMs,
      stops: [],
      changeCount: 0,
    };
    this.#delegations.set(inode, delegation);
    this.changed(inode);
    delegation.settled = this.#acquire(inode, delegation, caller);
  }

  /** Returns whether the caller may record `lock` as held. If not, the delegation is returned. */
  grants(inode: InodeId, lock: FileLock): boolean {
    const held = this.locksOn(inode);
    if (held === undefined) return false;
    if (firstConflictingLock(lock, held) === undefined) return true;
    this.#backOff(inode);
    this.#return(inode);
    return false;
  }

  /** Returns all locks on the file, or undefined unless this client has its delegation. */
  locksOn(inode: InodeId): FileLock[] | undefined {
    const { clock, owners, session } = this.#parts;
    const delegation = this.#delegations.get(inode);
    if (delegation?.state !== "held") return undefined;
    if (delegation.session === session.current && clock.monotonicMs() < delegation.endMs)
      return owners.heldOn(inode);
    this.#return(inode);
    return undefined;
  }

  /** Must be called after each change of the file's locks in `LockOwners`. */
  changed(inode: InodeId): void {
    const delegation = this.#delegations.get(inode);
    if (delegation === undefined) return;
    delegation.changeCount++;
    const locks = this.#parts.owners.heldOn(inode);
    this.#saved?.set(inode, { session: delegation.session, locks });
    if (locks.length >= maxLocks) this.#return(inode);
  }

  /** Resolves once the file has no delegation. */
  async end(inode: InodeId): Promise<void> {
    while (this.#delegations.has(inode)) {
      this.#return(inode);
      await this.settled(inode);
    }
  }

  /** Leaves the delegations to the end of the session, or to the process that resumes it. */
  close(): void {
    this.#isClosed = true;
    for (const { stops } of this.#delegations.values()) for (const stop of stops) stop();
  }

  async #acquire(inode: InodeId, delegation: Delegation, caller: Session): Promise<void> {
    const { clock, waits, owners } = this.#parts;
    const { session, endMs } = delegation;
    const command = { kind: "delegateLocks", inode, locks: owners.heldOn(inode) } as const;
    const operation = `Cannot get the lock delegation of inode ${inode}`;
    try {
      // A request that timed out could still be applied after the return that is meant to undo it.
      const { wait } = await caller.patient().execute(command, operation, { session });
      const giveBack = () => this.#return(inode);
      delegation.state = "held";
      if (this.#isClosed) return;
      const leftMs = Math.max(0, endMs - clock.monotonicMs());
      delegation.stops = [waits.watch(wait, giveBack), clock.after(leftMs, giveBack)];
    } catch (error) {
      this.#backOff(inode);
      if (error instanceof WeirError && error.outcome === "notApplied") this.#forget(inode);
      else await this.#finish(inode, delegation);
    }
  }

  #return(inode: InodeId): void {
    const delegation = this.#delegations.get(inode);
    if (delegation?.state === "held") delegation.settled = this.#finish(inode, delegation);
  }

  async #finish(inode: InodeId, delegation: Delegation): Promise<void> {
    delegation.state = "returning";
    for (const stop of delegation.stops) stop();
    // A back-off is either in `#demand` already, or replaces this when the masters report a recall.
    if (!this.#demand.has(inode)) {
      const sinceMs = this.#parts.clock.monotonicMs();
      this.#demand.set(inode, { sinceMs, count: delegation.changeCount });
    }
    const locks = this.#parts.owners.heldOn(inode);
    await this.#send(inode, { session: delegation.session, locks });
    this.#forget(inode);
  }

  /** Returns a delegation, retrying for as long as its session lives. Never rejects. */
  async #send(inode: InodeId, { session, locks }: DelegatedLocks): Promise<void> {
    const { clock, session: own } = this.#parts;
    const command = { kind: "returnLocks", inode, locks } as const;
    const operation = `Cannot return the lock delegation of inode ${inode}`;
    for (const retry = new Retry(policies.slow, { clock }); own.current === session;) {
      try {
        const { isRecalled } = await own.patient().execute(command, operation, { session });
        if (isRecalled) this.#backOff(inode);
        return;
      } catch (error) {
        if (hasCode(error, "SessionExpired")) return;
      }
      await retry.pause();
    }
  }

  #backOff(inode: InodeId): void {
    this.#demand.set(inode, { sinceMs: this.#parts.clock.monotonicMs() + contendedMs, count: 0 });
  }

  #forget(inode: InodeId): void {
    this.#delegations.delete(inode);
    this.#saved?.delete(inode);
  }
}
