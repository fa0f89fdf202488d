/** Requests about the versions in a bucket, without the differences between servers. */
import { WeirError } from "../../../lib/errors.ts";
import { isImpossibleKey, s3Error } from "../../errors.ts";
import type { ListedObject } from "../../object-store/responses.ts";
import { ListingDocument } from "../listing-document.ts";
import { type Connection, controlled } from "../requests.ts";

export interface Version extends ListedObject {
  /** "null" for an object that was written without versioning. */
  readonly pinnedVersion: string;
  readonly isDeleteMarker: boolean;
}

/** A position in a listing: after one version of a key, or after a whole key. */
export interface VersionCursor {
  readonly key: string;
  readonly versionId?: string | undefined;
}

export interface VersionRange {
  readonly prefix: string;
  /** Without a version id, Ceph lists the versions of this key again. */
  readonly after?: VersionCursor | undefined;
  readonly limit: number;
}

export interface VersionPage {
  /** In key order, and for each key from the newest to the oldest. */
  readonly versions: readonly Version[];
  readonly isTruncated: boolean;
  /** The server's own position after this page, for a page without entries. */
  readonly next: VersionCursor;
}

/** Sends one ListObjectVersions request. @throws WeirError */
export async function listVersions(
  { sdk, client, bucket }: Connection,
  { prefix, after, limit }: VersionRange,
  operation: string,
  signal?: AbortSignal,
): Promise<VersionPage> {
  const input = {
    Bucket: bucket,
    Prefix: prefix,
    KeyMarker: after?.key,
    VersionIdMarker: after?.versionId,
    MaxKeys: limit,
    EncodingType: "url",
  } as const;
  const document = new ListingDocument(operation);
  const control = { abortSignal: signal, isShortRead: true, onDocument: document.onDocument };
  await client
    .send(new sdk.ListObjectVersionsCommand(controlled(input, control)))
    .catch((thrown: unknown) => {
      if (!isImpossibleKey(thrown)) throw s3Error(thrown, operation, signal);
    });
  const { entries, fields, isTruncated } = document;
  const versions = entries
    .filter(({ tag }) => tag === "Version" || tag === "DeleteMarker")
    .map((entry) => ({
      ...document.objectOf(entry),
      pinnedVersion: entry.VersionId || "null",
      isDeleteMarker: entry.tag === "DeleteMarker",
    }));
  // Ceph does not encode NextKeyMarker, so it must not be decoded unless it is needed.
  const key = versions.length === 0 ? document.decoded(fields.get("NextKeyMarker") ?? "") : "";
  const next = { key, versionId: fields.get("NextVersionIdMarker") || undefined };
  if (isTruncated && versions.length === 0 && key === "")
    throw new WeirError("ProtocolError", `${operation}: the listing goes on, but has no marker`);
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
