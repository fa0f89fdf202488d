/** Converts what is known about the cache to the form of the REST API and of `--json`. */
import type { CacheSurvey } from "../client/monitoring/cache-survey.ts";
import { toApiPath } from "./paths.ts";
import { skippedLinksOf } from "./policies.ts";
import type { CachedData } from "./schemas/cache.ts";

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
    complete: unlistedDirectories + unreadableDirectories === 0,
    unlistedDirectories,
    unreadableDirectories,
    unresponsiveWorkers: [...survey.unresponsiveWorkers],
    skippedLinks: skippedLinksOf(survey.skippedLinks),
    reached: survey.isReached,
  };
}
