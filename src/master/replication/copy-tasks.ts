/**
 * Runs one copy of a block file on a worker. block-file-copier.ts decides which, and when.
 *
 * Invariant: every copy has a timeout, so a live worker with a hung disk cannot block other copies forever.
 */
import { knownCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId, WriteId } from "../../lib/ids.ts";
import { unwrap } from "../../rpc/protocol/command-result.ts";
import type { Medium } from "../../rpc/protocol/types/workers.ts";
import type { UfsObject } from "../../rpc/protocol/types/layouts.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import { clusterOf, workerOf } from "../state/core/queries.ts";
import { blockFileOf } from "../state/core/block-file-queries.ts";
import type { Locations } from "../workers/locations.ts";
import type { MissingPiece, StoredObject } from "./cache-plan.ts";
import type { NewTask, Placement } from "../workers/task-dispatcher.ts";
import { type Part, wholeReplicas } from "./target-replicas.ts";
import { diskNeed } from "./disk-replicas.ts";
import type { BlockFileName } from "../state/extents/block-files.ts";
import type { LeaderContext } from "../runtime/leader-loop.ts";
import { durationText } from "../../lib/units.ts";
import { withMountTimeout } from "../rate-limits/mount-timeout.ts";
import type { RateLimited } from "../rate-limits/ufs-rate-limits.ts";

/** A copy's timeout is this minimum plus its transfer time at `slowBytesPerMs`. */
const minTimeoutMs = 120_000;
const slowBytesPerMs = 1024;
/** How long a worker is excluded as a target after a copy to it timed out. */
const exclusionMs = 10 * 60_000;

export interface SizedBlockFile extends BlockFileName {
  readonly size: number;
}

type NewCopyTask = Extract<NewTask, { kind: "copyBlockFile" }>;
export type Stripes = Pick<MissingPiece, "stripes" | "bytes" | "holders" | "wholeOn">;

export interface Destination {
  readonly target: WorkerId;
  readonly medium: Medium | undefined;
  readonly bytesPerSecond?: number | undefined;
  readonly isPinned?: boolean;
  /** Cancels the copy. */
  readonly signal?: AbortSignal;
}

export interface CopyTaskOptions extends LeaderContext, RateLimited {
  readonly locations: Locations;
  /** Returns the file's UFS object. */
  readonly objectOf: (inode: InodeId) => Promise<UfsObject | undefined>;
  readonly run: (task: NewTask, placement: Placement, signal: AbortSignal) => Promise<TaskResult>;
}

export class CopyTasks {
  readonly #options: CopyTaskOptions;
  /** Workers whose copy timed out, with the time at which they become eligible again. */
  readonly #excludedUntil = new Map<WorkerId, number>();

  constructor(options: CopyTaskOptions) {
    this.#options = options;
  }

  isExcluded(worker: WorkerId): boolean {
    return this.#options.clock.monotonicMs() < (this.#excludedUntil.get(worker) ?? 0);
  }

  /** Returns the responding workers that have all or part of a block file, complete replicas first. */
  holdersOf(blockFile: SizedBlockFile): WorkerId[] {
    const { reader, locations } = this.#options;
    const some = locations
      .workersOf(blockFile)
      .filter((each) => workerOf(reader, each)?.state === "live");
    const whole = wholeReplicas(reader, locations, blockFile);
    return [...new Set([...whole, ...some])].filter((each) => !workerOf(reader, each)!.isSuspect);
  }

  async cache(object: StoredObject, piece: Stripes | "join", to: Destination): Promise<void> {
    const { inode, writeId, size } = object;
    const { target, medium, bytesPerSecond, isPinned } = to;
    const ufs = await this.#options.objectOf(inode);
    if (ufs?.writeId !== writeId) {
      throw new WeirError("Stale", `${copying(object, target)}: the UFS content has changed`);
    }
    const task = { kind: "copyBlockFile", inode, writeId, size, ufs, medium } as const;
    if (piece === "join") await this.#run({ ...task, from: [], isJoin: true }, to, size);
    else {
      const { stripes, holders, bytes, wholeOn } = piece;
      const from = holders.filter((id) => id !== target);
      const isKnown = clusterOf(this.#options.reader)!.version >= 18;
      const isWhole = (isKnown && wholeOn.includes(target)) || undefined;
      await this.#run({ ...task, from, stripes, bytesPerSecond, isPinned, isWhole }, to, bytes);
    }
  }

  async copy(inode: InodeId, part: Part, to: Destination): Promise<void> {
    const { target: worker, medium } = to;
    const { reader, propose, leaderTerm } = this.#options;
    const { writeId, size } = part;
    // Include partial replicas as sources: one may have the blocks that another has lost.
    const from = this.holdersOf({ inode, writeId, size }).filter((each) => each !== worker);
    // A new block file is in the journal before it is in a block report.
    if (from.length === 0) from.push(...part.holders);
    // If the target is already recorded as storing this block file, the copy only fills in its
    // missing blocks. In that case, do not ask it to move the replica to a disk tier.
    const isRepair = blockFileOf(reader, inode, writeId)?.holders.includes(worker) === true;
    const toDisk = isRepair ? undefined : diskNeed(reader, inode, [writeId], part.holders);
    const task = { kind: "copyBlockFile", inode, writeId, size, ufs: undefined } as const;
    await this.#run({ ...task, from, medium, toDisk }, to, size);
    const blockFiles = [{ inode, writeId, size }];
    const [added] = await propose([{ kind: "addHolder", worker, blockFiles }], leaderTerm.signal);
    unwrap(added!, copying(task, worker));
  }

  /** Runs a copy task with a size-based timeout. The worker may still finish after the timeout. */
  async #run(task: NewCopyTask, to: Destination, bytes: number): Promise<void> {
    const { target: worker, signal: callerSignal } = to;
    const operation = copying(task, worker);
    const { run, leaderTerm, clock } = this.#options;
    const { bytesPerSecond = Infinity } = task;
    const bytesPerMs = Math.min(slowBytesPerMs, bytesPerSecond / 2000);
    const timeoutMs = minTimeoutMs + Math.ceil(bytes / bytesPerMs);
    const placement = {
      only: worker,
      urgent: false,
      ...(callerSignal && { cancel: callerSignal }),
    };
    const timeout = { mount: task.ufs?.mountId, timeoutMs };
    const result = await withMountTimeout(this.#options, timeout, leaderTerm.signal, (limit) =>
      run(task, placement, limit).catch((thrown: unknown) => {
        if (!limit.aborted || leaderTerm.signal.aborted) throw thrown;
        this.#excludedUntil.set(worker, clock.monotonicMs() + exclusionMs);
        const reason = `it took longer than ${durationText(timeoutMs)}`;
        throw new WeirError("DeadlineExceeded", `${operation}: ${reason}`);
      }),
    );
    if (result.kind === "copied") return;
    throw result.kind === "failed"
      ? new WeirError(knownCode(result.code), `${operation}: ${result.message}`)
      : new WeirError("Unavailable", `${operation}: unexpected result "${result.kind}"`);
  }
}

function copying({ inode, writeId }: BlockFileName, worker: WorkerId): string {
  return `Cannot copy block file ${nameOf(inode, writeId)} to worker ${worker}`;
}

export function nameOf(inode: InodeId, writeId: WriteId): string {
  return `${inode}.${writeId}`;
}
