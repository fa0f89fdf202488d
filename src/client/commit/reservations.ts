/**
 * Reserves ranges of inode ids from the masters, so that the client can store a new file's data
 * before the file is committed. Also fetches the access tokens for storing that data.
 *
 * Invariant: a range is released only after every id taken from it has been used or abandoned.
 */
import type { Clock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, SessionId, WriteId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import { inodesPerReservation } from "../../rpc/protocol/reserved-inodes.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import type { Session } from "../session/session.ts";
import type { ReservedInode } from "./operations.ts";

/**
 * Ages at which an access token is renewed in the background, and no longer used. Once a token is
 * two seconds old, workers check it with the masters, which costs an extra request.
 */
const renewalAgeMs = 1200;
const maxAgeMs = 1600;

interface RequestedToken {
  readonly value: Promise<BlockToken | undefined>;
  readonly askedMs: number;
}

interface Reservation {
  readonly session: SessionId;
  readonly writeId: WriteId;
  /** The ids [next, end) have not been taken yet. */
  next: number;
  readonly end: number;
  readonly unsettled: Set<InodeId>;
  token?: RequestedToken;
  previousToken?: RequestedToken | undefined;
}

interface ReservationOptions {
  readonly session: Session;
  readonly masters: MasterConnection;
  readonly clock: Clock;
  readonly operationTimeoutMs: number;
}

export class Reservations {
  readonly #options: ReservationOptions;
  readonly #held = new Map<WriteId, Reservation>();
  #current: Reservation | undefined;
  #reserving: Promise<void> | undefined;

  constructor(options: ReservationOptions) {
    this.#options = options;
    options.session.whenExpired(() => {
      this.#held.clear();
      this.#current = undefined;
    });
  }

  async take(): Promise<ReservedInode> {
    while (this.#current === undefined || this.#current.next === this.#current.end) {
      await (this.#reserving ??= this.#reserve().finally(() => (this.#reserving = undefined)));
    }
    const { session, writeId, unsettled } = this.#current;
    const inode = this.#current.next++ as InodeId;
    unsettled.add(inode);
    return { inode, writeId, session };
  }

  /**
   * Marks a reserved inode id as used or abandoned, so that its range can be released. Idempotent.
   */
  settle({ inode, writeId }: ReservedInode): void {
    const held = this.#held.get(writeId);
    if (held?.unsettled.delete(inode) === true && isSpent(held)) this.#release(held);
  }

  /**
   * Stops handing out ids from the range that contains this id. The range is then released sooner,
   * which frees any data stored for files that were never committed.
   */
  retire({ writeId }: ReservedInode): void {
    const held = this.#held.get(writeId);
    if (held !== undefined) held.next = held.end;
  }

  /**
   * Returns a fresh access token for writing data under reserved ids. Undefined if security is off.
   */
  async token(writeId: WriteId): Promise<BlockToken | undefined> {
    const { masters, clock, operationTimeoutMs: deadlineMs } = this.#options;
    const held = this.#held.get(writeId);
    if (held === undefined) {
      throw new WeirError(
        "SessionExpired",
        "Cannot store a new file: the reservation of its inode id has ended",
      );
    }
    const askedMs = clock.monotonicMs();
    if (held.token === undefined || askedMs - held.token.askedMs > renewalAgeMs) {
      const call = masters.call(
        masterApi.reservationToken,
        { writeId },
        { deadlineMs, idempotent: true },
      );
      held.previousToken = held.token;
      held.token = { value: call.then(({ token }) => token), askedMs };
      // A failure is reported to the callers that use this token, and there may be none.
      held.token.value.catch(() => undefined);
    }
    const { token, previousToken = token } = held;
    return (askedMs - previousToken.askedMs < maxAgeMs ? previousToken : token).value;
  }

  async #reserve(): Promise<void> {
    // Retry releasing used-up reservations whose earlier release failed.
    for (const held of this.#held.values()) if (isSpent(held)) this.#release(held);
    const client = this.#options.session;
    const session = await client.ensure();
    const operation = "Cannot reserve inode ids";
    const command = { kind: "reserveInodes" } as const;
    const { inode, writeId } = await client.execute(command, operation, { session });
    if (client.current !== session) return;
    const end = inode + inodesPerReservation;
    this.#current = { session, writeId, next: inode, end, unsettled: new Set() };
    this.#held.set(writeId, this.#current);
  }

  #release(held: Reservation): void {
    const { session, writeId } = held;
    const client = this.#options.session;
    this.#held.delete(writeId);
    client.mutate([{ kind: "releaseInodes", writeId }], { session }).catch(() => {
      if (client.current === session) this.#held.set(writeId, held);
    });
  }
}

function isSpent({ next, end, unsettled }: Reservation): boolean {
  return next === end && unsettled.size === 0;
}
