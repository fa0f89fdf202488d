/** A UFS on an S3 bucket or prefix. */
import { mountRefusal } from "../errors.ts";
import { maxHoleBytes } from "../holes.ts";
import type { StoreClock } from "../object-store/clock.ts";
import { type HiddenKey, withEncryption } from "../object-store/encrypting-store.ts";
import { ObjectFileSystem } from "../object-store/file-system.ts";
import type { UnderFileSystem, Warn } from "../types.ts";
import { clientOf } from "./client.ts";
import { measureClock } from "./middleware.ts";
import { bucketOptionsOf } from "./options.ts";
import { SeaweedAwareBucket } from "./seaweedfs.ts";

/** Opens the UFS without contacting it. @throws WeirError `InvalidArgument` for bad options */
export async function openS3(
  { bucket, prefix }: { readonly bucket: string; readonly prefix: string },
  options: Readonly<Record<string, string>>,
  nowMs: () => number = Date.now,
  warn: Warn = () => undefined,
  {
    readOnly,
    hiddenKey,
    storeClock,
    onRequest,
  }: {
    readOnly?: boolean;
    hiddenKey?: HiddenKey | undefined;
    storeClock?: StoreClock | undefined;
    onRequest?: (() => void) | undefined;
  } = {},
): Promise<UnderFileSystem> {
  const uri = prefix === "" ? `s3://${bucket}` : `s3://${bucket}/${prefix}`;
  const sdk = await import("@aws-sdk/client-s3");
  const max = maxHoleBytes(options, mountRefusal(uri));
  const bucketOptions = bucketOptionsOf(options, uri, Object.values(sdk.StorageClass));
  const client = await clientOf(sdk, options, uri, bucketOptions);
  const s3Bucket = new SeaweedAwareBucket(
    { sdk, client, bucket, root: prefix, nowMs, warn, onRequest },
    bucketOptions,
    storeClock,
  );
  if (storeClock !== undefined) measureClock(client, storeClock);
  const store = withEncryption(s3Bucket, hiddenKey, options, mountRefusal(uri));
  if (readOnly !== true) s3Bucket.scheduleSweeps();
  return new ObjectFileSystem(uri, store, max);
}
