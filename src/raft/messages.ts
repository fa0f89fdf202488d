/**
 * The wire format of Raft messages. Sender and receiver are implied by the connection. Integers are
 * big-endian, and a "number" is 8 bytes below 2^53. Decoded payloads are views of the frame.
 *
 * - message: kind u8 | flags u8 | term number | kind-specific fields
 * - entry: term number | kind u8 | payload length u32 | payload (the index is implicit)
 */
import { WeirError } from "../lib/errors.ts";
import { decodeConfiguration } from "./membership/configuration-codec.ts";
import type { Entry, EntryKind, Index, Message, MessageBody, NodeId, Term } from "./types.ts";

const kinds = [
  "requestVote",
  "voteReply",
  "append",
  "appendReply",
  "heartbeat",
  "heartbeatReply",
  "snapshotDone",
  "timeoutNow",
  "readRequest",
  "readReply",
] as const satisfies readonly MessageBody["kind"][];
type Kind = (typeof kinds)[number];
const codeOf = Object.fromEntries(kinds.map((kind, code) => [kind, code])) as Readonly<
  Record<Kind, number>
>;
const entryKinds: readonly EntryKind[] = ["command", "noop", "configuration"];

/**
 * The two flag bits, whose meaning depends on the message kind. `first` encodes `preVote` or `ok`,
 * or marks a heartbeat as a commit notice. `second` encodes `granted` or `transfer`.
 */
const first = 1;
const second = 2;

/** The fields of the message header. */
interface Header {
  readonly kind: Kind;
  readonly term: Term;
}

const headerBytes = 10;
const numberBytes = 8;
const entryHeaderBytes = numberBytes + 1 + 4;

/** Encodes a message without its sender and receiver. */
export function encodeMessage(message: Message): Buffer {
  switch (message.kind) {
    case "requestVote":
      return encode(
        message,
        (message.preVote ? first : 0) | (message.transfer ? second : 0),
        message.lastIndex,
        message.lastTerm,
      );
    case "voteReply":
      return encode(message, (message.preVote ? first : 0) | (message.granted ? second : 0));
    case "append":
      return encodeAppend(message);
    case "appendReply": {
      const { index, hintIndex, hintTerm } = message;
      return encode(message, message.ok ? first : 0, index, hintIndex, hintTerm);
    }
    case "heartbeat":
      return encode(message, 0, message.commit, message.readToken);
    case "commitNotice":
      return encode({ kind: "heartbeat", term: message.term }, first, message.commit, 0);
    case "heartbeatReply":
      return encode(message, 0, message.readToken);
    case "snapshotDone":
      return encode(message, message.ok ? first : 0, message.index);
    case "timeoutNow":
      return encode(message, 0);
    case "readRequest":
      return encode(message, 0, message.request);
    case "readReply":
      return encode(message, 0, message.request, message.index);
  }
}

/**
 * Returns whether two append messages have identical encodings, so that the leader can encode once
 * and send the same buffer to both followers.
 */
export function haveSameBytes(a: Message, b: Message): boolean {
  if (a.kind !== "append" || b.kind !== "append") return false;
  const count = a.entries.length;
  // Both slices come from one log, so comparing their first and last entries is enough.
  return (
    a.term === b.term &&
    a.prevIndex === b.prevIndex &&
    a.prevTerm === b.prevTerm &&
    a.commit === b.commit &&
    count === b.entries.length &&
    a.entries[0] === b.entries[0] &&
    a.entries[count - 1] === b.entries[count - 1]
  );
}

function encode(message: Header, flags: number, ...fields: readonly number[]): Buffer {
  const encoded = Buffer.allocUnsafe(headerBytes + fields.length * numberBytes);
  writeHeader(encoded, message, flags);
  fields.forEach((field, position) => {
    writeNumber(encoded, field, headerBytes + position * numberBytes);
  });
  return encoded;
}

function encodeAppend(message: Extract<Message, { kind: "append" }>): Buffer {
  let size = headerBytes + 3 * numberBytes + 4;
  for (const entry of message.entries) size += entryHeaderBytes + entry.payload.length;
  const encoded = Buffer.allocUnsafe(size);
  writeHeader(encoded, message, 0);
  let at = headerBytes;
  for (const field of [message.prevIndex, message.prevTerm, message.commit]) {
    at = writeNumber(encoded, field, at);
  }
  at = encoded.writeUInt32BE(message.entries.length, at);
  for (const entry of message.entries) {
    at = writeNumber(encoded, entry.term, at);
    at = encoded.writeUInt8(entryKinds.indexOf(entry.kind), at);
    at = encoded.writeUInt32BE(entry.payload.length, at);
    encoded.set(entry.payload, at);
    at += entry.payload.length;
  }
  return encoded;
}

function writeHeader(target: Buffer, message: Header, flags: number): void {
  target.writeUInt8(codeOf[message.kind], 0);
  target.writeUInt8(flags, 1);
  writeNumber(target, message.term, 2);
}

function writeNumber(target: Buffer, value: number, offset: number): number {
  target.writeUInt32BE(Math.floor(value / 2 ** 32), offset);
  return target.writeUInt32BE(value % 2 ** 32, offset + 4);
}

/**
 * Decodes and validates a message.
 * @throws WeirError, usually `ProtocolError`, if it is malformed or inconsistent
 */
export function decodeMessage(encoded: Buffer, from: NodeId, to: NodeId): Message {
  const reader = new Reader(encoded);
  const kind = kinds[reader.byte()];
  if (kind === undefined) fail("an unknown kind");
  const flags = reader.byte();
  const term = reader.number() as Term;
  const body = decodeBody(kind, flags, reader);
  reader.end();
  checkFields(term, body);
  return { from, to, term, ...body };
}

/**
 * Checks that a message's terms and indexes are consistent with each other. The Raft core assumes
 * this, and only checks the message against its own log.
 */
function checkFields(term: Term, body: MessageBody): void {
  switch (body.kind) {
    case "append": {
      const { prevIndex, prevTerm, entries } = body;
      checkPosition(prevIndex, prevTerm, term);
      let last: number = prevTerm;
      for (const entry of entries) {
        if (entry.term < last || entry.term > term) fail("an entry whose term is out of order");
        if (!Number.isSafeInteger(entry.index)) fail("an index beyond 2^53");
        if (entry.kind === "configuration") decodeConfiguration(entry.payload);
        last = entry.term;
      }
      return;
    }
    case "requestVote":
      checkPosition(body.lastIndex, body.lastTerm, term);
      return;
    case "appendReply":
      checkPosition(body.hintIndex, body.hintTerm, term);
      return;
    case "voteReply":
    case "heartbeat":
    case "commitNotice":
    case "heartbeatReply":
    case "snapshotDone":
    case "timeoutNow":
    case "readRequest":
    case "readReply":
  }
}

/** Validates a log position: only index 0 has term 0, and no term exceeds the sender's. */
function checkPosition(index: Index, indexTerm: Term, term: Term): void {
  if ((index === 0) !== (indexTerm === 0))
    fail("a log position with only its index or only its term set to 0");
  if (indexTerm > term) fail("an entry from a future term");
}

function decodeBody(kind: Kind, flags: number, reader: Reader): MessageBody {
  const hasFirst = (flags & first) !== 0;
  const hasSecond = (flags & second) !== 0;
  switch (kind) {
    case "requestVote": {
      const lastIndex = reader.number() as Index;
      const lastTerm = reader.number() as Term;
      return { kind, preVote: hasFirst, transfer: hasSecond, lastIndex, lastTerm };
    }
    case "voteReply":
      return { kind, preVote: hasFirst, granted: hasSecond };
    case "append":
      return decodeAppend(reader);
    case "appendReply": {
      const index = reader.number() as Index;
      const hintIndex = reader.number() as Index;
      const hintTerm = reader.number() as Term;
      return { kind, ok: hasFirst, index, hintIndex, hintTerm };
    }
    case "heartbeat": {
      const commit = reader.number() as Index;
      const readToken = reader.number();
      return hasFirst ? { kind: "commitNotice", commit } : { kind, commit, readToken };
    }
    case "heartbeatReply":
      return { kind, readToken: reader.number() };
    case "snapshotDone":
      return { kind, ok: hasFirst, index: reader.number() as Index };
    case "timeoutNow":
      return { kind };
    case "readRequest":
      return { kind, request: reader.number() };
    case "readReply": {
      const request = reader.number();
      return { kind, request, index: reader.number() as Index };
    }
  }
}

function decodeAppend(reader: Reader): MessageBody {
  const prevIndex = reader.number() as Index;
  const prevTerm = reader.number() as Term;
  const commit = reader.number() as Index;
  const count = reader.unsigned();
  const entries: Entry[] = [];
  for (let position = 0; position < count; position++) {
    const term = reader.number() as Term;
    const kind = entryKinds[reader.byte()];
    if (kind === undefined) fail("an entry of an unknown kind");
    const payload = reader.bytes(reader.unsigned());
    entries.push({ index: (prevIndex + 1 + position) as Index, term, kind, payload });
  }
  return { kind: "append", prevIndex, prevTerm, commit, entries };
}

class Reader {
  readonly #bytes: Buffer;
  #at = 0;

  constructor(bytes: Buffer) {
    this.#bytes = bytes;
  }

  byte(): number {
    return this.#bytes[this.#skip(1)]!;
  }
  unsigned(): number {
    return this.#bytes.readUInt32BE(this.#skip(4));
  }
  number(): number {
    const at = this.#skip(numberBytes);
    const value = this.#bytes.readUInt32BE(at) * 2 ** 32 + this.#bytes.readUInt32BE(at + 4);
    if (!Number.isSafeInteger(value)) fail("a number beyond 2^53");
    return value;
  }
  bytes(length: number): Buffer {
    const at = this.#skip(length);
    return this.#bytes.subarray(at, at + length);
  }
  end(): void {
    if (this.#at !== this.#bytes.length) fail("trailing bytes");
  }

  #skip(length: number): number {
    const at = this.#at;
    if (at + length > this.#bytes.length) fail("too few bytes");
    this.#at += length;
    return at;
  }
}

function fail(what: string): never {
  throw new WeirError("ProtocolError", `Cannot decode a Raft message: it has ${what}`);
}
