/** Converts S3 responses to the types that all object stores share. */
import type { IncomingHttpHeaders } from "node:http";
import type { ListObjectsV2CommandOutput } from "@aws-sdk/client-s3";
import type { Head, ListedPage } from "../object-store/responses.ts";

/** Decodes a key listed with `EncodingType: "url"`. Both `+` and `%20` stand for a space. */
export function decodeListed(encoded: string): string {
  return decodeURIComponent(encoded.replaceAll("+", " "));
}

export function toPage(response: ListObjectsV2CommandOutput): ListedPage {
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

/** Extracts the user metadata and the modification time from raw response headers. */
export function headOf(headers: IncomingHttpHeaders): Head {
  const prefix = "x-amz-meta-";
  const Metadata: Record<string, string> = {};
  for (const [name, value] of Object.entries(headers)) {
    if (name.startsWith(prefix)) Metadata[name.slice(prefix.length)] = String(value);
  }
  const LastModified = new Date(Date.parse(headers["last-modified"] ?? "") || 0);
  return { Metadata, LastModified };
}
