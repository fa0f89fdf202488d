/**
 * Has as many workers as wanted have the bytes of one file. What a store has goes in ranges of blocks, several at once and each
 * to the worker whose turn it is, so a file may be larger than any of them has room for. How far it is, is what the workers
 * have: who tries again, or follows as leader, finds what is left.
 */
import { sleep } from "../../lib/clock.ts";
import { hasCode } from "../../lib/errors.ts";
import type { InodeId, WorkerId } from "../../lib/ids.ts";
import type { StateReader } from "../metastore/types.ts";
import type { BlockFileCopier } from "./block-file-copier.ts";
import type { Locations } from "../workers/locations.ts";
import { type BlockRange, shortRanges } from "./under-replicated-ranges.ts";
import { type Part, partsOf } from "./target-replicas.ts";

/** A file of which nothing more comes to workers is given up after so many attempts. */
const attempts = 4;
const retryMs = 500;

export interface FileReplicasOptions {
  readonly reader: StateReader;
  readonly locations: Locations;
  readonly copier: Pick<BlockFileCopier, "load" | "keep">;
}

/** What the job that a file belongs to says of its copies. */
export interface ReplicasWanted {
  readonly replicas: number;
  /** Also of what no store has. */
  readonly isOfAll: boolean;
  readonly bytesPerSecond: number | undefined;
  /** Resolves when so many bytes may begin to move. */
  readonly rateLimit: (bytes: number) => Promise<void>;
  /** Has one more copy be made beside those in flight, until the function is called; undefined when there are enough. */
  readonly widen: () => (() => void) | undefined;
  readonly told: Told;
  readonly signal: AbortSignal;
}

/** Some bytes have moved, and so many of the file have not come to where they are wanted. */
export type Told = (moved: { readonly bytes: number; readonly leftBytes: number }) => void;

/** Bytes that are at too few workers; without a range a part that no store has. */
interface Piece {
  readonly part: Part;
  readonly range: BlockRange | undefined;
  readonly bytes: number;
  readonly holders: readonly WorkerId[];
}

/** Resolves when the copies are there. @throws WeirError why they do not come about */
export async function copyFile(
  inode: InodeId,
  wanted: ReplicasWanted,
  options: FileReplicasOptions,
): Promise<void> {
  const { replicas, told, signal } = wanted;
  let fewestLeft = Infinity;
  for (let attempt = 1; ; attempt++) {
    const pieces = await piecesOf(inode, wanted, options);
    if (pieces.length === 0) return;
    let left = pieces.reduce((sum, { bytes, holders }) => {
      return sum + bytes * (replicas - holders.length);
    }, 0);
    if (left < fewestLeft) attempt = 1;
    fewestLeft = Math.min(left, fewestLeft);
    told({ bytes: 0, leftBytes: Math.ceil(left / replicas) });
    try {
      await sideBySide(pieces, wanted.widen, (piece) =>
        copyPiece(inode, piece, wanted, options, () => {
          left -= piece.bytes;
          told({ bytes: piece.bytes, leftBytes: Math.ceil(left / replicas) });
        }),
      );
      // Not looked at again: a report that was made before the last blocks came may come after them.
      return;
    } catch (thrown) {
      signal.throwIfAborted();
      // A tier that is too small stays so; all else may pass, as a worker that is lost or a file that changed.
      if (attempt === attempts || hasCode(thrown, "NoSpace")) throw thrown;
      await sleep(retryMs * attempt, signal);
    }
  }
}

async function piecesOf(
  inode: InodeId,
  { replicas, isOfAll }: ReplicasWanted,
  { reader, locations }: FileReplicasOptions,
): Promise<Piece[]> {
  const pieces: Piece[] = [];
  for (const part of await partsOf(reader, locations, inode)) {
    if (part.isStored) {
      for (const range of await shortRanges(reader, locations, { inode, part, replicas })) {
        pieces.push({ part, range, bytes: range.bytes, holders: range.holders });
      }
    } else if (isOfAll && part.holders.length < replicas) {
      pieces.push({ part, range: undefined, bytes: part.size, holders: part.holders });
    }
  }
  return pieces;
}

/** One worker after the other gets a piece: the next one has it from those before, and not from the store. */
async function copyPiece(
  inode: InodeId,
  { part, range, bytes, holders: before }: Piece,
  { replicas, rateLimit, bytesPerSecond, signal }: ReplicasWanted,
  { copier }: FileReplicasOptions,
  done: () => void,
): Promise<void> {
  const holders = [...before];
  while (holders.length < replicas) {
    await rateLimit(bytes);
    const how = { bytesPerSecond, signal };
    const worker =
      range === undefined
        ? await copier.keep(inode, { ...part, holders }, how)
        : await copier.load(inode, part, { ...range, holders }, how);
    holders.push(worker);
    done();
  }
}

/** Works through the pieces, one at a time and as many more as `widen` lets; the first error ends it. */
async function sideBySide(
  pieces: readonly Piece[],
  widen: ReplicasWanted["widen"],
  work: (piece: Piece) => Promise<void>,
): Promise<void> {
  const waiting = [...pieces];
  const lanes: Promise<void>[] = [];
  let failure: { readonly error: unknown } | undefined;
  const open = (close: () => void) => {
    lanes.push(
      workOff()
        .catch((error: unknown) => {
          failure ??= { error };
          waiting.length = 0;
        })
        .finally(close),
    );
  };
  const openMore = () => {
    while (waiting.length > 0) {
      const close = widen();
      if (close === undefined) return;
      open(close);
    }
  };
  const workOff = async () => {
    for (let next = waiting.shift(); next !== undefined; next = waiting.shift()) {
      openMore();
      await work(next);
    }
  };
  open(() => undefined);
  // Further ones may open while the first are waited for.
  for (const lane of lanes) await lane;
  if (failure !== undefined) throw failure.error;
}
