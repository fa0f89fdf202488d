/** Translates between the properties of a blob and the form that all object stores share. */
import type {
  BlobGetPropertiesResponse,
  BlobHTTPHeaders,
  ContainerClient,
} from "@azure/storage-blob";
import { hasCode } from "../../lib/errors.ts";
import type { ObjectProperties, PropertyReader } from "../object-store/properties.ts";
import type { Head, ObjectHead } from "../object-store/responses.ts";
import { latin1Of, percentEncoded } from "../paths.ts";
import type { Warn } from "../types.ts";
import { blobAt, request } from "./requests.ts";

/**
 * The access tiers that a blob keeps when Weir rewrites it. The archive tier is left out, because
 * the new blob would be unreadable.
 */
const tiers = [
  { tier: "Hot", storageClass: "STANDARD" },
  { tier: "Cool", storageClass: "STANDARD_IA" },
  { tier: "Cold", storageClass: "GLACIER_IR" },
] as const;

export function headOf(blob: Omit<BlobGetPropertiesResponse, "_response">): Head {
  const metadata = Object.entries(blob.metadata ?? {}).map(
    ([name, value]) =>
      [name.startsWith("weir_") ? name.replaceAll("_", "-") : name, value] as const,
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
  return Object.fromEntries(Object.entries(headers).filter(([, value]) => value !== undefined));
}

/** Returns the SDK options that give a new blob these properties. */
export function creationOptions(properties: ObjectProperties) {
  const { Metadata = {}, Tagging, StorageClass } = properties;
  const tier = tiers.find(({ storageClass }) => storageClass === StorageClass)?.tier;
  // Metadata names must be C# identifiers, and values ASCII.
  const metadata = Object.entries(Metadata).map(
    ([name, value]) =>
      [name.replace(/\W|^(?=\d)/g, "_"), percentEncoded(latin1Of(value), /[^ -~]/g)] as const,
  );
  return {
    blobHTTPHeaders: headersOf(properties),
    metadata: Object.fromEntries(metadata),
    ...(Tagging === undefined ? {} : { tags: Object.fromEntries(new URLSearchParams(Tagging)) }),
    ...(tier === undefined ? {} : { tier }),
  };
}

export class BlobProperties implements PropertyReader {
  readonly #client: ContainerClient;
  readonly #warn: Warn;
  #hasWarned = false;

  constructor(client: ContainerClient, warn: Warn) {
    this.#client = client;
    this.#warn = warn;
  }

  async of({ key, head }: ObjectHead, operation: string): Promise<ObjectProperties> {
    if (!head.TagCount) return head;
    const blob = blobAt(this.#client, key, operation);
    try {
      const { tags } = await request(operation, undefined, (options) => blob.getTags(options));
      return { ...head, Tagging: new URLSearchParams(tags).toString().replaceAll("+", "%20") };
    } catch (thrown) {
      if (hasCode(thrown, "NotFound")) return head;
      if (!hasCode(thrown, "PermissionDenied")) throw thrown;
      if (!this.#hasWarned) {
        this.#warn(
          `Cannot read the tags of "${key}"; blobs that are changed through Weir lose their tags`,
        );
      }
      this.#hasWarned = true;
      return head;
    }
  }
}
