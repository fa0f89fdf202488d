/** Runs fsck on a backup file or on the data directory of a stopped master. */
import { stat } from "node:fs/promises";
import { join } from "node:path";
import { systemClock } from "../../lib/clock.ts";
import { rethrowAs, WeirError } from "../../lib/errors.ts";
import { silentLogger } from "../../lib/logger.ts";
import type { FsckEnd, FsckProgress } from "../../rpc/protocol/fsck-items.ts";
import { indexBackup } from "../backup/indexed.ts";
import { openMetastore } from "../metastore/level-store.ts";
import { type RowSource, runCheck } from "./run-check.ts";
import { checkMetastoreFormat } from "../metastore/stored-format.ts";
import { requireSupportedState } from "../runtime/machine-host.ts";

/**
 * Checks a backup or data directory, reporting the number of inodes checked to the progress callback.
 * Journal entries newer than the on-disk state are ignored.
 * @throws WeirError `NotFound`; `Busy` if a master is using it; `Corrupt` if it is unreadable
 */
export async function checkOffline(
  path: string,
  options: { readonly limit: number; readonly onProgress: (progress: FsckProgress) => void },
): Promise<FsckEnd> {
  const found = await stat(path).catch(rethrowAs(`Cannot check "${path}"`));
  if (!found.isDirectory()) {
    await using backup = await indexBackup(path);
    return await check(backup, backup.header.master, options);
  }
  const directory = join(path, "state");
  if (!(await stat(directory).catch(() => undefined))?.isDirectory()) {
    const expected = "expected a backup, or the data directory of a master";
    throw new WeirError(
      "NotFound",
      `Cannot check "${path}": it has no "state" directory, ${expected}`,
    );
  }
  await checkMetastoreFormat(path);
  const metastore = await openMetastore({ directory, clock: systemClock, logger: silentLogger });
  try {
    requireSupportedState(metastore);
    const snapshot = await metastore.snapshot();
    return await check(snapshot, path, options).finally(() => snapshot.close());
  } finally {
    await metastore.close();
  }
}

async function check(
  source: RowSource,
  master: string,
  {
    limit,
    onProgress,
  }: { readonly limit: number; readonly onProgress: (progress: FsckProgress) => void },
): Promise<FsckEnd> {
  const run = runCheck({ source, limit, rateLimit: () => Promise.resolve() });
  let step = await run.next();
  for (; step.done !== true; step = await run.next()) onProgress(step.value);
  return { master, index: source.index, ...step.value };
}
