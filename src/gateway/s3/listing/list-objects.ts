/** ListObjects, ListObjectsV2 and ListObjectVersions: three formats for the same page of keys. */
import { fromText, toText } from "../../../client/path-names.ts";
import { S3Error } from "../errors.ts";
import { etagOf } from "../objects/record.ts";
import { requireBucket } from "../paths.ts";
import type { S3Operation, S3Reply, S3Request } from "../request.ts";
import { forbiddenInXml, type XmlDocument } from "../xml.ts";
import { bucketTree } from "./bucket-tree.ts";
import { listKeys } from "./key-walk.ts";
import {
  continuationToken,
  continuedAfter,
  keyEncoderOf,
  modifiedAt,
  ownerElement,
  pageSizeOf,
} from "./parameters.ts";

const parameters = ["prefix", "delimiter", "max-keys", "encoding-type"];
// The header for optional attributes is accepted and ignored. It can request only the restore
// status of archived objects, and Weir has none.
const listing = {
  method: "GET",
  target: "bucket",
  headers: ["x-amz-optional-object-attributes"],
} as const;

export const listOperations: readonly S3Operation[] = [
  { ...listing, name: "ListObjects", query: [...parameters, "marker"], handle: listObjects },
  {
    ...listing,
    name: "ListObjectsV2",
    selectors: ["list-type"],
    query: [...parameters, "continuation-token", "start-after", "fetch-owner"],
    handle: listObjectsV2,
  },
  {
    ...listing,
    name: "ListObjectVersions",
    selectors: ["versions"],
    query: [...parameters, "key-marker", "version-id-marker"],
    handle: listVersions,
  },
];

async function listObjects(request: S3Request): Promise<S3Reply> {
  const { query } = request;
  const encode = keyEncoderOf(request);
  const marker = query.get("marker");
  const { summary, objects, prefixes, next } = await readPage(request, marker, true);
  const ListBucketResult = {
    ...summary,
    // boto3 does not URL-decode this element, but other clients do. As a compromise, encode only
    // "%" and "+", which decoding would alter, and the characters that XML cannot carry.
    Prefix: (query.get("prefix") ?? "").replace(/[%+]/g, encode).replace(forbiddenInXml, encode),
    Marker: encode(marker ?? ""),
    NextMarker: next && encode(next),
    Contents: objects,
    CommonPrefixes: prefixes,
  };
  return { xml: { ListBucketResult } };
}

async function listObjectsV2(request: S3Request): Promise<S3Reply> {
  const { query } = request;
  if (query.get("list-type") !== "2") {
    throw new S3Error("InvalidArgument", 'Cannot use the list-type: expected "2"');
  }
  const startAfter = query.get("start-after");
  const withOwners = query.get("fetch-owner")?.toLowerCase() === "true";
  const page = await readPage(request, continuedAfter(request), withOwners);
  const ListBucketResult = {
    ...page.summary,
    KeyCount: page.objects.length + page.prefixes.length,
    StartAfter: startAfter && keyEncoderOf(request)(startAfter),
    ContinuationToken: query.get("continuation-token"),
    NextContinuationToken: page.next && continuationToken(page.next),
    Contents: page.objects,
    CommonPrefixes: page.prefixes,
  };
  return { xml: { ListBucketResult } };
}

/** In a bucket without versioning, each object has one version, whose id is "null". */
async function listVersions(request: S3Request): Promise<S3Reply> {
  const encode = keyEncoderOf(request);
  const marker = request.query.get("key-marker") ?? "";
  const version = request.query.get("version-id-marker") ?? "";
  if (version !== "" && (version !== "null" || marker === "")) {
    const message = 'Cannot use the version-id-marker: expected "null", with a key-marker';
    throw new S3Error("InvalidArgument", message);
  }
  const { summary, objects, prefixes, next } = await readPage(request, marker, true);
  const ListVersionsResult = {
    ...summary,
    KeyMarker: encode(marker),
    VersionIdMarker: version,
    NextKeyMarker: next && encode(next),
    NextVersionIdMarker: next && "null",
    Version: objects.map((object) => ({ ...object, VersionId: "null", IsLatest: true })),
    CommonPrefixes: prefixes,
  };
  return { xml: { ListVersionsResult } };
}

/**
 * Returns a page's XML elements, and in `next` its last key if another page follows.
 * @param marker The last key of the previous page.
 */
async function readPage(request: S3Request, marker: string | undefined, withOwners: boolean) {
  const { query } = request;
  const encode = keyEncoderOf(request);
  const prefix = query.get("prefix") ?? "";
  const delimiter = query.get("delimiter") ?? "";
  const limit = pageSizeOf(request, "max-keys");
  const { keys, isTruncated } = await listKeys(bucketTree(request, Boolean(marker)), {
    prefix: fromText(prefix),
    delimiter: fromText(delimiter),
    after: fromText(marker ?? query.get("start-after") ?? ""),
    limit,
  });
  if (keys.length === 0) await requireBucket(request);
  const objects: XmlDocument[] = [];
  const prefixes: XmlDocument[] = [];
  for (const { key, object } of keys) {
    const text = encode(toText(key));
    if (object === undefined) {
      prefixes.push({ Prefix: text });
      continue;
    }
    const { status, xattr } = object;
    objects.push({
      Key: text,
      LastModified: modifiedAt(status),
      ETag: `"${etagOf(status, xattr)}"`,
      Size: status.kind === "file" ? status.size : 0,
      Owner: withOwners ? ownerElement(request, status.uid) : undefined,
      StorageClass: status.storageClass ?? "STANDARD",
    });
  }
  const summary = {
    Name: request.bucket,
    Prefix: encode(prefix),
    Delimiter: delimiter === "" ? undefined : encode(delimiter),
    MaxKeys: limit,
    EncodingType: query.get("encoding-type"),
    IsTruncated: isTruncated,
  };
  return { summary, objects, prefixes, next: isTruncated ? toText(keys.at(-1)!.key) : undefined };
}
