/** A UFS on an S3 bucket or prefix. */
import { asOfOption } from "../../lib/as-of.ts";
import { mountRefusal } from "../errors.ts";
import { maxHoleBytes } from "../holes.ts";
import type { StoreClock } from "../object-store/clock.ts";
import { type HiddenKey, withEncryption } from "../object-store/encrypting-store.ts";
import { ObjectFileSystem } from "../object-store/file-system.ts";
import type { UnderFileSystem, Warn } from "../types.ts";
import { requireHistory } from "./history/check.ts";
import { clientOf } from "./client.ts";
import { measureClock } from "./middleware.ts";
import { bucketOptionsOf, refuseDirectoryBucket } from "./options.ts";
import { SeaweedAwareBucket } from "./seaweedfs.ts";
import type { OnRequest } from "../request-kinds.ts";

/**
 * Opens the UFS. Contacts a server only for the trial of a role or of an as-of mount.
 * @throws WeirError `InvalidArgument` for bad options or a directory bucket; as `clientOf` and `requireHistory`
 */
export async function openS3(
  { bucket, prefix }: { readonly bucket: string; readonly prefix: string },
  options: Readonly<Record<string, string>>,
  nowMs: () => number = Date.now,
  warn: Warn = () => undefined,
  {
    readOnly,
    isTrial,
    hiddenKey,
    storeClock,
    onRequest,
  }: {
    readOnly?: boolean;
    isTrial?: boolean | undefined;
    hiddenKey?: HiddenKey | undefined;
    storeClock?: StoreClock | undefined;
    onRequest?: OnRequest | undefined;
  } = {},
): Promise<UnderFileSystem> {
  const uri = prefix === "" ? `s3://${bucket}` : `s3://${bucket}/${prefix}`;
  if (isTrial === true) refuseDirectoryBucket(bucket, mountRefusal(uri));
  const sdk = await import("@aws-sdk/client-s3");
  const max = maxHoleBytes(options, mountRefusal(uri));
  const bucketOptions = bucketOptionsOf(options, uri, Object.values(sdk.StorageClass));
  const asOfMs = asOfMsOf(options[asOfOption], { uri, readOnly });
  const client = await clientOf(sdk, options, uri, { bucketOptions, isTrial, onRequest });
  const s3Bucket = new SeaweedAwareBucket(
    { sdk, client, bucket, root: prefix, nowMs, warn, asOfMs },
    bucketOptions,
  );
  if (storeClock !== undefined) measureClock(client, storeClock);
  if (asOfMs !== undefined && isTrial === true) {
    const connection = { sdk, client, bucket };
    const use = { operation: `Cannot use ${uri}`, asOfMs, user: "an as-of mount" };
    await requireHistory(connection, s3Bucket, use).catch((thrown: unknown) => {
      s3Bucket.close();
      throw thrown;
    });
  }
  const store = withEncryption(s3Bucket, hiddenKey, options, mountRefusal(uri));
  if (readOnly !== true) s3Bucket.scheduleSweeps();
  return new ObjectFileSystem(uri, store, max);
}

/** Accepts only an exact instant, because every worker parses the option by itself. */
function asOfMsOf(
  text: string | undefined,
  { uri, readOnly }: { readonly uri: string; readonly readOnly: boolean | undefined },
): number | undefined {
  if (text === undefined) return undefined;
  if (readOnly === true && new Date(text).toJSON() === text) return Date.parse(text);
  throw mountRefusal(uri)(`the option ${asOfOption} is reserved; use weir fs mount --as-of`);
}
