/**
 * Reads ranges of a repository's files. The Hub redirects a small file to a path of its own, and one in
 * Git LFS or Xet to a signed URL on a CDN, which lasts about an hour. Each such request counts against a rate
 * limit that one large model would exceed, so all ranges of a file share one redirect.
 *
 * The URL's parameters differ between the CDNs, and depend on their clocks. So it is used until it is refused.
 */
import { lru } from "../../lib/collections/lru.ts";
import { checkedContent } from "../../lib/commit-files.ts";
import { WeirError } from "../../lib/errors.ts";
import { unpinFingerprint } from "../../lib/pinned-fingerprints.ts";
import { isUnlinkedPath } from "../../lib/reserved-names.ts";
import { raced } from "../../lib/abort.ts";
import { discard, type HttpRequest, type HttpResponse, redirectOf } from "../http/client.ts";
import { componentsOf, joinPath, textOf } from "../paths.ts";
import { checkedRange, resumedRead } from "../ranged-reads.ts";
import type { ReadOptions } from "../types.ts";
import type { Repository } from "./repository.ts";

/** A file's URL on the Hub, and its digest. */
interface HubFile {
  readonly url: URL;
  readonly digest: string;
}

/** S3 answers an expired signature with 400 or 403, and CloudFront with 403. */
const expiredStatuses = new Set([400, 401, 403, 404, 410]);

export class Downloads {
  readonly #repository: Repository;
  /** By the URL on the Hub. A signed URL has about 2 KB. */
  readonly #locations = lru<string, Promise<URL>>(4096);

  constructor(repository: Repository) {
    this.#repository = repository;
  }

  /** Like `UnderFileSystem.read`. @throws WeirError `Corrupt` if a whole file has another digest */
  async *read(path: string, options: ReadOptions, operation: string): AsyncIterable<Uint8Array> {
    const { fingerprint = "", size, signal, buffered, into } = options;
    const { fingerprint: digest, versionId: commit } = unpinFingerprint(fingerprint);
    if (commit === undefined || isUnlinkedPath(path))
      throw new WeirError("NotFound", `${operation}: it is no file of a commit`);
    const name = textOf(componentsOf(path, operation).join("/"));
    const url = this.#repository.urlOf(commit, joinPath(this.#repository.address.prefix, name));
    const isWhole = options.offset === 0 && size !== undefined && options.length >= size;
    const chunks = resumedRead(options, operation, async (rest, headers) => {
      const request = { method: "GET", url, headers, signal, isBulk: !buffered } as const;
      // The only range of a file gains nothing from a separate request for its location.
      const response = await (isWhole
        ? this.#repository.send(request, operation)
        : this.#sendToLocation({ url, digest }, request, operation));
      if (response.status !== 416) this.#repository.requireSuccess(response, operation);
      const contentLength = response.headers["content-length"];
      const described = {
        status: response.status,
        contentRange: response.headers["content-range"],
        contentLength,
        storedSize: contentLength === undefined ? size : undefined,
        isConverted: (response.headers["content-encoding"] ?? "identity") !== "identity",
        mayIgnoreRange: true,
        body: response.body,
        discard: () => discard(response),
      };
      return checkedRange({ ...rest, size, into }, described, operation);
    });
    yield* isWhole ? checkedContent(chunks, { fingerprint, size }, operation) : chunks;
  }

  async #sendToLocation(file: HubFile, request: HttpRequest, operation: string) {
    const key = file.url.href;
    for (let isRenewed = false; ; isRenewed = true) {
      const location = this.#locations.get(key) ?? this.#locate(file, operation);
      // Other readers share the request for the location, so this one's signal must not end it.
      const url = await (request.signal ? raced(location, request.signal) : location);
      const response = await this.#repository.send({ ...request, url }, operation);
      if (!expiredStatuses.has(response.status)) return response;
      // Many ranges find the expiry together. Only the first forgets the URL, and the others share its new one.
      if (this.#locations.peek(key) === location) this.#locations.delete(key);
      if (isRenewed) return response;
      discard(response);
    }
  }

  #locate(file: HubFile, operation: string): Promise<URL> {
    const [key, location] = [file.url.href, this.#findLocation(file, operation)];
    this.#locations.set(key, location);
    location.catch(() => this.#locations.peek(key) === location && this.#locations.delete(key));
    return location;
  }

  /**
   * Asks as huggingface_hub does: with HEAD, and without a range, to which a signature could be bound. It
   * follows the redirect of a renamed repository, but not that to the file, which is signed only for GET.
   */
  async #findLocation({ url, digest }: HubFile, operation: string): Promise<URL> {
    const isLast = (target: URL, { headers }: HttpResponse) =>
      "x-linked-etag" in headers || !this.#repository.isHub(target);
    const request = { method: "HEAD", url, headers: { "accept-encoding": "identity" } } as const;
    const response = await this.#repository.send(request, operation, isLast);
    this.#repository.requireSuccess(response, operation);
    discard(response);
    // A mirror that ignores the commit must not add another version's ranges to the cached ones.
    if (!String(response.headers["x-linked-etag"] ?? digest).includes(digest))
      throw new WeirError(
        "Stale",
        `${operation}: the server has another version than it has listed`,
      );
    return redirectOf(response, response.url) ?? response.url;
  }
}
