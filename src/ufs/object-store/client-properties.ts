/**
 * Translates between an object's properties and the form in which S3 clients see and set them.
 *
 * Invariant: a client neither sees nor sets Weir's own metadata, whose names begin with `weir-`.
 */
import { Readable } from "node:stream";
import { isDeepStrictEqual } from "node:util";
import {
  checksumAlgorithms,
  type ClientProperties,
  encodeTags,
  escapedNamePrefix,
  isChecksumText,
  metadataPrefix,
  storageClassField,
  storedMetadataOf,
  type UploadDigest,
} from "../../lib/object-properties.ts";
import { requirePermit } from "../errors.ts";
import { textOf } from "../paths.ts";
import type { FoundProperties, OperationControl, PortableProperties } from "../types.ts";
import { evidentDigestIn, readDigest } from "./digests.ts";
import { fromMetadata, timestampOf, toMetadata } from "./keys.ts";
import { type ObjectProperties, type Tags, toPortable, userMetadataOf } from "./properties.ts";
import { type Head, objectFingerprint } from "./responses.ts";
import type { ObjectStore } from "./store.ts";
import { WeirError } from "../../lib/errors.ts";
import { unknownType } from "../../lib/content-types.ts";

const fields = [
  ["cache-control", "CacheControl"],
  ["content-disposition", "ContentDisposition"],
  ["content-encoding", "ContentEncoding"],
  ["content-language", "ContentLanguage"],
  ["content-type", "ContentType"],
  ["expires", "ExpiresString"],
] as const;

/** Returns the properties that result from a client's change. */
export function withChange(
  old: ObjectProperties,
  change: ClientProperties | undefined,
): ObjectProperties {
  if (change === undefined) return old;
  if (change.headers === undefined) return { ...old, Tagging: encodeTags(change.tags) };
  return { ContentType: unknownType, ...objectPropertiesOf(change) };
}

export function portableOf(properties: ClientProperties): PortableProperties {
  return toPortable(objectPropertiesOf(properties));
}

function objectPropertiesOf({ headers = {}, tags }: ClientProperties): ObjectProperties {
  const metadata = storedMetadataOf(headers).map(([name, value]) => [name, textOf(value)] as const);
  const properties: ObjectProperties = {
    Metadata: Object.fromEntries(metadata),
    Tagging: encodeTags(tags),
  };
  for (const [name, field] of fields) {
    if (headers[name]) properties[field] = textOf(headers[name]);
  }
  return properties;
}

/** Reads an object's properties with one request, and another each for tags and for a digest's note. */
export async function readClientProperties(
  store: ObjectStore,
  key: string,
  operation: string,
): Promise<FoundProperties | undefined> {
  const head = await store.describeWithChecksum(key, operation);
  if (head === undefined) return undefined;
  const tags = head.TagCount
    ? await store.properties.tagsOf(key, operation, head.pinnedVersion)
    : undefined;
  // The tags are unreadable, or a rename has removed the object since. The caller must then look at the
  // new key, and not take the object for one without tags.
  const isUnread = Boolean(head.TagCount) && tags === undefined;
  if (isUnread && (await store.describe(key, operation)) === undefined) return undefined;
  const digest = (await readDigest(store, { key, head }, operation)) ?? nativeDigestIn(head);
  const properties = { ...clientPropertiesIn(head, tags), ...(digest && { digest }) };
  return { fingerprint: objectFingerprint(head), properties };
}

function nativeDigestIn(head: Head): UploadDigest | undefined {
  const algorithm = checksumAlgorithms.find((each) => head[`Checksum${each}`]);
  const value = algorithm && head[`Checksum${algorithm}`];
  if (!algorithm || !value || !isChecksumText(value)) return undefined;
  // Clients tell a checksum of the parts' checksums by its suffix, and verify any other against the bytes.
  const mayBeComposite = head.ChecksumType !== "FULL_OBJECT" && head.ETag?.includes("-");
  if (mayBeComposite && !value.includes("-")) return undefined;
  return { etag: objectFingerprint(head), checksum: { algorithm, value }, parts: undefined };
}

/** Returns the properties in a HEAD or GET response, which shows only the number of tags. */
export function clientPropertiesIn(head: Head, tags: Tags = {}): ClientProperties {
  const headers: Record<string, string> = {};
  for (const [name, field] of fields) {
    if (head[field]) headers[name] = head[field];
  }
  for (const [stored, value] of Object.entries(userMetadataOf(head))) {
    const name = stored.slice(stored.startsWith(escapedNamePrefix) ? escapedNamePrefix.length : 0);
    headers[metadataPrefix + name.toLowerCase()] = value;
  }
  const digest = evidentDigestIn(head);
  return { headers, tags, ...(digest && { digest }), ...storageClassField(head.StorageClass) };
}

/**
 * Replaces an object's tags. A change with headers replaces the directory marker at `key`. Returns
 * the same as `UnderFileSystem.setClientProperties`.
 */
export async function writeClientProperties(
  store: ObjectStore,
  key: string,
  change: ClientProperties,
  control: OperationControl,
  operation: string,
): Promise<number | undefined> {
  if (change.headers === undefined || !key.endsWith("/"))
    return writeTags(store, key, change.tags, control, operation);
  const head = await store.head(key, operation);
  if (head === undefined) return undefined;
  const given = withChange({}, change);
  const attributes = fromMetadata(head.Metadata ?? {}, "directory");
  const Metadata = { ...given.Metadata, ...toMetadata(attributes, "directory") };
  const marker = { size: 0, properties: { ...given, Metadata }, expected: objectFingerprint(head) };
  await store.put(key, Readable.from([]), { ...control, ...marker }, operation);
  return undefined;
}

/** On some servers, new tags give an object a new time. */
async function writeTags(
  store: ObjectStore,
  key: string,
  tags: Tags,
  control: OperationControl,
  operation: string,
): Promise<number | undefined> {
  const head = await store.describe(key, operation);
  if (head === undefined) return undefined;
  const showsTime = !key.endsWith("/") && fromMetadata(head.Metadata ?? {}).mtime === undefined;
  requirePermit(control, operation);
  if (!(await store.properties.setTags(key, tags, operation))) {
    const reason = "the UFS refuses tags; allow the mount's credentials to write them";
    throw new WeirError("NotSupported", `${operation}: ${reason}`);
  }
  const now = showsTime ? await store.describe(key, operation) : undefined;
  if (now === undefined || now.ETag !== head.ETag) return undefined;
  if (Number(now.LastModified) === Number(head.LastModified)) return undefined;
  // Another program's object with the same bytes lacks the tags.
  const found = (await store.properties.tagsOf(key, operation)) ?? tags;
  return isDeepStrictEqual({ ...found }, { ...tags })
    ? timestampOf(now.LastModified).sec
    : undefined;
}
