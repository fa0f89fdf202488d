/**
 * Standard output and error for daemons, tolerating full disks and closed or stalled pipes.
 *
 * Invariants
 * 1. Nothing throws, emits an error or blocks longer than `timeoutMs`. Unwritable text is dropped.
 * 2. The output queue is bounded.
 */
import { write, writeSync } from "node:fs";

/** Lines beyond this queue size are dropped. */
const waitingLimitBytes = 1024 * 1024;
/** How long a synchronous write waits for a stalled reader. */
const timeoutMs = 200;
const retryMs = 20;
const newline = 0x0a;

/**
 * `process.stdout` or `process.stderr`. Only its descriptor is used, because write errors on the
 * stream would be uncaught exceptions. We take the stream instead of a number because accessing it
 * makes Node set a pipe to non-blocking mode, so a stalled reader cannot block this process.
 */
interface Descriptor {
  readonly fd: number;
}

/** Writes synchronously on a best-effort basis. For start-up and exit messages. */
export function writeOrLose({ fd }: Descriptor, text: string): void {
  writeBytesOrLose(fd, Buffer.from(text));
}

function writeBytesOrLose(fd: number, bytes: Buffer): void {
  const clock = new Int32Array(new SharedArrayBuffer(4));
  let rest = bytes;
  for (let waitedMs = 0; rest.length > 0 && waitedMs < timeoutMs;) {
    try {
      rest = rest.subarray(writeSync(fd, rest));
    } catch (error) {
      if (!isBusy(error)) return;
      Atomics.wait(clock, 0, 0, retryMs);
      waitedMs += retryMs;
    }
  }
}

function isBusy(error: unknown): boolean {
  return (error as NodeJS.ErrnoException).code === "EAGAIN";
}

/** Writes lines asynchronously and in order. */
export class LineOutput {
  readonly #fd: number;
  readonly #onLost: (lines: number) => void;
  #waiting: string[] = [];
  #waitingBytes = 0;
  /** The bytes that are being written, or are waiting for the write to be retried. */
  #rest: Buffer = Buffer.alloc(0);
  #writing = false;
  /** A line was only partly written, so the next write must start with a newline. */
  #torn = false;
  #lost = 0;

  /** @param onLost receives the number of dropped lines once output resumes; it may log */
  constructor({ fd }: Descriptor, onLost: (lines: number) => void) {
    this.#fd = fd;
    this.#onLost = onLost;
    process.on("exit", () => this.#writeLast());
  }

  /** Queues a line that includes its newline. Never throws. */
  write(line: string): void {
    const bytes = Buffer.byteLength(line);
    if (this.#waitingBytes + bytes > waitingLimitBytes) {
      this.#lost++;
      return;
    }
    this.#waiting.push(line);
    this.#waitingBytes += bytes;
    if (this.#rest.length === 0) this.#next();
  }

  #next(): void {
    this.#rest = this.#takeWaiting();
    if (this.#rest.length > 0) this.#writeRest();
  }

  #takeWaiting(): Buffer {
    const text = this.#waiting.join("");
    this.#waiting = [];
    this.#waitingBytes = 0;
    return Buffer.from(this.#torn && text !== "" ? `\n${text}` : text);
  }

  #writeRest(): void {
    this.#writing = true;
    write(this.#fd, this.#rest, (error, written) => {
      this.#writing = false;
      if (error === null) this.#onWritten(written);
      else if (isBusy(error)) setTimeout(() => this.#writeRest(), retryMs).unref();
      else this.#lose();
    });
  }

  #onWritten(written: number): void {
    if (written > 0) this.#torn = this.#rest[written - 1] !== newline;
    this.#rest = this.#rest.subarray(written);
    if (this.#rest.length > 0) {
      this.#writeRest();
      return;
    }
    const lost = this.#lost;
    this.#lost = 0;
    if (lost > 0) this.#onLost(lost);
    // Check again, because `onLost` may have logged a line and thereby started a write.
    if (this.#rest.length === 0) this.#next();
  }

  #lose(): void {
    for (const byte of this.#rest) if (byte === newline) this.#lost++;
    this.#next();
  }

  /** Flushes the queue at exit, without repeating a write that is in flight. */
  #writeLast(): void {
    const rest = this.#writing ? Buffer.alloc(0) : this.#rest;
    writeBytesOrLose(this.#fd, Buffer.concat([rest, this.#takeWaiting()]));
  }
}
