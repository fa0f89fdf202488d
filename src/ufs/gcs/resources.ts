/** Translates between object resources of the JSON API and the form that all object stores share. */
import type { FileMetadata } from "@google-cloud/storage";
import { unknownType } from "../../lib/content-types.ts";
import type { ObjectProperties } from "../object-store/properties.ts";
import type { Head, ListedObject } from "../object-store/responses.ts";
import { hashOf, latin1Of } from "../paths.ts";

export type Resource = FileMetadata;
export type GcsHead = Head & { readonly resource: Resource };
/** `native` has the properties that S3 has no field for. Edits and renames pass it on unchanged. */
type GcsProperties = ObjectProperties & { readonly native?: Resource };

/** Google Cloud Storage has neither tags nor `Expires`, so they are stored in the metadata. */
export const tagsName = "weir-tags";
const expiresName = "weir-expires";
const headerFields = [
  ["CacheControl", "cacheControl"],
  ["ContentDisposition", "contentDisposition"],
  ["ContentEncoding", "contentEncoding"],
  ["ContentLanguage", "contentLanguage"],
  ["ContentType", "contentType"],
] as const;

/**
 * Returns the fingerprint of a generation. Callers take equal fingerprints for equal content, but
 * two objects can have the same generation, so a hash of the key is added. The service's ETag would
 * change with the metadata, and listings omit the checksums of objects that have a KMS key.
 */
export function fingerprintAt(key: string, generation: Resource["generation"]): string {
  return `${generation}-k${hashOf(latin1Of(key)).slice(0, 12)}`;
}

/** Returns undefined if the fingerprint belongs to another key. */
export function generationOf(key: string, fingerprint: string): string | undefined {
  const generation = /^[1-9]\d*/.exec(fingerprint)?.[0];
  return fingerprint === fingerprintAt(key, generation) ? generation : undefined;
}

/** Encodes a CRC32C as the API does: big-endian, in base64. */
export function encodeChecksum(crc: number): string {
  const bytes = Buffer.alloc(4);
  bytes.writeUInt32BE(crc);
  return bytes.toString("base64");
}

/** The time is that of the generation. `updated` also moves when a lifecycle rule applies. */
export function listedObjectOf({ name, size, generation, timeCreated }: Resource): ListedObject {
  const etag = fingerprintAt(name!, generation);
  return { key: name!, size: Number(size ?? 0), etag, modified: new Date(timeCreated!) };
}

/** As in an HTTP response, values are latin1 and the time has whole seconds. */
export function headOf(resource: Resource): GcsHead {
  const { etag, size, modified } = listedObjectOf(resource);
  const { Tagging, ...properties } = propertiesOf(resource, latin1Of);
  return {
    ...properties,
    ETag: etag,
    ContentLength: size,
    LastModified: new Date(modified!.setUTCMilliseconds(0)),
    md5: resource.md5Hash && Buffer.from(resource.md5Hash, "base64").toString("hex"),
    TagCount: new URLSearchParams(Tagging).size,
    resource,
  };
}

export function propertiesOf(resource: Resource, encode = (text: string) => text): GcsProperties {
  const { metadata, acl, customTime, kmsKeyName, storageClass } = resource;
  const {
    [tagsName]: tags,
    [expiresName]: expires,
    ...Metadata
  } = Object.fromEntries(
    Object.entries(metadata ?? {}).map(([name, value]) => [name, encode(String(value ?? ""))]),
  );
  const properties: GcsProperties = {
    Metadata,
    Tagging: tags || undefined,
    ExpiresString: expires,
    // An object names a version of its key, which a request must not.
    SSEKMSKeyId: kmsKeyName?.replace(/\/cryptoKeyVersions\/\d+$/, ""),
    StorageClass: storageClass as ObjectProperties["StorageClass"],
    nativeAcl: (acl ?? []).map(({ entity, role }) => `${role}:${entity}`).join(" "),
    native: customTime ? { customTime } : {},
  };
  for (const [field, name] of headerFields) {
    if (resource[name]) properties[field] = encode(resource[name]);
  }
  return properties;
}

/** Returns the resource that gives a new object these properties, except for its KMS key. */
export function resourceOf(properties: GcsProperties): Resource {
  const { Metadata, Tagging, ExpiresString, StorageClass, native, nativeAcl } = properties;
  const resource: Resource = {
    ...native,
    ...(nativeAcl !== undefined && { acl: parseAcl(nativeAcl) }),
    ...(StorageClass && { storageClass: StorageClass }),
    contentType: unknownType,
    metadata: {
      ...Metadata,
      ...(Tagging && { [tagsName]: Tagging }),
      ...(ExpiresString && { [expiresName]: ExpiresString }),
    },
  };
  for (const [field, name] of headerFields) {
    // A line break in the type would end the header of a multipart upload, and alter its content.
    if (properties[field]) resource[name] = properties[field].replace(/[\r\n]/g, " ");
  }
  return resource;
}

function parseAcl(text: string) {
  return [...text.matchAll(/(OWNER|READER):(\S+)/g)].map(([, role, entity]) => ({
    entity: entity!,
    role: role as "OWNER" | "READER",
  }));
}
