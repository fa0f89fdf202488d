/**
 * Keeps the logs of this worker's attempts in memory, copies them to the root mount's UFS, and reads
 * any attempt's log for the leader.
 *
 * Invariants
 * 1. A job never fails because its log cannot be stored, and waits at most `saveWaitMs` for it.
 * 2. A log has one upload at a time, so an older copy cannot replace a newer one.
 */
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { LRUCache } from "lru-cache";
import { sleepOn, systemClock, waitAtMost } from "../../lib/clock.ts";
import { decode, encode, list } from "../../lib/codec/schema.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { Logger } from "../../lib/logger.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry, withRetries } from "../../lib/retry/retry.ts";
import { FailureLog } from "../../lib/retry/failure-log.ts";
import type { OutputSink } from "../../lineage/runner.ts";
import { type LogChunk, logChunk, type LogPage } from "../../rpc/protocol/lineage/job-logs.ts";
import type { UnderFileSystem } from "../../ufs/types.ts";
import { JobLog, maxLogBytes, pageOf, sizeOf } from "./job-log.ts";

const storedLog = list(logChunk);
/** Only the worker's own user may read a log. */
const attributes = { mode: 0o600 };
/** A running job's log is stored after a tenth of its run time, within these bounds. */
const saveIntervalMs = { min: 2000, max: 60_000 };
const saveWaitMs = 2000;
const cacheBytes = 64 * 1024 * 1024;

export class LogStore {
  readonly #root: () => Promise<UnderFileSystem>;
  readonly #failures: FailureLog;
  readonly #closed = new AbortController();
  readonly #running = new Map<string, JobLog>();
  /** Logs of recent attempts by path, and logs from the UFS by path and fingerprint. */
  readonly #recent = new LRUCache<string, readonly LogChunk[]>({
    maxSize: cacheBytes,
    sizeCalculation: (chunks) => chunks.reduce((sum, chunk) => sum + sizeOf(chunk), 1024),
  });

  constructor(root: () => Promise<UnderFileSystem>, logger: Logger) {
    this.#root = root;
    this.#failures = new FailureLog("the upload of a job's log", { logger }, { graceMs: 0 });
  }

  /** Calls `run` with a new log, which is stored at `path` meanwhile and afterwards. */
  async record<T>(path: string, run: (log: OutputSink) => Promise<T>): Promise<T> {
    const [log, ended] = [new JobLog(), new AbortController()];
    this.#running.set(path, log);
    const saving = this.#keepSaved(path, log, ended.signal);
    try {
      return await run(log);
    } finally {
      log.end();
      this.#recent.set(path, log.chunks());
      this.#running.delete(path);
      ended.abort();
      await waitAtMost(saveWaitMs, saving);
    }
  }

  /** Returns a page as `pageOf` does. A log that does not exist is empty. */
  async read(path: string, offset: number | undefined, signal: AbortSignal): Promise<LogPage> {
    const own = this.#running.get(path)?.chunks() ?? this.#recent.get(path);
    // The job's worker may replace the file during the download, or the leader may delete it.
    const retryIf = (error: unknown) => hasCode(error, "Stale", "NotFound");
    const load = () => this.#load(path, signal);
    return pageOf(own ?? (await withRetries(policies.costlyRace, { retryIf }, load)), offset);
  }

  /** Stops retrying uploads. */
  close(): void {
    this.#closed.abort();
  }

  async #keepSaved(path: string, log: JobLog, ended: AbortSignal): Promise<void> {
    const startedMs = performance.now();
    let saved: LogChunk | undefined;
    const save = async () => {
      const chunks = log.chunks();
      const last = chunks.at(-1);
      if (last === saved || (await this.#save(path, encode(storedLog, chunks)))) saved = last;
      return last === saved;
    };
    while (!ended.aborted) {
      const { min, max } = saveIntervalMs;
      const pauseMs = Math.min(Math.max(min, (performance.now() - startedMs) / 10), max);
      await sleepOn(systemClock, pauseMs, ended);
      if (!ended.aborted) await save();
    }
    const { signal } = this.#closed;
    // Give up once newer logs have displaced this one, so that an outage cannot exhaust the memory.
    const retry = new Retry(policies.background, { signal });
    while (!(await save()) && this.#recent.has(path) && !signal.aborted) await retry.pause();
  }

  async #save(path: string, bytes: Buffer): Promise<boolean> {
    const options = { size: bytes.length, attributes, signal: this.#closed.signal };
    try {
      await (await this.#root()).write(path, Readable.from([bytes]), options);
      this.#failures.succeeded(path);
      return true;
    } catch (error) {
      this.#failures.failed(error, { path }, path);
      return false;
    }
  }

  async #load(path: string, signal: AbortSignal): Promise<readonly LogChunk[]> {
    const ufs = await this.#root();
    const stat = await ufs.stat(path, "likelyFile");
    if (stat === undefined) return [];
    const { size: length, fingerprint } = stat;
    if (length > maxLogBytes)
      throw new WeirError("Corrupt", `Cannot read "${path}": it is too large`);
    const key = `${path} ${fingerprint}`;
    const read = () => buffer(ufs.read(path, { offset: 0, length, fingerprint, signal }));
    const chunks = this.#recent.get(key) ?? decode(storedLog, await read(), path);
    this.#recent.set(key, chunks);
    return chunks;
  }
}
