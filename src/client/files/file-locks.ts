/**
 * Locks on files that hold for all clients: the masters keep them, under this client's session. Programs coordinate by them what
 * they write, so who gets a lock sees all that was written before it was free, in files that he has open too.
 *
 * Invariants
 * 1. Before others may have a lock, what this client wrote to the file is published.
 * 2. Once there is a lock, all handles of the file read the version that there was then, or a later one.
 * 3. What could not be given back is given back later, as long as the session lives; until then its owner gets nothing new.
 * 4. With its session a lock is lost, and others may have it: who had the file open then gets errors, and cannot go on as if he
 *    still had it.
 */
import { sleep } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, Position } from "../../lib/ids.ts";
import {
  endless,
  type FileLock,
  gapsIn,
  isWhole,
  type LockRange,
  type LockWanted,
  type OwnRange,
} from "../../rpc/posix/locks.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { InodeMetadata } from "../metadata/inode-metadata.ts";
import type { AnswerTime } from "../metadata/cache.ts";
import type { InodeClientOptions, SharedParts } from "../shared-parts.ts";

/** How long who waits relies on being told, and how long when nobody tells. */
const toldMs = 30_000;
const untoldMs = 1000;
const retryMs = 1000;
const pollMs = 100;

export interface LockOptions {
  /** Wait until it is free; else `Locked` says that it is not. */
  readonly waits?: boolean;
  /** Ends the waiting, with `Cancelled`. */
  readonly signal?: AbortSignal | undefined;
  /** What else must follow before the lock is had. Where that fails, its owner has in the range what he had before. */
  readonly follow?: ((status: FileStatus) => Promise<void>) | undefined;
}

export class FileLocks {
  readonly #options: InodeClientOptions;
  readonly #shared: SharedParts;
  readonly #metadata: InodeMetadata;

  constructor(options: InodeClientOptions, shared: SharedParts, metadata: InodeMetadata) {
    this.#options = options;
    this.#shared = shared;
    this.#metadata = metadata;
  }

  /** Answers the file as it is under the lock. @throws WeirError `Locked`, `Deadlock`, `TooManyLocks`, `Cancelled` */
  async lock(
    inode: InodeId,
    wanted: LockWanted,
    { waits = false, signal, follow }: LockOptions = {},
  ): Promise<FileStatus> {
    const { lockOwners } = this.#shared;
    const { session } = this.#options;
    await this.#givenBack(inode, wanted);
    // In the place of an exclusive lock a shared one lets others read.
    if (!wanted.isExclusive) await this.#publish(inode);
    for (;;) {
      const id = await session.ensure();
      const lock = { session: id, ...wanted };
      const status = await this.#asked(inode, lock, { waits, signal });
      // With a session that is over by now the lock is, too.
      if (status === undefined || session.current !== id) continue;
      const before = lockOwners.heldIn(inode, lock);
      lockOwners.hold(inode, lock);
      try {
        await follow?.(status);
        return status;
      } catch (error) {
        lockOwners.drop(inode, lock);
        for (const each of before) lockOwners.hold(inode, each);
        this.#giveBack(inode, lock);
        throw error;
      }
    }
  }

  /** Learns which locks a resumed session holds on a file, and cancels its waits for others. */
  async restore(inode: InodeId): Promise<void> {
    const { session } = this.#options;
    while (session.isResumed) {
      const own = { session: session.current! };
      const { held, waits } = await this.#metadata.read(masterApi.sessionLocks, { inode, ...own });
      if (waits.length === 0) {
        for (const lock of held) this.#shared.lockOwners.hold(inode, lock);
        return;
      }
      // A wait may turn into a lock before it is cancelled, so the locks are read again.
      await Promise.all(
        waits.map((wait) => session.mutate([{ kind: "endLockWait", inode, wait }], own)),
      );
    }
  }

  /** Takes a range from its owner. Of one that has no locks on the file nobody is asked. */
  async unlock(inode: InodeId, range: LockRange): Promise<void> {
    const { lockOwners } = this.#shared;
    const { session } = this.#options;
    const id = lockOwners.sessionOf(inode, range);
    if (id === undefined) return;
    // What is given back may name locks that are to go now.
    await this.#givenBack(inode, range).catch(() => undefined);
    await this.#publish(inode);
    const before = lockOwners.heldIn(inode, { session: id, ...range });
    // Before it is done: a lock that comes meanwhile is known again.
    if (isWhole(range)) lockOwners.remove(inode, range);
    else lockOwners.drop(inode, range);
    const { family, owner, from, to } = range;
    const command = { kind: "unlock", inode, family, owner, from, to } as const;
    try {
      await session.execute(command, `Cannot unlock inode ${String(inode)}`, { session: id });
    } catch (error) {
      if (hasCode(error, "SessionExpired")) return;
      // Refused: the masters have them yet, and so has their owner.
      if (hasCode(error, "TooManyLocks")) for (const each of before) lockOwners.hold(inode, each);
      else this.#giveBack(inode, { session: id, ...range });
      throw error;
    }
  }

  /** The lock of another owner that is in the way; `process` is 0 where that runs with another client. */
  async test(inode: InodeId, wanted: LockWanted): Promise<FileLock | undefined> {
    const session = await this.#options.session.ensure();
    const lock = { session, ...wanted };
    const request = { inode, lock, wait: undefined };
    const { obstacle } = await this.#metadata.read(masterApi.testLock, request);
    return obstacle === undefined || obstacle.session === session
      ? obstacle
      : { ...obstacle, process: 0 };
  }

  /** Asks for a lock and waits for it if need be; undefined when it is to be asked for anew. */
  async #asked(
    inode: InodeId,
    lock: FileLock,
    { waits, signal }: { readonly waits: boolean; readonly signal: AbortSignal | undefined },
  ): Promise<FileStatus | undefined> {
    const { lockOwners } = this.#shared;
    const { session: id } = lock;
    const whole = { ...lock, from: 0, to: endless };
    const isKnown = lockOwners.sessionOf(inode, lock) === id;
    const hasAny = lockOwners.heldIn(inode, whole).length > 0;
    // flock(2): what is to be of the other kind is let go first, whatever comes of it.
    const letGo = () => {
      if (lock.family === "flock") lockOwners.drop(inode, lock);
    };
    lockOwners.add(inode, lock, id);
    try {
      const command = { kind: "lock", inode, ...lock, waits } as const;
      const done = await this.#options.session.execute(command, locking(inode), { session: id });
      // Whoever closed the file meanwhile has forgotten the owner.
      lockOwners.add(inode, lock, id);
      const { id: wait, status } = done;
      if (wait === undefined) return this.#seen(status!, done);
      letGo();
      return await this.#awaited(inode, lock, wait as Position, signal);
    } catch (error) {
      if (hasCode(error, "SessionExpired") && !hasAny) return undefined;
      if (hasCode(error, "Locked")) letGo();
      const isInDoubt = error instanceof WeirError && error.outcome === "unknown";
      if (isInDoubt) this.#giveBack(inode, isKnown ? lock : whole);
      throw error;
    }
  }

  /** Waits until the lock is there; undefined when neither the lock nor the wait for it is there any more. */
  async #awaited(
    inode: InodeId,
    lock: FileLock,
    wait: Position,
    signal: AbortSignal | undefined,
  ): Promise<FileStatus | undefined> {
    const { clock, cache } = this.#options;
    const isInterrupted = () => signal?.aborted === true;
    for (;;) {
      let wake: () => void = () => undefined;
      const woken = new Promise<void>((resolve) => {
        wake = resolve;
      });
      // From before the masters are asked: nothing is missed between the two.
      const unwatch = this.#shared.lockOwners.watch(wait, wake);
      const stop = clock.after(this.#shared.isTold ? toldMs : untoldMs, wake);
      signal?.addEventListener("abort", wake, { once: true });
      try {
        const { askedMs } = cache.mark();
        const request = { inode, lock, wait };
        const looking = this.#metadata.read(masterApi.testLock, request).catch((error: unknown) => {
          // Masters that are away come back, and know who waits.
          if (!hasCode(error, "Unavailable", "DeadlineExceeded", "NotLeader", "Busy")) throw error;
          return undefined;
        });
        const interrupted = signal === undefined ? [] : [woken.then(() => undefined)];
        const found = await Promise.race([looking, ...interrupted]);
        if (isInterrupted()) return await this.#interrupted(inode, lock, wait);
        if (found?.isHeld === true) {
          const { status, appliedIndex: index } = found;
          cache.putStatus(status, { index, askedMs });
          return this.#followed(status);
        }
        if (found?.isWaiting === false) return undefined;
        await woken;
        if (isInterrupted()) return await this.#interrupted(inode, lock, wait);
      } finally {
        unwatch();
        stop();
        signal?.removeEventListener("abort", wake);
      }
    }
  }

  /** Ends a wait. Where the lock came first it stays: then all is as if nobody had interrupted. */
  async #interrupted(inode: InodeId, lock: FileLock, wait: Position): Promise<FileStatus> {
    const { session } = this.#options;
    const command = { kind: "endLockWait", inode, wait } as const;
    try {
      const { id } = await session.execute(command, locking(inode), { session: lock.session });
      if (id === 1) {
        // Or its owner has closed the file meanwhile, by another thread: then there is neither.
        const request = { inode, lock, wait };
        const { status, isHeld } = await this.#metadata.read(masterApi.testLock, request);
        if (isHeld) return this.#followed(status);
      }
    } catch (error) {
      if (!hasCode(error, "SessionExpired")) {
        this.#giveBack(inode, lock, wait);
        throw error;
      }
    }
    throw new WeirError("Cancelled", `${locking(inode)}: the wait for it was interrupted`);
  }

  #seen(status: FileStatus, at: AnswerTime): FileStatus {
    this.#options.cache.putResult(status, at);
    return this.#followed(status);
  }

  #followed(status: FileStatus): FileStatus {
    this.#shared.files.get(status.inode)?.committed(status);
    return status;
  }

  async #publish(inode: InodeId): Promise<void> {
    // What cannot be published is lost, and its writers are told at their next call.
    await this.#shared.files
      .get(inode)
      ?.writer?.publish()
      .catch(() => undefined);
  }

  /**
   * Leaves an owner in a range what he holds there as far as this client knows, and ends his wait: as soon as the masters answer,
   * if the session lives so long. Nobody else will do it.
   */
  #giveBack(inode: InodeId, range: OwnRange, wait?: Position): void {
    const { session } = this.#options;
    const { unlocking, lockOwners } = this.#shared;
    const key = ownerKey(inode, range);
    const before = unlocking.get(key);
    const again = async (): Promise<void> => {
      await before;
      while (session.current === range.session) {
        const held = lockOwners.heldIn(inode, range);
        const commands = [
          ...(wait === undefined ? [] : [{ kind: "endLockWait", inode, wait } as const]),
          // In this order nobody gets in between.
          ...held.map((lock) => ({ kind: "lock", inode, ...lock, waits: false }) as const),
          ...gapsIn(range, held).map((gap) => ({ kind: "unlock", inode, ...gap }) as const),
        ];
        try {
          await session.mutate(commands, { session: range.session });
          return;
        } catch (error) {
          if (hasCode(error, "SessionExpired")) return;
        }
        await sleep(retryMs);
      }
    };
    const done = again().finally(() => {
      if (unlocking.get(key) === done) unlocking.delete(key);
    });
    unlocking.set(key, done);
  }

  /** Waits until nothing is given back any more that the owner could then lose anew. */
  async #givenBack(inode: InodeId, owner: Pick<LockRange, "family" | "owner">): Promise<void> {
    const { unlocking } = this.#shared;
    const { clock, config } = this.#options;
    const endMs = clock.monotonicMs() + config.client.operationTimeoutMs;
    while (unlocking.has(ownerKey(inode, owner))) {
      if (clock.monotonicMs() >= endMs) {
        const text = `${locking(inode)}: a lock that its owner had is still being given back`;
        throw new WeirError("DeadlineExceeded", text);
      }
      await sleep(pollMs);
    }
  }
}

function locking(inode: InodeId): string {
  return `Cannot lock inode ${String(inode)}`;
}

function ownerKey(inode: InodeId, { family, owner }: Pick<LockRange, "family" | "owner">): string {
  return `${String(inode)} ${family} ${owner}`;
}
