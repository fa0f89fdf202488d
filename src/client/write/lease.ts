/**
 * A file's write lease and its write id, which identifies the data written under the lease.
 *
 * Invariants
 * 1. A write id is never reused after a commit with an unknown outcome.
 * 2. A writer releases the lease when it is idle. It also does so when its change feed is down,
 *    because the masters then have no way to ask for the lease back.
 */
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, SessionId, WriteId } from "../../lib/ids.ts";
import type { ClientCommand } from "../../rpc/protocol/client-commands.ts";
import { type Done, unwrap } from "../../rpc/protocol/command-result.ts";
import { bulkWriteBytes } from "../../rpc/protocol/bulk-writes.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";
import type { ResponseFreshness } from "../metadata/cache.ts";
import { retryWhileBusy } from "../retry-while-busy.ts";
import type { WriteTargets } from "./targets.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import type { ResultOf } from "../../rpc/protocol/commands.ts";

/** After this much idle time, a writer commits and releases the lease. */
const idleMs = 5000;
/**
 * Each release uploads the whole file. A writer of `bulkWriteBytes` that pauses or misses recalls
 * is probably short of CPU time, so it keeps its lease for longer.
 */
const bulkIdleMs = 60_000;
const bulkWithoutRecallsMs = 20_000;
/** How often to check whether the writer is idle or can no longer receive lease recalls. */
const watchMs = 1000;
/**
 * A writer that is recalled keeps a new lease for up to `turnMs`, unless it pauses for `turnIdleMs`.
 * Otherwise two busy writers would hand the lease over, and commit, after each write.
 */
const turnMs = 100;
const turnIdleMs = 5;
/** How long a recalled writer waits for the rest of a write that may have been split. */
const midWriteMs = 1000;

export interface Lease {
  readonly session: SessionId;
  readonly writeId: WriteId;
  readonly token?: BlockToken | undefined;
}

/** The result of a command that changed the file. */
export type Changed = ResponseFreshness & { readonly status?: FileStatus | undefined };

type Leased = ResultOf<"lease"> & Pick<Done, "token">;

interface LeaseOptions {
  /** A lease acquired when the file was created. */
  readonly held: Lease | undefined;
  readonly onTaken: (status: FileStatus) => void;
  /** Returns the session under which the lease must be acquired, or undefined if any will do. */
  readonly requiredSession: () => SessionId | undefined;
  /**
   * The lease is checked every `watchMs`. The check calls `onIdle` if the lease must be released,
   * and `onWatch` if it may be kept.
   */
  readonly onIdle: () => void;
  readonly onWatch: () => void;
  /** Called once when a bulk writer has been idle for as long as would end another's lease. */
  readonly onPause: () => void;
}

export class WriteLease {
  /** The latest write may be only the first part of what the program wrote. */
  isMidWrite = false;
  /** Whether this lease was needed right after the previous one had ended. */
  isRepeated = false;
  readonly #options: LeaseOptions;
  readonly #inode: InodeId;
  readonly #targets: WriteTargets;
  #held: Lease | undefined;
  #lastUseMs = 0;
  #takenMs = 0;
  /** Bytes written under the current lease. */
  #writtenBytes = 0;
  #isPaused = false;
  #missesRecallsSinceMs: number | undefined;
  #stopWatching: (() => void) | undefined;

  constructor(inode: InodeId, targets: WriteTargets, options: LeaseOptions) {
    this.#options = options;
    this.#inode = inode;
    this.#targets = targets;
    this.#held = options.held;
    if (options.held !== undefined) this.#beginTurn();
  }

  get held(): Lease | undefined {
    return this.#held;
  }

  get writtenBytes(): number {
    return this.#writtenBytes;
  }

  /** Whether the writer may be copying a file. On a starved machine, a copy starts slowly too. */
  get isBulk(): boolean {
    return this.#writtenBytes >= bulkWriteBytes || this.#targets.isStarved();
  }

  /**
   * Acquires the write lease, waiting while another client has it. `append` tells the masters that
   * the caller wants to append.
   */
  async take({ append = false } = {}): Promise<void> {
    const { session, cleanup, spares } = this.#targets;
    this.isRepeated = spares?.isWorthwhile(this.#inode) === true;
    await retryWhileBusy(this.#targets, async () => {
      cleanup.requireNoRollback(this.#inode);
      const id = this.#options.requiredSession() ?? (await session.ensure());
      const operation = `Cannot write inode ${this.#inode}`;
      const command = { kind: "lease", inode: this.#inode, append } as const;
      const spare = spares?.claim(this.#inode, id);
      if (spare === undefined) await spares?.release(this.#inode);
      let taken: Leased = spare ?? (await session.execute(command, operation, { session: id }));
      if (cleanup.isSpent(taken.writeId)) {
        taken = await this.#exchange({ session: id, writeId: taken.writeId }, operation);
      }
      const { writeId, token, status } = taken;
      // Do not await between the next two statements. Otherwise a concurrent append could find the
      // lease acquired but still use the old file size.
      this.#held = { session: id, writeId, token };
      this.#options.onTaken(status);
    });
    this.#beginTurn();
  }

  /** Acquires the lease and executes `command` atomically. Returns both results. */
  async takeWith(
    command: ClientCommand,
    operation: string,
  ): Promise<{ readonly leased: Done; readonly changed: Changed }> {
    const { session, cleanup } = this.#targets;
    const id = this.#options.requiredSession() ?? (await session.ensure());
    const { results, index, requestedAtMs } = await session.mutate(
      [{ kind: "lease", inode: this.#inode }, command],
      { atomic: true, session: id },
    );
    // A refused command cancels the other one, whose result does not say why.
    for (const each of results) if (!each.ok && each.code !== "Cancelled") unwrap(each, operation);
    const leased = unwrap(results[0]!, operation);
    const { status } = unwrap(results[1]!, operation);
    const { writeId, token } = leased;
    if (writeId !== undefined && !cleanup.isSpent(writeId)) {
      this.#held = { session: id, writeId, token };
      this.#beginTurn();
    }
    return { leased, changed: { status, index, requestedAtMs } };
  }

  /**
   * Switches to a new write id while keeping the lease.
   * @throws WeirError `LeaseLost` if `abort` is called meanwhile
   */
  async renew(): Promise<void> {
    const { session } = this.#held!;
    const operation = `Cannot continue writing inode ${this.#inode}`;
    const { writeId, token } = await this.#exchange(this.#held!, operation);
    this.continueAs({ session, writeId, token });
  }

  /**
   * Adopts the lease that has replaced this one.
   * @throws WeirError `LeaseLost` if `abort` was called meanwhile. The new lease is then released too.
   */
  continueAs(next: Lease): void {
    const isAborted = this.#held === undefined;
    this.#held = next;
    if (!isAborted) return;
    this.abort();
    const operation = `Cannot continue writing inode ${this.#inode}`;
    throw new WeirError("LeaseLost", `${operation}: the lease has ended`);
  }

  /** Calls `onIdle` when the turn is over, because the lease was recalled. */
  endTurn(): void {
    if (this.#held === undefined) return;
    const { clock } = this.#targets;
    const endMs = this.isMidWrite
      ? this.#lastUseMs + midWriteMs
      : Math.min(this.#takenMs + turnMs, this.#lastUseMs + turnIdleMs);
    const leftMs = Math.min(endMs - clock.monotonicMs(), turnIdleMs);
    this.unwatch();
    if (leftMs > 0) this.#stopWatching = clock.after(leftMs, () => this.endTurn());
    else this.#options.onIdle();
  }

  /** Resets the idle timer. */
  used(writtenBytes = 0): void {
    this.#writtenBytes += writtenBytes;
    this.#isPaused = false;
    this.#lastUseMs = this.#targets.clock.monotonicMs();
  }

  /** Records that a commit released the lease. */
  ended(): void {
    this.#held = undefined;
    this.isRepeated = false;
    this.#writtenBytes = 0;
    this.#missesRecallsSinceMs = undefined;
    this.unwatch();
  }

  /** Releases the lease after a failure, so that a commit still in flight can no longer apply. */
  abort(): void {
    const held = this.#held;
    this.ended();
    const { session, cleanup } = this.#targets;
    if (held === undefined || held.session !== session.current) return;
    const { writeId } = held;
    const command = { kind: "releaseLease", inode: this.#inode, writeId } as const;
    cleanup.spend(writeId, session.mutate([command], { session: held.session }));
  }

  /** Stops the idle checks. */
  unwatch(): void {
    this.#stopWatching?.();
    this.#stopWatching = undefined;
  }

  async #exchange({ session, writeId }: Lease, operation: string): Promise<Leased> {
    const { results } = await this.#targets.session.mutate(
      [
        { kind: "releaseLease", inode: this.#inode, writeId, continues: true },
        { kind: "lease", inode: this.#inode },
      ],
      { atomic: true, session },
    );
    unwrap(results[0]!, operation);
    return unwrap(results[1]!, operation) as Leased;
  }

  #beginTurn(): void {
    const { clock, waits } = this.#targets;
    this.#takenMs = this.#lastUseMs = clock.monotonicMs();
    this.#watch();
    // A lease that is granted ahead of other waiters is recalled at once. That notification is not
    // repeated, and may have arrived before the grant.
    if (this.#held === undefined || waits?.isRecalled(this.#inode, this.#held.writeId) !== true)
      return;
    this.unwatch();
    this.#stopWatching = clock.after(turnIdleMs, () => this.endTurn());
  }

  #watch(): void {
    this.#stopWatching?.();
    const { clock } = this.#targets;
    this.#stopWatching = clock.after(watchMs, () => {
      const nowMs = clock.monotonicMs();
      const { isBulk } = this;
      const sinceMs = this.#targets.receivesRecalls()
        ? undefined
        : (this.#missesRecallsSinceMs ?? nowMs);
      this.#missesRecallsSinceMs = sinceMs;
      const isIdle = nowMs - this.#lastUseMs >= (isBulk ? bulkIdleMs : idleMs);
      const mayBeRecalled =
        sinceMs !== undefined && (!isBulk || nowMs - sinceMs >= bulkWithoutRecallsMs);
      if (isIdle || mayBeRecalled) {
        this.#options.onIdle();
        return;
      }
      this.#watch();
      this.#options.onWatch();
      if (this.#isPaused || nowMs - this.#lastUseMs < idleMs) return;
      this.#isPaused = true;
      this.#options.onPause();
    });
  }
}
