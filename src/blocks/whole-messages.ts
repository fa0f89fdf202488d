/**
 * Cuts what a NATS server sends between messages, and nowhere else. The client's parser takes a message that comes in one piece as it
 * is; for one that comes in many it makes ever larger buffers, and copies it from each to the next.
 *
 * Invariants
 * 1. The pieces that are handed on are the bytes that came, in their order. What they mean is left to the parser.
 * 2. The memory of a piece is not used again here.
 *
 * Source: https://docs.nats.io/reference/reference-protocols/nats-protocol (MSG, HMSG).
 */

/** What is read at once while no large message is in flight. Of a large one so much is copied, at most. */
const readBytes = 64 * 1024;
/** The largest `max_payload` that a server takes. */
const maxPayloadBytes = 64 * 1024 * 1024;
/** A line that a payload follows, and the length of that. */
const messageLine = /^H?MSG .* (\d+)\r\n$/;
const newline = 0x0a;
const endingBytes = "\r\n".length;

export class WholeMessages {
  readonly #onPiece: (piece: Uint8Array) => void;
  readonly #usual = Buffer.allocUnsafeSlow(readBytes);
  /** `#usual`, or memory for the one message that is in flight. */
  #memory = this.#usual;
  /** Bytes of `#memory` that have come, from the start of a line on; fewer than it holds. */
  #length = 0;

  constructor(onPiece: (piece: Uint8Array) => void) {
    this.#onPiece = onPiece;
  }

  /** Where the next bytes are to be put; never empty. */
  get space(): Buffer {
    return this.#memory.subarray(this.#length);
  }

  /** So many bytes were put at the start of `space`. */
  filled(count: number): void {
    this.#length += count;
    if (this.#memory === this.#usual) this.#cut();
    else if (this.#length === this.#memory.length) {
      const message = this.#memory;
      this.#memory = this.#usual;
      this.#length = 0;
      this.#onPiece(message);
    }
  }

  /** Hands on all that is whole, and makes room for what has begun behind it. */
  #cut(): void {
    const come = this.#usual.subarray(0, this.#length);
    let start = 0;
    let end = endOf(come, start);
    while (end !== undefined && end <= come.length) {
      start = end;
      end = endOf(come, start);
    }
    // A line that fills all memory is not of a message.
    if (start === 0 && end === undefined && come.length === readBytes) start = readBytes;
    const whole = start > 0 ? Buffer.from(come.subarray(0, start)) : undefined;
    if (end !== undefined) this.#memory = Buffer.allocUnsafeSlow(end - start);
    this.#length = come.copy(this.#memory, 0, start);
    if (whole !== undefined) this.#onPiece(whole);
  }
}

/** Where the line at `start` ends, with its payload if it has one; undefined while the line itself is not whole. */
function endOf(bytes: Buffer, start: number): number | undefined {
  const lineEnd = bytes.indexOf(newline, start) + 1;
  if (lineEnd === 0) return undefined;
  const payloadBytes = Number(messageLine.exec(bytes.toString("latin1", start, lineEnd))?.[1]);
  return payloadBytes <= maxPayloadBytes ? lineEnd + payloadBytes + endingBytes : lineEnd;
}
