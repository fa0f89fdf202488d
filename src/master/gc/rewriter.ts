/**
 * Steps shared by compaction and garbage collection, which copy file data into new block files.
 *
 * Invariant: a new block file is used only if it has as many replicas as the ones it replaces.
 */
import { type LeaderContext, repeatWhileLeading } from "../runtime/leader-loop.ts";
import { WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import { policies } from "../../lib/retry/policies.ts";
import { backoffMs } from "../../lib/retry/retry.ts";
import { spread } from "../../rpc/failure-domains.ts";
import type { FileLayout } from "../../rpc/protocol/types/layouts.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import { type MountTimers, withMountTimeout } from "../rate-limits/mount-timeout.ts";
import type { ByteRange } from "../state/extents/extents.ts";
import { workerOf } from "../state/core/queries.ts";
import { blockFileOf } from "../state/core/block-file-queries.ts";
import type { NewTask, Placement } from "../workers/task-dispatcher.ts";
import { diskNeed, hasDiskTier } from "../replication/disk-replicas.ts";

const taskTimeoutMs = 120_000;
const filesPerStep = 100;

export interface BlockFileRewriter extends LeaderContext, MountTimers {
  readonly run: (task: NewTask, placement: Placement, signal: AbortSignal) => Promise<TaskResult>;
  /** Returns the reachable workers. */
  readonly workers: () => readonly WorkerId[];
}

export interface Retry {
  failures: number;
  notBeforeMs: number;
}

interface RewriteQueue {
  readonly operation: string;
  readonly list: (page: { after: InodeId | undefined; limit: number }) => Promise<InodeId[]>;
  readonly rewrite: (inode: InodeId) => Promise<void>;
}

/**
 * Rewrites the queued files round-robin, one at a time, for as long as this master is the leader.
 */
export function rewriteQueued(rewriter: BlockFileRewriter, queue: RewriteQueue): void {
  let after: InodeId | undefined;
  const step = async () => {
    const inodes = await queue.list({ after, limit: filesPerStep });
    after = inodes.length < filesPerStep ? undefined : inodes.at(-1);
    for (const inode of inodes) await queue.rewrite(inode);
  };
  void repeatWhileLeading(rewriter, { operation: queue.operation, pauseMs: 1000, step });
}

/** Schedules a file's next attempt with exponential backoff, between one second and one minute. */
export function backOff({ clock }: BlockFileRewriter, retry: Retry): void {
  retry.notBeforeMs = clock.monotonicMs() + backoffMs(policies.background, retry.failures++);
}

/**
 * Copies bytes [from, to) of a file into the new block file `writeId`. Returns the workers that
 * store it.
 * @throws WeirError `Unavailable` if there are too few workers, or one fails
 */
export async function rewriteToBlockFile(
  rewriter: BlockFileRewriter,
  target: ByteRange & { readonly writeId: WriteId; readonly layout: FileLayout },
  operation: string,
): Promise<readonly WorkerId[]> {
  const chain = chainOf(rewriter, target.layout, operation);
  const { status, segments, ufs } = target.layout;
  const sources = segments.flatMap(({ block }) => block?.writeId ?? []);
  const toDisk = diskNeed(rewriter.reader, status.inode, sources);
  const task = { kind: "compact", ...target, chain, toDisk } as const;
  // The task reads unchanged bytes from the file's object, and spilled ones from a staging object.
  const object = ufs ?? segments.find(({ block }) => block?.staged)?.block?.staged;
  const timeout = { mount: object?.mountId, timeoutMs: taskTimeoutMs };
  const result = await withMountTimeout(rewriter, timeout, rewriter.leaderTerm.signal, (signal) =>
    rewriter.run(task, { only: chain[0], urgent: false }, signal),
  );
  if (result.kind !== "compacted") {
    const reason = result.kind === "failed" ? result.message : `unexpected result "${result.kind}"`;
    throw new WeirError("Unavailable", `${operation}: ${reason}`);
  }
  if (result.holders.length < chain.length) {
    throw new WeirError("Unavailable", `${operation}: a worker has failed`);
  }
  return result.holders;
}

/**
 * Picks the workers for the new block file, enough to keep the replica count. Spreads them over
 * zones, and otherwise prefers workers with a disk tier, then those that hold most of the data.
 */
function chainOf(
  { reader, workers }: BlockFileRewriter,
  { status, segments }: FileLayout,
  operation: string,
): WorkerId[] {
  const bytes = new Map<WorkerId, number>();
  let replicas = 1;
  for (const { block, length } of segments) {
    if (block === undefined) continue;
    const blockFile = blockFileOf(reader, status.inode, block.writeId);
    const holders = blockFile?.holders ?? [];
    if (blockFile?.staged !== undefined) {
      replicas = Math.max(replicas, Math.min(blockFile.wanted ?? 1, workers().length));
    }
    replicas = Math.max(replicas, holders.length);
    for (const holder of holders) bytes.set(holder, (bytes.get(holder) ?? 0) + length);
  }
  const heldBytes = (id: WorkerId) => bytes.get(id) ?? 0;
  const candidates = [...workers()]
    .sort((a, b) => heldBytes(b) - heldBytes(a) || a - b)
    .map((id) => workerOf(reader, id)!);
  if (candidates.length < replicas) {
    throw new WeirError(
      "Unavailable",
      `${operation}: only ${candidates.length} workers are reachable`,
    );
  }
  const rank = ({ id }: { readonly id: WorkerId }) => (hasDiskTier(reader, id) ? 0 : 1);
  return spread(candidates, replicas, { rank }).map(({ id }) => id);
}
