/**
 * The shared memory through which reader threads pass the kernel's requests to the main thread. Each
 * reader has an inbox of a few slots, and reads from the device directly into the next free one.
 *
 * The main thread must see the requests in the kernel's order. For example, close(2) does not wait for
 * RELEASE. If the program's next lock request overtook it, the late RELEASE could remove the new lock.
 * Request ids give that order, but they have gaps, so a missing id says nothing. Readers therefore draw
 * a ticket from one counter before each read, and another after it. A request may be delivered once no
 * read that began before its second ticket is still running. Any earlier request is then in a slot too.
 *
 * Invariants
 * 1. A request is in shared memory from the moment it leaves the kernel, and so survives its reader.
 * 2. The message in a free slot has a length of 0, unless its reader has just read into it.
 */
import { inHeader } from "../protocol/structures.ts";

export const slotCount = 4;

/** The cells that all readers share. */
export const commonCell = {
  /** The next ticket. Tickets are odd, and wrap around. */
  ticket: 0,
  isStopping: 1,
  /** A message that wakes the main thread is on its way. */
  isSignalled: 2,
  /** The main thread waits for a running read to end, whatever its result. */
  isBlocked: 3,
  /** Requests queue up in the kernel, although the readers are not waiting for the main thread. */
  wantsHelp: 4,
} as const;

/** An inbox's cells: the first ticket of the running read, or 0, and then the state of each slot. */
const readingCell = 0;
const firstSlotCell = 1;
/** The states of a slot, besides the second ticket of its request. A replaced slot has a new buffer. */
export const slotState = { free: 0, replaced: 2 } as const;

export function newCommonCells(): Int32Array {
  const cells = new Int32Array(new SharedArrayBuffer(4 * Object.keys(commonCell).length));
  cells[commonCell.ticket] = 1;
  return cells;
}

export interface InboxMemory {
  readonly common: Int32Array;
  readonly cells: Int32Array;
  readonly buffers: readonly Uint8Array[];
}

/** A request in a slot. */
export interface Arrival {
  readonly inbox: Inbox;
  readonly slot: number;
  readonly ticket: number;
  readonly message: Buffer;
}

/** One thread's view of an inbox. */
export class Inbox {
  readonly common: Int32Array;
  readonly cells: Int32Array;
  readonly buffers: Buffer[];

  constructor({ common, cells, buffers }: InboxMemory) {
    this.common = common;
    this.cells = cells;
    this.buffers = buffers.map(asBuffer);
  }

  static create(common: Int32Array, newBuffer: () => Buffer): Inbox {
    const cells = new Int32Array(new SharedArrayBuffer(4 * (firstSlotCell + slotCount)));
    const inbox = new Inbox({
      common,
      cells,
      buffers: Array.from({ length: slotCount }, newBuffer),
    });
    for (let slot = 0; slot < slotCount; slot++) inbox.erase(slot);
    return inbox;
  }

  stateOf(slot: number): number {
    return Atomics.load(this.cells, firstSlotCell + slot);
  }

  isFull(slot: number): boolean {
    return (this.stateOf(slot) & 1) === 1;
  }

  /** Blocks the calling reader until a full slot changes, or the time has passed. */
  awaitFree(slot: number, timeoutMs: number): void {
    const state = this.stateOf(slot);
    if ((state & 1) === 1) Atomics.wait(this.cells, firstSlotCell + slot, state, timeoutMs);
  }

  messageIn(slot: number): Buffer {
    const buffer = this.buffers[slot]!;
    return buffer.subarray(0, buffer.readUInt32LE(inHeader.length));
  }

  erase(slot: number): void {
    this.buffers[slot]!.writeUInt32LE(0, inHeader.length);
  }

  beginRead(): void {
    Atomics.store(this.cells, readingCell, this.#draw());
  }

  /** Ends a read. Passing its slot hands the request to the main thread. */
  endRead(slot?: number): void {
    if (slot !== undefined) Atomics.store(this.cells, firstSlotCell + slot, this.#draw());
    Atomics.store(this.cells, readingCell, 0);
  }

  /** Returns the first ticket of the running read, or 0. */
  get readingSince(): number {
    return Atomics.load(this.cells, readingCell);
  }

  /** Ends the read of a thread that has died, and passes on any request that it got. */
  recover(): void {
    const hasRequest = (slot: number) => !this.isFull(slot) && this.messageIn(slot).length > 0;
    this.endRead([...this.buffers.keys()].find(hasRequest));
  }

  /** Gives a slot to its reader. `replacement` must be sent to that thread too. */
  free(slot: number, replacement?: Buffer): void {
    if (replacement !== undefined) this.buffers[slot] = replacement;
    this.erase(slot);
    const state = replacement === undefined ? slotState.free : slotState.replaced;
    Atomics.store(this.cells, firstSlotCell + slot, state);
    Atomics.notify(this.cells, firstSlotCell + slot);
  }

  /** Takes over the replacement of a slot's buffer, in its reader. */
  accept(slot: number, replacement: Uint8Array): void {
    this.buffers[slot] = asBuffer(replacement);
    Atomics.store(this.cells, firstSlotCell + slot, slotState.free);
  }

  #draw(): number {
    return Atomics.add(this.common, commonCell.ticket, 2);
  }
}

/** Returns the requests that may be delivered now, in the kernel's order, and whether others wait. */
export function arrivalsIn(common: Int32Array, inboxes: Iterable<Inbox>) {
  let horizon = Atomics.load(common, commonCell.ticket);
  for (const { readingSince } of inboxes)
    if (readingSince !== 0 && precedes(readingSince, horizon)) horizon = readingSince;
  const arrivals: Arrival[] = [];
  for (const inbox of inboxes) {
    for (let slot = 0; slot < slotCount; slot++) {
      if (inbox.isFull(slot))
        arrivals.push({ inbox, slot, ticket: inbox.stateOf(slot), message: inbox.messageIn(slot) });
    }
  }
  // An INTERRUPT has the id of its request plus one, and so follows it.
  arrivals.sort((a, b) => idOf(a.message) - idOf(b.message));
  const count = arrivals.findLastIndex(({ ticket }) => precedes(ticket, horizon)) + 1;
  return { ready: arrivals.slice(0, count), areMore: count < arrivals.length };
}

function precedes(a: number, b: number): boolean {
  return ((a - b) | 0) < 0;
}

/** Returns a request's id, without the bit that marks it as resent. */
function idOf(message: Buffer): number {
  return message.readUIntLE(inHeader.unique, 6);
}

function asBuffer({ buffer, byteOffset, length }: Uint8Array): Buffer {
  return Buffer.from(buffer, byteOffset, length);
}
