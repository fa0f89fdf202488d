/** Converts what is known about the cache to the form of the REST API and of `--json`. */
import { type CacheSurvey, isComplete } from "../client/monitoring/cache-survey.ts";
import type { Cache } from "../client/monitoring/cache.ts";
import { toApiPath } from "./paths.ts";
import { skippedLinksOf } from "./policies.ts";
import type { CachedData, Top } from "./schemas/cache.ts";

export function cachedDataOf(
  path: string,
  survey: CacheSurvey & { readonly isReached?: boolean },
): CachedData {
  const { percent, bytes, cachedBytes, files, unlistedDirectories, unreadableDirectories } = survey;
  return {
    path: toApiPath(path),
    percent,
    bytes,
    cachedBytes,
    files,
    estimated: survey.isEstimate,
    complete: isComplete(survey),
    unlistedDirectories,
    unreadableDirectories,
    uncomputedOutputs: survey.uncomputedOutputs,
    unresponsiveWorkers: [...survey.unresponsiveWorkers],
    skippedLinks: skippedLinksOf(survey.skippedLinks),
    reached: survey.isReached,
  };
}

export function topOf(found: Awaited<ReturnType<Cache["top"]>>): Top {
  const { windowMs, total, users, paths, seesAllUsers, unresponsive } = found;
  return {
    windowMs,
    total,
    users: [...users],
    paths: paths.map((row) => ({ ...row, path: row.path && toApiPath(row.path) })),
    allUsers: seesAllUsers,
    unresponsiveWorkers: [...unresponsive],
  };
}
