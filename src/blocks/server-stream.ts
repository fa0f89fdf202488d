/** The worker end of a read or write stream: responses, keep-alives and shutdown. */
import { WeirError } from "../lib/errors.ts";
import type { BlockConnection } from "./nats-connection/connection.ts";
import { encodeMessage, errorHeader, type Header, type Message } from "./messages.ts";
import { type Destination, lengthOf, type Part, sendParts } from "./read/send-parts.ts";
import { minThreadBytes } from "./types.ts";
import { takeServerWaitMs, waitsForRateLimit } from "../lib/waits.ts";

export interface SendingThreads {
  readonly maxThreads: number;
  /**
   * Runs `sendParts` on a data thread, and waits until the NATS server has routed the chunks.
   * Returns false if no thread is ready.
   */
  send(parts: readonly Part[], destination: Destination): Promise<boolean>;
}

/** Idle timeout for clients, which send a keep-alive every second. */
const clientSilenceMs = 30_000;
const aliveMs = 1000;

/**
 * Timeout for one disk or UFS operation, which may sync or move a whole block file. Keep-alives
 * continue while a disk hangs, so without it the client would wait forever.
 */
const defaultAttemptTimeoutMs = 300_000;

export class ServerStream {
  /** Called for each further message from the client, except keep-alives and cancellations. */
  onMessage: (message: Message) => void = () => undefined;
  /** Called on an abort. It costs less than a listener on `signal`. */
  onAbort: ((reason: Error) => void) | undefined;
  readonly #connection: BlockConnection;
  readonly #inbox: string;
  readonly #onEnd: () => void;
  readonly #attemptTimeoutMs: number;
  readonly #abort = new AbortController();
  readonly #ticker: NodeJS.Timeout;
  /** Counting ticks rather than time avoids blaming the client for a pause of this process. */
  #silentTicks = 0;
  #sentAt = performance.now();
  /** Deadline of the running I/O operation; infinite if there is none. */
  #dueAt = Number.POSITIVE_INFINITY;
  #ended = false;
  #relay: ((kind: "alive" | "cancel") => void) | undefined;
  /** Whether a data thread's chunks could overtake some that were sent on this connection. */
  #needsFlush = false;

  constructor(
    connection: BlockConnection,
    inbox: string,
    onEnd: () => void,
    attemptTimeoutMs = defaultAttemptTimeoutMs,
  ) {
    this.#connection = connection;
    this.#inbox = inbox;
    this.#onEnd = onEnd;
    this.#attemptTimeoutMs = attemptTimeoutMs;
    this.#ticker = setInterval(() => this.#tick(), aliveMs / 2);
  }

  /** Aborted when the client cancelled, went away, or the connection broke. */
  get signal(): AbortSignal {
    return this.#abort.signal;
  }

  /** Starts the timeout for a disk or UFS operation. */
  startIoTimeout(): void {
    this.#dueAt = performance.now() + this.#attemptTimeoutMs;
  }

  /** Stops the I/O timeout while waiting for the client or the network. */
  stopIoTimeout(): void {
    this.#dueAt = Number.POSITIVE_INFINITY;
  }

  /**
   * Leaves keep-alives and timeouts to a data thread, and returns the inbox. `relay` gets an abort,
   * and the keep-alives that the client sends before it learns the thread's subject.
   */
  handOver(relay: (kind: "alive" | "cancel") => void): string {
    clearInterval(this.#ticker);
    this.#relay = relay;
    return this.#inbox;
  }

  receive(message: Message): void {
    this.#silentTicks = 0;
    if (message.header.kind === "cancel") {
      this.abort(new WeirError("Cancelled", "The client cancelled the stream"));
    } else if (message.header.kind !== "alive") {
      this.onMessage(message);
    } else this.#relay?.("alive");
  }

  /** Sends a response, or aborts the stream if NATS is unreachable. */
  send(header: Header): void {
    if (this.#ended) return;
    this.#sentAt = performance.now();
    try {
      this.#connection.send(this.#inbox, encodeMessage(header));
    } catch (error) {
      this.abort(error as Error);
    }
  }

  /** Sends data of a read, on a data thread if it is worth one. @throws as `sendParts` */
  async sendParts(parts: readonly Part[], threads: SendingThreads | undefined): Promise<void> {
    this.signal.throwIfAborted();
    this.#sentAt = performance.now();
    const destination = { inbox: this.#inbox, ufsMs: takeServerWaitMs(this.signal, "ufs") };
    const bytes = lengthOf(...parts);
    if (threads && threads.maxThreads > 0 && bytes >= minThreadBytes && parts.every(isShareable)) {
      if (this.#needsFlush) await this.#connection.flush();
      this.#needsFlush = false;
      if (await threads.send(parts, destination)) return;
    }
    this.#needsFlush = true;
    await sendParts(this.#connection, parts, destination);
  }

  /** Sends the error to the client and aborts the stream. */
  fail(error: WeirError): void {
    this.send(errorHeader(error));
    this.abort(error);
  }

  abort(reason: Error): void {
    this.#abort.abort(reason);
    this.onAbort?.(reason);
    this.#relay?.("cancel");
    this.end();
  }

  end(): void {
    if (this.#ended) return;
    this.#ended = true;
    clearInterval(this.#ticker);
    this.#onEnd();
  }

  #tick(): void {
    const now = performance.now();
    if (++this.#silentTicks * (aliveMs / 2) > clientSilenceMs) {
      this.abort(new WeirError("Unavailable", "The client stopped responding"));
    } else if (now > this.#dueAt && !waitsForRateLimit(this.signal)) {
      this.fail(new WeirError("Unavailable", "its disk or UFS does not respond"));
    } else if (now - this.#sentAt >= aliveMs / 2) {
      this.send({ kind: "alive" });
    }
  }
}

/** Returns whether another thread can read a part without a copy. */
function isShareable({ data }: Part): boolean {
  // Verified bytes would lose their checksums on the way.
  if (data instanceof Uint8Array) return false;
  const { source } = data;
  return !(source instanceof Uint8Array) || source.buffer instanceof SharedArrayBuffer;
}
