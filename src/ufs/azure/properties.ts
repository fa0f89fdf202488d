/** Translates between the properties of a blob and the form that all object stores share. */
import type {
  BlobGetPropertiesResponse,
  BlobHTTPHeaders,
  ContainerClient,
} from "@azure/storage-blob";
import { hasCode } from "../../lib/errors.ts";
import {
  isOwnMetadata,
  type ObjectProperties,
  type PropertyRequests,
  type Tags,
} from "../object-store/properties.ts";
import type { Head, ObjectHead } from "../object-store/responses.ts";
import { latin1Of, percentDecoded, percentEncoded } from "../paths.ts";
import type { Warn } from "../types.ts";
import { blobAt, request } from "./requests.ts";
import { encodeTags } from "../../lib/object-properties.ts";
import { isRefusal } from "../../lib/ufs-failures.ts";

/**
 * The access tiers that a blob keeps when Weir rewrites it. The archive tier is left out, because
 * the new blob would be unreadable.
 */
const tiers = [
  { tier: "Hot", storageClass: "STANDARD" },
  { tier: "Cool", storageClass: "STANDARD_IA" },
  { tier: "Cold", storageClass: "GLACIER_IR" },
] as const;

const encodedPrefix = "weir_x_";

/**
 * Converts a metadata name to a C# identifier, as Azure requires. The conversion is reversible, so
 * no name collides with another or with Weir's own: `a-b` becomes `weir_x_a_2db`.
 */
function toBlobName(name: string): string {
  if (isOwnMetadata(name)) return name.replace(/\W/g, "_");
  if (/^(?!weir_|\d)\w+$/i.test(name)) return name;
  return encodedPrefix + percentEncoded(name, /[\W_]/g).replaceAll("%", "_").toLowerCase();
}

function fromBlobName(name: string): string {
  if (name.startsWith(encodedPrefix)) {
    return percentDecoded(name.slice(encodedPrefix.length).replaceAll("_", "%"));
  }
  return name.startsWith("weir_") ? name.replaceAll("_", "-") : name;
}

export function headOf(blob: Omit<BlobGetPropertiesResponse, "_response">): Head {
  const metadata = Object.entries(blob.metadata ?? {}).map(
    ([name, value]) => [fromBlobName(name), value] as const,
  );
  const ownTier = blob.accessTierInferred === true ? undefined : blob.accessTier;
  return {
    ETag: blob.etag,
    ContentLength: blob.contentLength,
    LastModified: blob.lastModified,
    CacheControl: blob.cacheControl,
    ContentDisposition: blob.contentDisposition,
    ContentEncoding: blob.contentEncoding,
    ContentLanguage: blob.contentLanguage,
    ContentType: blob.contentType,
    Metadata: Object.fromEntries(metadata),
    StorageClass: tiers.find(({ tier }) => tier === ownTier)?.storageClass,
    TagCount: blob.tagCount,
    md5: blob.contentMD5 && Buffer.from(blob.contentMD5).toString("hex"),
  };
}

export function headersOf(properties: ObjectProperties): BlobHTTPHeaders {
  const headers = {
    blobCacheControl: properties.CacheControl,
    blobContentDisposition: properties.ContentDisposition,
    blobContentEncoding: properties.ContentEncoding,
    blobContentLanguage: properties.ContentLanguage,
    blobContentType: properties.ContentType,
  };
  // Headers that come from S3 may have characters that Node cannot send.
  const encode = (value: string) => value.replace(/[\u0100-\uffff]+/g, encodeURIComponent);
  return Object.fromEntries(
    Object.entries(headers).flatMap(([name, value]) =>
      value === undefined ? [] : [[name, encode(value)]],
    ),
  );
}

/** Returns the SDK options that give a new blob these properties. */
export function creationOptions(properties: ObjectProperties) {
  const { Metadata = {}, Tagging, StorageClass } = properties;
  const tier = tiers.find(({ storageClass }) => storageClass === StorageClass)?.tier;
  // Metadata values must be ASCII.
  const metadata = Object.entries(Metadata).map(
    ([name, value]) => [toBlobName(name), percentEncoded(latin1Of(value), /[^ -~]/g)] as const,
  );
  return {
    blobHTTPHeaders: headersOf(properties),
    metadata: Object.fromEntries(metadata),
    ...(Tagging === undefined ? {} : { tags: Object.fromEntries(new URLSearchParams(Tagging)) }),
    ...(tier === undefined ? {} : { tier }),
  };
}

export class BlobProperties implements PropertyRequests {
  readonly #client: ContainerClient;
  readonly #warn: Warn;
  #hasWarned = false;

  constructor(client: ContainerClient, warn: Warn) {
    this.#client = client;
    this.#warn = warn;
  }

  async of({ key, head }: ObjectHead, operation: string): Promise<ObjectProperties> {
    const tags = head.TagCount ? await this.tagsOf(key, operation) : undefined;
    return tags === undefined ? head : { ...head, Tagging: encodeTags(tags) };
  }

  async tagsOf(key: string, operation: string): Promise<Tags | undefined> {
    const blob = blobAt(this.#client, key, operation);
    const reading = request(operation, undefined, (options) => blob.getTags(options));
    return (await reading.catch(this.#warnIfRefused("read", key)))?.tags;
  }

  async setTags(key: string, tags: Tags, operation: string): Promise<boolean> {
    const blob = blobAt(this.#client, key, operation);
    const writing = request(operation, undefined, (options) => blob.setTags(tags, options));
    await writing.catch(this.#warnIfRefused("write", key));
    return writing.then(
      () => true,
      (thrown: unknown) => hasCode(thrown, "NotFound"),
    );
  }

  /** Returns an error handler that tolerates a refusal and a missing blob. */
  #warnIfRefused(verb: "read" | "write", key: string) {
    return (thrown: unknown): undefined => {
      if (hasCode(thrown, "NotFound")) return;
      if (!isRefusal(thrown)) throw thrown;
      const effect = "blobs that are changed through Weir lose their tags";
      if (!this.#hasWarned) this.#warn(`Cannot ${verb} the tags of "${key}"; ${effect}`);
      this.#hasWarned = true;
    };
  }
}
