/**
 * Inode ids that a session has reserved for files that it will create.
 *
 * Invariants
 * 1. Reserved ids come from the inode counter. A bitmap records their use, so an id cannot be used
 *    again after its inode was deleted.
 * 2. `reserved/<writeId>` exists if and only if its session lists that write id.
 */
import type { InodeId, SessionId, WriteId } from "../../../lib/ids.ts";
import type { CommandOf, ResultOf } from "../../../rpc/protocol/commands.ts";
import {
  inodesPerReservation,
  maxReservationsPerSession,
  type ReservedId,
} from "../../../rpc/protocol/reserved-inodes.ts";
import { type Context, refuse } from "../context/context.ts";
import { counterKey, reservationKey, sessionKey } from "../core/keys.ts";
import { storedId } from "../core/model.ts";
import { reservation, session } from "../core/records/sessions.ts";
import { nextId, sessionOf } from "../core/queries.ts";
import { isReserved, reservationOf } from "../core/block-file-queries.ts";
import { noteAbandoned } from "../cluster/abandoned-writes.ts";

export function reserveInodes(context: Context): ResultOf<"reserveInodes"> {
  const { state, session: owner } = context;
  if (owner === 0) refuse("InvalidArgument", "only a client session can reserve inode ids");
  const held = reservationsOf(context, owner);
  if (held.length >= maxReservationsPerSession) {
    refuse("QuotaExceeded", `the session has ${held.length} reservations; release one first`);
  }
  const first = nextId(state, "Inode") as InodeId;
  const writeId = context.position as number as WriteId;
  const used = new Uint8Array(inodesPerReservation / 8);
  state.write(storedId, counterKey("Inode"), first + inodesPerReservation);
  state.add(reservation, reservationKey(writeId), { session: owner, first, used });
  setReservations(context, owner, [...held, writeId]);
  return { inode: first, writeId };
}

export function releaseInodes(context: Context, { writeId }: CommandOf<"releaseInodes">): void {
  const held = reservationsOf(context, context.session);
  if (!held.includes(writeId)) return;
  context.state.delete(reservationKey(writeId));
  setReservations(context, context.session, held.toSpliced(held.indexOf(writeId), 1));
}

/** Releases all inode ids that a session has reserved. */
export function endReservations(context: Context, id: SessionId): void {
  const held = reservationsOf(context, id);
  for (const writeId of held) {
    const { first: inode, used } = reservationOf(context.state, writeId)!;
    if (id !== context.session) noteAbandoned(context, writeId, { inode, size: 0, used });
    context.state.delete(reservationKey(writeId));
  }
  if (held.length > 0) setReservations(context, id, []);
}

/**
 * Marks a reserved inode id as used. Fails with `LeaseLost` if this session did not reserve it or
 * has already used it.
 */
export function useReservedId(context: Context, id: ReservedId): InodeId {
  const found = reservationOf(context.state, id.writeId);
  if (found?.session !== context.session || !isReserved(context.state, id)) {
    refuse("LeaseLost", `inode id ${id.inode} was used already or is not reserved by this session`);
  }
  const bit = id.inode - found.first;
  const used = Uint8Array.from(found.used);
  used[bit >> 3]! |= 1 << (bit & 7);
  context.state.write(reservation, reservationKey(id.writeId), { ...found, used });
  return id.inode;
}

function reservationsOf({ state }: Context, id: SessionId): readonly WriteId[] {
  return sessionOf(state, id)?.reservations ?? [];
}

function setReservations({ state }: Context, id: SessionId, held: readonly WriteId[]): void {
  const reservations = held.length === 0 ? undefined : held;
  state.write(session, sessionKey(id), { ...sessionOf(state, id)!, reservations });
}
