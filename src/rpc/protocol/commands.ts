/** Inputs of the replicated state machine: commands, requests and log entry payloads. */
import type { InodeId, SessionId } from "../../lib/ids.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  name,
  struct,
  union,
  unsigned,
} from "../../lib/codec/schema.ts";
import { clientCommands } from "./client-commands.ts";
import { leaderCommands } from "./leader-commands.ts";
import { actor, timestamp } from "./namespace.ts";
import type { Returned } from "./command-result.ts";

const definitions = { ...clientCommands, ...leaderCommands };
export const command = union(definitions);
export type Command = Infer<typeof command>;

/** One client request: all its commands in order, under one sequence number. */
export const request = struct({
  /**
   * The client session, used with `sequence` to detect retries. It is 0 for the leader's own
   * commands, which are idempotent and need no such detection.
   */
  session: unsigned<SessionId>(),
  sequence: unsigned(),
  /** The client has received the responses for all lower sequence numbers. */
  acknowledgedBelow: unsigned(),
  /** If true, a failing command rolls back the earlier commands of the request. */
  atomic: boolean,
  commands: list(command),
  /** The caller after the masters' user mapping. The leader acts as the superuser. */
  caller: actor,
  /**
   * Names that the leader looked up in the UFS and did not find. The state machine cannot query the
   * UFS, so this tells it that they do not exist in directories that are not fully loaded.
   */
  absent: appended(list(struct({ directory: unsigned<InodeId>(), name }))),
  /**
   * Set by the leader if the request comes from a non-admin user's token. Such a request may use
   * only inodes whose path the user has permission to search.
   */
  isUntrusted: appended(boolean),
});
export type Request = Infer<typeof request>;

/** Builds a request for commands that the leader issues itself, outside any client session. */
export function ownRequest(commands: readonly Command[]): Request {
  const session = 0 as SessionId;
  return {
    session,
    sequence: 0,
    acknowledgedBelow: 0,
    atomic: false,
    commands,
    caller: "superuser",
  };
}

/** The payload of one Raft log entry. */
export const entryPayload = struct({
  /** Cluster time in milliseconds. Never decreases from one entry to the next. */
  clusterTimeMs: unsigned(),
  /** The leader's wall time. The state machine clamps it so that it never decreases. */
  wallTime: timestamp,
  requests: list(request),
});
export type EntryPayload = Infer<typeof entryPayload>;

/** The command of kind `K`. */
export type CommandOf<K extends Command["kind"]> = Extract<Command, { kind: K }>;

/** What a command of kind `K` returns if it succeeds. `unknown` if it returns nothing. */
export type ResultOf<K extends Command["kind"]> = Returned<(typeof definitions)[K]>;
/** The most common result: the status of the inode that the command changed. */
export type StatusResult = ResultOf<"setAttributes">;
