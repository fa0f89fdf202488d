/**
 * fsync of what was written earlier: by a writer that has let the file go, through another handle, or by another client. Writers
 * put on disk what they write themselves.
 */
import type { BlockFileId } from "../../blocks/types.ts";
import { type Clock, sleep } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import { isMemoryOnly } from "../../rpc/protocol/durability.ts";
import { workerApi } from "../../rpc/protocol/worker-api.ts";
import type { DirtyBlockFile, Layouts } from "../read/layouts.ts";
import type { Workers } from "../workers.ts";

/** Block files in one call. */
const pageLength = 1000;
/** Times that workers are asked: others may write on while none of them can sync. */
const maxRounds = 5;
/** Before holders are asked again that were away. */
const awayPauseMs = 200;

type Kept = ReadonlyMap<WriteId, DirtyBlockFile>;

interface SyncParts {
  readonly layouts: Pick<Layouts, "dirtyBlockFiles">;
  readonly workers: Workers;
  readonly clock: Pick<Clock, "monotonicMs">;
  readonly operationTimeoutMs: number;
}

/** What came of asking all holders once. */
interface Round {
  /** Block files that one of their holders has on disk now. */
  readonly synced: Set<WriteId>;
  /** Holders that did not answer. */
  readonly away: Set<WorkerId>;
}

/**
 * Has the workers that keep a file put it on disk (MUST_CACHE: if its tier is one); answers which version that was. What its store has
 * needs none of that. Holders that are away are waited for, as readers wait for them.
 * @throws WeirError `Unavailable` when nobody could do it for a part of the file
 */
export async function syncKept(inode: InodeId, of: SyncParts): Promise<number> {
  const endMs = of.clock.monotonicMs() + of.operationTimeoutMs;
  let failed: Kept = new Map();
  for (let round = 0; ; ) {
    const { status, blockFiles } = await of.layouts.dirtyBlockFiles(inode);
    if (blockFiles.size === 0) return status.version;
    if (round === maxRounds || isHopeless(blockFiles, failed)) {
      const is = "no worker that keeps it could put all of it on disk";
      throw new WeirError("Unavailable", `Cannot sync inode ${String(inode)}: ${is}`);
    }
    const { synced, away } = await syncAll(inode, blockFiles, {
      ...of,
      toDisk: !isMemoryOnly(status),
    });
    const left = [...blockFiles].filter(([writeId]) => !synced.has(writeId));
    if (left.length === 0) return status.version;
    const mayComeBack = ({ holders }: DirtyBlockFile) =>
      of.clock.monotonicMs() < endMs && [...holders].some((each) => away.has(each));
    failed = new Map(left.filter(([, blockFile]) => !mayComeBack(blockFile)));
    if (failed.size > 0) round++;
    if (failed.size === left.length) continue;
    await sleep(awayPauseMs);
    // They come back at other addresses.
    await of.workers.refresh().catch(() => undefined);
  }
}

/** As `WriteTargets.moveToDisk`. Never rejects. */
export async function moveToDisk(
  { inode, writeId }: BlockFileId,
  blockFile: DirtyBlockFile,
  parts: Pick<SyncParts, "workers" | "operationTimeoutMs">,
): Promise<WorkerId[]> {
  const kept = new Map([[writeId, blockFile]]);
  const moved = [...blockFile.holders].map(async (worker) => {
    const round: Round = { synced: new Set(), away: new Set() };
    await syncAt(worker, { inode, writeIds: [writeId], kept, toDisk: true, ...parts }, round);
    return round.synced.has(writeId) ? [worker] : [];
  });
  return (await Promise.all(moved)).flat();
}

/**
 * Workers drop what the store has got meanwhile, what was put together anew, and what others keep now: a failure is what is still
 * needed, of none but those who have failed.
 */
function isHopeless(needed: Kept, failed: Kept): boolean {
  return [...failed].some(([writeId, asked]) => {
    const holders = needed.get(writeId)?.holders;
    return holders !== undefined && [...holders].every((each) => asked.holders.has(each));
  });
}

async function syncAll(
  inode: InodeId,
  blockFiles: Kept,
  of: SyncParts & { readonly toDisk: boolean },
): Promise<Round> {
  const wanted = new Map<WorkerId, WriteId[]>();
  for (const [writeId, { holders }] of blockFiles) {
    for (const holder of holders) {
      const asked = wanted.get(holder);
      if (asked === undefined) wanted.set(holder, [writeId]);
      else asked.push(writeId);
    }
  }
  // Only holders that are alive can be asked: a list may be too old to have them.
  await of.workers.live();
  const round: Round = { synced: new Set(), away: new Set() };
  await Promise.all(
    [...wanted].map(([worker, writeIds]) =>
      syncAt(worker, { inode, writeIds, kept: blockFiles, ...of }, round),
    ),
  );
  return round;
}

/** Notes in `round` what the worker has on disk now, or that it is away. */
async function syncAt(
  worker: WorkerId,
  options: {
    readonly inode: InodeId;
    readonly writeIds: readonly WriteId[];
    readonly kept: Kept;
    readonly toDisk: boolean;
    readonly workers: Workers;
    readonly operationTimeoutMs: number;
  },
  { synced, away }: Round,
): Promise<void> {
  const { inode, writeIds, kept, workers, operationTimeoutMs: deadlineMs } = options;
  const info = workers.get(worker);
  if (info === undefined) {
    away.add(worker);
    return;
  }
  try {
    for (let from = 0; from < writeIds.length; from += pageLength) {
      const page = writeIds.slice(from, from + pageLength);
      const blockFiles = page.map((writeId) => ({ inode, writeId }));
      const ends = page.map((writeId) => kept.get(writeId)!.end);
      const connection = workers.connection(info);
      const answer = await connection.call(
        workerApi.syncBlockFiles,
        { blockFiles, ends, toDisk: options.toDisk },
        { deadlineMs },
      );
      const failed = new Set(answer.failed);
      for (const [place, writeId] of page.entries()) if (!failed.has(place)) synced.add(writeId);
    }
  } catch (error) {
    if (hasCode(error, "Unavailable")) away.add(worker);
  }
}
