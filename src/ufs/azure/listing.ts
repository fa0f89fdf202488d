/**
 * Lists blobs after a given key. The Blob service continues a listing from an opaque marker, so the
 * markers of recent pages are remembered. Otherwise every page would start from the first blob.
 *
 * Invariant: a marker is reused only for keys after one that it has returned. It points at the
 * blob that was next at the time, and would skip blobs that were since created before that one.
 */
import type { BlobItem, BlobPrefix, ContainerClient } from "@azure/storage-blob";
import { LRUCache } from "lru-cache";
import { compareKeys } from "../object-store/keys.ts";
import type { ListedObject, ListedPage } from "../object-store/responses.ts";
import { type KeyRange, pageLimit } from "../object-store/store.ts";
import { request } from "./requests.ts";

interface Bookmark {
  readonly marker: string;
  /** The first key that the marker returned. */
  readonly key: string;
}

interface Segment {
  readonly segment: { readonly blobItems: BlobItem[]; readonly blobPrefixes?: BlobPrefix[] };
  readonly continuationToken?: string;
}

const bookmarksPerPrefix = 16;
/**
 * The characters that UTF-16 and UTF-8 order differently. The service does not promise byte order,
 * so a name with one of them cannot be the boundary of a page.
 */
const ambiguousOrder = /[\ud800-\uffff]/;

export class BlobLister {
  readonly #client: ContainerClient;
  /** By delimiter and prefix, newest last. */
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
    // The service may return a short or empty page before the end. A limit of 1 only tests whether
    // a blob exists, so it needs no boundary.
    const isFull = () =>
      keys.length + prefixes.length >= limit && (limit === 1 || isBoundary(lastKey));
    let size = startAfter === "" ? limit : pageLimit;
    do {
      const { segment, continuationToken } = await this.#fetch(
        { ...range, token, limit: size },
        operation,
        signal,
      );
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
    } while (token !== undefined && !isFull());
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
      return (await listing.byPage(page).next()).value as Segment;
    });
  }
}

function objectOf({ name, properties }: BlobItem): ListedObject {
  const { contentLength = 0, etag, lastModified } = properties;
  return { key: name, size: contentLength, etag, modified: lastModified };
}
