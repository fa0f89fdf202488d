/**
 * Uploads a stream as one object, with a single PUT or in parts (upload-plan.ts). The server copies the
 * parts that equal those of the replaced object.
 */
import { createHash } from "node:crypto";
import type { CompletedPart, S3Client } from "@aws-sdk/client-s3";
import { hasCode } from "../../lib/errors.ts";
import { isRefusal } from "../../lib/ufs-failures.ts";
import { isNoSuchObject, refuseIfAborted, s3Error } from "../errors.ts";
import {
  type PartOptions,
  runParts,
  sendParts,
  sendWhole,
  untimed,
  withGrace,
} from "../object-store/parts.ts";
import type { ObjectProperties } from "../object-store/properties.ts";
import { fingerprintOf } from "../object-store/responses.ts";
import { digestOf } from "../transfers/movers.ts";
import type { ByteRange, Unchanged } from "../types.ts";
import type { Assumed, Condition, Fence } from "./fence.ts";
import type { Sdk } from "./middleware.ts";
import { completing, type MultipartUploads, type OpenUpload } from "./multipart.ts";
import { controlled } from "./requests.ts";
import { checksumField, type UploadPlan } from "./upload-plan.ts";

interface Base extends Unchanged {
  readonly source: { readonly CopySource: string; readonly CopySourceIfMatch: string };
}

export interface Upload extends PartOptions {
  readonly sdk: Sdk;
  readonly client: S3Client;
  readonly bucket: string;
  readonly key: string;
  readonly properties: ObjectProperties;
  readonly plan: UploadPlan;
  readonly contentId: string | undefined;
  readonly permit: (() => void) | undefined;
  readonly fence: Fence;
  readonly assumed: Assumed | undefined;
  readonly uploads: MultipartUploads;
  readonly base: Base | undefined;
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
  const { plan, size } = target;
  return plan.parts === undefined
    ? sendWhole(source, { ...target, partBytes: size }, (body) => uploadWhole(target, body))
    : uploadParts(target, plan.parts, source);
}

function uploadWhole(upload: Upload, body: Buffer): Promise<string | undefined> {
  const { sdk, client, bucket, key, properties, plan, signal, onWritten } = upload;
  const given = { ...properties, ...checksumField(plan.checksum) };
  return upload.fence.put({ ...upload, look: upload.check }, async (condition) => {
    const object = { ...given, Bucket: bucket, Key: key, Body: body, ...condition };
    const control = { beforeAttempt: unlessCancelled(upload), onDate: onWritten };
    const made = await withGrace(signal, (late) =>
      client.send(new sdk.PutObjectCommand(controlled(object, { ...control, ...late }))),
    );
    return made.ETag;
  });
}

function uploadParts(
  upload: Upload,
  { sizes, checksums }: NonNullable<UploadPlan["parts"]>,
  source: AsyncIterable<Uint8Array>,
): Promise<string | undefined> {
  const { bucket, key, base, plan } = upload;
  return upload.uploads.run({ Bucket: bucket, Key: key }, upload, async (open, onPart) => {
    let to = 0;
    const parts = sizes.map(
      (size, index): PlannedPart => ({ PartNumber: index + 1, from: to, to: (to += size) }),
    );
    const checksumOf = (PartNumber: number) =>
      open.hasChecksums && checksumField(plan.checksum, checksums[PartNumber - 1]);
    if (base !== undefined) await copyUnchanged(upload, base, { open, parts, onPart });
    const copied = parts.filter(({ ETag }) => ETag !== undefined);
    const missing = parts.filter(({ ETag }) => ETag === undefined);
    base?.omit(copied);
    const partSizes = missing.map(({ from, to }) => to - from);
    const rest = { ...upload, partSizes, size: partSizes.reduce((sum, size) => sum + size, 0) };
    const sent = await sendParts(source, rest, async (body, number, signal) => {
      const { PartNumber } = missing[number - 1]!;
      onPart();
      const stored = await storedEtag(open, PartNumber, body);
      if (stored !== undefined) return { ETag: stored, PartNumber };
      const part = { ...open.upload, PartNumber, ...checksumOf(PartNumber) };
      return sendPart({ ...upload, signal }, part, body);
    });
    const completed = [...copied, ...sent]
      .map(({ ETag, PartNumber }) => ({ ETag, PartNumber, ...checksumOf(PartNumber!) }))
      .sort((a, b) => a.PartNumber! - b.PartNumber!);
    return upload.fence.put({ ...upload, look: upload.check }, (condition) =>
      untimed(upload, complete(upload, open, completed, condition)),
    );
  });
}

interface PlannedPart extends ByteRange {
  readonly PartNumber: number;
  /** Set once the server has copied the part. */
  ETag?: string | undefined;
}

/**
 * Has the server copy the unchanged parts, and sets their ETags. Stops at a refusal, which a policy or
 * the object's encryption can cause. The remaining parts are then sent like any other.
 */
async function copyUnchanged(
  upload: Upload,
  { ranges, source }: Base,
  { open, parts, onPart }: { open: OpenUpload; parts: readonly PlannedPart[]; onPart: () => void },
): Promise<void> {
  const { uploads, operation } = upload;
  const unchanged = parts.filter((part) =>
    ranges.some(({ from, to }) => from <= part.from && part.to <= to),
  );
  // A server that ignores the source stores an empty part, which S3 accepts only as the last one.
  for (const part of unchanged)
    if (part.PartNumber < parts.length) part.ETag = open.stored.get(part.PartNumber);
  const copy = async (part: PlannedPart, _: number, signal: AbortSignal) => {
    part.ETag ??= await uploads.copyPart(open.upload, source, part, { signal, operation });
    onPart();
  };
  await runParts(() => unchanged, upload, copy).catch(async (thrown: unknown) => {
    const error = s3Error(thrown, operation, upload.signal);
    if (!isRefusal(error) && !hasCode(error, "Stale", "NotFound")) throw thrown;
    // If another program has replaced the object, the rest would be sent in vain.
    await untimed(upload, upload.check());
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
  const { checksum } = upload.plan;
  const isWhole = open.hasChecksums && checksum?.value.includes("-") === false;
  const whole = isWhole && ({ ChecksumType: "FULL_OBJECT", ...checksumField(checksum) } as const);
  const all = { ...open.upload, MultipartUpload: { Parts: parts }, ...whole, ...condition };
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
  // A server's ETags need not be hexadecimal, and `update` would throw for those.
  for (const { ETag = "" } of parts) hash.update(Buffer.from(fingerprintOf(ETag), "hex"));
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
