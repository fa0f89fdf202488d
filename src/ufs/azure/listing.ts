/**
 * Lists blobs after a given key. The Blob service continues a listing from an opaque marker, so the
 * markers of recent pages are remembered. Otherwise every page would start from the first blob.
 *
 * Invariant: a marker is reused only to list keys after the first key of its page. It points at
 * that key, so it would skip any blob that has since been created just before it.
 */
import type { BlobItem, BlobPrefix, ContainerClient } from "@azure/storage-blob";
import { LRUCache } from "lru-cache";
import { WeirError } from "../../lib/errors.ts";
import { decodeXmlText } from "../../lib/xml-text.ts";
import { compareKeys } from "../object-store/keys.ts";
import type { ListedObject, ListedPage } from "../object-store/responses.ts";
import { type KeyRange, pageLimit } from "../object-store/store.ts";
import { notePage } from "../resilience/progress.ts";
import { requireFlatListing } from "./data-lake.ts";
import { request } from "./requests.ts";

interface Bookmark {
  readonly marker: string;
  /** The first key of the page that starts at this marker. */
  readonly key: string;
}

interface Segment {
  readonly segment: { readonly blobItems: BlobItem[]; readonly blobPrefixes?: BlobPrefix[] };
  readonly continuationToken?: string | undefined;
  readonly _response: { readonly bodyAsText: string };
}

const bookmarksPerPrefix = 16;
/**
 * Matches the characters that sort differently in UTF-16 and UTF-8. Azure does not say which order
 * it lists in, so a page must not end at a name that contains one.
 */
const ambiguousOrder = /[\ud800-\uffff]/;

export class BlobLister {
  readonly #client: ContainerClient;
  /** Continuation markers of recent listings, keyed by delimiter and prefix, newest last. */
  readonly #bookmarks = new LRUCache<string, readonly Bookmark[]>({ max: 256 });

  constructor(client: ContainerClient) {
    this.#client = client;
  }

  async list(range: KeyRange, operation: string, signal?: AbortSignal): Promise<ListedPage> {
    const { prefix, delimiter = "", startAfter = "", limit } = range;
    const id = `${delimiter}:${prefix}`;
    const isWanted = (key: string) => compareKeys(key, startAfter) > 0;
    const isBoundary = (key: string) => !ambiguousOrder.test(key.slice(prefix.length));
    const keys: ListedObject[] = [];
    const prefixes: string[] = [];
    let lastKey = "";
    let token =
      range.token ?? this.#bookmarks.get(id)?.findLast(({ key }) => !isWanted(key))?.marker;
    // Keep listing until the last key is a safe place to resume. A limit of 1 is only an existence
    // test and never resumes.
    const canEnd = () => limit === 1 || isBoundary(lastKey);
    let size = startAfter === "" ? limit : pageLimit;
    let sent: string | undefined;
    do {
      sent = token;
      const { segment, continuationToken } = await this.#fetch(
        { ...range, token, limit: size },
        operation,
        signal,
      );
      notePage();
      const objects = segment.blobItems.map(objectOf);
      const directories = (segment.blobPrefixes ?? []).map(({ name }) => name);
      keys.push(...objects.filter(({ key }) => isWanted(key)));
      prefixes.push(...directories.filter(isWanted));
      const names = [...objects.map(({ key }) => key), ...directories].sort(compareKeys);
      this.#remember(id, token, names.find(isBoundary));
      const greatest = names.findLast(isWanted) ?? "";
      if (compareKeys(greatest, lastKey) > 0) lastKey = greatest;
      token = continuationToken || undefined;
      size = pageLimit;
    } while (token !== undefined && token !== sent && !canEnd());
    return { keys: keys.sort((a, b) => compareKeys(a.key, b.key)), prefixes, lastKey, token };
  }

  #remember(id: string, marker: string | undefined, key: string | undefined): void {
    if (marker === undefined || key === undefined) return;
    const others = (this.#bookmarks.get(id) ?? []).filter((each) => each.marker !== marker);
    this.#bookmarks.set(id, [...others, { marker, key }].slice(-bookmarksPerPrefix));
  }

  #fetch(
    { prefix, delimiter, token, limit }: KeyRange,
    operation: string,
    signal: AbortSignal | undefined,
  ): Promise<Segment> {
    const page = {
      maxPageSize: limit,
      ...(token === undefined ? {} : { continuationToken: token }),
    };
    return request(operation, signal, async (options) => {
      const listing =
        delimiter === undefined
          ? this.#client.listBlobsFlat({ ...options, prefix })
          : this.#client.listBlobsByHierarchy(delimiter, { ...options, prefix });
      const found = (await listing.byPage(page).next()).value as Segment;
      const xml = found._response.bodyAsText;
      // The marker comes last, and the SDK's parser would take a part of a page for the last page.
      if (!xml.trimEnd().endsWith("</EnumerationResults>"))
        throw new WeirError("Unavailable", `${operation}: the listing was interrupted`);
      requireFlatListing(xml, operation);
      return withExactNames(found);
    });
  }
}

/**
 * Reads the names again from the response's text. The SDK's parser leaves character references such
 * as `&#xD;` undecoded and turns a literal CR into LF, so it reports blobs that do not exist.
 */
function withExactNames(page: Segment): Segment {
  const xml = page._response.bodyAsText;
  if (!/&#|\r/.test(xml)) return page;
  const renamed = <T extends { name: string }>(element: string, items: T[] = []) => {
    const names = [...xml.matchAll(new RegExp(`<${element}>\\s*<Name([^>]*)>([^<]*)`, "g"))];
    return items.map((item, i) => {
      const [, attributes, text] = names[i]!;
      // The SDK does decode a name that the service has percent-encoded.
      return attributes!.includes("true") ? item : { ...item, name: decodeXmlText(text!) };
    });
  };
  const blobItems = renamed("Blob", page.segment.blobItems);
  const blobPrefixes = renamed("BlobPrefix", page.segment.blobPrefixes);
  const continuationToken = decodeXmlText(/<NextMarker>([^<]*)/.exec(xml)?.[1] ?? "");
  return { ...page, segment: { blobItems, blobPrefixes }, continuationToken };
}

function objectOf({ name, properties }: BlobItem): ListedObject {
  const { contentLength = 0, etag, lastModified } = properties;
  return { key: name, size: contentLength, etag, modified: lastModified };
}
