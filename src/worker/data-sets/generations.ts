/** Reads the indexes and the objects of data sets on a worker, through the cluster's cache. */
import { stripeBytes } from "../../blocks/pages.ts";
import type { BlockRead } from "../../blocks/types.ts";
import {
  type Entry,
  indexCache,
  IndexReader,
  Spans,
  UnreadablePart,
} from "../../data-sets/index-reader.ts";
import { digestOf, resolveIn } from "../../data-sets/selection.ts";
import { lru } from "../../lib/collections/lru.ts";
import { undefinedOn } from "../../lib/errors.ts";
import { type InodeId, type MountId, rootMountId } from "../../lib/ids.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { IndexPart } from "../../rpc/protocol/data-sets.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Task, TaskResult } from "../../rpc/protocol/tasks.ts";
import { blockFileOfObject } from "../../security/object-ids.ts";
import type { BlockLoader } from "../ufs-load/block-loader.ts";

const pageCacheBytes = 16 * 2 ** 20;
const deadlineMs = 30_000;

/** A version of an object, and the block file that caches it. */
export interface StoredObject extends Pick<BlockRead, "blockFile"> {
  readonly mountId: MountId;
  readonly path: string;
  readonly fingerprint: string;
  readonly size: number;
}

export interface OpenGeneration {
  readonly first: InodeId;
  readonly index: IndexReader;
  /** Describes the object of a row that is a file. */
  objectOf(entry: Entry): StoredObject;
}

export interface GenerationsOptions {
  readonly masters: Pick<MasterConnection, "call">;
  readonly loader: Pick<BlockLoader, "read">;
  readonly blockSizeBytes: number;
}

export class Generations {
  readonly #options: GenerationsOptions;
  readonly #pages = indexCache(pageCacheBytes);
  /** By revision. */
  readonly #parts = lru<number, Spans<IndexPart>>(16);

  constructor(options: GenerationsOptions) {
    this.#options = options;
  }

  /**
   * Calls `use` with the generation that has an inode id. If its index turns out to be damaged, tells the
   * leader, so that a retry finds it repaired.
   * @throws WeirError `NotFound` if it was removed; `Corrupt`; those of `use`
   */
  async with<T>(
    inode: InodeId,
    signal: AbortSignal,
    use: (open: OpenGeneration) => Promise<T>,
  ): Promise<T> {
    const { masters } = this.#options;
    const limits = { deadlineMs, idempotent: true, signal };
    const known = new Map(this.#parts.entries());
    const request = { inode, known: [...known.keys()] };
    const { origin, generation, parts } = await masters.call(masterApi.generationParts, request, {
      ...limits,
      from: "any",
    });
    const { first, revision } = generation;
    const spans = parts ? new Spans(parts) : known.get(revision)!;
    this.#parts.set(revision, spans);
    const read = async (part: IndexPart, from: number, length: number) => {
      const blockFile = blockFileOfObject(part.id, undefined);
      const chunks: Buffer[] = [];
      for await (const each of this.read(
        { ...part, mountId: rootMountId, blockFile },
        { from, to: from + length },
        signal,
      ))
        chunks.push(Buffer.from(each));
      return Buffer.concat(chunks);
    };
    const index = new IndexReader(spans, read, this.#pages, { readsAhead: true });
    const objectOf = ({ key: path, object }: Entry) => {
      const { id, size, fingerprint } = object!;
      return { blockFile: blockFileOfObject(id, origin), mountId: origin, path, fingerprint, size };
    };
    try {
      return await use({ first, index, objectOf });
    } catch (error) {
      if (error instanceof UnreadablePart)
        await masters
          .call(masterApi.checkIndex, { first, part: error.part.id }, limits)
          .catch(() => undefined);
      throw error;
    }
  }

  /** Yields bytes [from, to) of an object. A miss goes to the owner, so the UFS is asked only once. */
  async *read(object: StoredObject, range: { from: number; to: number }, signal: AbortSignal) {
    for (const stripe of stripesOf(object, this.#options.blockSizeBytes, range))
      yield* this.#options.loader.read(stripe, signal, { mayForward: true });
  }

  /** Runs a `select` task. */
  select(
    { taskId, first, path, pattern }: Extract<Task, { kind: "select" }>,
    signal: AbortSignal,
  ): Promise<TaskResult> {
    return this.with(first, signal, async ({ index }) => {
      const found = await resolveIn(index, path, { follow: true, shown: path }).catch(
        undefinedOn("NotFound", "NotDirectory"),
      );
      const totals =
        found && "entry" in found ? await digestOf(index, found.entry, pattern) : undefined;
      return { kind: "selected", taskId, digest: totals?.digest };
    });
  }
}

/** Yields a read for each stripe that bytes [from, to) of an object touch. */
export function* stripesOf(
  { blockFile, mountId, path, fingerprint, size }: StoredObject,
  blockSizeBytes: number,
  { from, to } = { from: 0, to: size },
) {
  for (let at = from; at < to;) {
    const offset = at % blockSizeBytes;
    const blockOffset = at - offset;
    const blockLength = Math.min(blockSizeBytes, size - blockOffset);
    const length = Math.min(to - at, blockLength - offset, stripeBytes - (offset % stripeBytes));
    const ufs = { mountId, path, fingerprint, blockOffset };
    const blockIndex = blockOffset / blockSizeBytes;
    yield {
      blockFile,
      blockIndex,
      blockLength,
      offset,
      length,
      ufs,
      cache: true,
    } satisfies BlockRead;
    at += length;
  }
}
