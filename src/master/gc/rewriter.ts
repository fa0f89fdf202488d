/**
 * Has a worker copy bytes of a file into a new block file, for compaction and evacuation.
 *
 * Invariant: the copy counts only when as many workers keep it as keep what it is made of.
 */
import { timeoutSignal } from "../../lib/clock.ts";
import { WeirError } from "../../lib/errors.ts";
import type { WorkerId, WriteId } from "../../lib/ids.ts";
import type { FileLayout } from "../../rpc/protocol/namespace.ts";
import type { TaskResult } from "../../rpc/protocol/tasks.ts";
import type { ByteRange } from "../state/content/extents.ts";
import { blockFileOf } from "../state/core/queries.ts";
import type { StateReader } from "../metastore/types.ts";
import type { LeaderTerm } from "../runtime/leadership.ts";
import type { NewTask, Placement } from "../workers/task-dispatcher.ts";
import { diskNeed, hasDiskTier } from "../replication/disk-replicas.ts";

const taskTimeoutMs = 120_000;

export interface BlockFileRewriter {
  readonly reader: StateReader;
  readonly run: (task: NewTask, placement: Placement, signal: AbortSignal) => Promise<TaskResult>;
  /** Workers that answer. */
  readonly workers: () => readonly WorkerId[];
  readonly leaderTerm: LeaderTerm;
}

/**
 * Makes the block file of `writeId` of bytes [from, to) of a layout, and answers who keeps it.
 * @throws WeirError `Unavailable` when there are too few workers, or one fails
 */
export async function makeBlockFile(
  maker: BlockFileRewriter,
  wanted: ByteRange & { readonly writeId: WriteId; readonly layout: FileLayout },
  operation: string,
): Promise<readonly WorkerId[]> {
  const chain = chainOf(maker, wanted.layout, operation);
  const { status, segments } = wanted.layout;
  const sources = segments.flatMap(({ block }) => block?.writeId ?? []);
  const toDisk = diskNeed(maker.reader, status.inode, sources);
  const task = { kind: "compact", ...wanted, chain, toDisk } as const;
  const signal = AbortSignal.any([maker.leaderTerm.signal, timeoutSignal(taskTimeoutMs)]);
  const result = await maker.run(task, { only: chain[0], urgent: false }, signal);
  if (result.kind !== "compacted") {
    const why = result.kind === "failed" ? result.message : `the worker answered "${result.kind}"`;
    throw new WeirError("Unavailable", `${operation}: ${why}`);
  }
  if (result.holders.length < chain.length) {
    throw new WeirError("Unavailable", `${operation}: a worker has failed`);
  }
  return result.holders;
}

/** As many workers as keep what is there, preferring a disk tier, then those with most of it. */
function chainOf(
  { reader, workers }: BlockFileRewriter,
  { status, segments }: FileLayout,
  operation: string,
): WorkerId[] {
  const bytes = new Map<WorkerId, number>();
  let wanted = 1;
  for (const { block, length } of segments) {
    if (block === undefined) continue;
    const blockFile = blockFileOf(reader, status.inode, block.writeId);
    const holders = blockFile?.holders ?? [];
    if (blockFile?.staged !== undefined) {
      wanted = Math.max(wanted, Math.min(blockFile.wanted ?? 1, workers().length));
    }
    wanted = Math.max(wanted, holders.length);
    for (const holder of holders) bytes.set(holder, (bytes.get(holder) ?? 0) + length);
  }
  const kept = (id: WorkerId) => bytes.get(id) ?? 0;
  const disk = (id: WorkerId) => Number(hasDiskTier(reader, id));
  const able = [...workers()].sort((a, b) => disk(b) - disk(a) || kept(b) - kept(a) || a - b);
  const [first, ...others] = able;
  if (first === undefined || able.length < wanted) {
    throw new WeirError("Unavailable", `${operation}: ${able.length} workers answer`);
  }
  return [first, ...others.slice(0, wanted - 1)];
}
