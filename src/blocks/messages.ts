/**
 * Block protocol messages. A NATS message body is: header length (u16, big-endian) | header
 * (msgpack) | payload. That is the raw block bytes for `data`, `chunk` and `put`.
 *
 * Subjects, for cluster `C`, and for `W` as a worker's id with the protocol's version, such as `7-v2`:
 * - `weir.C.w.W.read.CONNECTION.STREAM`, `weir.C.w.W.open.CONNECTION.STREAM`: requests
 * - `weir.C.w.W.put.CONNECTION.STREAM`: a `put`, which is answered by `stored` or `error`
 * - `weir.C.w.W.flow.CONNECTION.STREAM`: messages to the worker on an open stream
 * - `weir.C.w.W-thread.flow.CONNECTION.STREAM`: the same, for a write that a data thread receives
 * - `weir.C.r.CONNECTION.STREAM`: inboxes
 *
 * NATS lets a client use only its own CONNECTION (security/nats-logins/account.ts). It does not
 * check reply subjects, so a worker derives the inbox from the subject of the request.
 *
 * Read: `read` names ranges, and the worker sends their `data` as credit allows (`grant`). A range
 * ends with its last byte or with an `error` of its own. After a failure of its own, a worker may send
 * bytes again, which uses no further credit.
 * Write: `open` → `opened`, `chunk`s as credit allows, then `flush` or `close` → `done`. `error`
 * and `cancel` end any stream. Both sides send `alive` to distinguish a slow peer from a dead one.
 * Messages to a worker carry a reply subject, so a dead worker causes an immediate "no responders".
 */
import type { InodeId, MountId, WorkerId, WriteId } from "../lib/ids.ts";
import {
  appended,
  boolean,
  bytes,
  decode,
  encode,
  type Infer,
  list,
  name,
  optional,
  struct,
  text,
  union,
  unsigned,
  word,
} from "../lib/codec/schema.ts";
import { knownCode, WeirError } from "../lib/errors.ts";
import { blockToken } from "../security/block-tokens.ts";

const worker = unsigned<WorkerId>();
const blockFile = struct({ inode: unsigned<InodeId>(), writeId: unsigned<WriteId>() });

/** The UFS object to read a block from on a cache miss. */
const ufsSource = struct({
  mountId: unsigned<MountId>(),
  path: name,
  fingerprint: text,
  /** Offset of the block in the object. */
  blockOffset: unsigned(),
  /** The size of the object if it is immutable, which affects its owners (rpc/placement.ts). */
  wholeBytes: appended(unsigned()),
  /** The user whose miss a worker forwards. Only statistics use it. */
  uid: appended(unsigned()),
});
export type UfsSource = Infer<typeof ufsSource>;

export const blockRange = struct({
  blockFile,
  blockIndex: unsigned(),
  /** Length of the whole block, in bytes. */
  blockLength: unsigned(),
  /** Bytes [offset, offset + length) of the block. */
  offset: unsigned(),
  length: unsigned(),
  /** Whether the worker caches the missing pages. */
  cache: boolean,
  /**
   * A `probe` asks only for cached data, as does a `handover`, whose sender will cache it as its
   * owner. A `forward` is another worker's miss. So is a `copy`, whose sender offers to pass the bytes
   * on. The owner may redirect that to an earlier sender, which a `follow` asks for what it has or is
   * receiving (worker/read/chains.ts). Users may send only a `probe`.
   */
  purpose: appended(word("probe", "handover", "forward", "copy", "follow")),
  ufs: appended(ufsSource),
  /** Workers that may have the range, to ask on a miss before the UFS. */
  holders: appended(list(worker)),
  /**
   * Identifies the client or worker that reads, over all its connections. If it is set, the owner of
   * a hot stripe may refuse the read with `WeirError.redirectTo`.
   */
  reader: appended(unsigned()),
  /** The stripe's owner has sent the reader here, so a miss is copied from the owner. */
  isRedirected: appended(boolean),
  /** Whether to move the block to the worker's fastest tier. */
  promote: appended(boolean),
  /** Has the worker verify its stored bytes, and deal with damage, before it sends them. */
  verify: appended(boolean),
  /**
   * Only fetches the range, and sends nothing: for a read that follows soon, or as an explicit load.
   * It fails with `NoSpace` if the worker does not keep the range.
   */
  keep: appended(word("hint", "load")),
  /** Names the load that the range is part of. A worker refuses what would evict that load's data. */
  loadId: appended(text),
  /** Makes a load an offer by a worker that has this much room (worker/ufs-load/overflow.ts). */
  offeredRoomBytes: appended(unsigned()),
  /** Has a hint fetched with concurrent requests of this many pages. Default: with one request. */
  requestPages: appended(unsigned()),
});

/**
 * The request for ranges. Over NATS it is answered with their bytes, and over the control connection
 * of a co-located worker with their locations (`workerApi.locatePages`).
 */
export const rangeFields = {
  ranges: list(blockRange),
  /** Encoded tokens, and each range's index in them. See read/wire-tokens.ts. */
  tokens: list(bytes),
  tokenOf: list(unsigned()),
};

/** Bytes of the request's range number `range`, from `offset` of its block. */
const part = struct({ range: unsigned(), offset: unsigned(), length: unsigned(), crc: unsigned() });
export type PartHeader = Infer<typeof part>;
/** The most that a part adds to a header. */
export const partHeaderBytes = 24;

/** See `BlockPut`. The payload is the concatenated content of the parts. */
export const putFields = {
  parts: list(struct({ blockFile, length: unsigned(), crc: unsigned() })),
  sync: boolean,
  toDisk: boolean,
  token: appended(blockToken),
};

export const header = union({
  read: {
    ...rangeFields,
    /** Number of bytes that the worker may send before it must wait for a `grant` message. */
    credit: unsigned(),
  },
  /**
   * Starts a write. `chain` lists the workers to forward the data to, in order. A worker that does
   * not respond for `silenceMs` is dropped from the chain.
   */
  open: {
    blockFile,
    resumeAt: unsigned(),
    chain: list(worker),
    silenceMs: optional(unsigned()),
    token: appended(blockToken),
    isLarge: appended(boolean),
    /** Names a write that has several streams. All but the first join it; see write/lanes.ts. */
    lane: appended(struct({ key: text, joins: boolean })),
  },
  /**
   * Acknowledges `open`. `holders` lists the workers that are storing the data. `trouble` explains
   * why any other requested worker was dropped. With `isOnThread`, further messages must go to
   * `threadSubject`.
   */
  opened: {
    credit: unsigned(),
    holders: list(worker),
    trouble: optional(text),
    isOnThread: appended(boolean),
  },
  /** Data of a write. `offset` is a position in the block file. */
  chunk: { offset: unsigned(), crc: unsigned(), last: boolean },
  /** Flow control: allows the peer to send `bytes` more bytes. Writers also learn their `window`. */
  grant: { bytes: unsigned(), window: appended(unsigned()) },
  /** Tells every worker of the chain that the write is large. It has no response. */
  preferDisk: {},
  /** Asks every worker of the chain to store all earlier chunks; with `sync`, to fsync them. */
  flush: { id: unsigned(), sync: boolean, toDisk: appended(boolean) },
  close: { id: unsigned(), keep: boolean },
  /** Acknowledges a `flush` or `close`. The other fields are as in `opened`. */
  done: { id: unsigned(), holders: list(worker), trouble: optional(text) },
  /**
   * Data of a read, whose payload is the parts in order. An empty part acknowledges a hint or a load.
   * `ufsMs` is the time that their ranges have waited for the UFS since their previous parts.
   */
  data: { parts: list(part), ufsMs: appended(unsigned()) },
  /** Ends the stream, or with `range` only that range of a read. `ufsMs` is as in `data`. */
  error: {
    code: text,
    message: text,
    redirectTo: appended(worker),
    range: appended(unsigned()),
    ufsMs: appended(unsigned()),
  },
  cancel: {},
  alive: {},
  put: putFields,
  stored: { isOnDisk: boolean },
  /** Returns the credit of an idle writer. It is answered by a `grant`. */
  release: { bytes: unsigned() },
  /** Ends a batch of chunks, and leaves the next `bytes` to other streams. It has no response. */
  skip: { bytes: unsigned() },
});
export type Header = Infer<typeof header>;
export type ErrorHeader = Extract<Header, { kind: "error" }>;
export type ReadHeader = Extract<Header, { kind: "read" }>;
export type RangeRequest = Omit<ReadHeader, "kind" | "credit">;
export type PutHeader = Omit<Extract<Header, { kind: "put" }>, "kind">;
export type OpenHeader = Extract<Header, { kind: "open" }>;

export interface Message {
  readonly header: Header;
  /** The block data. It shares memory with the received message and is not a copy. */
  readonly payload: Uint8Array;
}

const lengthBytes = 2;

/** Bytes of the server's `max_payload` reserved for a chunk's header. */
export const headerReserveBytes = 1024;

/** Encodes a message. The payload is copied, and can also be sent separately after the result. */
export function encodeMessage(value: Header, ...payload: readonly Uint8Array[]): Buffer {
  const head = encode(header, value);
  const length = Buffer.allocUnsafe(lengthBytes);
  length.writeUInt16BE(head.length);
  return Buffer.concat([length, head, ...payload]);
}

/** @throws WeirError `ProtocolError` for a malformed message */
export function decodeMessage(body: Uint8Array): Message {
  const headLength = body.length < lengthBytes ? 0 : body[0]! * 256 + body[1]!;
  const payloadAt = lengthBytes + headLength;
  if (headLength === 0 || payloadAt > body.length) {
    throw new WeirError(
      "ProtocolError",
      `Cannot read a block message: its ${body.length} bytes do not contain a complete header`,
    );
  }
  return {
    header: decode(header, body.subarray(lengthBytes, payloadAt), "block message"),
    payload: body.subarray(payloadAt),
  };
}

export function errorHeader({ code, message, redirectTo }: WeirError, range?: number): ErrorHeader {
  return { kind: "error", code, message, redirectTo, range };
}

export function errorOf({ code, message, redirectTo }: ErrorHeader, operation: string): WeirError {
  return new WeirError(knownCode(code), `${operation}: ${message}`, { redirectTo });
}

export function workerSubject(clusterName: string, id: WorkerId): string {
  return `weir.${clusterName}.w.${id}-v2`;
}

/** Returns the subject on which a data thread receives a stream. The main thread does not get it. */
export function threadSubject(clusterName: string, id: WorkerId, inbox: string): string {
  return `${workerSubject(clusterName, id)}-thread.flow.${streamOfInbox(inbox)}`;
}

export function inboxRoot(clusterName: string): string {
  return `weir.${clusterName}.r`;
}

/** Returns the stream id, which is the last two tokens of its inbox subject. */
export function streamOfInbox(subject: string): string {
  return subject.slice(subject.lastIndexOf(".", subject.lastIndexOf(".") - 1) + 1);
}
