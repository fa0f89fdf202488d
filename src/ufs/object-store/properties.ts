/** The properties of an object that edits and renames preserve, such as headers and tags. */
import { isDeepStrictEqual } from "node:util";
import type { PutObjectCommandInput } from "@aws-sdk/client-s3";
import type { PortableProperties } from "../types.ts";
import type { Head, ObjectHead } from "./responses.ts";
import {
  type ClientProperties,
  escapedNamePrefix,
  metadataPrefix,
} from "../../lib/object-properties.ts";
import { contentTypeOf, unknownType } from "../../lib/content-types.ts";

export const headerFields = [
  "CacheControl",
  "ContentDisposition",
  "ContentEncoding",
  "ContentLanguage",
  "ContentType",
  "ExpiresString",
  "WebsiteRedirectLocation",
] as const;
export const grantFieldOf = {
  FULL_CONTROL: "GrantFullControl",
  READ: "GrantRead",
  READ_ACP: "GrantReadACP",
  WRITE_ACP: "GrantWriteACP",
} as const;
export const grantFields = Object.values(grantFieldOf);
const storageFields = ["ServerSideEncryption", "SSEKMSKeyId", "BucketKeyEnabled"] as const;

/**
 * An object's properties, under the field names that PutObject, CopyObject and
 * CreateMultipartUpload use.
 */
export type ObjectProperties = Pick<
  // The SDK's `Expires` is a date, which cannot express values such as "0".
  PutObjectCommandInput & Pick<Head, "ExpiresString">,
  | (typeof headerFields | typeof grantFields | typeof storageFields)[number]
  | "Metadata"
  | "StorageClass"
  | "Tagging"
> & {
  /** The object may have tags that the credentials cannot read. */
  readonly tagsUnknown?: boolean;
  readonly nativeAcl?: PortableProperties["nativeAcl"];
};

/** Returns the metadata that Weir did not write. */
export function userMetadataOf({ Metadata = {} }: ObjectProperties): Record<string, string> {
  return Object.fromEntries(Object.entries(Metadata).filter(([name]) => !isOwnMetadata(name)));
}

/** Returns whether a metadata name is reserved for Weir's records, such as mode and owner. */
export function isOwnMetadata(name: string): boolean {
  return name.startsWith("weir-") && !name.startsWith(escapedNamePrefix);
}

/** The metadata with the record of digests.ts. */
export const digestName = "weir-digest";
/** What is left of S3's 2 KiB of metadata and 8 KiB of headers, beside attributes and the signature. */
const [digestMetadataBytes, digestRequestBytes] = [1800, 6000];

/** Returns whether a digest record fits. If S3 refused it, the object would lose its mode and owner too. */
export function hasRoomFor(properties: ObjectProperties, record: string): boolean {
  const metadata = Object.entries({ ...userMetadataOf(properties), [digestName]: record });
  const sizeOf = (texts: readonly (string | undefined)[]) => Buffer.byteLength(texts.join(""));
  const size = sizeOf(metadata.flatMap((entry) => [metadataPrefix, ...entry]));
  const headerBytes = sizeOf([...headerFields.map((each) => properties[each]), properties.Tagging]);
  return size <= digestMetadataBytes && size + headerBytes <= digestRequestBytes;
}

/**
 * Returns an object's server-side encryption settings. Weir's internal copies must use them too.
 */
export function encryptionOf(head: Head): ObjectProperties {
  return pick(head, storageFields);
}

/** Returns the properties that remain meaningful in another UFS. */
export function toPortable(properties: ObjectProperties): PortableProperties {
  return {
    headers: pick(properties, [...headerFields, "Tagging"] as const),
    metadata: userMetadataOf(properties),
    grants: pick(properties, grantFields),
    ...pick(properties, ["nativeAcl"]),
  };
}

export function fromPortable(portable: PortableProperties): ObjectProperties {
  const { headers = {}, metadata, grants = {} } = portable;
  return {
    ...pick(headers, [...headerFields, "Tagging"]),
    ...pick(grants, grantFields),
    ...pick(portable, ["nativeAcl"]),
    // The source may be a local file's attribute, which must not choose the object's owner or mode.
    Metadata:
      metadata &&
      Object.fromEntries(
        Object.entries(metadata).filter(([name]) => !isOwnMetadata(name.toLowerCase())),
      ),
  };
}

/** Returns whether an object has only the default properties that Weir gives a new object. */
function isPlain(key: string, properties: ObjectProperties): boolean {
  const { ContentType, GrantFullControl, ...others } = pick(properties, [
    ...headerFields,
    ...grantFields,
    "Tagging",
  ]);
  return (
    ContentType === contentTypeOf(key) &&
    GrantFullControl?.includes(",") !== true &&
    Object.keys({ ...others, ...userMetadataOf(properties) }).length === 0
  );
}

export type Tags = ClientProperties["tags"];

export interface PropertyRequests {
  /** Returns all properties of an object, including those that need further requests. */
  of(
    object: ObjectHead,
    operation: string,
    options?: { readonly withoutGrants: boolean },
  ): Promise<ObjectProperties>;
  /** Returns undefined if the object is missing or the credentials cannot read tags. */
  tagsOf(key: string, operation: string, versionId?: string): Promise<Tags | undefined>;
  /** Replaces the tags. Warns and returns false if the credentials cannot write them. */
  setTags(key: string, tags: Tags, operation: string): Promise<boolean>;
}

/** Whether two objects have the same headers, user metadata, tags and grants. */
export async function haveSameProperties(
  reader: PropertyRequests,
  one: ObjectHead,
  other: ObjectHead,
  operation: string,
): Promise<boolean> {
  const [a, b] = await Promise.all([reader.of(one, operation), reader.of(other, operation)]);
  return isDeepStrictEqual(toPortable(a), toPortable(b));
}

/**
 * Returns whether a copy has its source's headers and tags. Grants are set by the request that makes
 * a copy, so unlike tags they cannot be missing, and are not worth two more requests.
 */
export async function hasHeadersAndTags(
  reader: PropertyRequests,
  source: ObjectHead,
  copy: ObjectHead,
  operation: string,
): Promise<boolean> {
  if (!isDeepStrictEqual(pick(source.head, headerFields), pick(copy.head, headerFields)))
    return false;
  const tags = await reader.tagsOf(source.key, operation);
  if (Object.keys(tags ?? {}).length === 0) return true;
  return isDeepStrictEqual(tags, await reader.tagsOf(copy.key, operation));
}

/**
 * Returns the properties that an object should have after a rename. Editors, `sed -i` and rsync
 * save a file by renaming a temporary one over it. An object with only default properties
 * therefore inherits those of the object it replaces. If it replaces nothing and its Content-Type
 * is unknown, the type is derived from the new name.
 */
export async function propertiesAfterRename(
  reader: PropertyRequests,
  source: ObjectHead,
  target: {
    readonly key: string;
    readonly head: Head | undefined;
    readonly properties: PortableProperties | undefined;
  },
  operation: string,
): Promise<ObjectProperties> {
  const own = await reader.of(source, operation);
  if (!isPlain(source.key, own)) return own;
  const { key, head, properties } = target;
  const replaced = properties
    ? fromPortable(properties)
    : head && (await reader.of({ key, head }, operation));
  if (replaced === undefined) {
    return own.ContentType === unknownType ? { ...own, ContentType: contentTypeOf(key) } : own;
  }
  const { [digestName]: record, ...attributes } = own.Metadata ?? {};
  const fits = record !== undefined && hasRoomFor(replaced, record);
  return {
    ...own,
    ...replaced,
    ...(own.SSEKMSKeyId === undefined ? {} : encryptionOf(source.head)),
    Metadata: { ...userMetadataOf(replaced), ...(fits ? own.Metadata : attributes) },
  };
}

function pick<T, K extends keyof T>(from: T, fields: readonly K[]): Pick<T, K> {
  const present = fields.filter((field) => from[field] !== undefined);
  return Object.fromEntries(present.map((field) => [field, from[field]])) as Pick<T, K>;
}
