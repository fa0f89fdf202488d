/**
 * The RPC wire format. Each frame is a msgpack list: kind, call id, then that kind's fields. Bodies
 * are validated separately against the method's schemas.
 *
 * Compatibility: fields are only appended, and readers ignore unknown ones.
 */
import { knownCode, type Outcome, WeirError } from "../../lib/errors.ts";
import { type Build, build, isWellFormed } from "../../lib/codec/format-version.ts";
import { VersionMismatch } from "../../lib/codec/version-mismatch.ts";
import { pack, unpack } from "../../lib/codec/packr.ts";
import { shortenedWithJobOutput } from "../../lib/job-output.ts";
import { thisBuild } from "../../lib/package.ts";
import { list, type Schema, text, unsigned, wireOf } from "../../lib/codec/schema.ts";

/** Maximum message size. Bulk data is paged to stay below it. */
export const maxMessageBytes = 16 * 1024 * 1024;
/**
 * Maximum number of msgpack values in a message from a peer without a certificate. This bounds the
 * cost of decoding untrusted input.
 */
export const maxUntrustedValues = 2 ** 19;
/**
 * The call id of an error frame that refuses the whole connection. It tells the client that none of
 * its calls on that connection was executed.
 */
export const refusalId = 0;
/** The call id and body of the item frames in which a master announces its confirmed `Revocations`. */
export const announcementId = 0;
export const announcement = list(text);
/**
 * The body of an item frame before a call's response. The last one has the milliseconds that the call
 * waited for the UFS. One before it, which format 17 ignores, has those for a missing worker.
 */
export const ufsWait = unsigned();
/** Error messages are truncated to this length, because they may quote untrusted input. */
const longestMessage = 1024;
/** Longer deadlines are clamped to this value. */
export const maxDeadlineMs = 86_400_000;
/** Maximum number of stream items sent but not yet consumed by the client. */
export const streamWindow = 256;

/** Bytes of one msgpack value, which the schemas of a method read and write. */
export type Body = Uint8Array;

/** Encodes `value` as msgpack. The result stays valid, as later calls do not reuse its memory. */
export function encodeBody<T>(schema: Schema<T>, value: T): Body {
  return pack(schema.toWire(value));
}

/**
 * Decodes a body. `at` names it in errors.
 * @throws WeirError `ProtocolError` if it does not match the schema
 */
export function decodeBody<T>(schema: Schema<T>, body: Body, at: string): T {
  return schema.fromWire(wireOf(body, at), at);
}

/** Like `decodeBody`. A server's message is most likely unreadable because the client is older. */
export function decodeResponse<T>(schema: Schema<T>, body: Body, at: string): T {
  try {
    return decodeBody(schema, body, at);
  } catch (cause) {
    if (!(cause instanceof WeirError)) throw cause;
    const hint = `if the server is newer, upgrade this process from release ${thisBuild.release}`;
    throw new WeirError(cause.code, `${cause.message}. Hint: ${hint}`, { cause });
  }
}

export type Frame =
  /** `deadlineMs` is the caller's remaining time, or 0 for no deadline (streams). */
  | { kind: "request"; id: number; method: string; deadlineMs: number; body: Body }
  | { kind: "reply"; id: number; body: Body }
  | { kind: "error"; id: number; error: WeirError }
  | { kind: "item"; id: number; body: Body }
  | { kind: "end"; id: number }
  /** The client no longer wants the answer. */
  | { kind: "cancel"; id: number }
  /** The client has consumed `count` more items of a stream. */
  | { kind: "credit"; id: number; count: number }
  /** A client's first frame is a ping with its `build`. See version-check.ts. */
  | { kind: "ping"; id: number; build?: Build }
  | { kind: "pong"; id: number }
  /** What a client has seen, or a master's announcement before a response. See `ClusterPin`. */
  | { kind: "bookmark"; id: number; body: Body };

const kinds = [
  "request",
  "reply",
  "error",
  "item",
  "end",
  "cancel",
  "credit",
  "ping",
  "pong",
  "bookmark",
] as const satisfies readonly Frame["kind"][];

export function encodeFrame(frame: Frame): Uint8Array {
  return pack([kinds.indexOf(frame.kind), frame.id, ...fieldsOf(frame)]);
}

/**
 * Like `encodeFrame`, but avoids copying the body of common frames: writes the header into `head`
 * (`longestHeadBytes` long) and returns its length with the original body.
 */
export function encodeInParts(frame: Frame, head: Uint8Array): { bytes: number; body: Uint8Array } {
  if (frame.id <= largestCount) {
    if (frame.kind === "reply" || frame.kind === "item") {
      head[0] = listOf3;
      head[1] = frame.kind === "reply" ? replyKind : itemKind;
      return { bytes: writeCount(head, frame.id, 2), body: frame.body };
    }
    if (frame.kind === "request" && isShortAscii(frame.method)) {
      const { method } = frame;
      head[0] = listOf5;
      head[1] = requestKind;
      let at = writeCount(head, frame.id, 2);
      head[at++] = shortText | method.length;
      for (let i = 0; i < method.length; i++) head[at++] = method.charCodeAt(i);
      return { bytes: writeCount(head, frame.deadlineMs, at), body: frame.body };
    }
  }
  return { bytes: 0, body: encodeFrame(frame) };
}

// Constants for the msgpack subset used to encode and decode headers by hand.
const requestKind = kinds.indexOf("request");
const replyKind = kinds.indexOf("reply");
const itemKind = kinds.indexOf("item");
const listOf3 = 0x93;
const listOf5 = 0x95;
const shortText = 0xa0;
const uint8 = 0xcc;
const uint16 = 0xcd;
const uint32 = 0xce;
const largestCount = 0xffffffff;
/** Maximum method name length on the fast path. */
const longestMethod = 31;
/** Maximum header size: list marker, kind, id, method name and deadline. */
export const longestHeadBytes = 1 + 1 + 5 + (1 + longestMethod) + 5;

function isShortAscii(method: string): boolean {
  if (method.length > longestMethod) return false;
  for (let i = 0; i < method.length; i++) if (method.charCodeAt(i) > 0x7f) return false;
  return true;
}

/** Writes a 32-bit unsigned integer in its shortest form and returns the next offset. */
function writeCount(target: Uint8Array, value: number, at: number): number {
  let to = at;
  if (value >= 0x10000) {
    target[to++] = uint32;
    target[to++] = value >>> 24;
    target[to++] = value >>> 16;
    target[to++] = value >>> 8;
  } else if (value >= 0x100) {
    target[to++] = uint16;
    target[to++] = value >>> 8;
  } else if (value >= 0x80) {
    target[to++] = uint8;
  }
  target[to++] = value;
  return to;
}

/**
 * Fast parser for frame headers written by `encodeInParts`. On any other encoding it sets `isLost`,
 * and the caller falls back to the full msgpack decoder.
 */
class HeadReader {
  at = 1;
  isLost = false;
  readonly #bytes: Uint8Array;

  constructor(bytes: Uint8Array) {
    this.#bytes = bytes;
  }

  count(): number {
    const bytes = this.#bytes;
    const first = bytes[this.at++]!;
    if (first < 0x80) return first;
    const width = first === uint8 ? 1 : first === uint16 ? 2 : first === uint32 ? 4 : 0;
    const end = this.at + width;
    if (width === 0 || end > bytes.length) {
      this.isLost = true;
      return 0;
    }
    let value = 0;
    while (this.at < end) value = value * 256 + bytes[this.at++]!;
    return value;
  }

  shortText(): string {
    const first = this.#bytes[this.at++]!;
    const end = this.at + (first & longestMethod);
    if ((first & 0xe0) !== shortText || end > this.#bytes.length) {
      this.isLost = true;
      return "";
    }
    let characters = "";
    while (this.at < end) {
      const code = this.#bytes[this.at++]!;
      if (code > 0x7f) this.isLost = true;
      characters += String.fromCharCode(code);
    }
    return characters;
  }
}

/** Decodes request, reply and item frames without copying. Returns undefined for others. */
function decodeCommon(payload: Uint8Array): Frame | undefined {
  const first = payload[0];
  if (first !== listOf3 && first !== listOf5) return undefined;
  const head = new HeadReader(payload);
  const kind = head.count();
  const id = head.count();
  if (first === listOf3) {
    if ((kind !== replyKind && kind !== itemKind) || head.isLost) return undefined;
    return { kind: kind === replyKind ? "reply" : "item", id, body: payload.subarray(head.at) };
  }
  if (kind !== requestKind) return undefined;
  const method = head.shortText();
  const deadlineMs = head.count();
  if (head.isLost) return undefined;
  return { kind: "request", id, method, deadlineMs, body: payload.subarray(head.at) };
}

function fieldsOf(frame: Frame): unknown[] {
  switch (frame.kind) {
    case "request":
      return [frame.method, frame.deadlineMs, unpack(frame.body)];
    case "reply":
    case "item":
    case "bookmark":
      return [unpack(frame.body)];
    case "error": {
      const { code, outcome, freshForMs } = frame.error;
      const message = shortenedWithJobOutput(frame.error.message, longestMessage);
      const fields = [code, message, outcome, leaderAddressOf(frame.error) ?? null];
      if (frame.error instanceof VersionMismatch) return [...fields, true];
      return freshForMs === undefined ? fields : [...fields, false, freshForMs];
    }
    case "credit":
      return [frame.count];
    case "ping":
      return frame.build === undefined ? [] : [build.toWire(frame.build)];
    case "end":
    case "cancel":
    case "pong":
      return [];
  }
}

/**
 * Decodes a frame. An error frame yields a `VersionMismatch`, or a WeirError whose `RemoteCause`
 * names `peer`.
 * @throws WeirError `ProtocolError` if the frame is malformed
 */
export function decodeFrame(payload: Uint8Array, peer: string, maxValues = Infinity): Frame {
  const common = decodeCommon(payload);
  if (common !== undefined) return common;
  let wire: unknown;
  try {
    wire = unpack(payload, maxValues);
  } catch (cause) {
    throw new WeirError(
      "ProtocolError",
      `Cannot read a message from ${peer}: it is not valid msgpack`,
      {
        cause,
      },
    );
  }
  if (!Array.isArray(wire)) return malformed(peer, "a list");
  const [number, id, first, second, third, fourth, fifth, sixth] = wire as unknown[];
  const kind = typeof number === "number" ? kinds[number] : undefined;
  if (kind === undefined) return malformed(peer, "a known kind of message");
  if (!isCount(id)) return malformed(peer, "the id of a call");
  switch (kind) {
    case "request":
      if (typeof first !== "string") return malformed(peer, "the name of a method");
      if (!isCount(second)) return malformed(peer, "a deadline in milliseconds");
      return { kind, id, method: first, deadlineMs: second, body: pack(third) };
    case "reply":
    case "item":
    case "bookmark":
      return { kind, id, body: pack(first) };
    case "error": {
      if (typeof first !== "string" || typeof second !== "string") {
        return malformed(peer, "the code and message of an error");
      }
      if (fifth === true) return { kind, id, error: new VersionMismatch(second) };
      const outcome: Outcome = third === "notApplied" ? "notApplied" : "unknown";
      const leaderAddress = typeof fourth === "string" ? fourth : undefined;
      const cause = new RemoteCause(peer, leaderAddress);
      const options = { cause, outcome, freshForMs: typeof sixth === "number" ? sixth : undefined };
      return { kind, id, error: new WeirError(knownCode(first), second, options) };
    }
    case "credit":
      if (!isCount(first)) return malformed(peer, "a number of items");
      return { kind, id, count: first };
    case "ping": {
      if (first === undefined) return { kind, id };
      const stated = build.fromWire(first, "build");
      return isWellFormed(stated) ? { kind, id, build: stated } : malformed(peer, "a release");
    }
    case "end":
    case "cancel":
    case "pong":
      return { kind, id };
  }
}

function isCount(value: unknown): value is number {
  return typeof value === "number" && Number.isSafeInteger(value) && value >= 0;
}

function malformed(peer: string, wanted: string): never {
  throw new WeirError("ProtocolError", `Cannot read a message from ${peer}: expected ${wanted}`);
}

/** Marks an error as returned by a server rather than caused by the connection. */
export class RemoteCause {
  /** `host:port` of the server that answered. */
  readonly peer: string;
  /** RPC address `host:port` of the leader, as far as the answering master knows. */
  readonly leaderAddress: string | undefined;

  constructor(peer: string, leaderAddress: string | undefined) {
    this.peer = peer;
    this.leaderAddress = leaderAddress;
  }
}

/** Whether the error came from the server rather than from the transport. */
export function isRemote(error: WeirError): boolean {
  return error.cause instanceof RemoteCause;
}

/** Returns the leader hint of a `NotLeader` error. */
export function leaderAddressOf(error: WeirError): string | undefined {
  return error.cause instanceof RemoteCause ? error.cause.leaderAddress : undefined;
}

/** Creates the error that a follower returns for a leader-only call. */
export function notLeader(leaderAddress: string | undefined): WeirError {
  return new WeirError(
    "NotLeader",
    `Cannot serve this call: this master does not lead, ${leaderAddress === undefined ? "and knows no leader" : `the leader is ${leaderAddress}`}`,
    { cause: new RemoteCause("here", leaderAddress) },
  );
}
