/** Converts S3 responses to the types that all object stores share. */
import type { ListObjectsV2Output } from "@aws-sdk/client-s3";
import type { ListedPage } from "../object-store/responses.ts";

/** Decodes a key listed with `EncodingType: "url"`. Both `+` and `%20` stand for a space. */
export function decodeListed(encoded: string): string {
  return decodeURIComponent(encoded.replaceAll("+", " "));
}

export function toPage(response: ListObjectsV2Output): ListedPage {
  const keys = (response.Contents ?? []).map((each) => ({
    key: decodeListed(each.Key ?? ""),
    size: each.Size ?? 0,
    etag: each.ETag ?? "",
    modified: each.LastModified,
  }));
  const prefixes = (response.CommonPrefixes ?? []).map((each) => decodeListed(each.Prefix ?? ""));
  const ends = [keys.at(-1)?.key, prefixes.at(-1)].filter((each) => each !== undefined);
  // Compare UTF-8 bytes as S3 does, because JavaScript's string order can differ.
  const greatest = ends.sort((a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b))).at(-1);
  const token = response.IsTruncated === true ? response.NextContinuationToken : undefined;
  return { keys, prefixes, lastKey: greatest ?? "", token };
}

/** The value of x-amz-copy-source. */
export function copySource(bucket: string, key: string): string {
  return `${bucket}/${key.split("/").map(encodeURIComponent).join("/")}`;
}
