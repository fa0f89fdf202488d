/** Reads the indexes and the objects of data sets on a worker, through the cluster's cache. */
import { buffer } from "node:stream/consumers";
import pMap from "p-map";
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
import { hasCode, undefinedOn, WeirError } from "../../lib/errors.ts";
import { type InodeId, type MountId, rootMountId } from "../../lib/ids.ts";
import { quoted } from "../../lib/truncate-text.ts";
import { mayAccess, permission } from "../../rpc/inode-rules/access.ts";
import { accessAclOf } from "../../rpc/inode-rules/rights.ts";
import type { MasterConnection } from "../../rpc/leader-discovery/master-connection.ts";
import type { IndexPart } from "../../rpc/protocol/data-sets.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { Caller } from "../../rpc/protocol/namespace.ts";
import type { Task } from "../../rpc/protocol/tasks.ts";
import type { TaskResult } from "../../rpc/protocol/worker/task-results.ts";
import { locationDigest } from "../../security/block-tokens.ts";
import { blockFileOfObject } from "../../security/object-ids.ts";
import { publicCopyOf } from "../../security/public-copies.ts";
import { requestConcurrency } from "../../ufs/resilience/retries.ts";
import type { UnderFileSystem } from "../../ufs/types.ts";
import type { UfsStat } from "../../ufs/entries.ts";
import type { BlockLoader } from "../ufs-load/block-loader.ts";
import type { Seen } from "../ufs-load/object-rights.ts";
import { StoredAttributes } from "../ufs-load/stored-objects.ts";

const pageCacheBytes = 16 * 2 ** 20;
const deadlineMs = 30_000;

/** A version of an object, and the block file that caches it. */
export interface StoredObject extends Pick<BlockRead, "blockFile"> {
  readonly mountId: MountId;
  readonly path: string;
  readonly fingerprint: string;
  readonly size: number;
  /** For a public copy: the object itself, which is read instead if it is not public. */
  readonly plain?: StoredObject & { readonly writtenSec: number };
  /** Who must have the right to read `plain`. Default: nobody is checked. */
  readonly reader?: Caller | undefined;
}

export interface OpenGeneration {
  readonly first: InodeId;
  readonly index: IndexReader;
  readonly sealedAtMs: number;
  /** Describes the object of a row that is a file, for a `reader` whose rights must be checked. */
  objectOf(entry: Entry, reader?: Caller): StoredObject;
}

export interface GenerationsOptions {
  readonly masters: Pick<MasterConnection, "call">;
  readonly loader: Pick<BlockLoader, "read" | "rights">;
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
    const { origin, generation, parts, hasPublicCopies } = await masters.call(
      masterApi.generationParts,
      request,
      {
        ...limits,
        from: "any",
      },
    );
    const { first, revision, sealedAtMs } = generation;
    const spans = parts ? new Spans(parts) : known.get(revision)!;
    this.#parts.set(revision, spans);
    const read = (part: IndexPart, from: number, length: number) => {
      const blockFile = blockFileOfObject(part.id, undefined);
      const object = { ...part, mountId: rootMountId, blockFile };
      return buffer(this.read(object, { from, to: from + length }, signal));
    };
    const index = new IndexReader(spans, read, this.#pages, { readsAhead: true });
    const objectOf = ({ key: path, object, mtimeSec: writtenSec }: Entry, reader?: Caller) => {
      const { id, size, fingerprint } = object!;
      const blockFile = blockFileOfObject(id, origin);
      const own = { blockFile, mountId: origin, path, fingerprint, size };
      if (hasPublicCopies !== true && reader === undefined) return own;
      return { ...own, ...publicCopyOf(own, writtenSec), plain: { ...own, writtenSec }, reader };
    };
    try {
      return await use({ first, index, sealedAtMs, objectOf });
    } catch (error) {
      if (error instanceof UnreadablePart)
        await masters
          .call(masterApi.checkIndex, { first, part: error.part.id }, limits)
          .catch(() => undefined);
      throw error;
    }
  }

  /**
   * Yields bytes [from, to) of an object. A miss goes to the owner, so the UFS is asked only once.
   * @throws WeirError `PermissionDenied` if its `reader` may not read it; as `BlockLoader.read`
   */
  async *read(
    object: StoredObject,
    { from, to }: { from: number; to: number },
    signal: AbortSignal,
  ): AsyncGenerator<Uint8Array> {
    const { loader, blockSizeBytes } = this.#options;
    const { plain, reader } = object;
    let at = from;
    try {
      for (const stripe of stripesOf(object, blockSizeBytes, { from, to })) {
        for await (const chunk of loader.read(stripe, signal, { mayForward: true })) {
          at += chunk.length;
          yield chunk;
        }
      }
    } catch (error) {
      if (plain === undefined || !hasCode(error, "Stale")) throw error;
      if (reader !== undefined) {
        const rights = await loader.rights.find(plain, signal);
        if (!mayAccess(reader, { ...rights, kind: "file" }, permission.read, accessAclOf(rights))) {
          const text = `Cannot read ${quoted(object.path)} of a data set: user ${reader.uid} may not read it`;
          throw new WeirError("PermissionDenied", text);
        }
      }
      yield* this.read(plain, { from: at, to }, signal);
    }
  }

  /** Runs a `describeRows` task. */
  describe(
    { taskId, mount, first, positions }: Extract<Task, { kind: "describeRows" }>,
    ufs: UnderFileSystem,
    signal: AbortSignal,
  ): Promise<TaskResult> {
    return this.with(first, signal, async (open) => {
      const stored = new StoredAttributes({ ufs, untilMs: open.sealedAtMs, signal }, mount);
      const rows = await pMap(positions, (each) => open.index.entryAt(each));
      const objects = rows.map((row) => {
        if (row.object === undefined || row.object.kind === "symlink") return undefined;
        const object = open.objectOf(row);
        return object.plain ?? { ...object, writtenSec: row.mtimeSec };
      });
      const describe = async (row: Entry, i: number) => {
        const [{ rights }, own] = [this.#options.loader, objects[i]];
        const object = own && { ...row.object!, fingerprint: await rights.fingerprintOf(own) };
        const found: (Seen & Pick<UfsStat, "lacksMtime">) | undefined =
          (own && rights.known(own)) ?? (await stored.of(object ? { ...row, object } : row));
        if (found === undefined) return undefined;
        const { mode, uid, gid, acls, mtime, lacksMtime } = found;
        return { mode: mode & 0o7777, uid, gid, acls, mtime: lacksMtime ? undefined : mtime };
      };
      const entries = await pMap(rows, describe, requestConcurrency);
      const [object] = objects;
      const grant = object && {
        ...object.blockFile,
        size: object.size,
        ufs: locationDigest(object),
      };
      return { kind: "rowsDescribed", taskId, entries, grant };
    });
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
    const ufs = { mountId, path, fingerprint, blockOffset, wholeBytes: size };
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
