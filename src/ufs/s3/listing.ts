/** Sends ListObjectsV2 requests. The functions throw the SDK's errors as well as WeirErrors. */
import { WeirError } from "../../lib/errors.ts";
import { fullPage } from "../object-store/full-pages.ts";
import { compareKeys } from "../object-store/keys.ts";
import type { ListedPage } from "../object-store/responses.ts";
import { type KeyRange, pageLimit } from "../object-store/store.ts";
import { ListingDocument } from "./listing-document.ts";
import { type Connection, controlled } from "./requests.ts";

/** Like `ObjectStore.list`, for the code below a store. */
export function listObjects(
  connection: Connection,
  range: KeyRange,
  operation: string,
  signal?: AbortSignal,
): Promise<ListedPage> {
  const fetch = (token: string | undefined, limit: number) =>
    requestPage(connection, { ...range, token, limit }, operation, signal);
  return fullPage(fetch, { ...range, pageLimit }, operation);
}

/** Implements `ObjectStore.listPage`. */
export async function requestPage(
  { sdk, client, bucket }: Connection,
  range: KeyRange,
  operation: string,
  abortSignal?: AbortSignal,
): Promise<ListedPage> {
  const input = {
    Bucket: bucket,
    Prefix: range.prefix,
    Delimiter: range.delimiter,
    StartAfter: range.startAfter,
    ContinuationToken: range.token,
    MaxKeys: Math.min(range.limit, pageLimit),
    EncodingType: "url",
  } as const;
  const document = new ListingDocument(operation);
  const control = { abortSignal, isShortRead: true, onDocument: document.onDocument };
  await client.send(new sdk.ListObjectsV2Command(controlled(input, control)));

  const { entries, fields, isTruncated } = document;
  const tagged = (wanted: string) => entries.filter(({ tag }) => tag === wanted);
  const keys = tagged("Contents").map((each) => document.objectOf(each));
  const prefixes = tagged("CommonPrefixes").map(({ Prefix }) => document.decoded(Prefix));
  const lastKey = [keys.at(-1)?.key ?? "", prefixes.at(-1) ?? ""].sort(compareKeys)[1]!;
  const token = isTruncated ? fields.get("NextContinuationToken") : undefined;
  // Taking this page for the last one would drop all later files.
  if (isTruncated && !token) {
    const reason = "the listing goes on, but has no token; the server must support ListObjectsV2";
    throw new WeirError("ProtocolError", `${operation}: ${reason}`);
  }
  return { keys, prefixes, lastKey, token };
}
