/** The journal interface used by the Raft host. `src/journal/` implements it on files. */
import type { Entry, HardState, Index, NodeId, Term } from "./types.ts";

/** The node and cluster that own a journal. Written as its first record. */
export interface JournalIdentity {
  readonly nodeId: NodeId;
  readonly clusterId: string;
  /** The members at bootstrap, or at the time this node was admitted. */
  readonly members?: readonly { readonly name: string; readonly nodeId: NodeId }[] | undefined;
  /** The leader's last log index at admission, if this node joined an existing cluster. */
  readonly admittedAt?: number | undefined;
}

/**
 * One durable write. If its entries overlap the log, the log is first truncated where they start.
 */
export interface JournalBatch {
  readonly hardState?: HardState | undefined;
  readonly entries: readonly Entry[];
}

/** The contents of a journal when it was opened. */
export interface JournalState {
  /** Undefined for an empty journal. */
  readonly nodeId: NodeId | undefined;
  readonly clusterId: string | undefined;
  readonly members?: JournalIdentity["members"];
  readonly admittedAt?: JournalIdentity["admittedAt"];
  readonly hardState: HardState;
  /** All retained entries, without gaps. */
  readonly entries: readonly Entry[];
  /** The index and term of the last compacted entry, or (0, 0) if the log was never compacted. */
  readonly baseIndex: Index;
  readonly baseTerm: Term;
}

export interface Journal {
  /** The state at opening. Updated by `initialize`, `compact` and `reset`, but not by `append`. */
  readonly state: JournalState;
  /**
   * True while free disk space is below the configured reserve. Log entries are then refused, but
   * the Raft hard state can still be written.
   */
  readonly diskFull: boolean;
  /** Writes the identity as the first record of an empty journal. */
  initialize(identity: JournalIdentity): Promise<void>;
  /**
   * Appends a batch and resolves when it and all earlier batches are durable. After a failed write
   * or fsync, this and every later call rejects, and the process must exit.
   * @throws WeirError `DiskFull`, without writing, if the batch has entries and `diskFull` is true
   */
  append(batch: JournalBatch): Promise<void>;
  /** Milliseconds since the oldest write in flight was handed to the disk; 0 when there is none. */
  oldestWriteAgeMs(): number;
  /** Discards entries up to `index`. The metastore must already have flushed them. */
  compact(index: Index, term: Term): Promise<void>;
  /** Discards the log and restarts it after a snapshot. Retains the identity and hard state. */
  reset(baseIndex: Index, baseTerm: Term): Promise<void>;
  /** Bytes on disk. */
  sizeBytes(): number;
  close(): Promise<void>;
}
