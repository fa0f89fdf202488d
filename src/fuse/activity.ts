/**
 * Per-operation counters and the access log of a mount.
 *
 * Invariants
 * 1. Calls are only traced and formatted while the log has a reader.
 * 2. A slow reader's queue is bounded. Further lines are dropped, and their count is logged.
 * 3. An ordinary user's log has only the calls with that user's uid.
 */
import { constants } from "node:os";
import { getSystemErrorName } from "node:util";
import { type Clock, sleep } from "../lib/clock.ts";
import { type AccessDetails, type AccessLine, roundTimes } from "../lib/access-log.ts";
import { WeirError } from "../lib/errors.ts";
import type { InodeId } from "../lib/ids.ts";
import type { LatencyHistogram } from "../metrics/histogram.ts";
import type { Metrics } from "../metrics/registry.ts";
import type { Actor } from "../rpc/protocol/namespace.ts";
import { CallWaits, type WatchedCall } from "./access-log/call-waits.ts";
import { type PathSource, Tracer } from "./access-log/tracer.ts";
import { printableJson } from "../lib/printable.ts";

interface Counters {
  count: number;
  errors: number;
  totalMs: number;
  longestMs: number;
}

/** The readers who see the same calls. */
interface Audience {
  readonly tracer: Tracer;
  readonly logs: Set<AccessLog>;
}

/** A finished operation. `errno` is 0 or negative; `size` is the bytes transferred. */
interface Outcome {
  readonly startedMs: number;
  readonly errno: number;
  readonly size: number;
  /** What `watch` returned at its start. Without this, it is not logged. */
  readonly watched?: WatchedCall | undefined;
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
/** Bounds the memory that an ordinary user can make the mount spend. */
const maxLogsPerUser = 8;

export class Activity {
  /** Number of passthrough opens. Their reads bypass this process and are not counted. */
  passedFiles = 0;
  /** Number of requests that the fast path for data sets has answered. */
  fastRequests = 0;
  /** Called when `traced` has changed. */
  onTracing: () => void = () => undefined;
  readonly #clock: Clock;
  readonly #sinceMs: number;
  readonly #kinds = new Map<string, Counters>();
  readonly #bytes = { read: 0, write: 0 };
  /** By the uid whose calls they see. */
  readonly #audiences = new Map<number | "all", Audience>();
  readonly #durations: LatencyHistogram | undefined;
  /** Failed operations by errno name. */
  readonly #errors: Record<string, number> = { EIO: 0 };
  readonly #paths: PathSource | undefined;
  #waits: CallWaits | undefined;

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

  /** The uids whose calls are being logged. */
  get traced(): (number | "all")[] {
    return [...this.#audiences.keys()];
  }

  /**
   * Begins to collect a call's waits, if the log has a reader. That includes the calls that no reader
   * may see, whose waits could otherwise not be told from those of the others.
   */
  watch(operation: string, inode: InodeId): WatchedCall | undefined {
    return this.#waits?.watch(inode, { isRead: operation === "read" });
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
  done(operation: string, outcome: Outcome, details: () => AccessDetails): void {
    const { startedMs, errno, size, watched } = outcome;
    const about = watched && details();
    // One user's profile must not make the mount format the calls of all others.
    const isLogged = about && (this.#audiences.has("all") || this.#audiences.has(about.uid ?? -1));
    const times = isLogged ? watched.times() : undefined;
    const ms = this.nowMs() - startedMs;
    this.count(operation, { ms, errno, size });
    if (times === undefined) return;
    const call = {
      time: new Date(this.#clock.wallMs()).toISOString(),
      operation,
      ...about,
      size,
      result: errno === 0 ? "ok" : getSystemErrorName(errno),
      ms,
      ...times,
    };
    for (const key of ["all", call.uid] as const) {
      const audience = key === undefined ? undefined : this.#audiences.get(key);
      audience?.tracer.trace(call, (trace) => {
        const line: AccessLine = { ...call, ...trace };
        const text = Buffer.from(`${printableJson(JSON.stringify(line, roundTimes))}\n`);
        for (const log of audience.logs) log.take(text);
      });
    }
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

  /**
   * Opens a log of the operations that begin from now on: a user's own, or all for the superuser.
   * @throws WeirError `Busy` if the user has too many open
   */
  openLog(reader: Actor): AccessLog {
    const key = reader === "superuser" ? "all" : reader.uid;
    const { logs } = this.#audiences.getOrInsertComputed(key, () => ({
      tracer: new Tracer(this.#paths, reader),
      logs: new Set(),
    }));
    if (key !== "all" && logs.size >= maxLogsPerUser) {
      const reason = `uid ${key} has it open ${maxLogsPerUser} times`;
      throw new WeirError("Busy", `Cannot open the access log: ${reason}`);
    }
    const log = new AccessLog(() => {
      if (!logs.delete(log) || logs.size > 0) return;
      this.#audiences.delete(key);
      this.onTracing();
      if (this.#audiences.size > 0) return;
      this.#waits?.close();
      this.#waits = undefined;
    });
    logs.add(log);
    this.#waits ??= new CallWaits();
    this.onTracing();
    return log;
  }

  /** Signals end of file to all log readers. */
  close(): void {
    for (const { logs } of this.#audiences.values()) for (const log of logs) log.close();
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
