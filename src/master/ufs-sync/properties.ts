/**
 * Finds the headers and tags that the S3 API shows. Listings do not include them, so the leader
 * fetches them from the bucket on demand, and caches them in memory for the sync interval. No other
 * interface causes such a request. Replicating them would cost a log entry for each object that is
 * read.
 */
import { isDeepStrictEqual } from "node:util";
import { LRUCache } from "lru-cache";
import { contentTypeOf } from "../../lib/content-types.ts";
import type { InodeId } from "../../lib/ids.ts";
import type { ClientProperties } from "../../lib/object-properties.ts";
import type { PointReader, StateReader } from "../metastore/types.ts";
import { abortable } from "../runtime/signals.ts";
import { beforeOverwrite } from "../state/extents/previous-content.ts";
import { tombstoneKey } from "../state/core/keys.ts";
import type { Inode } from "../state/core/model.ts";
import { isRefreshable, mountOf, primaryLinkOf } from "../state/core/queries.ts";
import { bucketWith, bucketsOf } from "../state/mounts/buckets.ts";
import { baseOf } from "../state/writeback/base-versions.ts";
import { ufsMayHave } from "../state/writeback/queue-rows.ts";
import { possiblePaths } from "./cached-tree.ts";
import type { Flights } from "./flights.ts";
import type { Reconciler } from "./reconciler.ts";
import type { MovesOf, UfsLister } from "./ufs-lister.ts";
import type { WaitPolicy } from "./wait-policy.ts";
import { isPersisted, oldObjectIn, sourceOf } from "../state/core/file-states.ts";

const operation = "Cannot read the object's properties from the UFS";
const none: ClientProperties = { headers: undefined, tags: {} };
const cacheBytes = 64 * 1024 * 1024;
const entryOverheadBytes = 256;

interface CachedProperties {
  /** Identifies the state of the inode for which the properties were read. */
  readonly key: string;
  readonly atMs: number;
  readonly properties: ClientProperties;
  /** They came with a range of the object, for which a store sends no checksum. */
  readonly lacksChecksum: boolean;
  /** The object's version and paths, and the properties that clients had set, at that time. */
  readonly version: number;
  readonly paths: readonly string[];
  readonly own: ClientProperties | undefined;
}

/** Cluster times. Properties that were read before `sinceMs` have expired. */
export interface Expiry {
  readonly sinceMs: number;
  readonly nowMs: number;
}

/** Returns an inode's properties, or undefined if the bucket must be asked. */
export function knownProperties(
  reader: PointReader,
  inode: Inode,
  { sinceMs }: Expiry,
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
  if (inode.kind === "directory") return ufsMayHave(inode) && bucketsOf(reader, inode).length > 0;
  const link = primaryLinkOf(reader, inode.id);
  if (inode.kind !== "file" || link === undefined) return false;
  const isLeaving = reader.get(tombstoneKey(link.parent, link.name)) !== undefined;
  const object =
    sourceOf(inode) ?? oldObjectIn(inode) ?? (isLeaving ? undefined : baseOf(reader, link).object);
  return bucketWith(reader, inode, object?.fingerprint) !== undefined;
}

/** Returns the properties that Weir last read from or wrote to the inode's object, if any. */
function lastKnownProperties(
  inode: Inode,
  paths: readonly string[],
  entry: CachedProperties | undefined,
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
  // A client has uploaded the object with headers. Even if it was edited since, each later upload has
  // inherited them.
  if (own?.headers !== undefined) return own;
  if (inode.plainVersion !== inode.persistedVersion || paths.length !== 1) return undefined;
  return { headers: { "content-type": contentTypeOf(paths[0]!) }, tags: own?.tags ?? {} };
}

interface PropertiesOptions {
  readonly reader: StateReader;
  readonly flights: Flights;
  readonly waits: WaitPolicy;
  readonly lister: UfsLister;
  readonly reconciler: Reconciler;
  readonly leaderTerm: { readonly signal: AbortSignal };
  readonly movesOf: MovesOf;
}

export class Properties {
  readonly #options: PropertiesOptions;
  readonly #cache = new LRUCache<InodeId, CachedProperties>({
    maxSize: cacheBytes,
    sizeCalculation: (entry) => entryOverheadBytes + JSON.stringify(entry).length,
  });

  constructor(options: PropertiesOptions) {
    this.#options = options;
  }

  /**
   * Returns the properties of the inode's object. If the object turns out to have been replaced,
   * syncs the inode, so the caller must read the inode again. A download may omit the checksum, which
   * saves the first one a request.
   * @throws WeirError the UFS's error, unless earlier properties are known
   */
  async load(
    inode: Inode,
    expiry: Expiry,
    signal: AbortSignal,
    { isDownload = false } = {},
  ): Promise<ClientProperties> {
    const { reader, movesOf, flights, waits, lister } = this.#options;
    const paths = possiblePaths(reader, inode, movesOf(inode.mountId));
    const own = inode.properties;
    // Every change that Weir makes to the object's properties changes the key.
    const key = JSON.stringify([inode.id, inode.persistedVersion, inode.ctime, paths, own]);
    const keep = (properties: ClientProperties, atMs: number, lacksChecksum = false) => {
      const state = { version: inode.persistedVersion, paths, own: own?.values };
      this.#cache.set(inode.id, { key, atMs, properties, lacksChecksum, ...state });
      return properties;
    };
    const refresh = async () => {
      const start = () => ({ ended: this.#fetch(inode, paths) });
      return keep(await flights.share("properties", key, start).ended, expiry.nowMs);
    };
    const early = lister.takeEarlyProperties(inode.id);
    const isUnchanged = inode.content.kind === "object" && own === undefined && paths.length === 1;
    if (early !== undefined && isUnchanged && early.fingerprint === sourceOf(inode)?.fingerprint)
      keep(early.properties, early.atMs, early.properties.digest === undefined);
    const entry = this.#cache.get(inode.id);
    const current = async () => {
      const isFresh = entry?.key === key && entry.atMs > expiry.sinceMs;
      if (isFresh && (isDownload || !entry.lacksChecksum)) return entry.properties;
      const expired = lastKnownProperties(inode, paths, entry);
      if (expired === undefined) return abortable(refresh(), signal, operation);
      const { mountId } = inode;
      const work = {
        mountId,
        refreshes: `properties of inode ${inode.id}`,
        survivesOutage: !isPersisted(inode),
        isRemote: () => lister.isRemote(mountId),
      };
      return (await waits.refresh(work, refresh, signal)) ?? expired;
    };
    const { headers, tags, digest, storageClass } = await current();
    return {
      headers,
      tags: own?.unwritten === undefined ? tags : own.values.tags,
      ...(storageClass && { storageClass }),
      // An edited file inherits the headers of its object, but has other bytes.
      ...(digest && isRefreshable(inode) && { digest }),
    };
  }

  async #fetch(inode: Inode, paths: readonly string[]): Promise<ClientProperties> {
    const { reader, lister, reconciler, leaderTerm } = this.#options;
    const mount = mountOf(reader, inode.mountId);
    if (mount === undefined) return none;
    const of = inode.kind === "directory" ? "directory" : "file";
    const found = await lister.readProperties(mount, { paths, of }, operation, leaderTerm.signal);
    const isClean = inode.content.kind === "object" && paths.length === 1;
    const isReplaced = isClean && found?.fingerprint !== sourceOf(inode)?.fingerprint;
    if (isReplaced) await reconciler.adoptReplacement(inode.id, leaderTerm.signal);
    const { digest, ...properties } = found?.properties ?? none;
    return digest && isClean && !isReplaced ? { ...properties, digest } : properties;
  }
}
