/**
 * A socket that carries frames, either pulled with `next` or pushed to an `onFrame` handler.
 *
 * Invariants
 * 1. In pull mode, queued frames pause the socket, so a slow reader applies backpressure.
 * 2. A corrupt or oversized frame closes the connection.
 */
import type { Socket } from "node:net";
import { systemClock } from "../../../lib/clock.ts";
import { toWeirError, WeirError } from "../../../lib/errors.ts";
import { FrameGatherer, FrameReader, maxFrameBytes } from "../../../lib/codec/framing.ts";
import { scopedWait } from "../../../lib/scoped-wait.ts";

/** Frames that may wait to be pulled before the socket is paused. */
const maxWaitingFrames = 4;
/** `writeWithBackpressure` waits while more than this many bytes are unsent. */
const highWaterBytes = 1024 * 1024;

/** Idle time before TCP keep-alive probes start. */
const keepAliveMs = 10_000;

const noHead = new Uint8Array(0);

export class FramedSocket {
  readonly #socket: Socket;
  readonly #reader: FrameReader;
  readonly #gatherer = new FrameGatherer();
  readonly #waiting: Buffer[] = [];
  #handler: ((payload: Buffer) => void) | undefined;
  #wake: (() => void) | undefined;
  #isClosed = false;
  /** The framing error that closed the connection, if any. */
  #frameError: WeirError | undefined;
  readonly #closeCallbacks: (() => void)[] = [];

  /**
   * Wraps a connected socket. The first `untrustedFrames` frames have a lower size limit, because
   * the peer is not identified yet (see `FrameReader`).
   */
  constructor(socket: Socket, untrustedFrames = 0) {
    this.#socket = socket;
    this.#reader = new FrameReader(maxFrameBytes, untrustedFrames);
    socket.setNoDelay(true);
    socket.setKeepAlive(true, keepAliveMs);
    socket.on("data", (chunk: Buffer) => this.#take(chunk));
    socket.on("error", () => this.close());
    socket.on("end", () => this.close());
    socket.on("close", () => this.close());
  }

  get isClosed(): boolean {
    return this.#isClosed;
  }
  /** Bytes that the kernel has not taken yet. */
  get unsentBytes(): number {
    return this.#socket.writableLength;
  }

  onClose(callback: () => void): void {
    if (this.#isClosed) callback();
    else this.#closeCallbacks.push(callback);
  }

  /** Allows full-size frames once the peer has been identified. */
  trust(): void {
    this.#reader.trust();
  }

  /** Delivers all queued and future frames to `handler`. */
  onFrame(handler: (payload: Buffer) => void): void {
    this.#handler = handler;
    for (const payload of this.#waiting.splice(0)) handler(payload);
    this.#socket.resume();
  }

  /**
   * Returns the next frame.
   * @throws WeirError `Unavailable` on close or timeout, with any framing error as its cause
   */
  async next(timeoutMs: number): Promise<Buffer> {
    const timer = setTimeout(() => this.close(), timeoutMs);
    try {
      for (;;) {
        const payload = this.#waiting.shift();
        if (payload !== undefined) return payload;
        if (this.#isClosed) {
          const message = "Cannot read: the connection ended";
          throw new WeirError("Unavailable", message, { cause: this.#frameError });
        }
        this.#socket.resume();
        await new Promise<void>((resolve) => {
          this.#wake = resolve;
        });
      }
    } finally {
      clearTimeout(timer);
    }
  }

  /** Sends frames in one write, unless closed. The payloads must not be modified afterwards. */
  write(payloads: readonly Uint8Array[]): void {
    if (this.#isClosed) return;
    for (const payload of payloads) this.#gatherer.add(noHead, 0, payload);
    const pieces = this.#gatherer.take();
    if (pieces.length > 1) this.#socket.cork();
    for (const piece of pieces) this.#socket.write(piece);
    if (pieces.length > 1) this.#socket.uncork();
  }

  /** Sends one frame, then waits if the send buffer is above the high-water mark. */
  async writeWithBackpressure(payload: Uint8Array, timeoutMs: number): Promise<void> {
    this.write([payload]);
    if (this.unsentBytes > highWaterBytes) await this.#drained(timeoutMs);
    if (this.#isClosed) throw new WeirError("Unavailable", "Cannot write: the connection ended");
  }

  close(): void {
    if (this.#isClosed) return;
    this.#isClosed = true;
    this.#socket.destroy();
    this.#wake?.();
    for (const callback of this.#closeCallbacks.splice(0)) callback();
  }

  #take(chunk: Buffer): void {
    try {
      for (const payload of this.#reader.push(chunk)) {
        if (this.#isClosed) return;
        if (this.#handler !== undefined) this.#handler(payload);
        else this.#waiting.push(payload);
      }
    } catch (error) {
      this.#frameError = toWeirError(error, "Cannot read a frame");
      this.close();
      return;
    }
    if (this.#waiting.length > maxWaitingFrames) this.#socket.pause();
    if (this.#waiting.length > 0) this.#wake?.();
  }

  #drained(timeoutMs: number): Promise<void> {
    return scopedWait(({ resolve, onEnd }) => {
      onEnd(systemClock.after(timeoutMs, () => this.close()));
      this.#socket.on("drain", resolve);
      onEnd(() => this.#socket.off("drain", resolve));
      this.onClose(resolve);
    });
  }
}
