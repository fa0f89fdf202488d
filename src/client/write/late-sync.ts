/**
 * Implements fsync for data that was committed earlier, by a finished writer or another client.
 * Active writers sync their own data.
 */
import type { BlockFileId } from "../../blocks/types.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { isMemoryOnly } from "../../rpc/protocol/durability.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import type { DirtyBlockFile, Layouts } from "../read/layouts.ts";
import type { Workers } from "../workers.ts";
import { OutageWait } from "../../rpc/leader-discovery/outages.ts";
import { isSilent } from "../../rpc/protocol/worker-silence.ts";
import type { BlockToken } from "../../security/block-tokens.ts";
import type { RetryLimits } from "../retry-while-busy.ts";
import { addToGroup } from "../../lib/collections/groups.ts";
import { batchesOf } from "../../lib/collections/batches.ts";
import { asWait } from "../../lib/waits.ts";

/** Block files per RPC. */
const pageLength = 1000;

type DirtyBlockFiles = ReadonlyMap<WriteId, DirtyBlockFile>;

interface SyncParts extends RetryLimits {
  readonly layouts: Pick<Layouts, "dirtyBlockFiles">;
  readonly workers: Workers;
}

/** The result of one attempt to sync a file on all workers that store its data. */
interface Round {
  /** Block files that at least one worker has synced. */
  readonly synced: Set<WriteId>;
  /** Workers that did not respond, or refused a token. */
  readonly unreachable: Set<WorkerId>;
  /** Set if a worker refused a block token, as it does once that token's secret is retired. */
  needsToken?: true;
}

/**
 * Asks the workers that store a file's unpersisted data to sync it to disk, and returns the synced
 * file version. MUST_CACHE data may stay in memory. Unreachable workers are retried until the
 * operation timeout, which an outage extends.
 * @throws WeirError `Unavailable` if no worker could sync some part of the file
 */
export async function syncDirtyData(inode: InodeId, parts: SyncParts): Promise<number> {
  const { clock, operationTimeoutMs: timeoutMs } = parts;
  const wait = new OutageWait(parts.outages);
  const reconnects = new Retry(policies.reconnect, { clock, timeoutMs, extension: wait });
  // Without a limit, concurrent writes could force endless retries.
  const rounds = new Retry(policies.costlyRace);
  let failed: DirtyBlockFiles = new Map();
  for (let mayRetry = true; ;) {
    const { status, blockFiles } = await parts.layouts.dirtyBlockFiles(inode);
    if (blockFiles.size === 0) return status.version;
    if (!mayRetry || isHopeless(blockFiles, failed)) {
      const reason = "some of its data could not be written to disk on any worker";
      throw new WeirError("Unavailable", `Cannot sync inode ${inode}: ${reason}`);
    }
    const { synced, unreachable } = await syncAll(inode, blockFiles, {
      ...parts,
      toDisk: !isMemoryOnly(status),
    });
    const left = [...blockFiles].filter(([writeId]) => !synced.has(writeId));
    if (left.length === 0) return status.version;
    await wait.extendIfSilent(left.flatMap(([, { holders }]) => [...holders]));
    const hasTime = !reconnects.isLate;
    const mayComeBack = ({ holders }: DirtyBlockFile) =>
      hasTime && [...holders].some((each) => unreachable.has(each));
    failed = new Map(left.filter(([, blockFile]) => !mayComeBack(blockFile)));
    if (failed.size > 0) mayRetry = await rounds.again();
    if (failed.size === left.length) continue;
    await asWait({ cause: "worker" }, reconnects.pause());
    // Refresh the worker list before retrying, because a restarted worker may have a new address.
    await parts.workers.refresh().catch(() => undefined);
  }
}

/**
 * Asks the workers that store a block file to move it to disk. Returns those that did.
 * @throws WeirError if the block token was refused and cannot be renewed
 */
export async function moveToDisk(
  { inode, writeId }: BlockFileId,
  blockFile: DirtyBlockFile,
  parts: Pick<SyncParts, "workers" | "operationTimeoutMs"> & {
    readonly renew: (token: BlockToken) => Promise<BlockToken>;
  },
): Promise<WorkerId[]> {
  const moved = [...blockFile.holders].map(async (worker) => {
    const round: Round = { synced: new Set(), unreachable: new Set() };
    const move = (token: BlockToken | undefined) => {
      const dirty = new Map([[writeId, { ...blockFile, token }]]);
      return syncAt(worker, { inode, writeIds: [writeId], dirty, toDisk: true, ...parts }, round);
    };
    await move(blockFile.token);
    // A worker refuses the token once its secret is retired. If the move were given up, the commit
    // would go ahead, and replace bytes that were fsynced with bytes that are only in memory.
    if (round.needsToken && blockFile.token) await move(await parts.renew(blockFile.token));
    return round.synced.has(writeId) ? [worker] : [];
  });
  return (await Promise.all(moved)).flat();
}

/**
 * Returns whether retrying is pointless: the file still uses a block file that failed to sync, and
 * all workers that store it have already been tried.
 */
function isHopeless(needed: DirtyBlockFiles, failed: DirtyBlockFiles): boolean {
  return [...failed].some(([writeId, asked]) => {
    const holders = needed.get(writeId)?.holders;
    return holders !== undefined && [...holders].every((each) => asked.holders.has(each));
  });
}

async function syncAll(
  inode: InodeId,
  blockFiles: DirtyBlockFiles,
  parts: SyncParts & { readonly toDisk: boolean },
): Promise<Round> {
  // Refresh the worker list if it is stale, since it may lack workers that store this data.
  await parts.workers.live();
  const round: Round = { synced: new Set(), unreachable: new Set() };
  const responds = (id: WorkerId) => {
    const info = parts.workers.get(id);
    return info !== undefined && !isSilent(info);
  };
  const byHolder = new Map<WorkerId, WriteId[]>();
  for (const [writeId, { holders }] of blockFiles) {
    const hasResponsive = [...holders].some(responds);
    for (const holder of holders) {
      // One synced replica is enough, so do not wait for a silent holder if there is another.
      if (hasResponsive && !responds(holder)) round.unreachable.add(holder);
      else addToGroup(byHolder, holder, writeId);
    }
  }
  await Promise.all(
    [...byHolder].map(([worker, writeIds]) =>
      syncAt(worker, { inode, writeIds, dirty: blockFiles, ...parts }, round),
    ),
  );
  return round;
}

/** Syncs block files on one worker and records the outcome in the round. */
async function syncAt(
  worker: WorkerId,
  options: {
    readonly inode: InodeId;
    readonly writeIds: readonly WriteId[];
    readonly dirty: DirtyBlockFiles;
    readonly toDisk: boolean;
    readonly workers: Workers;
    readonly operationTimeoutMs: number;
  },
  round: Round,
): Promise<void> {
  const { synced, unreachable } = round;
  const { inode, writeIds, dirty, workers, operationTimeoutMs: deadlineMs } = options;
  const info = workers.get(worker);
  if (info === undefined) {
    unreachable.add(worker);
    return;
  }
  try {
    for (const page of batchesOf(writeIds, pageLength)) {
      const blockFiles = page.map((writeId) => ({ inode, writeId }));
      const ends = page.map((writeId) => dirty.get(writeId)!.end);
      const tokens = [...new Set(page.flatMap((writeId) => dirty.get(writeId)!.token ?? []))];
      const connection = workers.connection(info);
      const response = await connection.call(
        workerApi.syncBlockFiles,
        { blockFiles, ends, toDisk: options.toDisk, tokens },
        { deadlineMs },
      );
      const failed = new Set(response.failed);
      for (const [index, writeId] of page.entries()) if (!failed.has(index)) synced.add(writeId);
    }
  } catch (error) {
    // A worker that refuses the token counts as unreachable, so the sync is repeated instead of
    // failing. The next round fetches the layout again, which brings a new token.
    if (hasCode(error, "Unavailable", "DeadlineExceeded", "Unauthenticated", "PermissionDenied"))
      unreachable.add(worker);
    if (hasCode(error, "PermissionDenied")) round.needsToken = true;
  }
}
