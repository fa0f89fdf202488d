/** What changes the replicated state: all commands, the requests that they come in, and what a log entry has of these. */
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
import { caller, timestamp } from "./namespace.ts";

export const command = union({ ...clientCommands, ...leaderCommands });
export type Command = Infer<typeof command>;

/** One client request: all its commands in order, under one sequence number. */
export const request = struct({
  /** 0: from the leader itself; such commands are idempotent by their meaning. */
  session: unsigned<SessionId>(),
  sequence: unsigned(),
  /** The client has the answers of all sequences below. */
  acknowledgedBelow: unsigned(),
  /** All commands or none: the first failure undoes those before it. */
  atomic: boolean,
  commands: list(command),
  /** Absent: the superuser. */
  caller: appended(caller),
  /**
   * Names that a store was found not to have, in directories that are not loaded: the leader asked for them alone.
   */
  absent: appended(list(struct({ directory: unsigned<InodeId>(), name }))),
});
export type Request = Infer<typeof request>;

/** What one log entry carries. */
export const entryPayload = struct({
  /** The cluster's own time in milliseconds, never less than in the entry before. */
  clusterTimeMs: unsigned(),
  /** The leader's wall time; apply keeps it from going back. */
  wallTime: timestamp,
  requests: list(request),
});
export type EntryPayload = Infer<typeof entryPayload>;
