/**
 * fsck checks for the rows of each client session: its cached responses, leases, locks and the open
 * files retained for it. Does no I/O.
 */
import type { SessionId } from "../../lib/ids.ts";
import { firstIdOf, inodeAtEnd, sessionCountKey } from "../state/core/keys.ts";
import * as model from "../state/core/model.ts";
import * as sessionModel from "../state/core/records/sessions.ts";
import { type CheckContext, facts, recordOf } from "./check-context.ts";
import type { CheckName } from "../../rpc/protocol/fsck-items.ts";
import { userOwnerPrefix } from "../state/commands/sessions.ts";

/** Key prefixes of the tables that hold per-session rows, in the order they are passed to `row`. */
export const sessionTables = [
  "session/",
  "answers/",
  "result/",
  "lease/",
  "retained/",
  "locker/",
  "draft/",
] as const;

const checkOf: readonly CheckName[] = ["row", "row", "row", "leases", "holds", "leases", "leases"];

export class SessionRows {
  readonly #context: CheckContext;
  #id = 0 as SessionId;
  #exists = false;
  /** Number of rows per table whose session is missing. */
  readonly #orphanCounts = new Map<number, number>();
  /** For each user, the stored session count minus the sessions actually found. Should end at 0. */
  readonly #excess = new Map<string, number>();
  /**
   * Cross-checks inode id reservations: +1 for a reservation's own row, -1 when its session lists
   * it. Every count should end at 0.
   */
  readonly #reservations = new Map<string, number>();
  greatestReservedId = 0;

  constructor(context: CheckContext) {
    this.#context = context;
  }

  /** Checks the next row. `table` is an index into `sessionTables`. */
  row(table: number, key: string, value: Uint8Array): void {
    const id = firstIdOf(key) as SessionId;
    if (id !== this.#id) {
      this.end();
      this.#id = id;
      this.#exists = false;
    }
    const { relation } = this.#context;
    if (table === 0) {
      const {
        waits = [],
        reservations = [],
        owner,
      } = recordOf(this.#context, sessionModel.session, key, value) ?? {};
      for (const writeId of reservations) this.#countReservation(id, writeId, -1);
      for (const { inode } of waits) relation.add(facts.lockWait(id, inode), 1);
      if (owner?.startsWith(userOwnerPrefix) === true) {
        const countKey = sessionCountKey(owner);
        this.#excess.set(countKey, (this.#excess.get(countKey) ?? 0) - 1);
      }
      this.#exists = true;
      return;
    }
    if (!this.#exists) this.#orphanCounts.set(table, (this.#orphanCounts.get(table) ?? 0) + 1);
    if (table === 1) recordOf(this.#context, sessionModel.storedResponses, key, value);
    else if (table === 2) recordOf(this.#context, sessionModel.storedResults, key, value);
    else if (table === 3) relation.add(facts.lease(id, inodeAtEnd(key)), 1);
    else if (table === 4) relation.add(facts.hold(inodeAtEnd(key)), 1);
    else if (table === 5) relation.add(facts.locker(id, inodeAtEnd(key)), 1);
    else relation.add(facts.draft(id, inodeAtEnd(key)), 1);
  }

  /** Notes a user's stored session count. Call it before `row`. */
  countRow(key: string, value: Uint8Array): void {
    this.#excess.set(key, recordOf(this.#context, model.count, key, value) ?? 0);
  }

  /** Notes a reservation of inode ids. */
  reservationRow(key: string, value: Uint8Array): void {
    const found = recordOf(this.#context, sessionModel.reservation, key, value);
    if (found === undefined) return;
    const last = found.first + found.used.length * 8 - 1;
    this.greatestReservedId = Math.max(this.greatestReservedId, last);
    this.#countReservation(found.session, firstIdOf(key), 1);
  }

  #countReservation(session: SessionId, writeId: number, change: 1 | -1): void {
    const subject = `reservation ${writeId} of session ${session}`;
    this.#reservations.set(subject, (this.#reservations.get(subject) ?? 0) + change);
  }

  checkReservations(): void {
    for (const [subject, excess] of this.#reservations) {
      if (excess === 0) continue;
      const is = excess > 0 ? "is not listed by that session" : "has no row";
      const wanted = "one row that its session lists";
      this.#context.report({ check: "leases", subject, is, wanted });
    }
  }

  checkCounts(): void {
    for (const [key, excess] of this.#excess) {
      if (excess === 0) continue;
      this.#context.report({
        check: "row",
        subject: `row ${key}`,
        is: `is off by ${excess}`,
        wanted: "the number of the user's sessions",
      });
    }
  }

  /**
   * Called after a session's last row. Reports its rows as orphans if the session does not exist.
   */
  end(): void {
    for (const [table, count] of this.#orphanCounts) {
      this.#context.report({
        check: checkOf[table]!,
        inode: undefined,
        subject: `session ${this.#id}`,
        is: `does not exist, but has ${count} "${sessionTables[table]!}" rows`,
        wanted: "none",
      });
    }
    this.#orphanCounts.clear();
  }
}
