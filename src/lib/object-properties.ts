/**
 * The properties that an S3 client sets on an object, and the limits on them. Gateways, masters and
 * workers share this module, so that a request is refused if its write-back could not succeed.
 */
import { isUtf8 } from "node:buffer";
import type { PropertyLimits } from "./ufs-capabilities.ts";
import { fieldSince } from "./codec/additions.ts";
import {
  appended,
  boolean,
  type Infer,
  list,
  optional,
  struct,
  text,
  textMap,
  unsigned,
  word,
} from "./codec/schema.ts";

export const checksumAlgorithms = ["CRC32", "CRC32C", "CRC64NVME", "SHA1", "SHA256"] as const;
/** `value` is the big-endian digest in base64. That of a composite checksum ends in "-" and a count. */
export const objectChecksum = struct({ algorithm: word(...checksumAlgorithms), value: text });
/** `checksums` has one for each part, in the algorithm of the object's, or none. */
export const objectParts = struct({ sizes: list(unsigned()), checksums: list(text) });

/** What the S3 API derives from an object's bytes and from the way in which they were uploaded. */
export const uploadDigest = struct({
  /** Without quotes. */
  etag: text,
  checksum: optional(objectChecksum),
  /** Only for a multipart upload. */
  parts: optional(objectParts),
  /** In an upload task: the client has set a condition, which the store must decide. */
  isConditional: appended(boolean),
});
export type UploadDigest = Infer<typeof uploadDigest>;

export const clientProperties = struct({
  /**
   * Content headers and `x-amz-meta-` headers, with lower-case names and latin1 values. In a change,
   * they describe a new object that inherits nothing; without them, only the tags are replaced.
   */
  headers: optional(textMap),
  tags: textMap,
  /** Belongs to the bytes, so it is set only in an upload task, and in what was read from a bucket. */
  digest: fieldSince(18, uploadDigest),
  /** Absent for the standard class. In a change, it counts only together with `headers`. */
  storageClass: fieldSince(18, text),
});
export type ClientProperties = Infer<typeof clientProperties>;

/**
 * The storage classes, besides STANDARD, that a client may ask for: those of S3 and of Google Cloud Storage
 * whose objects can be read without a restore.
 */
export const storageClasses: readonly (string | undefined)[] = [
  ...["REDUCED_REDUNDANCY", "STANDARD_IA", "ONEZONE_IA", "INTELLIGENT_TIERING", "GLACIER_IR"],
  ...["NEARLINE", "COLDLINE", "ARCHIVE"],
];

/** Returns the field for a class that a store has reported, unless it is the standard one or malformed. */
export function storageClassField(storageClass = "STANDARD"): { storageClass?: string } {
  return storageClass !== "STANDARD" && /^[\w-]{1,64}$/.test(storageClass) ? { storageClass } : {};
}

export const metadataPrefix = "x-amz-meta-";
export const contentHeaders = [
  "cache-control",
  "content-disposition",
  "content-encoding",
  "content-language",
  "content-type",
  "expires",
];
/** Precedes a client's metadata name in a bucket if the name could be taken for one of Weir's. */
export const escapedNamePrefix = "weir-user-";

/** S3's limits, from "Working with object metadata" and "Categorizing your objects using tags". */
const maxHeaderBytes = 8192;
const maxTags = 10;
const maxTagKeyLength = 128;
const maxTagValueLength = 256;
/** S3 stores 2 KiB of metadata. The rest is reserved for mode, owner and mtime. */
const maxBucketMetadataBytes = 1900;
/** The part of S3's 8 KiB of request headers that is left beside the key and the signature. */
const maxBucketRequestBytes = 6144;

/** A violated limit, with its S3 error code. `reason` is the part of a message after the colon. */
export const propertyFaultSchema = struct({
  code: word("InvalidArgument", "InvalidTag", "MetadataTooLarge"),
  reason: text,
});
export type PropertyFault = Infer<typeof propertyFaultSchema>;

/** Returns whether a digest is well-formed, and fits an object of `size` bytes. */
export function isDigestOf(size: number, { etag, checksum, parts }: UploadDigest): boolean {
  const { sizes = [size], checksums = [] } = parts ?? {};
  return (
    /^[\da-f]{32}(-\d{1,5})?$/.test(etag) &&
    sizes.length > 0 &&
    sizes.reduce((sum, each) => sum + each, 0) === size &&
    [0, sizes.length].includes(checksums.length) &&
    [...checksums, ...(checksum ? [checksum.value] : [])].every(isChecksumText)
  );
}

export function isChecksumText(value: string): boolean {
  return /^[A-Za-z\d+/=]{1,64}(-\d{1,5})?$/.test(value);
}

/** Returns whether an object may have this header. */
export function isStoredHeader(name: string, value: string): boolean {
  const isKnown =
    contentHeaders.includes(name) || /^x-amz-meta-[a-z\d_!#$%&'*+.^`|~-]*$/.test(name);
  return isKnown && /^[\t -~\x80-\xff]*$/.test(value);
}

/** Returns whether S3 servers and the SDK agree on the signature of a header value (latin1). */
export function isSignable(value: string): boolean {
  const bytes = Buffer.from(value, "latin1");
  return isUtf8(bytes) && !/[^\S ]|^ | $/.test(bytes.toString());
}

/** Returns the user metadata among `headers`, under the names that it has in a bucket. */
export function storedMetadataOf(headers: ClientProperties["headers"] = {}): [string, string][] {
  return Object.entries(headers)
    .filter(([header]) => header.startsWith(metadataPrefix))
    .map(([header, value]) => {
      const name = header.slice(metadataPrefix.length);
      // Some servers turn "_" into "-".
      return [/^weir[-_]/.test(name) ? escapedNamePrefix + name : name, value];
    });
}

/** Encodes tags as in `x-amz-tagging`. Returns undefined if there are none. */
export function encodeTags(tags: ClientProperties["tags"]): string | undefined {
  return new URLSearchParams(tags).toString().replaceAll("+", "%20") || undefined;
}

/** Returns the first limit that the properties violate, in Weir or in one of the `buckets`. */
export function propertyFault(
  { headers = {}, tags }: ClientProperties,
  buckets: readonly PropertyLimits[] = [],
): PropertyFault | undefined {
  let fault = generalFault({ headers, tags });
  if (buckets.length > 0) fault ??= bucketFault({ headers, tags });
  if (buckets.includes("azure")) fault ??= azureFault({ headers, tags });
  return fault;
}

function generalFault({ headers = {}, tags }: ClientProperties): PropertyFault | undefined {
  const size = Object.entries(headers).flat().join("").length;
  if (size > maxHeaderBytes) return tooLarge("headers", size, maxHeaderBytes);
  for (const [name, value] of Object.entries(headers)) {
    if (!isStoredHeader(name, value)) return invalidHeader(name, "is not a valid header");
  }
  if (Object.keys(tags).length > maxTags) return invalidTags(`at most ${maxTags} tags`);
  for (const [key, value] of Object.entries(tags)) {
    if (key === "" || key.length > maxTagKeyLength) {
      return invalidTags(`tag keys of 1 to ${maxTagKeyLength} characters`);
    }
    if (value.length > maxTagValueLength) {
      return invalidTags(`tag values of at most ${maxTagValueLength} characters`);
    }
  }
  return undefined;
}

function bucketFault({ headers = {}, tags }: ClientProperties): PropertyFault | undefined {
  let requestBytes = encodeTags(tags)?.length ?? 0;
  for (const [name, value] of Object.entries(headers)) {
    if (name === metadataPrefix || /[^\w.-]/.test(name)) {
      return invalidHeader(name, 'needs a name of letters, digits, ".", "_" and "-" in a bucket');
    }
    if (!isSignable(value)) {
      return invalidHeader(name, "must be UTF-8, with no white space other than inner spaces");
    }
    if (name === "content-encoding" && /aws-chunked/i.test(value)) {
      return invalidHeader(name, "names a transfer encoding");
    }
    // The signature repeats each name.
    requestBytes += 2 * name.length + value.length + ": \r\n;".length;
  }
  const size = storedMetadataOf(headers).flat().join("").length;
  if (size > maxBucketMetadataBytes) return tooLarge("user metadata", size, maxBucketMetadataBytes);
  if (requestBytes > maxBucketRequestBytes) {
    return tooLarge("encoded headers and tags", requestBytes, maxBucketRequestBytes);
  }
  // Unicode classes would make the state machine depend on the version of Node.
  if (/[^\w +=.:/@\u00a0-\ud7ff-]/.test(Object.entries(tags).flat().join(""))) {
    return invalidTags("tags of letters, digits, spaces and + - = . _ : / @ in a bucket");
  }
  const isReserved = Object.keys(tags).some((key) => key.startsWith("aws:"));
  return isReserved ? invalidTags('tag keys that do not begin with "aws:"') : undefined;
}

/** Source: Azure Storage REST reference, "Put Blob" and "Set Blob Tags". */
function azureFault({ headers = {}, tags }: ClientProperties): PropertyFault | undefined {
  for (const [name, value] of Object.entries(headers)) {
    if (name === "expires")
      return invalidHeader(name, "does not exist in Azure; use Cache-Control");
    if (/[^ -~]/.test(value)) return invalidHeader(name, "must be ASCII in Azure");
  }
  if (!/[^\w +=.:/-]/.test(Object.entries(tags).flat().join(""))) return undefined;
  return invalidTags("tags of ASCII letters, digits, spaces and + - = . _ : / in Azure");
}

function tooLarge(part: string, size: number, max: number): PropertyFault {
  return {
    code: "MetadataTooLarge",
    reason: `got ${size} bytes of ${part}, expected at most ${max}`,
  };
}

function invalidHeader(name: string, problem: string): PropertyFault {
  return { code: "InvalidArgument", reason: `"${name}" ${problem}` };
}

function invalidTags(expected: string): PropertyFault {
  return { code: "InvalidTag", reason: `expected ${expected}` };
}
