/**
 * A read-only UFS on a web server. Files are accessed with HEAD and ranged GET requests.
 * Directories come from the server's listing pages or from an index file (names.ts).
 *
 * Invariants
 * 1. A fingerprint is the ETag, or else the modification time and size. Every response is checked
 *    against it, so a read never mixes two versions.
 * 2. A file is never buffered whole, even if the server ignores ranges.
 */
import type { IncomingHttpHeaders } from "node:http";
import pMap from "p-map";
import { WeirError } from "../../lib/errors.ts";
import { loadCaCertificates } from "./ca-certificates.ts";
import { refuseIfAborted, statusError, mountRefusal } from "../errors.ts";
import { isUriWithin } from "../../lib/ufs-uri.ts";
import { type DefaultRights, rightsByDefault, webDefaults } from "../../lib/default-rights.ts";
import { flagReader, readDefaults } from "../object-store/options.ts";
import {
  discard,
  type HttpRequest,
  type HttpResponse,
  HttpClient,
  readBody,
  redirectOf,
} from "./client.ts";
import { directoriesOf, escapedName, type Names, namesInPage } from "./names.ts";
import { requestConcurrency } from "../resilience/retries.ts";
import { cannot, internalComponentsOf, joinPath } from "../paths.ts";
import { checkedRange, resumedRead } from "../ranged-reads.ts";
import { readOnlyView } from "../read-only.ts";
import type { ReadOptions, UnderFileSystem } from "../types.ts";
import {
  type ListOptions,
  type UfsListEntry,
  type UfsPage,
  type UfsStat,
  defaultDirectory,
} from "../entries.ts";
import type { OnRequest } from "../request-kinds.ts";

/** Size limit for a listing page or index file, which is held in memory. */
const maxListingBytes = 64 * 1024 ** 2;
/** How long the index file and the most recent directory listing are cached. */
const listingMs = 60_000;

/** Opens the UFS without contacting it. @throws WeirError `InvalidArgument` for bad options */
export async function openHttp(
  uri: string,
  url: URL,
  options: Readonly<Record<string, string>>,
  onRequest?: OnRequest,
): Promise<UnderFileSystem> {
  const { user, password, token, index, caFile } = options;
  const refuse = mountRefusal(uri);
  if ((user === undefined) !== (password === undefined)) {
    throw refuse("one of user and password is missing, expected both or none");
  }
  if (user !== undefined && token !== undefined) {
    throw refuse("both user and token are set, expected only one");
  }
  const isConfined = flagReader(options, refuse)("confined", false);
  const defaults = readDefaults(options, refuse, webDefaults);
  const basic = `Basic ${Buffer.from(`${user ?? ""}:${password ?? ""}`).toString("base64")}`;
  const authorization = token === undefined ? basic : `Bearer ${token}`;
  const credentials =
    (user ?? token) === undefined ? undefined : { origin: url.origin, authorization };
  const client = await HttpClient.create(await loadCaCertificates(caFile, refuse), credentials);
  client.onRequest = onRequest;
  const files = new HttpFiles(uri, url, client, { index, isConfined, defaults });
  return readOnlyView(files, "HTTP mounts are read-only");
}

class HttpFiles {
  readonly uri: string;
  /** URL of the mount's root directory, ending with "/". */
  readonly #root: URL;
  readonly #client: HttpClient;
  /** Path of the index file, relative to the root. */
  readonly #index: string | undefined;
  /** Whether redirects and the index file must be below the root. */
  readonly #isConfined: boolean;
  readonly #directory: UfsStat;
  readonly #fileMode: number;
  #listed: { readonly path: string; readonly names: Names; readonly atMs: number } | undefined;
  #indexed: { readonly directories: ReadonlyMap<string, Names>; readonly atMs: number } | undefined;

  constructor(
    uri: string,
    root: URL,
    client: HttpClient,
    {
      index,
      isConfined,
      defaults,
    }: { index: string | undefined; isConfined: boolean; defaults: DefaultRights },
  ) {
    this.uri = uri;
    this.#root = root;
    this.#client = client;
    this.#index = index;
    this.#isConfined = isConfined;
    this.#directory = { ...defaultDirectory, ...rightsByDefault(defaults, "directory") };
    this.#fileMode = defaults.fileMode;
  }

  async list(path: string, options: ListOptions): Promise<UfsPage> {
    const { after = "", limit, signal, onProgress } = options;
    const operation = cannot(this, "list", path);
    // A limit of 0 only tests that the directory exists, so a stat is enough. The root is listed
    // anyway, so that mounting fails if the server provides no listings.
    if (limit === 0 && path !== "") {
      if ((await this.stat(path))?.kind === "directory") return { entries: [], last: false };
      throw new WeirError("NotFound", `${operation}: there is no such directory`);
    }
    const names = await this.#namesOf(path, after !== "", operation, signal);
    const rest = [...names.keys()].filter((name) => name > after).sort();
    const page = rest.slice(0, limit);
    const found = await pMap(
      page,
      async (name): Promise<UfsListEntry | undefined> => {
        refuseIfAborted(signal, operation);
        const below = joinPath(path, name);
        if (names.get(name) !== true) await options.pace?.();
        const stat =
          names.get(name) === true ? this.#directory : await this.#head(below, operation);
        onProgress?.();
        return stat && { name, ...stat };
      },
      requestConcurrency,
    );
    const entries = found.filter((entry) => entry !== undefined);
    if (page.length === rest.length) return { entries, last: true };
    return { entries, last: false, after: page.at(-1) };
  }

  async stat(path: string): Promise<UfsStat | undefined> {
    const operation = cannot(this, "stat", path);
    internalComponentsOf(path, operation);
    if (path === "") return this.#directory;
    if (this.#index === undefined) return this.#head(path, operation);
    const directories = await this.#directories(operation);
    return directories.has(path) ? this.#directory : this.#head(path, operation);
  }

  async *read(path: string, options: ReadOptions): AsyncIterable<Uint8Array> {
    const operation = cannot(this, "read", path);
    const url = this.#urlOf(path, operation);
    const { signal, buffered, into } = options;
    let { fingerprint } = options;
    yield* resumedRead(options, operation, async (rest, headers) => {
      const request = { method: "GET", url, headers, signal, isBulk: !buffered } as const;
      const response = await this.#follow(request, operation);
      const range = rangeIn(response, { ...rest, fingerprint, into }, operation);
      if (range !== undefined) fingerprint = fingerprintOf(response.headers, range.size);
      return range;
    });
  }

  close(): Promise<void> {
    this.#client.close();
    return Promise.resolve();
  }

  /** Like `HttpClient.follow`. @throws WeirError `PermissionDenied` if it leaves a confined mount */
  async #follow(
    request: HttpRequest,
    operation: string,
    stopAt: (target: URL) => boolean = () => false,
  ): Promise<HttpResponse> {
    const { origin, pathname } = this.#root;
    const escapes = (url: URL) =>
      this.#isConfined && !isUriWithin(url.origin + url.pathname, origin + pathname);
    if (!escapes(request.url)) {
      const stops = (target: URL) => escapes(target) || stopAt(target);
      const response = await this.#client.follow(request, operation, stops);
      const target = redirectOf(response, request.url);
      if (target === undefined || stopAt(target)) return response;
      discard(response);
    }
    const reason = "a redirect or the index leads out of the mount, which needs confined=false";
    throw new WeirError("PermissionDenied", `${operation}: ${reason}`);
  }

  /** Returns the status of a path, or undefined if it does not exist. */
  async #head(path: string, operation: string): Promise<UfsStat | undefined> {
    const url = this.#urlOf(path, operation);
    const headers = { "accept-encoding": "identity" };
    // Servers redirect a directory URL to the same URL with a trailing slash.
    const isDirectory = (target: URL) => target.pathname === `${url.pathname}/`;
    const head = { method: "HEAD", url, headers } as const;
    let response = await this.#follow(head, operation, isDirectory);
    discard(response);
    const lacksLength = response.status === 200 && response.headers["content-length"] === undefined;
    // A redirect to a URL that is signed for GET makes HEAD fail with 403.
    if (lacksLength || [400, 403, 405, 501].includes(response.status)) {
      const first = { method: "GET", url, headers: { ...headers, range: "bytes=0-0" } } as const;
      response = await this.#follow(first, operation, isDirectory);
      response.body.destroy();
    }
    const target = redirectOf(response, url);
    if (target !== undefined && isDirectory(target)) return this.#directory;
    if (response.status === 404 || response.status === 410) return undefined;
    // Status 416 (range not satisfiable) for byte 0 means that the file is empty.
    const size = response.status === 416 ? 0 : sizeIn(response, operation);
    const modified = Date.parse(response.headers["last-modified"] ?? "");
    return {
      ...this.#directory,
      kind: "file",
      size,
      mode: this.#fileMode,
      mtime: { sec: Number.isNaN(modified) ? 0 : Math.floor(modified / 1000), nsec: 0 },
      lacksMtime: Number.isNaN(modified) || undefined,
      fingerprint: fingerprintOf(response.headers, size),
    };
  }

  async #namesOf(
    path: string,
    isLaterPage: boolean,
    operation: string,
    signal: AbortSignal | undefined,
  ): Promise<Names> {
    if (this.#index !== undefined) {
      const names = (await this.#directories(operation, signal)).get(path);
      if (names !== undefined) return names;
      throw new WeirError(
        "NotFound",
        `${operation}: the mount's index file lists no such directory`,
      );
    }
    const known = this.#listed;
    if (isLaterPage && known?.path === path && performance.now() - known.atMs < listingMs) {
      return known.names;
    }
    const url = path === "" ? this.#root : new URL(`${this.#urlOf(path, operation).href}/`);
    const response = await this.#follow({ method: "GET", url, signal }, operation);
    if (response.status !== 200) {
      discard(response);
      const isForbidden = response.status === 403;
      const hint = "expected a server that lists directories (autoindex), or the option index";
      throw statusError(response.status, operation, isForbidden ? hint : undefined);
    }
    const names = namesInPage(await readBody(response, maxListingBytes, operation), url);
    if (names === undefined) {
      throw new WeirError(
        "NotSupported",
        `${operation}: the page is not a directory listing, expected an Apache, nginx or Python listing, or the option index`,
      );
    }
    this.#listed = { path, names, atMs: performance.now() };
    return names;
  }

  /** Returns the directories in the index file, cached for `listingMs`. */
  async #directories(operation: string, signal?: AbortSignal): Promise<ReadonlyMap<string, Names>> {
    const known = this.#indexed;
    if (known !== undefined && performance.now() - known.atMs < listingMs) return known.directories;
    const url = new URL(this.#index!, this.#root);
    const response = await this.#follow({ method: "GET", url, signal }, operation);
    if (response.status !== 200) {
      discard(response);
      throw statusError(response.status, operation, `while fetching the index "${url.pathname}"`);
    }
    const directories = directoriesOf(await readBody(response, maxListingBytes, operation));
    this.#indexed = { directories, atMs: performance.now() };
    return directories;
  }

  #urlOf(path: string, operation: string): URL {
    const below = internalComponentsOf(path, operation).map(escapedName).join("/");
    return new URL(this.#root.href + below);
  }
}

/** Returns the strong ETag, or else a fingerprint of modification time and size. */
function fingerprintOf(
  { etag, "last-modified": modified = "" }: IncomingHttpHeaders,
  size: number,
) {
  if (etag !== undefined && /^"?[^"]+"?$/.test(etag)) return etag.replaceAll('"', "");
  const ms = Date.parse(modified);
  return `${Number.isNaN(ms) ? "" : String(ms / 1000)}.${size}`;
}

/** Returns the total file size that a response reports. */
function sizeIn({ status, headers }: HttpResponse, operation: string): number {
  if (status !== 200 && status !== 206) throw statusError(status, operation);
  const total = status === 206 ? /\/(\d+)$/.exec(headers["content-range"] ?? "")?.[1] : undefined;
  const size = Number(total ?? (status === 200 ? headers["content-length"] : undefined));
  if (Number.isSafeInteger(size)) return size;
  throw new WeirError("NotSupported", `${operation}: the server does not report the file size`);
}

/** Returns the wanted bytes of a response, or undefined if they start past the end of the file. */
function rangeIn(response: HttpResponse, wanted: ReadOptions, operation: string) {
  const { status, headers, body } = response;
  const { fingerprint } = wanted;
  try {
    if (status !== 416) sizeIn(response, operation);
  } catch (thrown) {
    discard(response);
    throw thrown;
  }
  const described = {
    status,
    contentRange: headers["content-range"],
    contentLength: headers["content-length"],
    mayIgnoreRange: true,
    isOtherVersion: (size: number) =>
      fingerprint !== undefined && fingerprintOf(headers, size) !== fingerprint,
    body,
    discard: () => discard(response),
  };
  return checkedRange(wanted, described, operation);
}
