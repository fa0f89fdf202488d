/** Gets a stopping worker's dirty data out of memory: to the UFS, to disk, or to another worker. */
import pMap from "p-map";
import { sleepOn, systemClock } from "../lib/clock.ts";
import { FailureLog } from "../lib/retry/failure-log.ts";
import { toWeirError } from "../lib/errors.ts";
import type { WorkerId } from "../lib/ids.ts";
import type { Logger } from "../lib/logger.ts";
import { flush, whileLeaderAnswers } from "../rpc/flush.ts";
import { masterApi } from "../rpc/protocol/master-api.ts";
import type { MasterConnection } from "../rpc/leader-discovery/master-connection.ts";
import type { BlockStore } from "./storage/block-store.ts";
import type { BlockFileWriters } from "./storage/sink.ts";
import type { BlockFile } from "./block-files/block-file.ts";
import { saveBlockFiles } from "./storage/saved-memory.ts";

const stallMs = 3000;
/**
 * If write-back takes longer than this, dirty data is also moved from memory to disk, in case the
 * service manager kills the worker before write-back ends.
 */
const moveAfterMs = 2000;
/**
 * Minimum time allowed for copying dirty data to other workers, even if write-back has used up the
 * shutdown timeout.
 */
const minHandOffMs = 10_000;
/** Number of block files synced at once. Concurrent fsyncs can share one journal commit. */
const syncConcurrency = 8;
/**
 * Number of small block files synced at once if they are stored together in pack files. It is
 * higher because one fsync covers a whole pack file.
 */
const packedConcurrency = 128;

interface ShutdownParts {
  readonly blockStore: BlockStore;
  readonly writers: BlockFileWriters;
  readonly logger: Logger;
}

/**
 * First step of shutdown, run while the worker still serves requests. Waits for write-back, then
 * moves any remaining dirty data to disk. Data without another replica is also copied to another
 * worker, so that it stays readable during a rolling restart.
 */
export async function persistDirtyData(
  parts: ShutdownParts & { readonly masters: MasterConnection },
  options: { readonly worker: WorkerId; readonly timeoutMs: number; readonly signal: AbortSignal },
): Promise<void> {
  const { masters, logger } = parts;
  const { worker, signal } = options;
  const endMs = performance.now() + options.timeoutMs;
  const flushed = new AbortController();
  const moving = sleepOn(systemClock, moveAfterMs, flushed.signal).then(async () => {
    if (!flushed.signal.aborted) await moveToDisk(parts);
  });
  const left = await flush(masters, {
    ...options,
    stallMs,
    onProgress: ({ operations, bytes, error, waitsFor }) =>
      logger.info({ operations, bytes, error, waitsFor }, "persisting dirty data before stopping"),
  });
  flushed.abort();
  await moving;
  if (left.kind === "unknown") {
    logger.warn({ error: left.error }, "cannot persist dirty data; saving it to local disk");
    return;
  }
  if (left.dirty.unpersisted.files + left.dirty.mustCache.files === 0) return;
  logger.warn(
    { ...left.dirty, error: left.queue.error },
    "some files are not persisted yet; saving them to local disk",
  );
  await moveToDisk(parts);
  const deadlineMs = Math.ceil(Math.max(minHandOffMs, endMs - performance.now()));
  const handOff = (ended: AbortSignal) =>
    masters.call(masterApi.handOff, { worker }, { deadlineMs, idempotent: true, signal: ended });
  await whileLeaderAnswers(masters, { stallMs: minHandOffMs, signal }, handOff).then(
    (result) => logger.info(result, "copied sole replicas to other workers"),
    (err: unknown) => logger.warn({ err }, "cannot copy dirty data to other workers"),
  );
}

/**
 * Last step, when the worker accepts no more writes: puts all dirty block files on disk. Those that
 * fit no disk tier are saved in `stateDir`.
 * @throws WeirError if some remain in memory only
 */
export async function secureDirtyData(parts: ShutdownParts, stateDir: string): Promise<void> {
  const left = await moveToDisk(parts);
  if (left.length === 0) return;
  const bytes = left.reduce((sum, blockFile) => sum + blockFile.bytes, 0);
  try {
    // Pack files, which hold many small block files, are copied whole. Wait for pending deletions
    // first, so that deleted block files are not saved with them.
    await parts.blockStore.settle();
    await saveBlockFiles(left, stateDir);
  } catch (error) {
    const risk = "start this worker again before the machine reboots";
    throw toWeirError(error, `Cannot move ${bytes} dirty bytes from memory to disk (${risk})`);
  }
  parts.logger.warn({ bytes, directory: stateDir }, "saved dirty data that fits no disk tier");
}

/** Moves and syncs all dirty block files to disk tiers. Returns those that remain in memory. */
async function moveToDisk({ blockStore, writers, logger }: ShutdownParts): Promise<BlockFile[]> {
  await blockStore.scanned;
  const isDirty = (each: BlockFile) => each.dirty && !each.dropped && each.blocks.size > 0;
  const dirty = [...blockStore.dirtyBlockFiles].filter(isDirty);
  // Handle memory tiers first, in case this process is killed midway. Data in disk tiers is at less
  // risk, because the kernel flushes it anyway.
  dirty.sort((a, b) => Number(a.directory.persistent) - Number(b.directory.persistent));
  const failures = new FailureLog(
    "saving dirty data to disk",
    { logger },
    { graceMs: 0, hint: "Check the disks of this worker's tiers" },
  );
  const sync = async (blockFile: BlockFile) => {
    if (!isDirty(blockFile) || blockFile.directory.hangs) return;
    await writers.sync(blockFile.id, 0, { toDisk: true }).catch((err: unknown) => {
      if (isDirty(blockFile)) failures.failed(err, { blockFile: blockFile.key });
    });
  };
  const packed = dirty.filter(({ record }) => record !== undefined);
  const others = dirty.filter(({ record }) => record === undefined);
  await Promise.all([
    pMap(packed, sync, { concurrency: packedConcurrency }),
    pMap(others, sync, { concurrency: syncConcurrency }),
  ]);
  return dirty.filter((blockFile) => isDirty(blockFile) && !blockFile.directory.persistent);
}
