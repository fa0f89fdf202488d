/**
 * Runs on the leader. Recalls directory leases, that is, asks their holders to give them back.
 * Waits for the holders, and revokes the leases that are not returned in time.
 *
 * Requests that wait for the same recalls are proposed again in arrival order. A waiting request
 * holds no lock. If two holders do wait for each other, revocation ends the wait. A holder that
 * ignores one recall soon has its other leases recalled too.
 */
import { batchesOf } from "../../lib/collections/batches.ts";
import type { Command, ResultOf } from "../../rpc/protocol/commands.ts";
import { type LeaseRecall, maxLeaseBatch } from "../../rpc/protocol/directory-leases.ts";
import { execute, type LeaderContext, repeatWhileLeading } from "../runtime/leader-loop.ts";
import {
  hasRecallBacklog,
  holdingsOf,
  isAnswered,
  leaseOf,
  leasesHeldBy,
  openRecalls,
  recallOf,
  unrecalledLeasesOf,
  userRecallOf,
} from "../state/directory-leases/table.ts";
import type { RecallTimers } from "./recall-timers.ts";
import { leaseHolders } from "./holders.ts";
import { maxRecallsPerEntry } from "../state/directory-leases/claims.ts";

const checkIntervalMs = 100;
/** A client asks why its call has timed out only afterwards, when the wait may just have ended. */
const recentMs = 5000;

export class LeaseRecalls {
  /** Number of leases recalled and revoked since this master became leader. */
  readonly counts = { recalled: 0, revoked: 0 };
  readonly #context: LeaderContext;
  readonly #timers: RecallTimers;
  readonly #waiting = new Set<{ readonly open: LeaseRecall[]; readonly resolve: () => void }>();
  #hasTakenOver = false;
  #isRunning = false;
  #awaitedSessionAtMs = Number.NEGATIVE_INFINITY;

  constructor(context: LeaderContext, timers: RecallTimers) {
    this.#context = context;
    this.#timers = timers;
    context.leaderTerm.signal.addEventListener("abort", () => this.#wake());
    this.#run();
  }

  /** Number of requests that wait for a lease to end. */
  get waitingCount(): number {
    return this.#waiting.size;
  }

  /** Whether changes may have waited for the session of a silent holder in the last few seconds. */
  get awaitsSession(): boolean {
    return this.#context.clock.monotonicMs() - this.#awaitedSessionAtMs < recentMs;
  }

  /**
   * Call after applying each log entry. Wakes waiting requests and starts a timeout for each lease
   * recall in the entry.
   */
  applied(recalls: readonly LeaseRecall[] = []): void {
    if (this.#waiting.size > 0) this.#wake();
    if (recalls.length === 0) return;
    this.counts.recalled += recalls.length;
    this.#timers.seen(recalls);
    this.#run();
  }

  /**
   * Waits until the holders have complied with these recalls, the leases have been revoked, or this
   * master stops leading. The recalls must already be in the Raft log.
   */
  untilAnswered(recalls: readonly LeaseRecall[]): Promise<void> {
    const open = [...recalls];
    if (this.#isOver(open)) return Promise.resolve();
    // The takeover can miss a user recall, if the user's sessions change while they are listed.
    this.#timers.seen(open);
    this.#run();
    return new Promise((resolve) => this.#waiting.add({ open, resolve }));
  }

  /**
   * Commits lease recalls to the Raft log, and waits until the holders comply or lose their leases.
   * @throws WeirError if the recalls cannot be committed
   */
  async recall(recalls: readonly LeaseRecall[], isContended: boolean): Promise<void> {
    const { reader } = this.#context;
    await this.#record(
      recalls.filter((each) => leaseOf(reader, each)?.recall === undefined),
      isContended,
    );
    // Look up each lease again before waiting. If the client reacquired it in the meantime, the
    // recall was recorded under the new lease's id.
    await this.untilAnswered(
      recalls.flatMap((each) => {
        const lease = leaseOf(reader, each);
        return lease?.recall === undefined ? [] : [recallOf(lease, each.keepsShared)];
      }),
    );
  }

  async #record(all: readonly LeaseRecall[], isContended: boolean): Promise<void> {
    for (const recalls of batchesOf(all, maxLeaseBatch)) {
      const command = { kind: "recallDirectories", recalls, isContended } as const;
      while ((await this.#propose(command)).count > 0);
    }
  }

  #propose<C extends Command>(command: C): Promise<ResultOf<C["kind"]>> {
    const { signal } = this.#context.leaderTerm;
    return execute(this.#context, command, "Cannot recall a directory lease", signal).catch(
      (error: unknown) => {
        // If leadership was lost, throw that error. `propose` reports it as a timeout, which the
        // client would not retry on the new leader.
        signal.throwIfAborted();
        throw error;
      },
    );
  }

  #wake(): void {
    for (const waiter of this.#waiting) {
      if (!this.#isOver(waiter.open)) continue;
      this.#waiting.delete(waiter);
      waiter.resolve();
    }
  }

  /**
   * Returns whether all recalls in `open` have completed, or leadership was lost. Pops completed
   * recalls, so that later calls do not check them again.
   */
  #isOver(open: LeaseRecall[]): boolean {
    const { reader, leaderTerm } = this.#context;
    if (leaderTerm.signal.aborted) return true;
    while (open.length > 0 && isAnswered(reader, open.at(-1)!)) open.pop();
    return open.length === 0;
  }

  /** Starts the loop that revokes overdue leases. It runs while any recall is outstanding. */
  #run(): void {
    if (this.#isRunning) return;
    this.#isRunning = true;
    void repeatWhileLeading(this.#context, {
      operation: "Cannot revoke directory leases",
      pauseMs: checkIntervalMs,
      step: () => this.#step(),
      isDone: () => {
        this.#isRunning = !this.#hasTakenOver || this.#timers.size > 0;
        return !this.#isRunning;
      },
    });
  }

  async #step(): Promise<void> {
    const { reader, logger } = this.#context;
    if (!this.#hasTakenOver) {
      // On the first run, start timeouts for all outstanding recalls in the metastore. Those loaded
      // from a snapshot or recorded before a restart have none yet.
      for (const session of await leaseHolders(reader)) {
        if (holdingsOf(reader, session).recalled > 0)
          this.#timers.seen(openRecalls(leasesHeldBy(reader, session)));
        const ofUser = userRecallOf(reader, session);
        if (ofUser !== undefined) this.#timers.seen([ofUser]);
      }
      this.#hasTakenOver = true;
    }
    this.#timers.prune();
    const others: LeaseRecall[] = [];
    for (const session of hasRecallBacklog(reader) ? [] : this.#timers.unresponsive()) {
      if (others.length >= maxRecallsPerEntry) break;
      others.push(...unrecalledLeasesOf(reader, session).map((lease) => recallOf(lease, false)));
    }
    await this.#record(others, false);
    const { revocations, awaitsSession } = this.#timers.due();
    if (awaitsSession) this.#awaitedSessionAtMs = this.#context.clock.monotonicMs();
    for (const recalls of batchesOf(revocations, maxLeaseBatch)) {
      const sessions = [...new Set(recalls.map(({ session }) => session))];
      logger.info(
        { sessions, leases: recalls.length },
        "revoking directory leases that were not released",
      );
      await this.#propose({ kind: "revokeDirectories", recalls });
      this.counts.revoked += recalls.length;
    }
  }
}
