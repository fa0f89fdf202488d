/**
 * Brings one file up to a requested replica count. Persisted data is loaded in concurrent block
 * ranges spread over the workers, so the file may exceed any one worker's capacity. Progress is
 * derived from replica locations, so a retry or a new leader copies only the remainder.
 */
import { sleep } from "../../lib/clock.ts";
import { hasCode } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import { failureClassOf } from "../../lib/ufs-failures.ts";
import { maxJoinedBytes } from "../../rpc/protocol/bulk-reads.ts";
import type { StateReader } from "../metastore/types.ts";
import type { BlockFileCopier } from "./block-file-copier.ts";
import type { Locations } from "../workers/locations.ts";
import { type BlockRange, underReplicatedRanges, type Part } from "./under-replicated-ranges.ts";
import { partsOf } from "./target-replicas.ts";

/**
 * Maximum consecutive attempts without progress. They outlast the first probe of a circuit breaker,
 * which a worker's own stall can open.
 */
const attempts = 6;
const retryMs = 500;

export interface FileReplicasOptions {
  readonly reader: StateReader;
  readonly locations: Locations;
  readonly copier: Pick<BlockFileCopier, "load" | "addHolder" | "join">;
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
  readonly onProgress: CopyProgressCallback;
  readonly signal: AbortSignal;
}

/** Progress callback with the bytes just copied and the bytes of the file that remain. */
export type CopyProgressCallback = (moved: {
  readonly bytes: number;
  readonly leftBytes: number;
}) => void;

/**
 * A unit of data that needs more replicas: a range of blocks that are in the UFS, or a whole block
 * file that is not.
 */
interface Piece {
  readonly part: Part;
  readonly range: BlockRange | undefined;
  readonly bytes: number;
  readonly holders: readonly WorkerId[];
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
  for (let attempt = 1; ; attempt++) {
    const pieces = await piecesOf(inode, request, options);
    if (pieces.length === 0) return;
    let left = pieces.reduce((sum, { bytes, holders }) => {
      return sum + bytes * (replicas - holders.length);
    }, 0);
    if (left < fewestLeft) attempt = 1;
    fewestLeft = Math.min(left, fewestLeft);
    onProgress({ bytes: 0, leftBytes: Math.ceil(left / replicas) });
    const targets = new Set<WorkerId>();
    try {
      await runConcurrently(pieces, request.tryAcquireSlot, (piece) =>
        copyPiece(inode, piece, request, options, (worker) => {
          if (piece.part.isStored) targets.add(worker);
          left -= piece.bytes;
          onProgress({ bytes: piece.bytes, leftBytes: Math.ceil(left / replicas) });
        }),
      );
      // A worker joins a small file by itself. For a large one, that could outlast a range's timeout.
      const { part } = pieces.at(-1)!;
      if (part.size > maxJoinedBytes) {
        await options.copier.join(inode, { ...part, holders: [...targets] }, { signal });
      }
      // All copies succeeded. Do not count the replicas again, because the workers may not have
      // reported the new replicas yet.
      return;
    } catch (thrown) {
      signal.throwIfAborted();
      // The tier will still be too small, and the UFS will still refuse. Other errors, such as a
      // lost worker, may be transient.
      const isFinal = hasCode(thrown, "NoSpace") || failureClassOf(thrown) === "refused";
      if (attempt === attempts || isFinal) throw thrown;
      await sleep(retryMs * attempt, signal);
    }
  }
}

async function piecesOf(
  inode: InodeId,
  { replicas, includeDirty, signal }: ReplicationRequest,
  { reader, locations, copier }: FileReplicasOptions,
): Promise<Piece[]> {
  const pieces: Piece[] = [];
  for (const part of await partsOf(reader, locations, inode)) {
    if (part.isStored) {
      await copier.join(inode, part, { signal });
      // A worker that has only stalled still has its blocks.
      const wanted = { inode, part, replicas, countsSuspects: true };
      const ranges = await underReplicatedRanges(reader, locations, wanted);
      for (const range of ranges) {
        pieces.push({ part, range, bytes: range.bytes, holders: range.holders });
      }
    } else if (includeDirty && part.holders.length < replicas) {
      pieces.push({ part, range: undefined, bytes: part.size, holders: part.holders });
    }
  }
  return pieces;
}

/**
 * Creates the missing replicas of a block range or block file one at a time, so that later replicas
 * are copied from the first instead of from the UFS.
 */
async function copyPiece(
  inode: InodeId,
  { part, range, bytes, holders: before }: Piece,
  { replicas, rateLimit, bytesPerSecond, signal }: ReplicationRequest,
  { copier }: FileReplicasOptions,
  done: (worker: WorkerId) => void,
): Promise<void> {
  const holders = [...before];
  while (holders.length < replicas) {
    await rateLimit(bytes);
    const copyOptions = { bytesPerSecond, signal };
    const worker =
      range === undefined
        ? await copier.addHolder(inode, { ...part, holders }, copyOptions)
        : await copier.load(inode, part, { ...range, holders }, copyOptions);
    holders.push(worker);
    done(worker);
  }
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
