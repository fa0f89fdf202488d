/**
 * Corrects Ceph 16 where it departs from the AWS S3 API Reference, which Weir follows:
 *
 * - It ignores most conditions of writes, deletions and copy sources.
 * - A copy ignores the tagging directive and returns the ETag without quotes. The source of a part
 *   is decoded twice.
 * - A multipart upload ignores tags, has other errors for an unknown id, and returns no ETag on
 *   completion. It cannot complete with only some parts, so that is not compared.
 * - It lacks GetObjectAttributes, sends a tag count of 0, and lists no ETag after
 *   DeleteObjectTagging. It has no `partNumber` and no `x-amz-checksum-*`, so those are not compared.
 *
 * Times, owners, regions, upload ids, pagination tokens and the order of DeleteObjects results are
 * not compared either.
 */
import type { Outcome, Send } from "./endpoint.ts";
import type { Input } from "./requests.ts";

const noSuchKey = { status: 404, code: "NoSuchKey" };
const preconditionFailed = { status: 412, code: "PreconditionFailed" };
const noSuchUpload = { status: 404, code: "NoSuchUpload" };

interface Part {
  readonly PartNumber: number;
  readonly ETag: string;
  readonly Size: number;
}

function sourceOf({ Bucket, CopySource }: Input) {
  return { Bucket, Key: decodeURIComponent(CopySource as string).replace(/^.*?\//, "") };
}

function tagSetOf({ Tagging }: Input) {
  const tags = [...new URLSearchParams(Tagging as string | undefined)];
  return tags.map(([Key, Value]) => ({ Key, Value }));
}

export function likeAws(send: Send): Send {
  /** By upload id. Ceph ignores the tags of a multipart upload. */
  const uploadTags = new Map<unknown, unknown[]>();
  const head = ({ Bucket, Key }: Input) => send("HeadObject", { Bucket, Key });
  const listParts = ({ Bucket, Key, UploadId }: Input) =>
    send("ListParts", { Bucket, Key, UploadId });

  /** Evaluates the conditions of a write, most of which Ceph ignores. */
  const write: Send = async (name, { IfMatch, IfNoneMatch, ...input }) => {
    if ((IfMatch ?? IfNoneMatch) === undefined) return send(name, input);
    const { ETag } = await head(input);
    if (ETag !== undefined && ETag !== IfMatch) return preconditionFailed;
    if (ETag !== IfMatch && name !== "DeleteObject") return noSuchKey;
    return send(name, input);
  };

  /** Ceph ignores the source's conditions, and mixes up the two directives. */
  const copy: Send = async (name, input) => {
    const { Bucket, Key, CopySourceIfMatch, MetadataDirective, TaggingDirective } = input;
    const source = sourceOf(input);
    const { ETag } = await head(source);
    if (ETag === undefined) return noSuchKey;
    if ((CopySourceIfMatch ?? ETag) !== ETag) return preconditionFailed;
    if (source.Key === Key && MetadataDirective !== "REPLACE") return send(name, input);
    const TagSet =
      TaggingDirective === "REPLACE"
        ? tagSetOf(input)
        : ((await send("GetObjectTagging", source))["TagSet"] as unknown[]);
    const outcome = await write(name, input);
    if (outcome.status !== 200) return outcome;
    await send(TagSet.length > 0 ? "PutObjectTagging" : "DeleteObjectTagging", {
      Bucket,
      Key,
      Tagging: { TagSet },
    });
    return { ...outcome, CopyObjectResult: { ETag } };
  };

  const complete: Send = async (name, input) => {
    const { Parts } = input["MultipartUpload"] as { Parts: Part[] };
    const stored = ((await listParts(input))["Parts"] ?? []) as Part[];
    // Errors in the parts take precedence over conditions.
    if (Parts.length > stored.length) return { status: 400, code: "InvalidPart" };
    if (Parts.length > 1 && stored[0]!.Size < 5 * 1024 ** 2) return send(name, input);
    const outcome = await write(name, input);
    if (outcome.status !== 200) return outcome;
    const { Bucket, Key, UploadId } = input;
    const TagSet = uploadTags.get(UploadId)!;
    if (TagSet.length > 0) await send("PutObjectTagging", { Bucket, Key, Tagging: { TagSet } });
    return { ...outcome, ETag: (await head(input))["ETag"] };
  };

  const corrections: Record<string, Send> = {
    PutObject: write,
    DeleteObject: write,
    CopyObject: copy,
    async CreateMultipartUpload(name, input) {
      const outcome = await send(name, input);
      uploadTags.set(outcome["UploadId"], tagSetOf(input));
      return outcome;
    },
    CompleteMultipartUpload: complete,
    /** Ceph decodes the source's key twice. */
    async UploadPartCopy(_name, input) {
      const source = await send("GetObject", sourceOf(input));
      if (source.status !== 200) return source;
      const { status, ETag } = await send("UploadPart", {
        ...input,
        Body: Buffer.from(source["Body"] as string),
      });
      return { status, CopyPartResult: { ETag } };
    },
    async GetObjectAttributes(_name, input) {
      const { status, ETag, ContentLength } = await head(input);
      if (status === 404) return noSuchKey;
      return { status, ETag: (ETag as string).slice(1, -1), ObjectSize: ContentLength };
    },
  };

  return async (name, input) => {
    const namesUpload = "UploadId" in input && name !== "HeadObject";
    if (namesUpload && (await listParts(input)).status === 404) return noSuchUpload;
    const outcome = await (corrections[name] ?? send)(name, input);
    if (outcome["TagCount"] === 0) delete outcome["TagCount"];
    // After DeleteObjectTagging, listings lack the object's ETag.
    for (const object of (outcome["Contents"] ?? outcome["Versions"] ?? []) as Outcome[]) {
      if (object["ETag"] === '""') object["ETag"] = (await head({ ...input, ...object }))["ETag"];
    }
    return outcome;
  };
}
