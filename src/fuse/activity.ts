/**
 * Per-operation counters and the access log of a mount.
 *
 * Invariants
 * 1. Calls are only traced and formatted while the log has a reader.
 * 2. A slow reader's queue is bounded. Further lines are dropped, and their count is logged.
 */
import { constants } from "node:os";
import { getSystemErrorName } from "node:util";
import { type Clock, sleep } from "../lib/clock.ts";
import { type AccessDetails, type AccessLine, roundTimes } from "../lib/access-log.ts";
import type { LatencyHistogram } from "../metrics/histogram.ts";
import type { Metrics } from "../metrics/registry.ts";
import { type PathSource, Tracer } from "./access-log/tracer.ts";
import { printableJson } from "../lib/printable.ts";

interface Counters {
  count: number;
  errors: number;
  totalMs: number;
  longestMs: number;
}

const errnoNames = new Map(
  Object.entries(constants.errno)
    .reverse()
    .map(([name, errno]) => [errno, name]),
);

/** Maximum size of one reader's queue. */
const waitingLimitBytes = 1024 * 1024;
/** A waiting reader gets lines in batches, because each of its reads is a FUSE request too. */
const batchMs = 10;

export class Activity {
  /** Number of passthrough opens. Their reads bypass this process and are not counted. */
  passedFiles = 0;
  /** Number of requests that the fast path for data sets has answered. */
  fastRequests = 0;
  /** Called when the access log gets a reader. */
  onTracing: () => void = () => undefined;
  readonly #clock: Clock;
  readonly #sinceMs: number;
  readonly #kinds = new Map<string, Counters>();
  readonly #bytes = { read: 0, write: 0 };
  readonly #readers = new Set<AccessLog>();
  readonly #durations: LatencyHistogram | undefined;
  /** Failed operations by errno name. */
  readonly #errors: Record<string, number> = { EIO: 0 };
  readonly #paths: PathSource | undefined;
  #tracer: Tracer | undefined;

  constructor(clock: Clock, metrics?: Metrics, paths?: PathSource) {
    this.#paths = paths;
    this.#clock = clock;
    this.#sinceMs = clock.wallMs();
    this.#durations = metrics?.histogram("weir_fuse_duration_seconds");
    metrics?.collect("weir_fuse_errors_total", () => this.#errors);
    metrics?.collect("weir_fuse_read_bytes_total", () => this.#bytes.read);
    metrics?.collect("weir_fuse_written_bytes_total", () => this.#bytes.write);
  }

  nowMs(): number {
    return this.#clock.monotonicMs();
  }

  get isTracing(): boolean {
    return this.#tracer !== undefined;
  }

  /** Counts a finished operation. `errno` is 0 or negative; `size` is the bytes transferred. */
  count(operation: string, { ms, errno, size }: { ms: number; errno: number; size: number }): void {
    const kind = this.#kinds.get(operation) ?? this.#enter(operation);
    kind.count++;
    kind.totalMs += ms;
    if (ms > kind.longestMs) kind.longestMs = ms;
    this.#durations?.observe(ms, operation);
    if (errno !== 0) {
      const name = errnoNames.get(-errno) ?? "other";
      this.#errors[name] = (this.#errors[name] ?? 0) + 1;
      kind.errors++;
    } else if (operation === "read" || operation === "write") this.#bytes[operation] += size;
  }

  /** Like `count`, and also logs the operation. */
  done(
    operation: string,
    { startedMs, errno, size }: { startedMs: number; errno: number; size: number },
    details: () => AccessDetails,
  ): void {
    const ms = this.nowMs() - startedMs;
    this.count(operation, { ms, errno, size });
    if (this.#tracer === undefined) return;
    const call = {
      time: new Date(this.#clock.wallMs()).toISOString(),
      operation,
      ...details(),
      size,
      result: errno === 0 ? "ok" : getSystemErrorName(errno),
      ms,
    };
    this.#tracer.trace(call, ms, (trace) => {
      const line: AccessLine = { ...call, ...trace };
      const text = Buffer.from(`${printableJson(JSON.stringify(line, roundTimes))}\n`);
      for (const reader of this.#readers) reader.take(text);
    });
  }

  /** Returns JSON lines: mount totals merged with `more`, then one line per operation. */
  stats(more: Readonly<Record<string, unknown>>): string {
    const mount = {
      since: new Date(this.#sinceMs).toISOString(),
      readBytes: this.#bytes.read,
      writtenBytes: this.#bytes.write,
      passedFiles: this.passedFiles,
      fastRequests: this.fastRequests,
      ...more,
    };
    const operations = [...this.#kinds].sort().map(([operation, kind]) => {
      const { count, errors, totalMs, longestMs } = kind;
      const times = { totalMs: rounded(totalMs), longestMs: rounded(longestMs) };
      return { operation, count, errors, ...times };
    });
    return [mount, ...operations].map((line) => `${JSON.stringify(line)}\n`).join("");
  }

  /** Opens a log of all subsequent operations. */
  openLog(): AccessLog {
    this.#tracer ??= new Tracer(this.#paths);
    this.onTracing();
    const log = new AccessLog(() => {
      this.#readers.delete(log);
      if (this.#readers.size > 0) return;
      this.#tracer?.close();
      this.#tracer = undefined;
    });
    this.#readers.add(log);
    return log;
  }

  /** Signals end of file to all log readers. */
  close(): void {
    for (const reader of this.#readers) reader.close();
  }

  #enter(operation: string): Counters {
    const kind = { count: 0, errors: 0, totalMs: 0, longestMs: 0 };
    this.#kinds.set(operation, kind);
    return kind;
  }
}

/** One reader's queue of unread log lines. */
export class AccessLog {
  readonly #onClose: () => void;
  #waiting: Buffer[] = [];
  #waitingBytes = 0;
  #lost = 0;
  #isClosed = false;
  #wake: (() => void)[] = [];

  constructor(onClose: () => void) {
    this.#onClose = onClose;
  }

  take(line: Buffer): void {
    if (this.#waitingBytes + line.length > waitingLimitBytes) {
      this.#lost++;
      return;
    }
    if (this.#lost > 0) {
      const lost = Buffer.from(`${JSON.stringify({ lostLines: this.#lost })}\n`);
      this.#lost = 0;
      this.#put(lost);
    }
    this.#put(line);
  }

  /** Waits for log data and copies it to `target`. Returns the byte count, or 0 at the end. */
  async read(target: Uint8Array): Promise<number> {
    while (this.#waitingBytes === 0 && !this.#isClosed) {
      await new Promise<void>((resolve) => this.#wake.push(resolve));
      await sleep(batchMs);
    }
    let done = 0;
    let whole = 0;
    for (const line of this.#waiting) {
      const part = line.subarray(0, target.length - done);
      target.set(part, done);
      done += part.length;
      if (part.length < line.length) {
        this.#waiting[whole] = line.subarray(part.length);
        break;
      }
      whole++;
    }
    this.#waiting.splice(0, whole);
    this.#waitingBytes -= done;
    return done;
  }

  close(): void {
    this.#isClosed = true;
    this.#onClose();
    this.#wakeAll();
  }

  #put(line: Buffer): void {
    this.#waiting.push(line);
    this.#waitingBytes += line.length;
    this.#wakeAll();
  }

  #wakeAll(): void {
    for (const wake of this.#wake.splice(0)) wake();
  }
}

function rounded(ms: number): number {
  return Math.round(ms * 1000) / 1000;
}
