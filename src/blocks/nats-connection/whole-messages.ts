/**
 * Splits the byte stream from a NATS server at message boundaries. The library's parser uses a
 * complete message in place, but repeatedly copies one that arrives in fragments.
 *
 * Invariants
 * 1. The emitted pieces are exactly the received bytes, in order.
 * 2. The buffer of an emitted piece is not reused until the receiver calls `recycle`.
 *
 * Source: https://docs.nats.io/reference/reference-protocols/nats-protocol (MSG, HMSG).
 */
import { pooledBuffer } from "../../lib/memory/buffer-pool.ts";

/**
 * Size of the shared read buffer. A larger message gets its own buffer, so only the first part of
 * it is ever copied.
 */
const readBytes = 64 * 1024;
/** The highest `max_payload` setting that a NATS server accepts. */
const maxPayloadBytes = 64 * 1024 * 1024;
/** Matches a message's control line and captures the payload length. */
const messageLine = /^H?MSG .* (\d+)\r\n$/;
const newline = 0x0a;
const endingBytes = "\r\n".length;

export class WholeMessages {
  readonly #onPiece: (piece: Uint8Array) => void;
  readonly #readBuffer = Buffer.allocUnsafeSlow(readBytes);
  /** The buffer being filled: the shared `#readBuffer`, or one allocated for a single message. */
  #memory: Buffer = this.#readBuffer;
  /**
   * Number of bytes in `#memory`. They begin at the start of a protocol line, and there is always
   * space for more.
   */
  #length = 0;

  constructor(onPiece: (piece: Uint8Array) => void) {
    this.#onPiece = onPiece;
  }

  /** The buffer for the next socket read; never empty. */
  get space(): Buffer {
    return this.#memory.subarray(this.#length);
  }

  /** Processes `count` bytes that were read into `space`. */
  filled(count: number): void {
    this.#length += count;
    if (this.#memory === this.#readBuffer) this.#cut();
    else if (this.#length === this.#memory.length) {
      const message = this.#memory;
      this.#memory = this.#readBuffer;
      this.#length = 0;
      this.#onPiece(message);
    }
  }

  /**
   * Copies in and processes bytes that were not read directly into `space`, such as TLS records.
   */
  push(bytes: Buffer): void {
    for (let at = 0; at < bytes.length;) {
      const count = bytes.copy(this.#memory, this.#length, at);
      at += count;
      this.filled(count);
    }
  }

  /** Emits all complete messages and allocates a buffer for a trailing partial one. */
  #cut(): void {
    const received = this.#readBuffer.subarray(0, this.#length);
    let start = 0;
    let end = endOf(received, start);
    while (end !== undefined && end <= received.length) {
      start = end;
      end = endOf(received, start);
    }
    // A line that fills the whole buffer is too long to be a message's header line. Pass it on to
    // the NATS library's parser unchanged, to free the buffer.
    if (start === 0 && end === undefined && received.length === readBytes) start = readBytes;
    const whole = start > 0 ? Buffer.from(received.subarray(0, start)) : undefined;
    if (end !== undefined) this.#memory = pooledBuffer(end - start);
    this.#length = received.copy(this.#memory, 0, start);
    if (whole !== undefined) this.#onPiece(whole);
  }
}

/**
 * Returns the offset just past the protocol line at `start`, including any payload that it
 * announces. Returns undefined if the line is incomplete.
 */
function endOf(bytes: Buffer, start: number): number | undefined {
  const lineEnd = bytes.indexOf(newline, start) + 1;
  if (lineEnd === 0) return undefined;
  const payloadBytes = Number(messageLine.exec(bytes.toString("latin1", start, lineEnd))?.[1]);
  return payloadBytes <= maxPayloadBytes ? lineEnd + payloadBytes + endingBytes : lineEnd;
}
