/**
 * Brings one file up to a requested replica count. Persisted data is loaded concurrently on the owners
 * of its stripes, so the file may exceed any one worker's capacity. Progress is derived from what the
 * workers have, so a retry or a new leader copies only the remainder.
 */
import type { Clock } from "../../lib/clock.ts";
import { hasCode, WeirError } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import { failureClassOf } from "../../lib/ufs-failures.ts";
import { policies, type RetryPolicy } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { maxJoinedBytes } from "../../rpc/protocol/bulk-reads.ts";
import type { StateReader } from "../metastore/types.ts";
import { type BlockFileCopier, noTargetError } from "./block-file-copier.ts";
import type { Locations } from "../workers/locations.ts";
import { inodeOf } from "../state/core/queries.ts";
import { allOf, type Shortfall, storedObjectOf } from "./cache-plan.ts";
import type { Caches } from "./cached-replicas.ts";
import type { LoadBudget } from "./load-budget.ts";
import { partsOf } from "./target-replicas.ts";

/**
 * Consecutive attempts without progress. They outlast the first probe of a circuit breaker, which
 * a worker's own stall can open.
 */
const copying: RetryPolicy = { firstMs: 500, maxMs: 2000, attempts: 6 };

export interface FileReplicasOptions extends Caches {
  readonly reader: StateReader;
  readonly locations: Locations;
  readonly clock: Clock;
  readonly copier: Pick<BlockFileCopier, "planLoad" | "load" | "addHolder" | "join">;
}

/** How to replicate a file. The values come from the background job that is processing it. */
export interface ReplicationRequest {
  readonly replicas: number;
  /** Whether to replicate unpersisted data too. */
  readonly includeDirty: boolean;
  readonly bytesPerSecond: number | undefined;
  /** Resolves when the rate limit allows this many bytes to be transferred. */
  readonly rateLimit: (bytes: number) => Promise<void>;
  /**
   * Asks to run one more copy concurrently. Returns a function to call when done, or undefined if
   * the concurrency limit is reached.
   */
  readonly tryAcquireSlot: () => (() => void) | undefined;
  /** Limits the data that is loaded from the UFS. Without it, the workers' room for pins does. */
  readonly budget?: LoadBudget | undefined;
  readonly onProgress: CopyProgressCallback;
  readonly signal: AbortSignal;
}

/** Progress callback with the bytes just copied and the bytes of the file that remain. */
export type CopyProgressCallback = (moved: {
  readonly bytes: number;
  readonly leftBytes: number;
}) => void;

/** Stripes that are in the UFS, or a whole block file that is not, with too few replicas. */
interface Piece {
  readonly bytes: number;
  readonly missing: number;
  /** No worker has space for it. */
  readonly isLacking?: boolean;
  /** Adds one replica. Later ones are copied from the first instead of from the UFS. */
  addReplica(): Promise<void>;
}

/**
 * Resolves when the file has the requested replicas.
 * @throws WeirError if copying keeps failing or a tier is too small
 */
export async function copyFile(
  inode: InodeId,
  request: ReplicationRequest,
  options: FileReplicasOptions,
): Promise<void> {
  const { replicas, onProgress, signal } = request;
  let fewestLeft = Infinity;
  for (const retry = new Retry(copying, { clock: options.clock, signal }); ;) {
    const pieces = await piecesOf(inode, request, options);
    if (pieces.length === 0) return;
    let left = pieces.reduce((sum, { bytes, missing }) => sum + bytes * missing, 0);
    if (left < fewestLeft) retry.reset();
    fewestLeft = Math.min(left, fewestLeft);
    onProgress({ bytes: 0, leftBytes: Math.ceil(left / replicas) });
    try {
      await runConcurrently(pieces, request.tryAcquireSlot, async (piece) => {
        for (let i = 0; i < piece.missing; i++) {
          await request.rateLimit(piece.bytes);
          await piece.addReplica();
          left -= piece.bytes;
          onProgress({ bytes: piece.bytes, leftBytes: Math.ceil(left / replicas) });
        }
      });
      // A worker may still be gathering or verifying the stripes that it had before.
      const object = objectOf(options, inode);
      if (object !== undefined && object.size > maxJoinedBytes) {
        await options.copier.join(object, await options.lookup.find(allOf(object)), { signal });
      }
      // Do not count the replicas again, because a file that exceeds the caches would never end.
      return;
    } catch (thrown) {
      signal.throwIfAborted();
      // The tier will still be too small, and the UFS will still refuse. Other errors, such as a
      // lost worker, may be transient.
      // So may a refusal of pinned data: the worker's next heartbeat lets the plan avoid it.
      const isFull = request.budget !== undefined || pieces.some((each) => each.isLacking);
      const isFinal = hasCode(thrown, "NoSpace") ? isFull : failureClassOf(thrown) === "refused";
      if (retry.isLast || isFinal) throw thrown;
      await retry.pause();
      signal.throwIfAborted();
    }
  }
}

function objectOf({ reader }: FileReplicasOptions, inode: InodeId) {
  const file = inodeOf(reader, inode);
  return file && storedObjectOf(file);
}

async function piecesOf(
  inode: InodeId,
  { replicas, includeDirty, bytesPerSecond, budget, signal }: ReplicationRequest,
  options: FileReplicasOptions,
): Promise<Piece[]> {
  const { reader, locations, lookup, copier, clock } = options;
  const limits = { bytesPerSecond, signal };
  const pieces: Piece[] = [];
  for (const part of includeDirty ? await partsOf(reader, locations, inode) : []) {
    const holders = [...part.holders];
    const addReplica = async () => {
      holders.push(await copier.addHolder(inode, { ...part, holders }, limits));
    };
    const missing = replicas - holders.length;
    if (missing > 0) pieces.push({ bytes: part.size, missing, addReplica });
  }
  const object = objectOf(options, inode);
  if (object === undefined) return pieces;
  let shortfall: Shortfall | undefined;
  const retry = new Retry(policies.slow, { clock, signal });
  while (shortfall === undefined) {
    signal.throwIfAborted();
    const cached = await lookup.find(allOf(object));
    const shares = new Map<WorkerId, number>();
    for await (const stripe of options.plan().stripesOf(object)) {
      for (const worker of cached.holdersOf(stripe))
        if (!cached.isSecondCopy(worker, stripe))
          shares.set(worker, (shares.get(worker) ?? 0) + stripe.to - stripe.from);
    }
    budget?.recount(inode, shares);
    const admits = budget && ((id: WorkerId, bytes: number) => budget.claim(inode, id, bytes));
    shortfall = await copier.planLoad(object, cached, { replicas, admits });
    if (shortfall === undefined) await retry.pause();
    else await copier.join(object, cached, limits);
  }
  for (const { stripes, bytes, targets, wholeOn, ...piece } of shortfall.pieces) {
    const [holders, left] = [[...piece.holders], [...targets]];
    const addReplica = async () => {
      const target = left.shift()!;
      await copier.load(object, { stripes, bytes, holders: [...holders], wholeOn }, target, limits);
      holders.push(target);
    };
    pieces.push({ bytes, missing: targets.length, addReplica });
  }
  // The failures come last, so that the other copies start first.
  for (const { worker, bytes } of shortfall.lacks) {
    const limit =
      budget?.limitText(worker, inode) ?? "pinned and dirty data fill the cache or its share";
    const message = `Cannot load inode ${inode}: worker ${worker} has no space for it; ${limit}`;
    const addReplica = () => Promise.reject(new WeirError("NoSpace", message));
    pieces.push({ bytes, missing: 1, isLacking: true, addReplica });
  }
  if (shortfall.isShort) {
    const addReplica = () => Promise.reject(noTargetError(object));
    pieces.push({ bytes: 0, missing: 1, addReplica });
  }
  return pieces;
}

/** Processes the pieces with as much concurrency as is available. Stops at the first error. */
async function runConcurrently(
  pieces: readonly Piece[],
  tryAcquireSlot: ReplicationRequest["tryAcquireSlot"],
  work: (piece: Piece) => Promise<void>,
): Promise<void> {
  const waiting = [...pieces];
  const lanes: Promise<void>[] = [];
  let failure: { readonly error: unknown } | undefined;
  const open = (close: () => void) => {
    lanes.push(
      drain()
        .catch((error: unknown) => {
          failure ??= { error };
          waiting.length = 0;
        })
        .finally(close),
    );
  };
  const openMore = () => {
    while (waiting.length > 0) {
      const close = tryAcquireSlot();
      if (close === undefined) return;
      open(close);
    }
  };
  const drain = async () => {
    for (let next = waiting.shift(); next !== undefined; next = waiting.shift()) {
      openMore();
      await work(next);
    }
  };
  open(() => undefined);
  // `lanes` may grow during this loop, as the running copies start further ones.
  for (const lane of lanes) await lane;
  if (failure !== undefined) throw failure.error;
}
