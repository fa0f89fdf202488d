/**
 * Types shared by the Raft core, transport and journal. Ranges are [from, to). The first log index
 * is 1, and index 0 has term 0.
 */

declare const brand: unique symbol;
/** A Raft term (section 5.1 of the paper). 0 before the first election. */
export type Term = number & { readonly [brand]: "Term" };
/** The position of a log entry, starting at 1. */
export type Index = number & { readonly [brand]: "Index" };
/** A random id stored in the node's journal. A wiped node gets a new id. */
export type NodeId = string;

export const zeroTerm = 0 as Term;
export const zeroIndex = 0 as Index;

/** A state machine `command`, a new leader's `noop`, or a membership `configuration`. */
export type EntryKind = "command" | "noop" | "configuration";

export interface Entry {
  readonly index: Index;
  readonly term: Term;
  readonly kind: EntryKind;
  /** An opaque command, an encoded configuration, or empty for a no-op. Immutable. */
  readonly payload: Uint8Array;
}

/** The term and vote, persisted atomically before any message that depends on them is sent. */
export interface HardState {
  readonly term: Term;
  /** The candidate that got this node's vote in `term`. */
  readonly vote: NodeId | undefined;
}

/** A master's identity and address in the cluster configuration. */
export interface Member {
  readonly nodeId: NodeId;
  readonly name: string;
  readonly host: string;
  readonly raftPort: number;
  readonly rpcPort: number;
  /** Whether this learner is promoted automatically once it has caught up. */
  readonly promote: boolean;
}

/**
 * Cluster membership. During joint consensus, `outgoing` holds the old voters. A configuration is
 * active once appended, and is rolled back if its entry is truncated.
 */
export interface Configuration {
  readonly voters: readonly NodeId[];
  readonly outgoing: readonly NodeId[];
  readonly learners: readonly NodeId[];
  /** Member names and addresses. Absent if only ids are known. */
  readonly members?: readonly Member[] | undefined;
}

/** A Raft message. `term` is the sender's term, or the proposed term for a pre-vote. */
export type Message = {
  readonly from: NodeId;
  readonly to: NodeId;
  readonly term: Term;
} & MessageBody;

export type MessageBody =
  | {
      readonly kind: "requestVote";
      readonly preVote: boolean;
      readonly lastIndex: Index;
      readonly lastTerm: Term;
      /**
       * Set during a leadership transfer, so that nodes vote even though they have heard from the
       * leader recently.
       */
      readonly transfer: boolean;
    }
  | { readonly kind: "voteReply"; readonly preVote: boolean; readonly granted: boolean }
  | {
      readonly kind: "append";
      readonly prevIndex: Index;
      readonly prevTerm: Term;
      readonly entries: readonly Entry[];
      readonly commit: Index;
    }
  | {
      readonly kind: "appendReply";
      readonly ok: boolean;
      /** The match index on success, or the rejected `prevIndex` on failure. */
      readonly index: Index;
      /** On failure, the position that the leader should probe next (fast backtracking). */
      readonly hintIndex: Index;
      readonly hintTerm: Term;
    }
  | { readonly kind: "heartbeat"; readonly commit: Index; readonly readToken: number }
  | { readonly kind: "heartbeatReply"; readonly readToken: number }
  /** Announces a new commit index to an idle follower. There is no reply. */
  | { readonly kind: "commitNotice"; readonly commit: Index }
  /** Reports the result of a snapshot transfer, which uses a separate connection. */
  | { readonly kind: "snapshotDone"; readonly ok: boolean; readonly index: Index }
  | { readonly kind: "timeoutNow" }
  /** A follower's request for a read index. The follower chooses the request number. */
  | { readonly kind: "readRequest"; readonly request: number }
  /** The request's reads may be served once `index` has been applied. */
  | { readonly kind: "readReply"; readonly request: number; readonly index: Index };

export type Role = "follower" | "preCandidate" | "candidate" | "leader";
