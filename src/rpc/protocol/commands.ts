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
import { caller, timestamp } from "./namespace.ts";

export const command = union({ ...clientCommands, ...leaderCommands });
export type Command = Infer<typeof command>;

/** One client request: all its commands in order, under one sequence number. */
export const request = struct({
  /** 0 for the leader's own commands, which are inherently idempotent. */
  session: unsigned<SessionId>(),
  sequence: unsigned(),
  /** The client has received the responses for all lower sequence numbers. */
  acknowledgedBelow: unsigned(),
  /** If true, a failing command rolls back the earlier commands of the request. */
  atomic: boolean,
  commands: list(command),
  /** The calling user; absent for the superuser. */
  caller: appended(caller),
  /** Names in unloaded directories that the leader looked up in the UFS and did not find. */
  absent: appended(list(struct({ directory: unsigned<InodeId>(), name }))),
  /** Set by the leader for an ordinary user, who may address only inodes that it can reach. */
  isUntrusted: appended(boolean),
});
export type Request = Infer<typeof request>;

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
