/** Record schemas of sessions, and their locks, reservations and stored responses. ../model.ts has the invariants. */
import type { Position } from "../../../../lib/ids.ts";
import {
  appended,
  boolean,
  bytes,
  type Infer,
  list,
  name,
  struct,
  text,
  unsigned,
} from "../../../../lib/codec/schema.ts";
import { commandResult } from "../../../../rpc/protocol/command-result.ts";
import { inodeId, sessionId, writeId } from "../../../../rpc/protocol/ids.ts";
import { fileLock } from "../../../../rpc/inode-rules/locks.ts";
import { sessionHold } from "../../../../rpc/protocol/users.ts";
import { build } from "../../../../lib/codec/format-version.ts";

/**
 * `reading/<inode>`: which sessions are reading which versions of the file. The row is deleted when
 * the list is empty.
 */
export const readings = list(struct({ session: sessionId, version: unsigned() }));
export type Readings = Infer<typeof readings>;

/**
 * `lock/<inode>`: the held locks, and the waiting requests in log order. The row is deleted when
 * both lists are empty and there is no delegation.
 */
export const locks = struct({
  held: list(fileLock),
  waiting: list(
    struct({
      position: unsigned<Position>(),
      lock: fileLock,
      /**
       * A holder that has blocked the request since this cluster time. With `isPassed`, later
       * requests no longer wait behind this one. Absent if no held lock is in the way.
       */
      blocker: appended(struct({ owner: text, sinceMs: unsigned(), isPassed: boolean })),
      /** How often `isPassed` was set. */
      passCount: appended(unsigned()),
    }),
  ),
  /** The session that grants the file's locks itself. `held` is then outdated, and nobody waits. */
  delegation: appended(
    struct({ session: sessionId, position: unsigned<Position>(), isRecalled: boolean }),
  ),
});
export type Locks = Infer<typeof locks>;

/** `session/<id>`: a client session. */
export const session = struct({
  clientName: text,
  timeoutMs: unsigned(),
  /** Cluster time at which the session expires unless the client renews it. */
  expiresAtMs: unsigned(),
  /** Cached responses below this sequence number have been deleted. */
  prunedBelow: unsigned(),
  /** The session is closing: its requests are rejected and other sessions may take its leases. */
  closing: boolean,
  /** All executed requests have sequence numbers below this. */
  executedBelow: unsigned(),
  /** The session's pending waits for locks, if any. */
  waits: appended(list(struct({ owner: name, inode: inodeId }))),
  /** The principal that may use the session (handlers/access/session-owners.ts). */
  owner: appended(text),
  /** Identifies the ranges of inode ids that the session has reserved for new files, if any. */
  reservations: appended(list(writeId)),
  /** Present if the session was opened with a token (handlers/holds.ts). */
  hold: appended(sessionHold),
  /** Cluster time since which only the hold key has renewed the session. */
  heldSinceMs: appended(unsigned()),
  /** The build of the client, which decides what masters may send to it. */
  build: appended(build),
});
export type Session = Infer<typeof session>;

/**
 * `reserved/<writeId>`: a range of inode ids, starting at `first`, that a session has reserved for
 * new files. `used` is a bitmap of the ids already taken.
 */
export const reservation = struct({ session: sessionId, first: inodeId, used: bytes });
export type Reservation = Infer<typeof reservation>;

/**
 * `answers/<session>/<sequence / 16>`: cached responses for deduplicating retries. A large response
 * has empty `results` here and is stored at `result/<session>/<sequence>` instead.
 */
const allAnswers = list(
  struct({ sequence: unsigned(), position: unsigned(), results: list(commandResult) }),
);
export const storedResponses: typeof allAnswers = {
  ...allAnswers,
  // Estimates the row's memory size from its result counts instead of measuring it, because the
  // size is recomputed each time a response is added.
  weigh: (answers) => {
    let weight = 0;
    for (const { results } of answers) weight += 100 + 400 * results.length;
    return weight;
  },
};

/** `result/<session>/<sequence>`: a large cached response. */
export const storedResults = struct({ position: unsigned(), results: list(commandResult) });
