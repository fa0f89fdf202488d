/**
 * Exchanges frames over a TCP connection, batching the writes of one event loop iteration.
 *
 * Invariants
 * 1. `onClose` is called exactly once, and `onFrame` is never called after it.
 * 2. A malformed frame closes the connection. No input from the peer causes an exception.
 */
import type { Socket } from "node:net";
import { toWeirError, WeirError } from "../../lib/errors.ts";
import { FrameGatherer, FrameReader } from "../../lib/codec/framing.ts";
import {
  decodeFrame,
  encodeInParts,
  type Frame,
  longestHeadBytes,
  maxMessageBytes,
} from "./wire.ts";

/** A peer is disconnected when the send buffer exceeds this size. */
const maxUnsentBytes = 64 * 1024 * 1024;
/** A batch of this size is written early, so that the peer can start processing it. */
const gatheredBytes = 64 * 1024;

export class FrameConnection {
  readonly peer: string;
  readonly #socket: Socket;
  readonly #onClose: (error: WeirError) => void;
  readonly #gatherer = new FrameGatherer();
  readonly #head = new Uint8Array(longestHeadBytes);
  readonly #flush = () => {
    this.#isFlushDue = false;
    if (!this.#closed) this.#write();
  };
  #isFlushDue = false;
  #closed = false;
  #receivedMs = performance.now();
  #sentMs = this.#receivedMs;

  /** Takes over `socket`, connected or about to be; frames sent before it is connected wait. */
  constructor(
    socket: Socket,
    options: {
      peer: string;
      onFrame: (frame: Frame) => void;
      /** Called with the number of bytes buffered for an incomplete frame. */
      onPart?: (bytes: number) => void;
      /** Called with the reason: a disconnect, a timeout or a protocol error. */
      onClose: (error: WeirError) => void;
    },
  ) {
    this.#socket = socket;
    this.peer = options.peer;
    this.#onClose = options.onClose;
    socket.setNoDelay(true);
    socket.setKeepAlive(true, 10_000);
    const reader = new FrameReader(maxMessageBytes);
    socket.on("data", (chunk: Buffer) => {
      this.#receivedMs = performance.now();
      try {
        for (const payload of reader.push(chunk)) {
          if (this.#closed) return;
          options.onFrame(decodeFrame(payload, this.peer));
        }
        const { heldBytes } = reader;
        if (heldBytes > 0 && !this.#closed) options.onPart?.(heldBytes);
      } catch (error) {
        this.close(toWeirError(error, `Cannot read from ${this.peer}`));
      }
    });
    socket.on("error", (cause) => {
      this.close(
        new WeirError("Unavailable", `Cannot talk to ${this.peer}: ${cause.message}`, { cause }),
      );
    });
    socket.on("close", () => {
      this.close(
        new WeirError("Unavailable", `Cannot talk to ${this.peer}: the connection was closed`),
      );
    });
  }

  /** When the frame that is handed to `onFrame` was read, on the clock of `performance.now`. */
  get receivedMs(): number {
    return this.#receivedMs;
  }

  /** When the first frame of the current batch was queued. */
  get sentMs(): number {
    return this.#sentMs;
  }

  /**
   * Sends a frame; without effect once closed.
   * @throws WeirError `InvalidArgument` when the message is larger than a frame may be
   */
  send(frame: Frame): void {
    if (this.#closed) return;
    const { bytes, body } = encodeInParts(frame, this.#head);
    if (bytes + body.length > maxMessageBytes) {
      throw new WeirError(
        "InvalidArgument",
        `Cannot send a message of ${String(bytes + body.length)} bytes: expected at most ${String(maxMessageBytes)}`,
      );
    }
    if (this.#socket.writableLength > maxUnsentBytes) {
      this.close(
        new WeirError("Unavailable", `Cannot talk to ${this.peer}: it does not read its answers`),
      );
      return;
    }
    this.#gatherer.add(this.#head, bytes, body);
    if (this.#gatherer.bytes >= gatheredBytes) this.#write();
    if (this.#isFlushDue) return;
    this.#isFlushDue = true;
    this.#sentMs = performance.now();
    process.nextTick(this.#flush);
  }

  /** Writes the batched frames to the socket. */
  #write(): void {
    const pieces = this.#gatherer.take();
    if (pieces.length === 1) {
      this.#socket.write(pieces[0]!);
    } else if (pieces.length > 1) {
      this.#socket.cork();
      for (const piece of pieces) this.#socket.write(piece);
      this.#socket.uncork();
    }
  }

  /** Ends the connection at once. */
  close(error: WeirError): void {
    if (this.#closed) return;
    this.#closed = true;
    this.#socket.destroy();
    this.#onClose(error);
  }

  /** Flushes queued frames and then closes the connection. */
  end(error: WeirError): void {
    if (this.#closed) return;
    this.#write();
    this.#closed = true;
    this.#socket.end(() => this.#socket.destroy());
    this.#onClose(error);
  }
}
