/**
 * The client end of a block read or write stream over NATS. Receives the worker's replies, sends
 * keep-alives and enforces an idle timeout. If the worker becomes unreachable, the stream fails
 * with an `Unavailable` error that names the worker.
 *
 * However slow, a link must carry a 512 KiB message in 10 s, and one of each concurrent writer in
 * 30 s. Otherwise streams fail and are retried.
 */
import { WeirError } from "../lib/errors.ts";
import { endWait, startWait } from "../lib/waits.ts";
import type { WorkerId } from "../lib/ids.ts";
import { durationText } from "../lib/units.ts";
import { absenceOf, notConnected } from "./absent-worker.ts";
import type { BlockConnection, Inbox } from "./nats-connection/connection.ts";
import {
  decodeMessage,
  encodeMessage,
  errorOf,
  type Header,
  inboxRoot,
  type Message,
  streamOfInbox,
  threadSubject,
  workerSubject,
} from "./messages.ts";

export interface StreamOptions {
  readonly connection: BlockConnection;
  readonly clusterName: string;
  readonly worker: WorkerId;
  /** Prefix of error messages: `Cannot read block 1 of "5.77"`. */
  readonly operation: string;
  /** Idle timeout while a response from the worker is expected. */
  readonly deadlineMs: number;
  /** Whether to publish its waits. A read publishes those of each range instead. */
  readonly publishesWaits?: boolean;
  /** Receives all messages except keep-alives and errors of the whole stream. */
  onMessage(message: Message): void;
  /** Called with each keep-alive, about once a second. It may send. */
  onTick?(): void;
  /** Called once, when the stream fails. */
  onFailure(error: WeirError): void;
}

export class ClientStream {
  readonly #options: StreamOptions;
  readonly #inbox: Inbox;
  readonly #root: string;
  #flow: string;
  readonly #ticker: NodeJS.Timeout;
  readonly #tickMs: number;
  #tickedAt = performance.now();
  #heardAt = performance.now();
  #wait = startWait();
  #expecting = true;
  #ended = false;
  #hasHeard = false;
  /** Set while a chunk waits for the socket. The idle timeout applies then too. */
  #endSend: (() => void) | undefined;
  /** The ping to the NATS server that was sent during the worker's current silence. */
  #ping: { answeredAt?: number } | undefined;

  constructor(options: StreamOptions) {
    this.#options = options;
    const { connection, clusterName, worker, deadlineMs } = options;
    this.#inbox = connection.openInbox(inboxRoot(clusterName), {
      message: (body) => this.#receive(body),
      noResponders: () => void this.#failAsAbsent(),
      disconnected: (error) => this.fail(this.unavailable(error.message, error)),
    });
    this.#root = workerSubject(clusterName, worker);
    this.#flow = `${this.#root}.flow.${streamOfInbox(this.#inbox.subject)}`;
    this.#tickMs = Math.max(50, Math.min(1000, deadlineMs / 4));
    this.#ticker = setInterval(() => this.#tick(), this.#tickMs);
  }

  get ended(): boolean {
    return this.#ended;
  }

  /** Whether a response is expected. The idle timeout applies only then. */
  set expecting(value: boolean) {
    if (value && !this.#expecting) {
      this.#heardAt = performance.now();
      this.#ping = undefined;
      this.#wait = startWait();
    }
    this.#expecting = value;
  }

  /** Opens the stream at the worker. @throws WeirError `Unavailable` */
  request(kind: "read" | "open", header: Header): void {
    this.#options.connection.send(
      `${this.#root}.${kind}.${streamOfInbox(this.#inbox.subject)}`,
      encodeMessage(header),
      this.#inbox.subject,
    );
  }

  /** Sends all further messages to the worker's data thread. */
  continueOnThread(): void {
    const { clusterName, worker } = this.#options;
    this.#flow = threadSubject(clusterName, worker, this.#inbox.subject);
  }

  /** Sends a message without data to the worker. @throws WeirError `Unavailable` */
  send(header: Header): void {
    this.#options.connection.send(this.#flow, encodeMessage(header), this.#inbox.subject);
  }

  /**
   * Sends a chunk of data to the worker, one at a time. Returns early if the stream ends. The worker
   * then rejects a payload that was overwritten meanwhile by its checksum.
   * @throws WeirError `Unavailable`
   */
  sendChunk(header: Header, payload: readonly Uint8Array[]): Promise<void> {
    const { connection } = this.#options;
    return new Promise<void>((resolve, reject) => {
      this.#endSend = resolve;
      connection.sendChunk(this.#flow, header, payload, this.#inbox.subject).then(resolve, reject);
    }).finally(() => (this.#endSend = undefined));
  }

  unavailable(reason: string, cause?: unknown): WeirError {
    const { operation, worker } = this.#options;
    return new WeirError(
      "Unavailable",
      `${operation}: worker ${worker} does not answer: ${reason}`,
      {
        cause,
        outcome: "unknown",
      },
    );
  }

  fail(error: WeirError): void {
    if (this.#ended) return;
    this.#endWait();
    this.end({ cancel: true });
    this.#options.onFailure(error);
  }

  /** Closes the stream. With `cancel`, also notifies the worker. */
  end(options: { cancel: boolean }): void {
    if (this.#ended) return;
    this.#ended = true;
    clearInterval(this.#ticker);
    this.#inbox.close();
    this.#endSend?.();
    if (options.cancel && this.#options.connection.connected) {
      try {
        this.#options.connection.send(this.#flow, encodeMessage({ kind: "cancel" }));
      } catch {
        // If the cancel message cannot be sent, the worker ends the stream after its idle timeout.
      }
    }
  }

  #endWait(): void {
    if (this.#options.publishesWaits !== true) return;
    if (this.#expecting) endWait(this.#wait, { cause: "worker" });
    this.#wait = startWait();
  }

  async #failAsAbsent(): Promise<void> {
    const { connection, clusterName, worker } = this.#options;
    const reason = this.#hasHeard ? notConnected : await absenceOf(connection, clusterName, worker);
    this.fail(this.unavailable(reason));
  }

  #receive(body: Uint8Array): void {
    this.#hasHeard = true;
    this.#heardAt = performance.now();
    this.#ping = undefined;
    const { operation, worker } = this.#options;
    try {
      const message = decodeMessage(body);
      const { header } = message;
      if (header.kind === "alive") return;
      this.#endWait();
      if (header.kind === "error" && header.range === undefined) {
        this.fail(errorOf(header, `${operation} at worker ${worker}`));
      } else {
        this.#options.onMessage(message);
      }
    } catch (error) {
      const known =
        error instanceof WeirError ? error : new WeirError("Internal", operation, { cause: error });
      this.fail(known);
    }
  }

  /**
   * Returns whether the worker has been silent for too long. On a slow link, this stream's messages
   * may merely be queued behind those of others. A ping passes through the same queues, so the
   * stream waits for its answer as long as the connection delivers anything.
   */
  #isOverdue(now: number): boolean {
    const { connection, deadlineMs } = this.#options;
    const silentMs = now - this.#heardAt;
    if (silentMs < deadlineMs / 2) return false;
    if (this.#ping === undefined) {
      const ping: { answeredAt?: number } = (this.#ping = {});
      // A broken connection fails the stream by itself.
      connection.flush().then(
        () => (ping.answeredAt = performance.now()),
        () => undefined,
      );
    }
    if (silentMs < deadlineMs) return false;
    const { answeredAt } = this.#ping;
    if (answeredAt === undefined) return now - connection.heardAt >= deadlineMs;
    // The request may have reached the worker only just before the ping.
    return now - answeredAt >= deadlineMs / 4;
  }

  #tick(): void {
    const now = performance.now();
    const lateMs = now - this.#tickedAt - this.#tickMs;
    this.#tickedAt = now;
    // A late timer means that this process was paused. Do not count that time as silence from the
    // worker, whose messages may be waiting unread.
    if (lateMs > this.#tickMs) this.#heardAt += lateMs;
    if ((this.#expecting || this.#endSend !== undefined) && this.#isOverdue(now)) {
      this.fail(this.unavailable(`it was silent for ${durationText(now - this.#heardAt)}`));
      return;
    }
    try {
      this.send({ kind: "alive" });
      this.#options.onTick?.();
    } catch (error) {
      this.fail(this.unavailable("NATS is unreachable", error));
    }
  }
}
