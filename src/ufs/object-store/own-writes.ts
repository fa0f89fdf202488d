/**
 * Tells an object that Weir wrote without an mtime from one that another program wrote with the
 * same bytes in the same second. Uses all that a bucket shows: the listed time, which some servers
 * give in milliseconds, the version id and the properties.
 */
import { createHash } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import { timestampOf } from "./keys.ts";
import { type ObjectProperties, toPortable } from "./properties.ts";
import type { Head } from "./responses.ts";
import type { ObjectStore } from "./store.ts";

export interface Inspected {
  readonly at: Date;
  readonly head: Head;
  readonly properties: ObjectProperties;
}

/** What a server has reported about a write. */
export interface Receipt {
  readonly at?: Date | undefined;
  readonly versionId?: string | undefined;
}

export async function listedTime(store: ObjectStore, key: string, operation: string) {
  const [first] = (await store.list({ prefix: key, limit: 1 }, operation)).keys;
  return first?.key === key ? first.modified : undefined;
}

/** Reads all but the content of an object. Returns undefined if it is missing. */
export async function inspect(
  store: ObjectStore,
  key: string,
  operation: string,
): Promise<Inspected | undefined> {
  const at = await listedTime(store, key, operation);
  const head = at && (await store.describe(key, operation));
  return head && { at, head, properties: await store.properties.of({ key, head }, operation) };
}

/** Returns whether nothing shows that `found` comes from another write than the given one. */
export function isResultOf(
  found: Inspected | undefined,
  { at, versionId, properties }: Receipt & { readonly properties: ObjectProperties },
): boolean {
  if (found === undefined) return false;
  if (versionId !== undefined && versionId !== found.head.VersionId) return false;
  const isPrecise = at !== undefined && at.getUTCMilliseconds() !== 0;
  const foundMs = isPrecise ? found.at.getTime() : 1000 * timestampOf(found.at).sec;
  if (at !== undefined && foundMs > at.getTime()) return false;
  const { Tagging, ContentType, tagsUnknown } = found.properties;
  const wanted = {
    ...properties,
    // A server adds a default type.
    ContentType: properties.ContentType ?? ContentType,
    ...((tagsUnknown === true || properties.tagsUnknown === true) && { Tagging }),
  };
  return isDeepStrictEqual(traitsOf(wanted), traitsOf(found.properties));
}

/** Returns a checksum that changes with every write that leaves a trace. */
export function signatureOf({ at, head, properties }: Inspected): string {
  const all = [at, head.ETag, head.VersionId, traitsOf(properties)];
  return createHash("sha256").update(JSON.stringify(all)).digest("hex");
}

/** Returns properties in a form that does not depend on their order. */
function traitsOf(properties: ObjectProperties): string[][] {
  const { headers, metadata = {}, grants } = toPortable(properties);
  const tags = Object.fromEntries(new URLSearchParams(properties.Tagging));
  // A sole full-control grant is shown only until Weir finds out that the bucket has ACLs disabled.
  const full = grants?.["GrantFullControl"]?.split(",") ?? [];
  const shared = { ...grants, GrantFullControl: full.length > 1 ? full.sort().join() : "" };
  return [{ ...headers, Tagging: "" }, metadata, tags, shared].map((each) =>
    Object.entries(each)
      .map(([name, value]) => `${name}=${value}`)
      .sort(),
  );
}
