/** Generates S3 requests as data, so that a failing sequence shrinks and prints. */
import * as fc from "fast-check";

/**
 * The input of an SDK command, without its bucket. These values are symbolic: the ETag "current",
 * `UploadId` (an index into the started uploads, newest first) and `CopySource` (a key).
 */
export type Input = Readonly<Record<string, unknown>>;

export interface Request {
  readonly name: string;
  readonly input: Input;
  /** Sent directly to both buckets just before, as by another writer. */
  readonly outside?: Request;
}

type Fields = Record<string, fc.Arbitrary<unknown>>;

const oneOf = fc.constantFrom;
const rarely = <T>(value: fc.Arbitrary<T>) =>
  fc.oneof({ arbitrary: fc.constant(undefined), weight: 3 }, { arbitrary: value, weight: 1 });

/** Always has the `required` fields, and sometimes each of the `optional` ones. */
function input(required: Fields, optional: Fields = {}): fc.Arbitrary<Input> {
  const others = Object.entries(optional).map(([name, value]) => [name, rarely(value)] as const);
  return fc
    .record({ ...required, ...Object.fromEntries(others) })
    .map((all) =>
      Object.fromEntries(Object.entries(all).filter(([, value]) => value !== undefined)),
    );
}

// No file is also a prefix, because Weir cannot store `a` beside `a/b`.
const file = oneOf("top", "a.txt", "a/1", "a/b/2.html", "a/b/c/3", "a-b/4", "d/é +&=/5 %41");
const marker = oneOf("a/", "a/b/", "a/b/c/", "d/", "e/f/");
const key = fc.oneof(file, file, marker);
/** Also a directory without its slash, and paths through a file. */
const readKey = fc.oneof(key, key, key, oneOf("a", "a/b", "top/", "top/x"));
const body = fc.string({ maxLength: 12 });
const etag = oneOf("current", '"00000000000000000000000000000000"');
const date = oneOf(new Date("2001-01-01"), new Date("2090-01-01"));
const uploadId = oneOf(0, 0, 0, 1, 2);

const properties = {
  ContentType: oneOf("text/plain", "application/json; charset=utf-8"),
  ContentEncoding: oneOf("gzip"),
  ContentLanguage: oneOf("de"),
  ContentDisposition: oneOf('attachment; filename="a b"'),
  CacheControl: oneOf("no-cache", "max-age=60"),
  Expires: date,
  Metadata: oneOf({ one: "1" }, { one: "a b", "two-2": "x=y" }, { mtime: "1.5", mode: "33188" }),
  Tagging: oneOf("k=v", "a=1&b=x%20y"),
  ACL: oneOf("private"),
};
const listing = {
  Prefix: oneOf("a", "a/", "a/b", "a/b/", "d/é", "e/", "top/", "z"),
  Delimiter: oneOf("/", "/", "b", "."),
  MaxKeys: fc.integer({ min: 1, max: 4 }),
};
const after = fc.oneof(file, oneOf("a", "b"));
const range = oneOf("bytes=0-0", "bytes=2-", "bytes=-3", "bytes=1-99", "bytes=99-");
const read = fc.oneof(
  input({ Key: readKey }, { Range: range, ResponseContentType: oneOf("a/b") }),
  input({ Key: key }, { IfMatch: etag, IfNoneMatch: etag }),
  input({ Key: key }, { IfModifiedSince: date, IfUnmodifiedSince: date }),
);
const directive = oneOf("COPY", "REPLACE", "REPLACE");
const bucket = input({ Bucket: oneOf("mounted", "spare") });

/** An input for a write, with at most one of the two conditions. */
function write(required: Fields, optional: Fields = {}): fc.Arbitrary<Input> {
  return fc.oneof(
    input(required, { ...optional, IfMatch: etag }),
    input(required, { ...optional, IfNoneMatch: oneOf("*") }),
  );
}

const putFile = write(
  { Key: file, Body: body },
  { ...properties, ContentMD5: rarely(oneOf("1B2M2Y8AsgTpgAmY7PhCfg==")) },
);
const tagSet = fc.subarray(
  [
    { Key: "k", Value: "new" },
    { Key: "z z", Value: "a+b/é" },
  ],
  { minLength: 1 },
);

/** The weight and the inputs of each operation. */
export const inputs: Readonly<Record<string, readonly [number, fc.Arbitrary<Input>]>> = {
  ListBuckets: [1, input({})],
  CreateBucket: [1, input({ Bucket: oneOf("spare") })],
  DeleteBucket: [1, input({ Bucket: oneOf("spare") })],
  HeadBucket: [1, bucket],
  GetBucketLocation: [1, bucket],
  GetBucketVersioning: [1, bucket],
  ListObjects: [2, input({}, { ...listing, Marker: after })],
  ListObjectsV2: [4, input({}, { ...listing, StartAfter: after })],
  ListObjectVersions: [1, input({}, listing)],
  GetObject: [6, read],
  HeadObject: [4, read],
  GetObjectAttributes: [1, input({ Key: key, ObjectAttributes: oneOf(["ETag", "ObjectSize"]) })],
  PutObject: [12, fc.oneof(putFile, putFile, write({ Key: marker, Body: oneOf("") }, properties))],
  CopyObject: [
    6,
    write(
      { Key: file, CopySource: key },
      {
        ...properties,
        MetadataDirective: directive,
        TaggingDirective: directive,
        CopySourceIfMatch: etag,
      },
    ),
  ],
  DeleteObject: [7, input({ Key: readKey }, { IfMatch: etag })],
  DeleteObjects: [
    2,
    input({
      Delete: input(
        {
          Objects: fc
            .uniqueArray(readKey, { minLength: 1, maxLength: 4 })
            .map((keys) => keys.map((Key) => ({ Key }))),
        },
        { Quiet: oneOf(true) },
      ),
    }),
  ],
  GetObjectTagging: [2, input({ Key: readKey })],
  PutObjectTagging: [3, input({ Key: readKey, Tagging: input({ TagSet: tagSet }) })],
  DeleteObjectTagging: [2, input({ Key: readKey })],
  CreateMultipartUpload: [4, input({ Key: file }, properties)],
  UploadPart: [5, input({ UploadId: uploadId, PartNumber: oneOf(1, 1, 2), Body: body })],
  UploadPartCopy: [2, input({ UploadId: uploadId, PartNumber: oneOf(1, 2), CopySource: file })],
  CompleteMultipartUpload: [5, write({ UploadId: uploadId })],
  AbortMultipartUpload: [1, input({ UploadId: uploadId })],
  ListParts: [2, input({ UploadId: uploadId }, { MaxParts: oneOf(1) })],
  ListMultipartUploads: [1, input({}, { Prefix: listing.Prefix })],
};

/** A request, or an event in Weir that must make no difference. */
export const steps: fc.Arbitrary<Request | "write-back" | "sync"> = fc.oneof(
  ...Object.entries(inputs).map(([name, [weight, each]]) => ({
    weight,
    arbitrary: each.map((drawn) => ({ name, input: drawn })),
  })),
  { weight: 5, arbitrary: oneOf("write-back", "sync") },
);

const existing = { ...properties, ACL: oneOf("public-read") };
const existingFile = input({ Key: file, Body: body }, existing);

/** The PutObject inputs that populate both buckets before one of them is mounted. */
export const populations = fc.uniqueArray(
  fc.oneof(existingFile, existingFile, input({ Key: marker, Body: oneOf("") }, existing)),
  { selector: (each) => each["Key"], maxLength: 10, size: "max" },
);

/** A write or deletion of a key that another writer has just written or deleted. */
export const contestedSteps: fc.Arbitrary<Request> = key.chain((name) => {
  const [Key, Body] = [oneOf(name), name.endsWith("/") ? oneOf("") : body];
  const change = (put: fc.Arbitrary<Input>, remove: fc.Arbitrary<Input>) =>
    fc.oneof(
      fc.record({ name: oneOf("PutObject"), input: put }),
      fc.record({ name: oneOf("DeleteObject"), input: remove }),
    );
  const ours = change(write({ Key, Body }, properties), input({ Key }, { IfMatch: etag }));
  const theirs = change(input({ Key, Body }, existing), input({ Key }));
  return fc.tuple(ours, theirs).map(([request, outside]) => ({ ...request, outside }));
});
