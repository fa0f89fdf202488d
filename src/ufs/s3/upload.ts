/** Uploads a stream as one object: a single PUT up to 16 MiB, a multipart upload above that. */
import { createHash } from "node:crypto";
import type { CompletedPart, S3Client } from "@aws-sdk/client-s3";
import { isNoSuchObject, refuseIfAborted } from "../errors.ts";
import {
  digestOf,
  type PartOptions,
  sendParts,
  sendWhole,
  smallestPartBytes,
  untimed,
  withGrace,
} from "../object-store/parts.ts";
import type { ObjectProperties } from "../object-store/properties.ts";
import { fingerprintOf } from "../object-store/responses.ts";
import type { Assumed, Condition, Fence } from "./fence.ts";
import type { Sdk } from "./middleware.ts";
import { completing, type MultipartUploads, type OpenUpload } from "./multipart.ts";
import { controlled } from "./requests.ts";

export interface Upload extends PartOptions {
  readonly sdk: Sdk;
  readonly client: S3Client;
  readonly bucket: string;
  readonly key: string;
  readonly properties: ObjectProperties;
  readonly contentId: string | undefined;
  readonly permit: (() => void) | undefined;
  readonly fence: Fence;
  readonly assumed: Assumed | undefined;
  readonly uploads: MultipartUploads;
  /** Returns the key's current ETag, or undefined if there is no object. */
  readonly look: () => Promise<string | undefined>;
  /** As `look`, but throws `Conflict` unless the key has the expected version. */
  readonly check: () => Promise<string | undefined>;
  /** See `Conditional`. */
  readonly onWritten?: ((writtenSec: number) => void) | undefined;
}

/** Uploads the source. Returns the ETag if the server reports one. */
export function upload(
  target: Upload,
  source: AsyncIterable<Uint8Array>,
): Promise<string | undefined> {
  return target.size > smallestPartBytes
    ? uploadParts(target, source)
    : sendWhole(source, target, (body) => uploadWhole(target, body));
}

function uploadWhole(upload: Upload, body: Buffer): Promise<string | undefined> {
  const { sdk, client, bucket, key, properties, signal, onWritten } = upload;
  return upload.fence.put({ ...upload, look: upload.check }, async (condition) => {
    const object = { ...properties, Bucket: bucket, Key: key, Body: body, ...condition };
    const control = { beforeAttempt: unlessCancelled(upload), onDate: onWritten };
    const made = await withGrace(signal, (late) =>
      client.send(new sdk.PutObjectCommand(controlled(object, { ...control, ...late }))),
    );
    return made.ETag;
  });
}

function uploadParts(
  upload: Upload,
  source: AsyncIterable<Uint8Array>,
): Promise<string | undefined> {
  const target = { Bucket: upload.bucket, Key: upload.key };
  return upload.uploads.run(target, upload, async (open, onPart) => {
    const completed = await sendParts(source, upload, async (body, PartNumber) => {
      onPart();
      const stored = await storedEtag(open, PartNumber, body);
      if (stored !== undefined) return { ETag: stored, PartNumber };
      return sendPart(upload, { ...open.upload, PartNumber }, body);
    });
    return upload.fence.put({ ...upload, look: upload.check }, (condition) =>
      untimed(upload, complete(upload, open, completed, condition)),
    );
  });
}

/** Returns the ETag of a part that need not be sent again. Verifies it unless KMS prevents that. */
async function storedEtag(
  { stored, usesKms }: OpenUpload,
  partNumber: number,
  body: Buffer,
): Promise<string | undefined> {
  const etag = stored.get(partNumber);
  if (etag === undefined || usesKms) return etag;
  return fingerprintOf(etag) === (await digestOf("md5", body)).toString("hex") ? etag : undefined;
}

/** Completes the upload. After a lost response, recognizes success by the object's ETag. */
async function complete(
  upload: Upload,
  open: OpenUpload,
  parts: CompletedPart[],
  condition: Condition,
): Promise<string | undefined> {
  const all = { ...open.upload, MultipartUpload: { Parts: parts }, ...condition };
  const input = controlled(all, {
    beforeAttempt: unlessCancelled(upload),
    onDate: upload.onWritten,
  });
  const command = completing(open, new upload.sdk.CompleteMultipartUploadCommand(input));
  try {
    const made = await withGrace(upload.signal, (options) => upload.client.send(command, options));
    return made.ETag;
  } catch (thrown) {
    const made = etagOf(parts);
    if (!isNoSuchObject(thrown) || (await upload.look()) !== made) throw thrown;
    return made;
  }
}

/** Computes the standard multipart ETag: the MD5 of the parts' digests, plus the part count. */
function etagOf(parts: readonly CompletedPart[]): string {
  const hash = createHash("md5");
  for (const { ETag = "" } of parts) hash.update(fingerprintOf(ETag), "hex");
  return `${hash.digest("hex")}-${parts.length}`;
}

async function sendPart(
  upload: Upload,
  part: { Bucket: string; Key: string; UploadId: string; PartNumber: number },
  body: Buffer,
): Promise<CompletedPart> {
  const input = controlled({ ...part, Body: body }, { beforeAttempt: unlessCancelled(upload) });
  const command = new upload.sdk.UploadPartCommand(input);
  // Let a part that is on its way arrive, because the next attempt can use it.
  const { ETag } = await withGrace(upload.signal, (options) =>
    upload.client.send(command, options),
  );
  return { ETag, PartNumber: part.PartNumber };
}

/** Returns a check that prevents new attempts once the upload is cancelled. */
function unlessCancelled({ signal, operation }: Upload): () => void {
  return () => refuseIfAborted(signal, operation);
}
