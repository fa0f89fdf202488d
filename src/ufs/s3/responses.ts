/** Converts S3 responses to the types that all object stores share. */
import type { ListObjectsV2Output } from "@aws-sdk/client-s3";
import { WeirError } from "../../lib/errors.ts";
import type { ListedObject, ListedPage } from "../object-store/responses.ts";

/** Decodes a key listed with `EncodingType: "url"`. Both `+` and `%20` stand for a space. */
export function decodeListed(encoded: string): string {
  return /[+%]/.test(encoded) ? decodeURIComponent(encoded.replaceAll("+", " ")) : encoded;
}

/**
 * Refuses the successful response of something other than S3, such as a proxy's sign-in page. The SDK
 * would take it for an empty listing, and a sync would then drop all files.
 * @throws WeirError `UfsRejected`
 */
export function requireListing(xml: string, operation: string): void {
  if (/<(\w+:)?List\w+(Result|Response|Output)\b/.test(xml)) return;
  const reason = "the response is not a listing; check the endpoint, and any proxy before it";
  throw new WeirError("UfsRejected", `${operation}: ${reason}`);
}

const quote = '(?:"|&quot;|&#34;)';
/** An object in a listing, as the common servers write it. */
const usualContents = new RegExp(
  "<Contents><Key>([^<&\\s]*)</Key><LastModified>([\\d:.T-]*Z)</LastModified>" +
    `<ETag>${quote}([\\w-]+)${quote}</ETag>(?:<Checksum\\w+>\\w*</Checksum\\w+>)*` +
    "<Size>(\\d+)</Size>.*?</Contents>",
  "g",
);

/**
 * Takes the objects out of a ListObjectsV2 document, unless one of them has an unusual form. The SDK
 * would need ten times as long for them, which is half of the time to index a bucket.
 */
export function splitListing(xml: string): { objects: ListedObject[]; rest: string } {
  const objects: ListedObject[] = [];
  let [rest, end] = ["", 0];
  for (const { 0: all, 1: key, 2: time, 3: etag, 4: size, index } of xml.matchAll(usualContents)) {
    objects.push({
      key: decodeListed(key!),
      size: Number(size),
      etag: etag!,
      modified: new Date(time!),
    });
    rest += xml.slice(end, index);
    end = index + all.length;
  }
  rest += xml.slice(end);
  return /<Contents|<!/.test(rest) ? { objects: [], rest: xml } : { objects, rest };
}

/** `objects` are those that `splitListing` has taken out of the response. */
export function toPage(response: ListObjectsV2Output, objects: ListedObject[] = []): ListedPage {
  const keys =
    response.Contents?.map((each) => ({
      key: decodeListed(each.Key ?? ""),
      size: each.Size ?? 0,
      etag: each.ETag ?? "",
      modified: each.LastModified,
    })) ?? objects;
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
