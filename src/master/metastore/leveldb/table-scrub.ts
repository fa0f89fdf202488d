/**
 * Verifies the checksums of LevelDB's table files in the background, at a limited rate. Tables
 * verified here need no check at the next start. They are still rechecked periodically, because
 * corruption can hide a row and expose an older value.
 *
 * Invariant: corruption is reported only for tables in the manifest. Any other table may be only
 * partly written.
 */
import { open, readdir, stat } from "node:fs/promises";
import { join } from "node:path";
import { type Clock, sleepOn } from "../../../lib/clock.ts";
import type { Logger } from "../../../lib/logger.ts";
import { FailureLog } from "../../../lib/retry/failure-log.ts";
import { at, findTableCorruption, liveTables } from "./check.ts";
import type { VerifiedTables } from "./verified-tables.ts";

/** Scrub rate limit, about 3 % of one core. */
const bytesPerMs = 32 * 1024;
/** Pause between scrub passes. */
const idleMs = 10_000;
/** Interval after which a table is verified again. */
const recheckMs = 6 * 3600 * 1000;
/** The list of verified tables is saved after this many tables. */
const tablesPerSave = 32;

export interface TableScrubOptions {
  readonly directory: string;
  readonly verified: VerifiedTables;
  readonly clock: Clock;
  readonly logger: Logger;
  /** Called with a description of the corruption. */
  readonly onDamage: (damage: string) => void;
}

export class TableScrub {
  readonly #options: TableScrubOptions;
  readonly #stopping = new AbortController();
  /** Monotonic time at which this process last verified each table. */
  readonly #readMs = new Map<string, number>();
  /** An error does not mean that a table is corrupt, so the next pass tries again. */
  readonly #failures: FailureLog;
  readonly #ended: Promise<void>;
  /** Read buffer, reused across tables to avoid garbage collection pressure. */
  #memory = Buffer.alloc(0);

  constructor(options: TableScrubOptions) {
    this.#options = options;
    this.#failures = new FailureLog("the checksum scan of the metastore", options, {
      hint: "Check the disk of master.dataDir, and the limit on open files",
    });
    this.#ended = this.#run();
  }

  async close(): Promise<void> {
    this.#stopping.abort();
    await this.#ended;
    await this.#options.verified.save().catch(() => undefined);
  }

  async #run(): Promise<void> {
    const { clock, verified } = this.#options;
    const { signal } = this.#stopping;
    const save = () => this.#attempt("VERIFIED", () => verified.save());
    while (!signal.aborted) {
      let unsaved = 0;
      for (const name of (await this.#attempt(".", () => this.#due())) ?? []) {
        if (signal.aborted) break;
        const bytes = await this.#attempt(name, () => this.#read(name));
        if (bytes === undefined) continue;
        if (++unsaved % tablesPerSave === 0) await save();
        await sleepOn(clock, Math.ceil(bytes / bytesPerMs), signal);
      }
      if (unsaved > 0) await save();
      await sleepOn(clock, idleMs, signal);
    }
  }

  /** Runs a step on one file. Logs its failure, and then returns undefined. */
  async #attempt<T>(file: string, step: () => Promise<T>): Promise<T | undefined> {
    try {
      const result = await step();
      this.#failures.succeeded(file);
      return result;
    } catch (thrown) {
      this.#failures.failed(thrown, { path: join(this.#options.directory, file) }, file);
      return undefined;
    }
  }

  /** Returns the tables to verify: unverified ones first, each group in creation order. */
  async #due(): Promise<string[]> {
    const { directory, verified, clock } = this.#options;
    const names = (await readdir(directory)).filter((name) => /^\d+\.(ldb|sst)$/.test(name)).sort();
    const present = new Set(names);
    verified.keepOnly(present);
    for (const name of this.#readMs.keys()) if (!present.has(name)) this.#readMs.delete(name);
    const before = clock.monotonicMs() - recheckMs;
    const due: string[] = [];
    const old: string[] = [];
    for (const name of names) {
      // Reading the table reports the error.
      const stats = await statOf(directory, name).catch(() => undefined);
      if (stats === undefined || !verified.has(name, stats)) due.push(name);
      else if ((this.#readMs.get(name) ?? Number.NEGATIVE_INFINITY) < before) old.push(name);
    }
    return [...due, ...old];
  }

  /** Verifies a table and returns its size in bytes. */
  async #read(name: string): Promise<number> {
    const { directory, verified, clock } = this.#options;
    const stats = await statOf(directory, name).catch(ifDeleted);
    const table = await this.#bytesOf(name).catch(ifDeleted);
    if (stats === undefined || table === undefined) return 0;
    const damaged = await findTableCorruption(table);
    if (damaged === undefined) {
      verified.add(name, stats);
      this.#readMs.set(name, clock.monotonicMs());
    } else {
      await this.#confirmCorruption(name, damaged);
    }
    return table.length;
  }

  /** Reads a whole table. The buffer is valid until the next call. */
  async #bytesOf(name: string): Promise<Buffer> {
    const file = await open(join(this.#options.directory, name));
    try {
      const { size } = await file.stat();
      if (size > this.#memory.length) this.#memory = Buffer.allocUnsafeSlow(size);
      let length = 0;
      while (length < size) {
        const { bytesRead } = await file.read(this.#memory, length, size - length, length);
        if (bytesRead === 0) break;
        length += bytesRead;
      }
      return this.#memory.subarray(0, length);
    } finally {
      await file.close();
    }
  }

  async #confirmCorruption(name: string, offset: number): Promise<void> {
    const { directory, onDamage } = this.#options;
    const live = await liveTables(directory);
    if (live?.has(Number.parseInt(name, 10)) !== true) return;
    // Read the table again, because LevelDB may still have been writing it during the first read.
    const table = await this.#bytesOf(name).catch(ifDeleted);
    const damaged = table === undefined ? undefined : await findTableCorruption(table);
    if (damaged !== undefined) onDamage(at(name, offset));
  }
}

function statOf(directory: string, name: string) {
  return stat(join(directory, name), { bigint: true });
}

/** LevelDB may delete a table at any time. Rethrows any other error. */
function ifDeleted(thrown: unknown): undefined {
  if ((thrown as NodeJS.ErrnoException).code !== "ENOENT") throw thrown;
}
