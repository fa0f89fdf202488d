/** Reads what jobs have printed. All text is stripped of escape sequences and control characters. */
import pMap from "p-map";
import { sleep } from "../../../lib/clock.ts";
import { hasCode } from "../../../lib/errors.ts";
import type { LineageId, WriteId } from "../../../lib/ids.ts";
import { plainText } from "../../../lib/job-output.ts";
import type { OutputStream, WatchPosition } from "../../../rpc/protocol/lineage/job-logs.ts";
import type { JobPlace } from "../../../rpc/protocol/lineage/saved-files.ts";
import { masterApi } from "../../../rpc/protocol/master-api.ts";
import type { LineageInfo } from "../../../rpc/protocol/lineage/jobs.ts";
import { toText } from "../../path-names.ts";
import { PathOperations } from "../../paths.ts";

/** One or more lines of one stream. A long or unfinished line continues in a later entry. */
export interface LogEntry {
  readonly job: LineageId;
  /** The job's name, or else the path of its first output. */
  readonly label: string;
  readonly attempt: WriteId;
  /** Milliseconds since 1970, by the worker's clock. */
  readonly timeMs: number;
  readonly stream: OutputStream;
  readonly text: string;
  /** The size of the output that was dropped right before this entry, if any. */
  readonly skippedBytes?: number | undefined;
}

export interface LogPosition {
  readonly lineage: LineageId;
  readonly epoch: WriteId;
  /** Bytes of output before this position. */
  readonly offset: number;
  /** Set for a kept attempt, whose lineage may be gone. */
  readonly place?: JobPlace | undefined;
}

export interface EntryPage<Position> {
  readonly entries: LogEntry[];
  readonly next: Position;
  /** Whether further entries can be read at once. */
  readonly more: boolean;
}

/** A position in the output of a watch. `open` has the attempts that are not read to their end. */
export interface WatchCursor {
  readonly position: WatchPosition;
  readonly open: readonly LogPosition[];
}

export interface ReadLogOptions {
  /** The id of an attempt. Default: the newest. */
  readonly attempt?: number | undefined;
  /** Also waits for new output, and without `attempt` for retries, until the job has ended. */
  readonly follow?: boolean | undefined;
  readonly signal?: AbortSignal | undefined;
}

export const watchStart: WatchCursor = { position: { list: 0, index: 0, newest: 0 }, open: [] };
/** Further attempts of a watch are read once some of these have ended. */
export const maxOpenAttempts = 64;
export const logPollMs = 200;
const concurrency = 8;

export class JobLogs extends PathOperations {
  /**
   * Returns about 128 KiB of an attempt's log at most. `isFinished` marks its last page.
   * @throws WeirError `NotFound`, also for another user's job; `Unavailable` without a live worker
   */
  async page(
    from: LogPosition,
    { watch, signal }: { readonly watch?: string; readonly signal?: AbortSignal | undefined } = {},
  ): Promise<EntryPage<LogPosition> & { readonly isFinished: boolean }> {
    const { chunks, more, hasEnded, name, path } = await this.paths.read(
      masterApi.jobLog,
      { place: undefined, ...from, watch },
      signal,
    );
    const source = { job: from.lineage, label: labelOf(name ?? toText(path)), attempt: from.epoch };
    let { offset } = from;
    const entries = chunks.map(({ timeMs, stream, bytes, offset: start }): LogEntry => {
      const skipped = start > offset ? { skippedBytes: start - offset } : {};
      offset = start + bytes.length;
      return {
        ...source,
        timeMs,
        stream,
        text: plainText(Buffer.from(bytes).toString()),
        ...skipped,
      };
    });
    return { entries, next: { ...from, offset }, more, isFinished: hasEnded && !more };
  }

  /**
   * Yields a job's log. A slow consumer does not delay the job, but may skip output.
   * @throws WeirError as `page`; the reason of `signal`
   */
  async *read(
    lineage: LineageId,
    options: ReadLogOptions = {},
    place?: JobPlace,
  ): AsyncGenerator<LogEntry> {
    const { follow = false, attempt, signal } = options;
    let epoch =
      (attempt as WriteId | undefined) ??
      (await this.#info(lineage, signal)).attempts.at(-1)?.epoch;
    if (epoch !== undefined)
      yield* this.#readAttempt({ lineage, epoch, offset: 0, place }, options);
    while (follow && attempt === undefined) {
      const { attempts, state } = await this.#info(lineage, signal);
      const next = attempts.find((each) => each.epoch > (epoch ?? 0));
      if (next !== undefined) {
        epoch = next.epoch;
        yield* this.#readAttempt({ lineage, epoch, offset: 0 }, options);
      } else if (state === "done" || state === "failed") return;
      else await sleep(logPollMs, signal);
    }
  }

  /** Returns new output of the jobs for which calls with the id `watch` have waited. */
  async watched(
    watch: string,
    cursor: WatchCursor,
    signal?: AbortSignal,
  ): Promise<EntryPage<WatchCursor>> {
    const request = { watch, after: cursor.position, limit: maxOpenAttempts - cursor.open.length };
    const listed = await this.paths.read(masterApi.watchedAttempts, request, signal);
    const added = listed.attempts.filter(
      ({ epoch }) => !cursor.open.some((each) => each.epoch === epoch),
    );
    const positions = [...cursor.open, ...added.map((each) => ({ ...each, offset: 0 }))];
    // One unreadable log must not hide the others. It is tried again unless its job is gone.
    const pageAt = (from: LogPosition) =>
      this.page(from, { watch, signal }).catch((error: unknown) =>
        emptyPage(from, hasCode(error, "NotFound", "Corrupt")),
      );
    const pages = await pMap(positions, pageAt, { concurrency });
    const open = pages.flatMap(({ next, isFinished }) => (isFinished ? [] : next));
    return {
      entries: pages.flatMap(({ entries }) => entries),
      next: { position: listed.next, open },
      more: pages.some(({ more }) => more) || (listed.more && open.length < maxOpenAttempts),
    };
  }

  async *#readAttempt(
    from: LogPosition,
    { follow, signal }: ReadLogOptions,
  ): AsyncGenerator<LogEntry> {
    for (let position = from; ;) {
      const page = await this.page(position, { signal }).catch(async (error: unknown) => {
        // A follower outlasts the loss of the job's worker, as the job does, but not the masters'.
        if (follow !== true || !hasCode(error, "Unavailable")) throw error;
        await this.#info(from.lineage, signal);
        return emptyPage(position, false);
      });
      const { entries, next, more, isFinished } = page;
      yield* entries;
      if (isFinished || (!more && follow !== true)) return;
      if (!more) await sleep(logPollMs, signal);
      position = next;
    }
  }

  async #info(lineage: LineageId, signal: AbortSignal | undefined): Promise<LineageInfo> {
    return (await this.paths.read(masterApi.lineageOf, { lineage }, signal)).lineage;
  }
}

function emptyPage(next: LogPosition, isFinished: boolean) {
  return { entries: [] as LogEntry[], next, more: false, isFinished };
}

/** Makes a name or path safe to show at the start of a line. */
export function labelOf(text: string): string {
  return plainText(text).replace(/[\t\r\n]/g, " ");
}
