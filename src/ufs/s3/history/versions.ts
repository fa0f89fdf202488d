/** Requests about the versions in a bucket, without the differences between servers. */
import type { ListObjectVersionsOutput, S3Client } from "@aws-sdk/client-s3";
import { Readable } from "node:stream";
import { buffer } from "node:stream/consumers";
import { isImpossibleKey, s3Error } from "../../errors.ts";
import type { ListedObject } from "../../object-store/responses.ts";
import type { Sdk } from "../middleware.ts";
import { controlled } from "../requests.ts";
import { decodeListed, requireListing } from "../responses.ts";

export interface Connection {
  readonly sdk: Sdk;
  readonly client: S3Client;
  readonly bucket: string;
}

export interface Version extends ListedObject {
  /** "null" for an object that was written without versioning. */
  readonly pinnedVersion: string;
  readonly isDeleteMarker: boolean;
}

/** A position in a listing: after one version of a key, or after a whole key. */
export interface Marker {
  readonly key: string;
  readonly versionId?: string | undefined;
}

export interface VersionRange {
  readonly prefix: string;
  /** Without a version id, Ceph lists the versions of this key again. */
  readonly after?: Marker | undefined;
  readonly limit: number;
}

export interface VersionPage {
  /** In key order, and for each key from the newest to the oldest. */
  readonly versions: readonly Version[];
  readonly isTruncated: boolean;
  /** The server's own position after this page, for a page without entries. */
  readonly next: Marker;
}

/** Sends one ListObjectVersions request. @throws WeirError */
export async function listVersions(
  { sdk, client, bucket }: Connection,
  { prefix, after, limit }: VersionRange,
  operation: string,
  signal?: AbortSignal,
): Promise<VersionPage> {
  const command = new sdk.ListObjectVersionsCommand({
    Bucket: bucket,
    Prefix: prefix,
    KeyMarker: after?.key,
    VersionIdMarker: after?.versionId,
    MaxKeys: limit,
    EncodingType: "url",
  });
  // The SDK puts versions and delete markers into two arrays. Their times cannot restore the order,
  // because those of AWS are whole seconds, so note it from the document.
  let order: readonly string[] = [];
  command.middlewareStack.add(
    (next) => async (args) => {
      const result = await next(args);
      const response = result.response as { statusCode: number; body: Readable };
      const document = await buffer(response.body);
      const xml = document.toString("latin1");
      if (response.statusCode === 200) requireListing(xml, operation);
      order = xml.match(/<(Version|DeleteMarker)>/g) ?? [];
      response.body = Readable.from([document]);
      return result;
    },
    { step: "deserialize", priority: "low" },
  );
  // Even empty options make the SDK run this command's middleware; see requests.ts.
  const page: ListObjectVersionsOutput = await client
    .send(command, signal ? { abortSignal: signal } : {})
    .catch((thrown: unknown) => {
      if (!isImpossibleKey(thrown)) throw s3Error(thrown, operation, signal);
      return {};
    });
  const [objects, markers] = [(page.Versions ?? []).values(), (page.DeleteMarkers ?? []).values()];
  const versions = order.map((tag): Version => {
    const isDeleteMarker = tag === "<DeleteMarker>";
    const entry: NonNullable<typeof page.Versions>[number] = (
      isDeleteMarker ? markers : objects
    ).next().value!;
    return {
      key: decodeListed(entry.Key ?? ""),
      size: entry.Size ?? 0,
      etag: entry.ETag ?? "",
      modified: entry.LastModified,
      pinnedVersion: entry.VersionId || "null",
      isDeleteMarker,
    };
  });
  const isTruncated = page.IsTruncated === true;
  // Ceph does not encode NextKeyMarker, so it must not be decoded unless it is needed.
  const key = versions.length === 0 ? decodeListed(page.NextKeyMarker ?? "") : "";
  const next = { key, versionId: page.NextVersionIdMarker || undefined };
  return { versions, isTruncated, next };
}

/**
 * Returns the bucket's versioning status, which is undefined if it was never enabled, and the time
 * of the server's clock, rounded down to a second. @throws WeirError
 */
export async function versioningOf({ sdk, client, bucket }: Connection, operation: string) {
  let nowMs = Date.now();
  const input = controlled({ Bucket: bucket }, { onDate: (sec) => void (nowMs = 1000 * sec) });
  const { Status } = await client
    .send(new sdk.GetBucketVersioningCommand(input))
    .catch((thrown: unknown) => Promise.reject(s3Error(thrown, operation)));
  return { status: Status || undefined, nowMs };
}
