/**
 * Tells a client which attempts its `runLineage` calls wait for, including those of upstream jobs,
 * so that it can show their output. The client names its calls with a random id, the "watch".
 *
 * Watches live in the leader's memory. The calls are repeated at a new leader, which restores them.
 *
 * An attempt that both starts and ends between two polls around a change of leader is not shown
 * live.
 */
import { lru } from "../../../lib/collections/lru.ts";
import { WeirError } from "../../../lib/errors.ts";
import type { LineageId, WriteId } from "../../../lib/ids.ts";
import { maxWatchLength } from "../../../lib/job-limits.ts";
import type { WatchPosition } from "../../../rpc/protocol/lineage/job-logs.ts";
import type { LineageAttempt } from "../../../rpc/protocol/lineage/jobs.ts";
import type { PointReader } from "../../metastore/types.ts";
import type { Lineage } from "../../state/core/records/lineage.ts";
import { lineageOf } from "../../state/core/lineage-queries.ts";
import { maySee, type Viewer } from "../visibility.ts";

interface WatchedAttempt {
  readonly lineage: LineageId;
  readonly epoch: WriteId;
}

/** Locates and labels the log of an attempt. */
export interface LogSource extends Pick<LineageAttempt, "worker" | "logPath"> {
  readonly name: string | undefined;
  readonly path: string;
}

interface Watch {
  /** See `WatchPosition.list`. */
  readonly list: number;
  readonly viewer: Viewer;
  readonly jobs: Set<LineageId>;
  readonly attempts: WatchedAttempt[];
  readonly sources: Map<WriteId, LogSource>;
}

const maxWatches = 1024;
/** Jobs and attempts in all watches. Beyond that, the least recently read watches are dropped. */
const maxEntries = 250_000;
const maxPageLength = 1000;

export class Watches {
  readonly #reader: PointReader;
  readonly #appliedIndex: () => number;
  readonly #watches = lru<string, Watch>(maxWatches, ({ jobs, attempts }) => {
    this.#entryCount -= jobs.size + attempts.length;
  });
  #entryCount = 0;

  constructor(options: { reader: PointReader; appliedIndex: () => number }) {
    this.#reader = options.reader;
    this.#appliedIndex = options.appliedIndex;
  }

  /** Adds a job to a watch. @throws WeirError `InvalidArgument` if the id is too long */
  add(viewer: Viewer, id: string, lineage: LineageId): void {
    const key = keyOf(viewer, id);
    const watch: Watch = this.#watches.get(key) ?? {
      list: this.#appliedIndex(),
      viewer,
      jobs: new Set(),
      attempts: [],
      sources: new Map(),
    };
    this.#watches.set(key, watch);
    this.#include(watch, lineage);
    this.#trim();
  }

  /** Adds the jobs that run for `goal` to the watches of `goal`. */
  awaited(goal: LineageId, jobs: readonly LineageId[]): void {
    for (const watch of this.#watches.values()) {
      if (this.#entryCount > maxEntries + jobs.length) break;
      if (watch.jobs.has(goal)) for (const lineage of jobs) this.#include(watch, lineage);
    }
    this.#trim();
  }

  /** Called when an attempt of a job has started or been resumed. */
  started(lineage: LineageId): void {
    const record = lineageOf(this.#reader, lineage);
    for (const watch of this.#watches.values()) {
      if (watch.jobs.has(lineage)) this.#addRunning(watch, lineage, record);
    }
    this.#trim();
  }

  /** Finds a watched attempt's log, even if its lineage has been deleted since. */
  sourceOf(viewer: Viewer, id: string, epoch: WriteId): LogSource | undefined {
    return this.#watches.get(keyOf(viewer, id))?.sources.get(epoch);
  }

  /** Returns the attempts after a position, in the order in which they were added. */
  page(viewer: Viewer, request: { watch: string; after: WatchPosition; limit: number }) {
    const { after, limit } = request;
    const watch = this.#watches.get(keyOf(viewer, request.watch));
    if (watch === undefined) return { attempts: [], next: after, more: false };
    const all = watch.attempts;
    const from =
      watch.list === after.list ? after.index : all.findIndex(({ epoch }) => epoch > after.newest);
    if (from < 0) return { attempts: [], next: after, more: false };
    const attempts = all.slice(from, from + Math.min(limit, maxPageLength));
    const index = from + attempts.length;
    const newest = Math.max(after.newest, ...attempts.map(({ epoch }) => epoch));
    return { attempts, next: { list: watch.list, index, newest }, more: index < all.length };
  }

  #include(watch: Watch, lineage: LineageId): void {
    if (watch.jobs.has(lineage)) return;
    const record = lineageOf(this.#reader, lineage);
    if (!maySee(watch.viewer, record)) return;
    watch.jobs.add(lineage);
    this.#entryCount++;
    this.#addRunning(watch, lineage, record);
  }

  #addRunning({ attempts, sources }: Watch, lineage: LineageId, record: Lineage | undefined): void {
    const epoch = record?.running?.epoch;
    if (epoch === undefined || sources.has(epoch)) return;
    sources.set(epoch, logSourceOf(record!, epoch)!);
    attempts.push({ lineage, epoch });
    this.#entryCount++;
  }

  #trim(): void {
    while (this.#entryCount > maxEntries && this.#watches.size > 0) this.#watches.pop();
  }
}

export function logSourceOf(record: Lineage, epoch: WriteId): LogSource | undefined {
  const { attempts, running, name, outputs } = record;
  const attempt = [...attempts, running].find((each) => each?.epoch === epoch);
  return (
    attempt && { worker: attempt.worker, logPath: attempt.logPath, name, path: outputs[0]!.path }
  );
}

/** Each user has ids of their own, so that knowing another user's id reveals nothing. */
function keyOf(viewer: Viewer, id: string): string {
  if (id.length > maxWatchLength) {
    const reason = `its id has ${id.length} characters, expected at most ${maxWatchLength}`;
    throw new WeirError("InvalidArgument", `Cannot watch the jobs: ${reason}`);
  }
  return `${typeof viewer === "string" ? viewer : viewer.uid}/${id}`;
}
