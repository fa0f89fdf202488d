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
  maxUntrustedValues,
} from "./wire.ts";

/** A peer is disconnected when the send buffer exceeds this size. */
const maxUnsentBytes = 64 * 1024 * 1024;
/** A batch of this size is written early, so that the peer can start processing it. */
const gatheredBytes = 64 * 1024;
/** How long a closing connection waits for the peer to read the last frames. */
const lingerMs = 2000;

export class FrameConnection {
  readonly peer: string;
  /** Called when `bufferedBytes` may have grown. */
  onBuffered: (() => void) | undefined;
  readonly #socket: Socket;
  #reader = new FrameReader(maxMessageBytes);
  readonly #onClose: (error: WeirError) => void;
  readonly #gatherer = new FrameGatherer();
  readonly #head = new Uint8Array(longestHeadBytes);
  readonly #flush = () => {
    this.#isFlushDue = false;
    if (!this.#closed) this.#write();
  };
  #isFlushDue = false;
  #closed = false;
  #isClosedByPeer = false;
  #receivedMs = performance.now();
  #sentMs = this.#receivedMs;

  /**
   * Takes ownership of `socket`. If it is still connecting, frames are queued until it is
   * connected.
   */
  constructor(
    socket: Socket,
    options: {
      peer: string;
      /**
       * Protects against a hostile peer: limits the number of values decoded from a frame, and
       * stops reading requests while the peer is not reading its responses.
       */
      isUntrusted?: boolean;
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
    const { isUntrusted = false } = options;
    const maxValues = isUntrusted ? maxUntrustedValues : Infinity;
    if (isUntrusted) socket.on("drain", () => socket.resume());
    socket.on("data", (chunk: Buffer) => {
      if (this.#closed) return;
      if (isUntrusted && socket.writableNeedDrain) socket.pause();
      this.#receivedMs = performance.now();
      try {
        for (const payload of this.#reader.push(chunk)) {
          if (this.#closed) return;
          options.onFrame(decodeFrame(payload, this.peer, maxValues));
        }
        const { heldBytes } = this.#reader;
        if (heldBytes > 0 && !this.#closed) options.onPart?.(heldBytes);
        if (!this.#closed) this.onBuffered?.();
      } catch (error) {
        this.close(toWeirError(error, `Cannot read from ${this.peer}`));
      }
    });
    socket.on("error", (cause: NodeJS.ErrnoException) => {
      this.#isClosedByPeer ||= !this.#closed && ["ECONNRESET", "EPIPE"].includes(cause.code ?? "");
      this.close(
        new WeirError("Unavailable", `Cannot talk to ${this.peer}: ${cause.message}`, { cause }),
      );
    });
    socket.on("close", () => {
      this.#isClosedByPeer ||= !this.#closed;
      this.close(
        new WeirError("Unavailable", `Cannot talk to ${this.peer}: the connection was closed`),
      );
    });
  }

  /** Whether the other end closed or reset the connection, as it does when its process exits. */
  get isClosedByPeer(): boolean {
    return this.#isClosedByPeer;
  }

  /** Memory held for an incomplete incoming frame and for unsent frames. */
  get bufferedBytes(): number {
    return this.#reader.heldBytes + this.#socket.writableLength;
  }

  /** When the frame being passed to `onFrame` was received, as a `performance.now` timestamp. */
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
    if (!this.#closed) this.onBuffered?.();
  }

  /** Ends the connection at once. */
  close(error: WeirError): void {
    if (this.#closed) return;
    this.#closed = true;
    // Free the receive buffer now, because a running handler may keep this object alive long after
    // the connection has closed.
    this.#reader = new FrameReader();
    this.#socket.destroy();
    this.#onClose(error);
  }

  /**
   * Flushes queued frames and then closes the connection. `waitsForPeer` discards input until the
   * peer closes, because closing with unread input sends a reset that can overtake the frames.
   */
  end(error: WeirError, { waitsForPeer = false } = {}): void {
    if (this.#closed) return;
    this.#closed = true;
    this.#write();
    const socket = this.#socket;
    const timer = setTimeout(() => socket.destroy(), lingerMs).unref();
    socket.once("close", () => clearTimeout(timer));
    socket.end(() => waitsForPeer || socket.destroy());
    this.#onClose(error);
  }
}
