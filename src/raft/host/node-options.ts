/** What a master's consensus is given, and what it tells of itself. */
import type { Clock, Random } from "../../lib/clock.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Stage } from "./handshake.ts";
import type { Peer } from "./link.ts";
import type { Journal } from "../journal.ts";
import type { Entry, Index, NodeId, Role, Term } from "../types.ts";

/** What a snapshot stands for. */
export interface SnapshotMeta {
  readonly index: number;
  readonly term: number;
  /** A sum over the state, for who installs it to compare. */
  readonly hash?: string | undefined;
  /** Its chunks are those of `HeldSnapshot.files`. */
  readonly isFiles?: boolean | undefined;
}

/** A state that does not change while it is held; each call of `chunks` or `files` gives all of it, in the same pieces. */
export interface HeldSnapshot {
  readonly meta: SnapshotMeta;
  chunks(): AsyncIterable<Uint8Array>;
  /** The same as it lies on disk, where the machine can give that: it costs next to nothing, and only who installs it checks it. */
  readonly files?: (() => AsyncIterable<Uint8Array>) | undefined;
  close(): Promise<void>;
}

/** The replicated state machine, as the host drives it. Calls of `apply` and `install` never overlap. */
export interface StateMachineHost {
  /** Where the state stands, durably when the node starts; the term is that of this entry. */
  readonly appliedIndex: number;
  readonly appliedTerm: number;
  /** Committed entries of all kinds, in order; the next call comes only after this one resolved. Rejecting is fatal. */
  apply(entries: readonly Entry[]): Promise<void>;
  /** The whole state as of one index that is durable. */
  snapshot(): Promise<HeldSnapshot>;
  /**
   * Replaces the state, durably when it resolves. Rejects, the state unchanged, when `chunks` throws; and so with `Corrupt` or
   * `Unavailable` for files that are damaged, or that it cannot check.
   */
  install(meta: SnapshotMeta, chunks: AsyncIterable<Uint8Array>): Promise<void>;
  /** What is durable: the log may be compacted behind it. */
  flushedIndex(): { index: number; term: number };
  /** Index and payload of the last entry of kind `configuration` that the state has seen, itself or in a snapshot. */
  configuration(): { readonly index: number; readonly payload: Uint8Array } | undefined;
}

export interface RaftStatus {
  /** Empty until the cluster is formed. */
  readonly nodeId: NodeId;
  /** `joining`: empty, and to be added to a cluster that is there. */
  readonly stage: Stage | "joining";
  readonly role: Role;
  readonly term: Term;
  /** Name of the leader, as far as known. */
  readonly leaderName: string | undefined;
  /** `host:port` where the leader listens for clients; right after a transfer, where the one does that is to lead. */
  readonly leaderRpcAddress: string | undefined;
  readonly commitIndex: Index;
  readonly lastIndex: Index;
  readonly appliedIndex: Index;
}

export interface RaftNodeOptions {
  readonly name: string;
  readonly clusterName: string;
  /**
   * The masters of the configuration file, this one included: who begins a cluster, and where they are until the log says
   * otherwise.
   */
  readonly peers: readonly Peer[];
  readonly listen: { readonly host: string; readonly port: number };
  /** Open; stays the caller's to close, after `stop`. */
  readonly journal: Journal;
  readonly machine: StateMachineHost;
  readonly clock: Clock;
  readonly random: Random;
  readonly logger: Logger;
  readonly tickMs: number;
  readonly heartbeatTicks: number;
  readonly electionTicks: number;
  /** Kept behind the flushed index for slow followers, whichever is less: so many entries, and bytes of payload. */
  readonly retainedEntries: number;
  readonly retainedBytes: number;
  /** For the file in which a snapshot comes in; made when it is missing. */
  readonly snapshotDirectory: string;
  /** Called when role, term or leader changed. */
  onStatus(status: RaftStatus): void;
  /** Called once at most: this node can take part no more. */
  onFatal(error: Error): void;
}
