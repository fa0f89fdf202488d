/**
 * Interfaces for simulation workloads: a state machine and its client requests. There is a fast
 * minimal workload and one that uses the real namespace.
 */
import type { Configuration, Entry } from "../../src/raft/types.ts";

/** A client request. Requests of session 0 are not deduplicated. */
export interface ClientRequest {
  readonly session: number;
  readonly sequence: number;
  /** The client has received the responses for all lower sequence numbers. */
  readonly acknowledgedBelow: number;
}

/** The result of applying an entry. */
export interface Outcome {
  /** The entry's request. Undefined for session 0 and for non-command entries. */
  readonly of: Pick<ClientRequest, "session" | "sequence"> | undefined;
  /**
   * Whether it was executed now, answered as before, or refused; only for the request of a session.
   */
  readonly served: "execute" | "replay" | "refuse" | undefined;
  /** Index of the entry that executed the request, now or before. */
  readonly position: number;
  /** The response to the client, as text. */
  readonly answer: string;
}

/** A snapshot of the state at one applied index. */
export interface Image {
  readonly index: number;
  readonly term: number;
  readonly hash: number | string;
  /** The chunks to transfer. Empty if the image is passed directly. */
  readonly chunks: readonly Uint8Array[];
}

/** The state machine of one node, through all restarts. */
export interface StateMachine {
  /** Last applied. */
  readonly index: number;
  /** Equal for equal states at one index. */
  readonly hash: number | string;
  readonly configuration: { readonly index: number; readonly value: Configuration } | undefined;
  /** The position that survives a restart. */
  readonly flushed: { readonly index: number; readonly term: number };
  /** Reverts to the flushed state. */
  restart(): void;
  apply(entry: Entry): Promise<Outcome>;
  /** Starts flushing the applied state. Calling the returned function completes the flush. */
  flush(): () => void;
  /** Calls back with a snapshot of the flushed state, possibly asynchronously. */
  snapshot(whenTaken: (image: Image) => void): void;
  /** Rejects with `Corrupt` and leaves the state unchanged if the chunks are corrupt. */
  install(image: Image): Promise<void>;
}

export interface Workload {
  newMachine(): StateMachine;
  /** Draws a session request and returns an encoder to call for each send. */
  draw(session: number): (request: ClientRequest) => Uint8Array;
  /** Draws a fire-and-forget command. */
  drawUnanswered(): Uint8Array;
  /** Called when a node has applied an entry. */
  onApplied(entry: Entry, outcome: Outcome): void;
  /** Called when a client receives the response to the request executed at `position`. */
  onAnswered(position: number, answer: string): void;
  /** Called when a linearizable read observes this machine. */
  look(machine: StateMachine): void;
  /** Checks the whole history after all nodes have converged. */
  check(machine: StateMachine): Promise<void>;
}
