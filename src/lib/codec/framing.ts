/**
 * Framing for RPC and Raft connections: payload length (u32, big-endian) | crc32 (u32) | payload.
 * An oversized or corrupt frame closes the connection.
 */
import { crc32 } from "./crc32.ts";
import { WeirError } from "../errors.ts";

export const frameHeaderBytes = 8;
/** Largest payload of one frame, in bytes. */
export const maxFrameBytes = 64 * 1024 * 1024;
/** Largest payload accepted from a peer that has not yet sent a valid frame or handshake. */
export const untrustedFrameBytes = 64 * 1024;

/** Small frames are copied into shared send buffers of this size. */
const blockBytes = 64 * 1024;
/** Larger payloads are written as separate buffers, which is cheaper than copying them. */
const copiedBytes = 16 * 1024;

/** Estimated heap overhead of each buffered fragment. */
const pieceBytes = 256;

const noBlock = Buffer.alloc(0);

/** The 8 header bytes that go before `payload`. */
export function frameHeader(payload: Uint8Array): Buffer {
  const header = Buffer.allocUnsafe(frameHeaderBytes);
  header.writeUInt32BE(payload.length, 0);
  header.writeUInt32BE(crc32(payload), 4);
  return header;
}

/**
 * The unused end of the last send buffer. The next connection that sends takes it over, so idle
 * connections need no buffer of their own.
 */
let unused: { readonly block: Buffer; readonly from: number } | undefined;

/**
 * Batches the frames of one event loop iteration into one vectored write. The buffers that `take`
 * returns are never reused, because the socket may still be sending them.
 */
export class FrameGatherer {
  #block: Buffer = noBlock;
  /**
   * Buffers that are ready to send. The batch consists of these, followed by bytes [#from, #to) of
   * `#block`, the buffer that is still being filled.
   */
  #pieces: Uint8Array[] = [];
  #from = 0;
  #to = 0;
  #bytes = 0;

  /** Bytes that were added since the last `take`. */
  get bytes(): number {
    return this.#bytes;
  }

  /**
   * Adds a frame whose payload is the first `headBytes` of `head`, followed by `body`. A large body
   * is not copied, so the caller must not modify it afterwards.
   */
  add(head: Uint8Array, headBytes: number, body: Uint8Array): void {
    const length = headBytes + body.length;
    const isCopied = body.length <= copiedBytes;
    const inBlock = frameHeaderBytes + headBytes + (isCopied ? body.length : 0);
    if (this.#to + inBlock > this.#block.length) this.#startBlock(inBlock);
    const block = this.#block;
    const start = this.#to + frameHeaderBytes;
    const bodyAt = start + headBytes;
    for (let i = 0; i < headBytes; i++) block[start + i] = head[i]!;
    if (isCopied) block.set(body, bodyAt);
    let crc = crc32(block.subarray(start, this.#to + inBlock));
    if (!isCopied) crc = crc32(body, crc);
    writeUInt32(block, length, this.#to);
    writeUInt32(block, crc, this.#to + 4);
    this.#to += inBlock;
    this.#bytes += frameHeaderBytes + length;
    if (!isCopied) {
      this.#closePiece();
      this.#pieces.push(body);
    }
  }

  /** Returns the buffers to write, in order, and starts a new batch. */
  take(): readonly Uint8Array[] {
    this.#closePiece();
    const pieces = this.#pieces;
    this.#pieces = [];
    this.#bytes = 0;
    if (unused === undefined) unused = { block: this.#block, from: this.#to };
    this.#useBlock(noBlock, 0);
    return pieces;
  }

  #startBlock(atLeast: number): void {
    this.#closePiece();
    if (unused !== undefined && unused.from + atLeast <= unused.block.length) {
      this.#useBlock(unused.block, unused.from);
    } else {
      this.#useBlock(Buffer.allocUnsafeSlow(Math.max(blockBytes, atLeast)), 0);
    }
    unused = undefined;
  }

  #useBlock(block: Buffer, from: number): void {
    this.#block = block;
    this.#from = from;
    this.#to = from;
  }

  #closePiece(): void {
    if (this.#from === this.#to) return;
    this.#pieces.push(this.#block.subarray(this.#from, this.#to));
    this.#from = this.#to;
  }
}

/**
 * Splits a byte stream into frame payloads. A payload that arrives in a single chunk is returned
 * without copying.
 * @throws WeirError `ProtocolError` from `push` for an oversized or corrupt frame
 */
export class FrameReader {
  readonly #maxBytes: number;
  /** Number of upcoming frames that are limited to `untrustedFrameBytes`. */
  #untrustedFrames: number;
  /** The bytes received so far of an incomplete frame. */
  #chunks: Buffer[] = [];
  #buffered = 0;
  /** Total size of the incomplete frame, or the header size until the header has arrived. */
  #frameBytes = frameHeaderBytes;

  /**
   * Limits the first `untrustedFrames` frames to `untrustedFrameBytes`, until `trust` is called.
   */
  constructor(maxBytes = maxFrameBytes, untrustedFrames = 0) {
    this.#maxBytes = maxBytes;
    this.#untrustedFrames = untrustedFrames;
  }

  /** Memory held for an incomplete frame; 0 between frames. */
  get heldBytes(): number {
    return this.#buffered + this.#chunks.length * pieceBytes;
  }

  /** Allows full-size frames from now on. */
  trust(): void {
    this.#untrustedFrames = 0;
  }

  /** Takes the next bytes of the stream and returns the payloads that they complete, in order. */
  push(chunk: Buffer): Buffer[] {
    const payloads: Buffer[] = [];
    let at = 0;
    while (this.#buffered > 0) {
      // Take only the rest of the incomplete frame, so that later frames are not copied.
      const taken = chunk.subarray(at, at + this.#frameBytes - this.#buffered);
      this.#chunks.push(taken);
      this.#buffered += taken.length;
      at += taken.length;
      if (this.#buffered < this.#frameBytes) return payloads;
      const begun = this.#chunks.length === 1 ? this.#chunks[0]! : Buffer.concat(this.#chunks);
      const frameBytes = frameHeaderBytes + this.#lengthAt(begun, 0);
      if (begun.length < frameBytes) {
        this.#chunks = [begun];
        this.#frameBytes = frameBytes;
        if (at === chunk.length) return payloads;
        continue;
      }
      payloads.push(payloadAt(begun, 0, frameBytes));
      if (this.#untrustedFrames > 0) this.#untrustedFrames--;
      this.#chunks = [];
      this.#buffered = 0;
      this.#frameBytes = frameHeaderBytes;
    }
    while (at + frameHeaderBytes <= chunk.length) {
      const end = at + frameHeaderBytes + this.#lengthAt(chunk, at);
      if (end > chunk.length) {
        this.#frameBytes = end - at;
        break;
      }
      payloads.push(payloadAt(chunk, at, end));
      if (this.#untrustedFrames > 0) this.#untrustedFrames--;
      at = end;
    }
    if (at < chunk.length) {
      this.#chunks.push(chunk.subarray(at));
      this.#buffered = chunk.length - at;
    }
    return payloads;
  }

  #lengthAt(bytes: Buffer, at: number): number {
    const length = readUInt32(bytes, at);
    const isUntrusted = this.#untrustedFrames > 0;
    const maxBytes = isUntrusted ? Math.min(untrustedFrameBytes, this.#maxBytes) : this.#maxBytes;
    if (length > maxBytes) {
      const first = isUntrusted ? " from an unidentified peer" : "";
      throw new WeirError(
        "ProtocolError",
        `Cannot read a frame: it announces ${length} bytes, expected at most ${maxBytes}${first}`,
      );
    }
    return length;
  }
}

/** The payload of the frame at [at, end). */
function payloadAt(bytes: Buffer, at: number, end: number): Buffer {
  const payload = bytes.subarray(at + frameHeaderBytes, end);
  if (crc32(payload) !== readUInt32(bytes, at + 4)) {
    throw new WeirError("ProtocolError", "Cannot read a frame: checksum mismatch");
  }
  return payload;
}

function readUInt32(bytes: Uint8Array, at: number): number {
  return bytes[at]! * 0x1000000 + ((bytes[at + 1]! << 16) | (bytes[at + 2]! << 8) | bytes[at + 3]!);
}

function writeUInt32(bytes: Uint8Array, value: number, at: number): void {
  bytes[at] = value >>> 24;
  bytes[at + 1] = value >>> 16;
  bytes[at + 2] = value >>> 8;
  bytes[at + 3] = value;
}
