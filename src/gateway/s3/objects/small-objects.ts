/**
 * Caches the content of small objects, which saves a call to a worker. Every request still asks the
 * masters for the current version and for permission, so the cache never serves stale data.
 */
import { LRUCache } from "lru-cache";
import type { WeirClient } from "../../../client/client.ts";
import { etagOf } from "../../../api/files.ts";
import { memoryFor } from "../../../lib/memory/limit.ts";
import { openObject, type S3Object } from "./describe.ts";

export const maxSmallBytes = 64 * 1024;
const entryOverheadBytes = 512;

type Contents = LRUCache<string, { readonly version: string; readonly bytes: Buffer }>;
let cache: Contents | undefined;

/** The cache is made on first use, when the memory limit is known. */
function contents(): Contents {
  return (cache ??= new LRUCache({
    maxSize: Math.floor(memoryFor("caches") * 0.4),
    sizeCalculation: ({ bytes }, name) => bytes.length + name.length + entryOverheadBytes,
    // Entries expire so that a popular object is still read from the workers now and then. That keeps
    // it in their caches and keeps its atime recent.
    ttl: 60_000,
    ttlAutopurge: true,
  }));
}

/** Returns whether some version of the object `name` (bucket/key) is cached. */
export function isCached(name: string): boolean {
  return contents().has(name);
}

/** Returns the content of an object of up to `maxSmallBytes`. The caller must not change it. */
export async function readSmall(
  client: WeirClient,
  name: string,
  object: S3Object,
): Promise<Buffer> {
  // The S3 ETag cannot identify the version, because a user can set it.
  const version = etagOf(object.status);
  const cached = contents().get(name);
  // During an overwrite, only the masters know whether the previous content may still be read.
  if (cached?.version === version && object.status.draft === undefined) return cached.bytes;
  const bytes = Buffer.alloc(object.size);
  const file = await openObject(client, object);
  await file.readInto(bytes, 0).finally(() => file.close());
  contents().set(name, { version, bytes });
  return bytes;
}
