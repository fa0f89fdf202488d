/** Tells how much of a tree is cached, and who uses it. */
import { raced, withTimeout } from "../../lib/abort.ts";
import { sleep, systemClock } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import { isDataSetId } from "../../lib/ids.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { TopCounts } from "../../rpc/protocol/master/monitoring.ts";
import { PathOperations } from "../paths.ts";
import { type CacheSurvey, isComplete, surveyCache } from "./cache-survey.ts";

export interface MeasureOptions {
  /** Count every file, after a sync with the UFS if one is due. Otherwise a large tree is sampled. */
  readonly exact?: boolean | undefined;
  /** Without `exact`: whether to list directories in the UFS that were never listed. Default: true. */
  readonly lists?: boolean | undefined;
  readonly signal?: AbortSignal | undefined;
}

export interface WaitOptions {
  /** Up to 100. See `percentErrorOf`. */
  readonly percent: number;
  /** With 0, there is one check, however long it takes. */
  readonly timeoutMs: number;
  readonly signal?: AbortSignal | undefined;
  /** Gets each result that does not end the wait. */
  readonly onSurvey?: (survey: CacheSurvey) => void;
}

export interface TopOptions {
  /** The most names that a path has below the given one. Default: 2. */
  readonly depth?: number | undefined;
  /** Default: a minute. */
  readonly windowMs?: number | undefined;
  /** Default: 10. */
  readonly limit?: number | undefined;
  readonly sortBy?: keyof TopCounts | undefined;
  readonly signal?: AbortSignal | undefined;
}

/** An estimate that is this many points short of the goal is worth an exact count. */
const marginPercent = 10;
const minPauseMs = 500;
/** However short the timeout, a wait has this long for its first estimate. */
const firstResultMs = 30_000;

/** Returns why one cannot wait for a percentage, if so. */
export function percentErrorOf(percent: number): string | undefined {
  if (!(percent >= 0 && percent <= 100)) return "expected a percentage from 0 to 100";
  if (percent === 0 || percent > 1) return undefined;
  // Whoever means 95 % by 0.95, or all by 1.0, would start a job on a cache that is almost empty.
  const meant = Number((100 * percent).toPrecision(12));
  return `expected a percentage above 1, not a fraction: for ${meant}%, write ${meant}`;
}

export class Cache extends PathOperations {
  /** @throws WeirError as `stat`; `PermissionDenied` if the path is a directory that cannot be listed */
  measure(path: string, options: MeasureOptions = {}): Promise<CacheSurvey> {
    const { exact = false, lists = true, signal } = options;
    const listing = exact ? "sync" : lists ? "peek" : "known";
    return surveyCache(this.paths, path, { listing, signal });
  }

  /**
   * Waits until `percent` of the bytes are cached. Only an exact count of the whole tree can say so.
   * Otherwise it returns the last result at the timeout.
   * @throws WeirError as `measure`; `DeadlineExceeded` if there is no result by then
   */
  async waitFor(path: string, options: WaitOptions): Promise<CacheSurvey & { isReached: boolean }> {
    const { percent, timeoutMs, onSurvey } = options;
    const error = timeoutMs >= 0 ? percentErrorOf(percent) : "expected a timeout of 0 or more";
    if (error !== undefined)
      throw new WeirError("InvalidArgument", `Cannot wait for the cache: ${error}`);
    let last: CacheSurvey | undefined;
    const beganMs = performance.now();
    const check = async (signal: AbortSignal | undefined) => {
      // A new sample each time, or an unlucky one could stay below the goal forever.
      last = await surveyCache(this.paths, path, { listing: "peek", seed: Math.random(), signal });
      // A sample that misses any byte disproves 100 %.
      const isNear = last.percent >= (percent === 100 ? percent : percent - marginPercent);
      if (last.isEstimate && !isNear) return false;
      if (last.isEstimate) onSurvey?.(last);
      last = await this.measure(path, { exact: true, signal });
      const { bytes, cachedBytes } = last;
      const isEnough =
        percent === 100 ? cachedBytes === bytes : 100 * cachedBytes >= percent * bytes;
      return isEnough && isComplete(last);
    };
    const repeat = async (signal: AbortSignal) => {
      for (let startMs = performance.now(); !(await check(signal)); startMs = performance.now()) {
        onSurvey?.(last!);
        // The masters spend at most half of the time on this, because they also serve the load.
        await sleep(Math.max(minPauseMs, performance.now() - startMs), signal);
      }
      return true;
    };
    const late = new WeirError("DeadlineExceeded", `Cannot measure "${path}": the time is up`);
    const waiting =
      timeoutMs === 0
        ? check(options.signal)
        : withTimeout(timeoutMs, options.signal, (each) => raced(repeat(each), each), systemClock, {
            errorOf: () => late,
            isExcused: () => last === undefined && performance.now() - beganMs < firstResultMs,
          });
    const isReached = await waiting.catch((error: unknown) => {
      if (error === late && last !== undefined) return false;
      throw error;
    });
    return { ...last!, isReached };
  }

  /** Returns `masterApi.top` with absolute paths. @throws WeirError as `stat` */
  async top(path: string, { signal, sortBy, ...options }: TopOptions = {}) {
    const { depth = 2, windowMs = 60_000, limit = 10 } = options;
    const { inode: directory } = await this.paths.stat(path);
    if (isDataSetId(directory)) {
      const reason = "a data set is counted as a whole, so name its root";
      throw new WeirError("InvalidArgument", `Cannot show the activity in "${path}": ${reason}`);
    }
    const request = { directory, depth, windowMs, limit, sortBy };
    const found = await this.paths.read(masterApi.top, request, signal);
    const above = path.replace(/\/+$/, "");
    const absolute = (below: string | undefined) =>
      below === undefined ? undefined : above + below || "/";
    const paths = found.paths.map((row) => ({ ...row, path: absolute(row.path) }));
    return { ...found, windowMs, paths };
  }
}
