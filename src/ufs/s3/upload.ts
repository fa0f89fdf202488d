/** Uploads a stream as one object: a single PUT up to 16 MiB, a multipart upload above that. */
import { createHash } from "node:crypto";
import type { CompletedPart, PutObjectCommandInput, S3Client } from "@aws-sdk/client-s3";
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
import type { DirectSender } from "./direct.ts";
import { putRequest } from "./direct-requests.ts";
import type { Assumed, Condition, Fence } from "./fence.ts";
import { reportingDate, type Sdk } from "./middleware.ts";
import { completing, type MultipartUploads, type OpenUpload } from "./multipart.ts";

/** Middleware at this step runs inside the SDK's retry loop. */
const eachAttempt = { step: "deserialize" } as const;

export interface Upload extends PartOptions {
  readonly sdk: Sdk;
  readonly client: S3Client;
  readonly direct: DirectSender;
  /** Changes a direct request as the client's middleware would. */
  readonly adapt: (input: PutObjectCommandInput) => PutObjectCommandInput;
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
  const { direct, bucket, key, properties, signal, onWritten } = upload;
  return upload.fence.put({ ...upload, look: upload.check }, async (condition) => {
    const object = { ...properties, Bucket: bucket, Key: key, Body: body, ...condition };
    const beforeSend = () => refuseIfAborted(signal, upload.operation);
    const request = putRequest(upload.adapt(object), { beforeSend, onDate: onWritten });
    const command = () => {
      const put = reportingDate(new upload.sdk.PutObjectCommand(object), onWritten);
      put.middlewareStack.add(unlessCancelled(upload), eachAttempt);
      return put;
    };
    const made = await withGrace(signal, (late) => direct.send(request, command, late.abortSignal));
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
  const command = completing(open, new upload.sdk.CompleteMultipartUploadCommand(all));
  reportingDate(command, upload.onWritten);
  command.middlewareStack.add(unlessCancelled(upload), eachAttempt);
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
  const command = new upload.sdk.UploadPartCommand({ ...part, Body: body });
  command.middlewareStack.add(unlessCancelled(upload), eachAttempt);
  // Let a part that is on its way arrive, because the next attempt can use it.
  const { ETag } = await withGrace(upload.signal, (options) =>
    upload.client.send(command, options),
  );
  return { ETag, PartNumber: part.PartNumber };
}

/** Returns middleware that prevents new attempts once the upload is cancelled. */
function unlessCancelled({ signal, operation }: Upload) {
  return <Input, Output>(next: (input: Input) => Promise<Output>) =>
    async (input: Input): Promise<Output> => {
      refuseIfAborted(signal, operation);
      return await next(input);
    };
}
