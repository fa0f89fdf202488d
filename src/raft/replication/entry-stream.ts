/**
 * Thrifty replication (Moraru et al. 2013, section 6.2) for a steady stream of small entries, such
 * as a program makes that changes one file at a time. Such entries cost mostly wake-ups. The leader
 * therefore sends each one only to the quorum that committed the last, and withholds the commit
 * index. A flush sends everybody the rest, which they write and apply in one batch. The followers
 * then compete again, so the quorum consists of the fastest. Periodic flushes give the commit index
 * to each half of the followers in turn, so that one half acknowledges while the other applies.
 *
 * Invariants
 * 1. Only messages are delayed. The rules for commits and elections are unchanged.
 * 2. A heartbeat round for reads flushes everything, so no read waits for a withheld message.
 * 3. A tick without a commit ends the stream, so a stalled follower delays an entry by two ticks at
 *    most.
 */

/** After commits in this many consecutive ticks, the leader expects more. */
const minBusyTicks = 3;
/** Larger batches save nothing more, and would keep a follower busy for too long. */
const maxWithheldBytes = 32 * 1024;

export class EntryStream {
  /** The leader's last index and commit index at the last flush. */
  flushedIndex = 0;
  flushedCommit = 0;
  #flushCount = 0;
  #withheldBytes = 0;
  #busyTicks = 0;
  #commitAtTick = 0;

  /** Whether messages may wait for the next flush. */
  get mayWithhold(): boolean {
    return this.#busyTicks >= minBusyTicks && this.#withheldBytes < maxWithheldBytes;
  }

  proposed(payloadBytes: number): void {
    this.#withheldBytes += payloadBytes;
  }

  tick(commitIndex: number): void {
    this.#busyTicks = commitIndex > this.#commitAtTick ? this.#busyTicks + 1 : 0;
    this.#commitAtTick = commitIndex;
  }

  /** Records a flush and returns its sequence number. */
  flush({ lastIndex, commitIndex }: { lastIndex: number; commitIndex: number }): number {
    this.flushedIndex = lastIndex;
    this.flushedCommit = commitIndex;
    this.#withheldBytes = 0;
    return ++this.#flushCount;
  }
}
