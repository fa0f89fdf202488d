/**
 * Finds the headers and tags that the S3 API shows. Listings do not include them, so the leader
 * fetches them from the bucket on demand, and caches them in memory for the sync interval. No other
 * interface causes such a request.
 */
import { isDeepStrictEqual } from "node:util";
import { LRUCache } from "lru-cache";
import { timeoutSignal } from "../../lib/clock.ts";
import type { ClientProperties } from "../../lib/object-properties.ts";
import type { PointReader } from "../metastore/types.ts";
import { abortable } from "../runtime/signals.ts";
import { tombstoneKey } from "../state/core/keys.ts";
import type { Inode } from "../state/core/model.ts";
import { mountOf, primaryLinkOf } from "../state/core/queries.ts";
import { bucketHolding, bucketsOf } from "../state/mounts/buckets.ts";
import { isInDataSet } from "../state/mounts/data-sets.ts";
import { baseOf } from "../state/writeback/base-versions.ts";
import { ufsMayHold } from "../state/writeback/queue-rows.ts";
import { type AttributeLoaderOptions, possiblePaths } from "./attribute-loader.ts";
import { beforeOverwrite } from "../state/content/previous-content.ts";
import { contentTypeOf } from "../../lib/content-types.ts";

const cacheBytes = 64 * 1024 * 1024;
const entryOverheadBytes = 256;
const operation = "Cannot read the object's properties from the UFS";
const none: ClientProperties = { headers: undefined, tags: {} };

/** Cluster times. Properties that were read before `sinceMs` have expired. */
export interface Freshness {
  readonly sinceMs: number;
  readonly nowMs: number;
}

/** Returns an inode's properties, or undefined if the bucket must be asked. */
export function knownProperties(
  reader: PointReader,
  inode: Inode,
  { sinceMs }: Freshness,
): ClientProperties | undefined {
  const own = inode.properties;
  if (own?.unwritten === "all") return own.values;
  const recorded = recordedProperties(inode);
  if (!hasObject(reader, inode)) return recorded ?? { ...none, tags: own?.values.tags ?? {} };
  return own?.writtenAtMs !== undefined && own.writtenAtMs > sinceMs ? recorded : undefined;
}

/** Returns the properties that a client uploaded with the current content. */
function recordedProperties(inode: Inode): ClientProperties | undefined {
  const { properties, version, kind } = beforeOverwrite(inode);
  if (properties?.values.headers === undefined) return undefined;
  return kind === "directory" || properties.version === version ? properties.values : undefined;
}

/** Returns whether a bucket has the inode's object, or one whose properties it will inherit. */
function hasObject(reader: PointReader, inode: Inode): boolean {
  if (inode.kind === "directory") return ufsMayHold(inode) && bucketsOf(reader, inode).length > 0;
  const link = primaryLinkOf(reader, inode.id);
  if (inode.kind !== "file" || link === undefined) return false;
  const isLeaving = reader.get(tombstoneKey(link.parent, link.name)) !== undefined;
  const object =
    inode.source ?? inode.oldObject ?? (isLeaving ? undefined : baseOf(reader, link).object);
  return bucketHolding(reader, inode, object?.fingerprint) !== undefined;
}

interface CacheEntry {
  /** Identifies the state of the inode for which the properties were read. */
  readonly key: string;
  readonly atMs: number;
  readonly properties: ClientProperties;
  /** The object's version and paths, and the properties that clients had set, at that time. */
  readonly version: number;
  readonly paths: readonly string[];
  readonly own: ClientProperties | undefined;
}

/** Returns the properties that Weir last read from or wrote to the inode's object, if any. */
function lastKnownProperties(
  inode: Inode,
  paths: readonly string[],
  entry: CacheEntry | undefined,
): ClientProperties | undefined {
  const own = inode.properties?.values;
  if (
    entry?.version === inode.persistedVersion &&
    isDeepStrictEqual(entry.paths, paths) &&
    isDeepStrictEqual(entry.own?.headers, own?.headers)
  ) {
    const isRetagged = own !== undefined && !isDeepStrictEqual(entry.own?.tags, own.tags);
    return isRetagged ? { ...entry.properties, tags: own.tags } : entry.properties;
  }
  // Edits keep the headers that a client has uploaded.
  if (own?.headers !== undefined) return own;
  if (inode.plainVersion !== inode.persistedVersion || paths.length !== 1) return undefined;
  return { headers: { "content-type": contentTypeOf(paths[0]!) }, tags: own?.tags ?? {} };
}

interface PropertyLoaderOptions extends Omit<AttributeLoaderOptions, "propose"> {
  /** How long to wait for the UFS before using expired properties. */
  readonly syncWaitMs: number;
}

export class PropertyLoader {
  readonly #options: PropertyLoaderOptions;
  readonly #inFlight = new Map<string, Promise<ClientProperties>>();
  readonly #cache = new LRUCache<Inode["id"], CacheEntry>({
    maxSize: cacheBytes,
    sizeCalculation: (entry) => entryOverheadBytes + JSON.stringify(entry).length,
  });

  constructor(options: PropertyLoaderOptions) {
    this.#options = options;
  }

  /**
   * Returns the properties of the inode's object. If the object turns out to have been replaced,
   * syncs the inode, so the caller must read the inode again. In a data set it has no properties.
   * @throws WeirError the UFS's error, unless earlier properties are known
   */
  async load(
    inode: Inode,
    { sinceMs, nowMs }: Freshness,
    signal: AbortSignal,
  ): Promise<ClientProperties> {
    const { reader, renamesOf, syncWaitMs } = this.#options;
    const paths = possiblePaths(reader, inode, renamesOf(inode.mountId));
    const own = inode.properties;
    // Every change that Weir makes to the object's properties changes the key.
    const key = JSON.stringify([inode.id, inode.persistedVersion, inode.ctime, paths, own]);
    let entry = this.#cache.get(inode.id);
    if (entry?.key !== key || entry.atMs <= sinceMs) {
      const expired = lastKnownProperties(inode, paths, entry);
      const fetching =
        this.#inFlight.get(key) ??
        this.#fetch(inode, paths).finally(() => this.#inFlight.delete(key));
      this.#inFlight.set(key, fetching);
      const properties = await (expired === undefined
        ? abortable(fetching, signal, operation)
        : abortable(fetching, timeoutSignal(syncWaitMs), operation).catch(() => expired));
      entry = {
        key,
        atMs: nowMs,
        properties,
        version: inode.persistedVersion,
        paths,
        own: own?.values,
      };
      this.#cache.set(inode.id, entry);
    }
    const { headers, tags } = entry.properties;
    return { headers, tags: own?.unwritten === undefined ? tags : own.values.tags };
  }

  async #fetch(inode: Inode, paths: readonly string[]): Promise<ClientProperties> {
    const { reader, loader, leaderTerm } = this.#options;
    const mount = mountOf(reader, inode.mountId);
    if (mount === undefined) return none;
    const of = inode.kind === "directory" ? "directory" : "file";
    const found = await loader.lister.readProperties(
      mount,
      { paths, of },
      operation,
      leaderTerm.signal,
    );
    const link = primaryLinkOf(reader, inode.id);
    const isClean = inode.form === "source" && paths.length === 1;
    if (link !== undefined && isClean && found?.fingerprint !== inode.source?.fingerprint) {
      // A data set keeps the old version, whose readers may have no right to the new one.
      if (isInDataSet(reader, inode.id)) return none;
      await loader.syncName(link.parent, link.name, leaderTerm.signal);
    }
    return found?.properties ?? none;
  }
}
