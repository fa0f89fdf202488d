/** The master's RPC methods for client sessions and the commands that are sent in them. */
import type { Position } from "../../../lib/ids.ts";
import { fieldSince } from "../../../lib/codec/additions.ts";
import {
  appended,
  boolean,
  list,
  optional,
  struct,
  text,
  unsigned,
} from "../../../lib/codec/schema.ts";
import { clientCommand } from "../client-commands.ts";
import { commandResult } from "../command-result.ts";
import { leaseGrant, leaseRecall } from "../directory-leases.ts";
import { inodeId, sessionId as session } from "../ids.ts";
import { method } from "../../tcp/method.ts";
import { postOpAttributes } from "../namespace.ts";
import { blockToken } from "../../../security/block-tokens.ts";
import { callerBuild, appliedIndex, nothing, holder, optionalCaller } from "./fields.ts";

export const sessionMethods = {
  /**
   * A client with a token also gets the key for `holdSession`. Fails with `NotSupported` if the
   * client's build cannot work with the cluster version.
   */
  openSession: method(
    "openSession",
    struct({ build: callerBuild, clientName: text }),
    struct({
      session,
      timeoutMs: unsigned(),
      holdKey: appended(text),
      clusterVersion: appended(unsigned()),
    }),
  ),
  /** Renews a session; call every third of its timeout. Fails with `SessionExpired` if late. */
  keepSession: method(
    "keepSession",
    struct({ session }),
    struct({ clusterVersion: fieldSince(18, unsigned()) }),
  ),
  /** Closes a session. To close another process's session, pass its matching `clientName`. */
  closeSession: method("closeSession", struct({ session, clientName: appended(text) }), nothing),
  /** Executes commands exactly once: a repeated (session, sequence) gets the original results. */
  mutate: method(
    "mutate",
    struct({
      session,
      sequence: unsigned(),
      acknowledgedBelow: unsigned(),
      atomic: boolean,
      commands: list(clientCommand),
      caller: optionalCaller,
    }),
    struct({
      position: unsigned<Position>(),
      results: list(commandResult),
      postOpAttributes: appended(postOpAttributes),
      /**
       * For each result that grants a write lease, the token that authorizes sending data to
       * workers.
       */
      writeTokens: appended(list(optional(blockToken))),
      /** The directory leases that the commands asked for and that the session now holds. */
      leases: appended(list(leaseGrant)),
    }),
  ),
  /**
   * Returns all directory leases of a session, for a client that has missed some change
   * notifications. Linearizable. A lease with an unchanged id has been held without interruption.
   */
  directoryLeases: method(
    "directoryLeases",
    struct({
      session,
      /**
       * Leased directories, and inodes that were looked up under a lease, that are in use and soon
       * due for a sync, which the leader may begin.
       */
      expiring: appended(list(inodeId)),
    }),
    struct({ appliedIndex, leases: list(leaseGrant), recalls: list(leaseRecall) }),
  ),
  /**
   * Requests a shared lease without a listing, for the session in `holder`. It covers the reads
   * that reflect the grant. `isWide` extends it to subdirectories.
   */
  leaseDirectory: method(
    "leaseDirectory",
    struct({ directory: inodeId, caller: optionalCaller, holder, isWide: appended(boolean) }),
    struct({ lease: optional(leaseGrant) }),
  ),
};
