/** The options, status and state machine interface of a Raft node. */
import type { Clock, Random } from "../../lib/clock.ts";
import type { Logger } from "../../lib/logger.ts";
import type { Credentials } from "../../security/tls/credentials.ts";
import type { Stage } from "./network/handshake.ts";
import type { Peer } from "./network/link.ts";
import type { Journal } from "../journal.ts";
import type { Entry, Index, NodeId, Role, Term } from "../types.ts";
import type { AuditEvent } from "../../security/audit-log.ts";

/** The log position and format of a snapshot. */
export interface SnapshotMeta {
  readonly index: number;
  readonly term: number;
  /** The state hash, which the receiver verifies. */
  readonly hash?: string | undefined;
  /** Whether the snapshot is sent as raw database files (`HeldSnapshot.files`) instead of rows. */
  readonly isFiles?: boolean | undefined;
}

/** An immutable snapshot. Every call of `chunks` or `files` yields the same sequence of chunks. */
export interface HeldSnapshot {
  readonly meta: SnapshotMeta;
  chunks(): AsyncIterable<Uint8Array>;
  /**
   * Yields the raw database files, if supported. This is cheaper than `chunks`, but the sender does
   * not check the data for corruption; only the receiver does.
   */
  readonly files?: (() => AsyncIterable<Uint8Array>) | undefined;
  close(): Promise<void>;
}

/**
 * The replicated state machine, as the host drives it. Calls of `apply` and `install` never
 * overlap.
 */
export interface StateMachineHost {
  /** Position of the last applied entry. It must be durable when the node starts. */
  readonly appliedIndex: number;
  readonly appliedTerm: number;
  /** The format in use at `appliedIndex`. Masters that do not support it are refused. */
  readonly clusterVersion?: number | undefined;
  /** Applies committed entries of all kinds in order. Calls never overlap. A rejection is fatal. */
  apply(entries: readonly Entry[]): Promise<void>;
  /** Takes a snapshot of the whole state at a durable index. */
  snapshot(): Promise<HeldSnapshot>;
  /**
   * Durably replaces the state. Rejects without changing it if `chunks` throws, or if the files are
   * corrupt (`Corrupt`) or cannot be verified (`Unavailable`).
   */
  install(meta: SnapshotMeta, chunks: AsyncIterable<Uint8Array>): Promise<void>;
  /** Returns the last durably applied entry. The log may be compacted up to it. */
  flushedIndex(): { index: number; term: number };
  /** Returns the latest configuration entry that was applied or installed from a snapshot. */
  configuration(): { readonly index: number; readonly payload: Uint8Array } | undefined;
}

export interface RaftStatus {
  /** Empty until the cluster is formed. */
  readonly nodeId: NodeId;
  /** `joining` means that the node is empty and waiting to be added to an existing cluster. */
  readonly stage: Stage | "joining";
  readonly role: Role;
  readonly term: Term;
  /** Name of the leader, as far as known. */
  readonly leaderName: string | undefined;
  /**
   * The leader's `host:port` for client RPCs. Just after this node has transferred leadership, it
   * is the address of the chosen successor.
   */
  readonly leaderRpcAddress: string | undefined;
  readonly commitIndex: Index;
  readonly lastIndex: Index;
  readonly appliedIndex: Index;
}

export interface RaftNodeOptions {
  readonly name: string;
  readonly clusterName: string;
  /** All configured masters, including this one. Used until the log records a configuration. */
  readonly peers: readonly Peer[];
  readonly listen: { readonly host: string; readonly port: number };
  /** The master's certificate for mutual TLS. Undefined with `security.insecure`. */
  readonly credentials?: Credentials | undefined;
  /** Called, for the audit log, when a peer connects without a valid master certificate. */
  readonly onDenied?: ((event: AuditEvent) => void) | undefined;
  /** An open journal. The caller closes it after `stop`. */
  readonly journal: Journal;
  readonly machine: StateMachineHost;
  readonly clock: Clock;
  readonly random: Random;
  readonly logger: Logger;
  readonly tickMs: number;
  readonly heartbeatTicks: number;
  readonly electionTicks: number;
  /** See `CoreOptions.maxGraceTicks`. */
  readonly maxGraceTicks?: number;
  /** How much of the already applied log to keep for slow followers. The stricter limit applies. */
  readonly retainedEntries: number;
  readonly retainedBytes: number;
  /** Directory for spooling incoming snapshots. Created if missing. */
  readonly snapshotDirectory: string;
  /** Called when role, term or leader changed. */
  onStatus(status: RaftStatus): void;
  /** Called at most once, when the node can no longer take part in consensus. */
  onFatal(error: Error): void;
}
