/**
 * Finds the headers and tags that the S3 API shows. Listings do not include them, so the leader
 * fetches them from the bucket on demand, and caches them in memory for the sync interval. No other
 * interface causes such a request.
 */
import { isDeepStrictEqual } from "node:util";
import { contentTypeOf } from "../../lib/content-types.ts";
import type { ClientProperties } from "../../lib/object-properties.ts";
import type { PointReader } from "../metastore/types.ts";
import { abortable } from "../runtime/signals.ts";
import { beforeOverwrite } from "../state/extents/previous-content.ts";
import { tombstoneKey } from "../state/core/keys.ts";
import type { Inode } from "../state/core/model.ts";
import { mountOf, primaryLinkOf } from "../state/core/queries.ts";
import { bucketHolding, bucketsOf } from "../state/mounts/buckets.ts";
import { baseOf } from "../state/writeback/base-versions.ts";
import { ufsMayHold } from "../state/writeback/queue-rows.ts";
import { type CachedProperties, possiblePaths, type SyncContext } from "./context.ts";

const operation = "Cannot read the object's properties from the UFS";
const none: ClientProperties = { headers: undefined, tags: {} };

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
  if (inode.kind === "directory") return ufsMayHold(inode) && bucketsOf(reader, inode).length > 0;
  const link = primaryLinkOf(reader, inode.id);
  if (inode.kind !== "file" || link === undefined) return false;
  const isLeaving = reader.get(tombstoneKey(link.parent, link.name)) !== undefined;
  const object =
    inode.source ?? inode.oldObject ?? (isLeaving ? undefined : baseOf(reader, link).object);
  return bucketHolding(reader, inode, object?.fingerprint) !== undefined;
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
  // Edits keep the headers that a client has uploaded.
  if (own?.headers !== undefined) return own;
  if (inode.plainVersion !== inode.persistedVersion || paths.length !== 1) return undefined;
  return { headers: { "content-type": contentTypeOf(paths[0]!) }, tags: own?.tags ?? {} };
}

/** Implements `UfsObserver.propertiesOf`. */
export async function loadProperties(
  sync: SyncContext,
  inode: Inode,
  { sinceMs, nowMs }: Expiry,
  signal: AbortSignal,
): Promise<ClientProperties> {
  const { reader, renamesOf, flights, waits } = sync;
  const paths = possiblePaths(reader, inode, renamesOf(inode.mountId));
  const own = inode.properties;
  // Every change that Weir makes to the object's properties changes the key.
  const key = JSON.stringify([inode.id, inode.persistedVersion, inode.ctime, paths, own]);
  const keep = (properties: ClientProperties, atMs: number) => {
    const version = inode.persistedVersion;
    sync.properties.set(inode.id, { key, atMs, properties, version, paths, own: own?.values });
    return properties;
  };
  const refresh = async () => {
    const start = () => ({ ended: fetchProperties(sync, inode, paths) });
    return keep(await flights.share("properties", key, start).ended, nowMs);
  };
  const early = sync.lister.takeEarlyProperties(inode.id);
  const isUnchanged = inode.form === "source" && own === undefined && paths.length === 1;
  if (early !== undefined && isUnchanged && early.fingerprint === inode.source?.fingerprint)
    keep(early.properties, early.atMs);
  const entry = sync.properties.get(inode.id);
  const current = async () => {
    if (entry?.key === key && entry.atMs > sinceMs) return entry.properties;
    const expired = lastKnownProperties(inode, paths, entry);
    if (expired === undefined) return abortable(refresh(), signal, operation);
    const work = { mountId: inode.mountId, refreshes: `properties of inode ${inode.id}` };
    return (await waits.attempt(work, refresh, signal)) ?? expired;
  };
  const { headers, tags } = await current();
  return { headers, tags: own?.unwritten === undefined ? tags : own.values.tags };
}

async function fetchProperties(
  sync: SyncContext,
  inode: Inode,
  paths: readonly string[],
): Promise<ClientProperties> {
  const { reader, lister, reconciler, leaderTerm } = sync;
  const mount = mountOf(reader, inode.mountId);
  if (mount === undefined) return none;
  const of = inode.kind === "directory" ? "directory" : "file";
  const found = await lister.readProperties(mount, { paths, of }, operation, leaderTerm.signal);
  const isClean = inode.form === "source" && paths.length === 1;
  const isReplaced = isClean && found?.fingerprint !== inode.source?.fingerprint;
  if (isReplaced && !(await reconciler.adoptReplacement(inode.id, leaderTerm.signal))) return none;
  return found?.properties ?? none;
}
