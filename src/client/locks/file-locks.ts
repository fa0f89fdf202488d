/**
 * Cluster-wide file locks, stored by the masters under this client's session. A new lock owner sees
 * all writes made before the lock was released, even through handles that are already open. While
 * this client has a file's delegation (delegations.ts), it grants that file's locks itself.
 *
 * Invariants
 * 1. This client commits its writes to a file before releasing a lock on it.
 * 2. After a lock is granted, all handles read the version at that time or a later one.
 * 3. A failed release is retried while the session lives; until then its owner gets no new lock.
 * 4. Locks are lost with their session. Handles open at that time fail from then on.
 */
import { waitAtMost } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, Position } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { pollUntil, Retry } from "../../lib/retry/retry.ts";
import {
  endless,
  type FileLock,
  firstConflictingLock,
  gapsIn,
  isWhole,
  type LockRange,
  type RequestedLock,
  type OwnRange,
} from "../../rpc/inode-rules/locks.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { InodeMetadata } from "../inodes/inode-metadata.ts";
import type { ResponseFreshness } from "../metadata/cache.ts";
import type { InodeClientOptions } from "../inode-client-options.ts";
import type { SharedFiles } from "../files/shared-files.ts";
import type { LockDelegations } from "./delegations.ts";
import type { LockOwners } from "./lock-owners.ts";
import { pollWithoutFeedMs, type Waits } from "../session/waits.ts";
import type { LockOptions } from "../file-system.ts";
import { OutageWait } from "../../rpc/leader-discovery/outages.ts";
import { isDataSetId } from "../../lib/ids.ts";
import { asWait } from "../../lib/waits.ts";
import { forLock } from "../retry-while-busy.ts";

/** A request sends a recall with this many attempts, and from then on with one in this many. */
const recallEvery = 8;

interface Dependencies {
  readonly inodes: Pick<InodeMetadata, "read" | "leasedOrFetchedStatus">;
  readonly files: Pick<SharedFiles, "get">;
  readonly lockOwners: LockOwners;
  readonly delegations: LockDelegations;
  readonly waits: Waits;
}

export class FileLocks {
  readonly #options: InodeClientOptions;
  readonly #metadata: Dependencies["inodes"];
  readonly #files: Dependencies["files"];
  readonly #owners: LockOwners;
  readonly #delegations: LockDelegations;
  readonly #waits: Waits;

  constructor(options: InodeClientOptions, parts: Dependencies) {
    const { inodes, files, lockOwners, delegations, waits } = parts;
    this.#delegations = delegations;
    this.#options = options;
    this.#metadata = inodes;
    this.#files = files;
    this.#owners = lockOwners;
    this.#waits = waits;
  }

  /**
   * Acquires a lock and returns the file's status as of the moment it was granted.
   * @throws WeirError `Locked`, `Deadlock`, `TooManyLocks`, `Cancelled`
   */
  async lock(
    inode: InodeId,
    requested: RequestedLock,
    { waits = false, signal, follow }: LockOptions = {},
  ): Promise<FileStatus> {
    const { session } = this.#options;
    // As on NFS, an exclusive lock needs a file that can be written. Shared locks, which HDF5 takes on
    // every file that it opens, then cannot conflict with anything, and need no master.
    if (isDataSetId(inode) && requested.isExclusive)
      throw new WeirError(
        "ReadOnly",
        `Cannot lock inode ${inode} exclusively: it is in a data set`,
      );
    if (isDataSetId(inode)) return this.#metadata.leasedOrFetchedStatus(inode);
    await this.#awaitRollback(inode, requested);
    // Commit pending writes first. This request may downgrade our exclusive lock to a shared one,
    // which lets other clients read the file.
    if (!requested.isExclusive) await this.#publish(inode);
    for (let recalls: Retry | undefined; ;) {
      const id = await session.ensure();
      const lock = { session: id, ...requested };
      this.#delegations.request(inode, session);
      const isLocal = this.#delegations.stateOf(inode) !== undefined;
      const end = isLocal ? undefined : this.#delegations.begin(inode);
      const asking = isLocal
        ? this.#statusIfDelegated(inode, follow)
        : this.#request(inode, lock, { waits, signal }).catch(async (error: unknown) => {
            if (!hasCode(error, "Busy") || error.outcome === "unknown") throw error;
            await this.#recall(inode, (recalls ??= this.#recallRetry(waits)), signal);
          });
      const status = await asking.finally(end);
      // If the session expired during the request, the lock was released with it, so try again.
      if (status === undefined || session.current !== id) continue;
      if (isLocal && !this.#delegations.grants(inode, lock)) continue;
      const before = this.#owners.heldIn(inode, lock);
      this.#owners.hold(inode, lock);
      this.#delegations.changed(inode);
      this.#delegations.hasLockedExclusively ||= lock.isExclusive;
      if (isLocal) return status;
      try {
        await follow?.(status);
        return status;
      } catch (error) {
        this.#owners.drop(inode, lock);
        for (const each of before) this.#owners.hold(inode, each);
        this.#rollBack(inode, lock);
        throw error;
      }
    }
  }

  /**
   * After this client has resumed an earlier session, fetches that session's locks on a file from
   * the masters and cancels any lock requests that it left waiting.
   */
  async restore(inode: InodeId): Promise<void> {
    const { session } = this.#options;
    while (session.isResumed) {
      const own = { session: session.current! };
      const { held, waits } = await this.#metadata.read(masterApi.sessionLocks, { inode, ...own });
      if (waits.length === 0) {
        for (const lock of held) this.#owners.hold(inode, lock);
        return;
      }
      // A waiting request may be granted before it is cancelled, so loop to fetch the locks again.
      await Promise.all(
        waits.map((wait) => session.mutate([{ kind: "endLockWait", inode, wait }], own)),
      );
    }
  }

  /** Unlocks a range. Sends no request if the owner has no locks on the file. */
  async unlock(inode: InodeId, range: LockRange): Promise<void> {
    const { session } = this.#options;
    const id = this.#owners.sessionOf(inode, range);
    if (id === undefined) return;
    // Wait until any failed lock request of this owner has been rolled back. Otherwise the rollback
    // could re-acquire the locks that are released below.
    await this.#awaitRollback(inode, range).catch(() => undefined);
    await this.#publish(inode);
    const before = this.#owners.heldIn(inode, { session: id, ...range });
    // Update the local record before sending the unlock. Updating it afterwards could erase a lock
    // that the same owner acquires while the request is in flight.
    if (isWhole(range)) this.#owners.remove(inode, range);
    else this.#owners.drop(inode, range);
    const delegation = this.#delegations.stateOf(inode);
    if (delegation === "held") {
      this.#delegations.changed(inode);
      return;
    }
    if (delegation !== undefined) {
      // A return that is in flight still lists the lock, and could overtake an unlock command.
      this.#rollBack(inode, { session: id, ...range });
      return this.#awaitRollback(inode, range);
    }
    const { family, owner, from, to } = range;
    const command = { kind: "unlock", inode, family, owner, from, to } as const;
    const end = this.#delegations.begin(inode);
    try {
      await session.execute(command, `Cannot unlock inode ${inode}`, { session: id });
    } catch (error) {
      if (hasCode(error, "SessionExpired")) return;
      // The unlock was rejected, so the owner still holds these locks.
      if (hasCode(error, "TooManyLocks")) for (const each of before) this.#owners.hold(inode, each);
      else this.#rollBack(inode, { session: id, ...range });
      throw error;
    } finally {
      end();
    }
  }

  /** Returns a conflicting lock, if any. Its `process` is 0 if another client holds it. */
  async test(inode: InodeId, requested: RequestedLock): Promise<FileLock | undefined> {
    if (isDataSetId(inode)) return undefined;
    for (let recalls: Retry | undefined; ;) {
      const session = await this.#options.session.ensure();
      const lock = { session, ...requested };
      const delegated = this.#delegations.locksOn(inode);
      if (delegated !== undefined) return firstConflictingLock(lock, delegated);
      const request = { inode, lock, wait: undefined };
      const { obstacle, isDelegated } = await this.#metadata.read(masterApi.testLock, request);
      if (!isDelegated) {
        const isOwn = obstacle === undefined || obstacle.session === session;
        return isOwn ? obstacle : { ...obstacle, process: 0 };
      }
      await this.#recall(inode, (recalls ??= this.#recallRetry(false)));
    }
  }

  /**
   * Waits until the file's delegation is held or has ended, and returns the file's status if it is
   * held. The status covers writers that take no lock. `follow` runs before the grant here, because
   * undoing a downgrade could collide with a lock that was granted meanwhile.
   */
  async #statusIfDelegated(
    inode: InodeId,
    follow: LockOptions["follow"],
  ): Promise<FileStatus | undefined> {
    const isSettled = () => (this.#delegations.stateOf(inode) ?? "held") === "held";
    // Polling alone would add its pause to each change of the delegation.
    if (!isSettled())
      await waitAtMost(pollWithoutFeedMs, this.#delegations.settled(inode), this.#options.clock);
    await this.#waitUntil(isSettled, `${locking(inode)}: the masters have not answered in time`);
    if (this.#delegations.stateOf(inode) !== "held") return undefined;
    const status = this.#followed(await this.#metadata.leasedOrFetchedStatus(inode));
    await follow?.(status);
    return status;
  }

  /**
   * Asks the holder of the file's delegation to return it, and pauses. Even a non-blocking request waits
   * for that, because the holder may have no lock at all.
   */
  async #recall(inode: InodeId, retry: Retry, signal?: AbortSignal): Promise<void> {
    // A recall may fall between two delegations, so it is repeated. But a dead holder must not fill the log.
    if (retry.failures < recallEvery || retry.failures % recallEvery === 0)
      await this.#options.session.execute({ kind: "recallLocks", inode }, locking(inode));
    if (!(await asWait(forLock, retry.again())))
      throw new WeirError("Locked", `${locking(inode)}: another client has not reported its locks`);
    if (signal?.aborted === true) throw interruption(inode);
  }

  #recallRetry(waits: boolean): Retry {
    const { clock, config, masters } = this.#options;
    // The limit outlasts the session of a holder that has died.
    const limitMs = config.client.operationTimeoutMs + config.master.sessionTimeoutMs;
    const timeoutMs = waits ? undefined : limitMs;
    return new Retry(policies.busy, {
      clock,
      timeoutMs,
      extension: new OutageWait(masters.outages),
    });
  }

  /** Requests a lock, waiting if needed. Returns undefined if the request must be repeated. */
  async #request(
    inode: InodeId,
    lock: FileLock,
    { waits, signal }: { readonly waits: boolean; readonly signal: AbortSignal | undefined },
  ): Promise<FileStatus | undefined> {
    const { session: id } = lock;
    const whole = { ...lock, from: 0, to: endless };
    const isKnown = this.#owners.sessionOf(inode, lock) === id;
    const hasAny = this.#owners.heldIn(inode, whole).length > 0;
    // flock(2) drops the old lock before converting it, even if the conversion fails.
    const dropFlock = () => {
      if (lock.family === "flock") this.#owners.drop(inode, lock);
    };
    this.#owners.add(inode, lock, id);
    try {
      const command = { kind: "lock", inode, ...lock, waits } as const;
      const done = await this.#options.session.execute(command, locking(inode), { session: id });
      // Register the owner again, in case a concurrent close removed it during the request.
      this.#owners.add(inode, lock, id);
      const { wait, status } = done;
      if (wait === undefined) return this.#seen(status, done);
      dropFlock();
      return await this.#awaitGrant(inode, lock, wait, signal);
    } catch (error) {
      if (hasCode(error, "SessionExpired") && !hasAny) return undefined;
      if (hasCode(error, "Locked")) dropFlock();
      const isInDoubt = error instanceof WeirError && error.outcome === "unknown";
      if (isInDoubt) this.#rollBack(inode, isKnown ? lock : whole);
      throw error;
    }
  }

  /**
   * Waits until a queued lock request is granted. Returns undefined if the masters report that it
   * is neither granted nor still queued, or if its session has ended.
   */
  async #awaitGrant(
    inode: InodeId,
    lock: FileLock,
    wait: Position,
    signal: AbortSignal | undefined,
  ): Promise<FileStatus | undefined> {
    const { clock, cache, session } = this.#options;
    const isInterrupted = () => signal?.aborted === true;
    // To a closed client, the masters seem to be down for good.
    while (session.current === lock.session) {
      let wake: () => void = () => undefined;
      const woken = new Promise<void>((resolve) => {
        wake = resolve;
      });
      // Watch before querying, to avoid a lost wake-up.
      const unwatch = this.#waits.watch(wait, wake);
      let stop: (() => void) | undefined;
      signal?.addEventListener("abort", wake, { once: true });
      try {
        const { requestedAtMs } = cache.mark();
        const request = { inode, lock, wait };
        const testing = this.#metadata.read(masterApi.testLock, request).catch((error: unknown) => {
          // Keep waiting through a master outage, because the lock request stays queued.
          if (!hasCode(error, "Unavailable", "DeadlineExceeded", "NotLeader", "Busy")) throw error;
          return undefined;
        });
        const interrupted = signal === undefined ? [] : [woken.then(() => undefined)];
        const found = await Promise.race([testing, ...interrupted]);
        if (isInterrupted()) return await this.#interrupted(inode, lock, wait);
        if (found?.isHeld === true) {
          const { status, appliedIndex: index } = found;
          cache.putStatus(status, { index, requestedAtMs });
          return this.#followed(status);
        }
        if (found?.isWaiting === false) return undefined;
        if (found === undefined || !cache.isFeedLive) stop = clock.after(pollWithoutFeedMs, wake);
        await asWait(forLock, woken);
        if (isInterrupted()) return await this.#interrupted(inode, lock, wait);
      } finally {
        unwatch();
        stop?.();
        signal?.removeEventListener("abort", wake);
      }
    }
    return undefined;
  }

  /** Cancels a queued lock request. If it has already been granted, keeps the lock and succeeds. */
  async #interrupted(inode: InodeId, lock: FileLock, wait: Position): Promise<FileStatus> {
    const { session } = this.#options;
    const command = { kind: "endLockWait", inode, wait } as const;
    try {
      const done = await session.execute(command, locking(inode), { session: lock.session });
      if (done.hasEnded) {
        // Verify the grant: another thread may have closed the file and released the lock.
        const request = { inode, lock, wait };
        const { status, isHeld } = await this.#metadata.read(masterApi.testLock, request);
        if (isHeld) return this.#followed(status);
      }
    } catch (error) {
      if (!hasCode(error, "SessionExpired")) {
        this.#rollBack(inode, lock, wait);
        throw error;
      }
    }
    throw interruption(inode);
  }

  #seen(status: FileStatus, at: ResponseFreshness): FileStatus {
    this.#options.cache.putResult(status, at);
    return this.#followed(status);
  }

  #followed(status: FileStatus): FileStatus {
    this.#files.get(status.inode)?.committed(status);
    return status;
  }

  async #publish(inode: InodeId): Promise<void> {
    // Ignore a commit error here. The handles that wrote the data report it on their next call.
    await this.#files
      .get(inode)
      ?.writer?.publish()
      .catch(() => undefined);
  }

  /**
   * Undoes a failed lock or unlock request that may have taken effect. Resets the owner's locks in
   * `range` on the masters to match this client's record, and cancels the queued request `wait`.
   * Retries in the background until it succeeds or the session ends.
   */
  #rollBack(inode: InodeId, range: OwnRange, wait?: Position): void {
    const { session, clock } = this.#options;
    const end = this.#delegations.begin(inode);
    this.#delegations.changed(inode);
    const rollBack = async () => {
      await this.#delegations.end(inode);
      const retry = new Retry(policies.slow, { clock });
      while (session.current === range.session) {
        const held = this.#owners.heldIn(inode, range);
        const commands = [
          ...(wait === undefined ? [] : [{ kind: "endLockWait", inode, wait } as const]),
          // Send the locks before the unlocks, so that no other owner can take a range that this
          // owner should keep.
          ...held.map((lock) => ({ kind: "lock", inode, ...lock, waits: false }) as const),
          ...gapsIn(range, held).map((gap) => ({ kind: "unlock", inode, ...gap }) as const),
        ];
        try {
          await session.mutate(commands, { session: range.session });
          return;
        } catch (error) {
          if (hasCode(error, "SessionExpired")) return;
        }
        await retry.pause();
      }
    };
    this.#owners.queueRollback(inode, range, () => rollBack().finally(end));
  }

  /**
   * Waits until the owner's failed requests have been undone (see `#rollBack`). A rollback that ran
   * later could release a newly acquired lock.
   */
  #awaitRollback(inode: InodeId, owner: Pick<LockRange, "family" | "owner">): Promise<void> {
    const text = `${locking(inode)}: an earlier lock of the same owner is still being released`;
    return this.#waitUntil(() => !this.#owners.isRollingBack(inode, owner), text);
  }

  /** @throws WeirError `DeadlineExceeded` with `text` */
  async #waitUntil(isDone: () => boolean, text: string): Promise<void> {
    const { clock, config, masters } = this.#options;
    if (isDone()) return;
    const extension = new OutageWait(masters.outages);
    const limits = { clock, timeoutMs: config.client.operationTimeoutMs, extension };
    if (await pollUntil(policies.localPoll, limits, isDone)) return;
    throw new WeirError("DeadlineExceeded", text);
  }
}

function interruption(inode: InodeId): WeirError {
  return new WeirError("Cancelled", `${locking(inode)}: the wait for it was interrupted`);
}

function locking(inode: InodeId): string {
  return `Cannot lock inode ${inode}`;
}
