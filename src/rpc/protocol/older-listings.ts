/** Removes from listings the fields that format 17 lacks, for the time of an upgrade. */
import { hasCode } from "../../lib/errors.ts";
import type { UfsEntry } from "./commands/leader-ufs.ts";
import type { TaskResult } from "./worker/task-results.ts";

export function inFormat17(result: TaskResult): TaskResult {
  if (result.kind !== "listed") return result;
  const strip = (entry: UfsEntry) => ({
    ...entry,
    xattrs: undefined,
    hostFile: undefined,
    storageClass: undefined,
    linkCount: undefined,
  });
  return { ...result, entries: result.entries.map(strip), self: result.self && strip(result.self) };
}

/** Sends task results, and again without the new fields if the master is too old for them. */
export function sendResults<T>(
  results: readonly TaskResult[],
  send: (results: readonly TaskResult[]) => Promise<T>,
): Promise<T> {
  return send(results).catch((thrown: unknown) => {
    if (!hasCode(thrown, "NotSupported")) throw thrown;
    return send(results.map(inFormat17));
  });
}
