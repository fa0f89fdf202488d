/**
 * What a web server shows below an address, as an under file system that can only be read. Files are asked for by HEAD and GET
 * with a range; directories are known by their pages, or by an index (names.ts).
 *
 * Invariants
 * 1. A fingerprint is the etag, or else time and length of the file: each answer says it anew, so bytes of two versions are never
 *    mixed.
 * 2. A file is never in memory whole, though a server that knows no ranges sends all of it.
 */
import type { IncomingHttpHeaders } from "node:http";
import { WeirError } from "../../lib/errors.ts";
import { authoritiesOf } from "./ca-certificates.ts";
import { connectionError, refuseIfAborted, statusError } from "../errors.ts";
import { discard, type HttpAnswer, HttpClient, readBody, redirectOf } from "./client.ts";
import { directoriesOf, escapedName, type Names, namesInPage } from "./names.ts";
import { inParallel } from "../in-parallel.ts";
import { cannot, placesOf } from "../paths.ts";
import { readOnlyView } from "../read-only.ts";
import type {
  ListOptions,
  ReadOptions,
  UfsListEntry,
  UfsPage,
  UfsStat,
  UnderFileSystem,
} from "../types.ts";

/** A page or an index is held whole. */
const maxListingBytes = 64 * 1024 ** 2;
/** Further pages of a listing are cut from what was known for the first one, for so long. */
const listingMs = 60_000;
const bodyAttempts = 4;

const directory: UfsStat = {
  kind: "directory",
  size: 0,
  mode: 0o555,
  uid: 0,
  gid: 0,
  mtime: { sec: 0, nsec: 0 },
  fingerprint: "directory",
  target: undefined,
};

/** @throws WeirError `InvalidArgument` for options that make no sense; the server is not contacted */
export async function openHttp(
  uri: string,
  url: URL,
  options: Readonly<Record<string, string>>,
): Promise<UnderFileSystem> {
  const { user, password, token, index, caFile } = options;
  const refuse = (why: string) => new WeirError("InvalidArgument", `Cannot use ${uri}: ${why}`);
  if ((user === undefined) !== (password === undefined)) {
    throw refuse("one of user and password is missing, wanted both or none");
  }
  if (user !== undefined && token !== undefined) {
    throw refuse("it has user and token, wanted one of them");
  }
  const basic = `Basic ${Buffer.from(`${user ?? ""}:${password ?? ""}`).toString("base64")}`;
  const authorization = token === undefined ? basic : `Bearer ${token}`;
  const client = new HttpClient({
    ca: await authoritiesOf(caFile, refuse),
    headers: user === undefined && token === undefined ? {} : { authorization },
  });
  const files = new HttpFiles(uri, url, client, index);
  return readOnlyView(files, "a web server is only read");
}

type Readable = Pick<UnderFileSystem, "uri" | "list" | "stat" | "read" | "close">;

class HttpFiles implements Readable {
  readonly uri: string;
  /** Ends with "/". */
  readonly #root: URL;
  readonly #client: HttpClient;
  /** The path of the index below the root. */
  readonly #index: string | undefined;
  #listed: { readonly path: string; readonly names: Names; readonly atMs: number } | undefined;
  #indexed: { readonly directories: ReadonlyMap<string, Names>; readonly atMs: number } | undefined;

  constructor(uri: string, root: URL, client: HttpClient, index: string | undefined) {
    this.uri = uri;
    this.#root = root;
    this.#client = client;
    this.#index = index;
  }

  async list(path: string, options: ListOptions): Promise<UfsPage> {
    const { after = "", limit, signal, onProgress } = options;
    const operation = cannot(this, "list", path);
    // The root is asked for its page, so that a server that has none is refused when it is mounted.
    if (limit === 0 && path !== "") {
      if ((await this.stat(path))?.kind === "directory") return { entries: [], last: false };
      throw new WeirError("NotFound", `${operation}: there is no such directory`);
    }
    const names = await this.#namesOf(path, after !== "", operation, signal);
    const rest = [...names.keys()].filter((name) => name > after).sort();
    const page = rest.slice(0, limit);
    const found = await inParallel(page, async (name): Promise<UfsListEntry | undefined> => {
      refuseIfAborted(signal, operation);
      const below = path === "" ? name : `${path}/${name}`;
      const stat = names.get(name) === true ? directory : await this.#head(below, operation);
      onProgress?.();
      return stat && { name, ...stat };
    });
    const entries = found.filter((entry) => entry !== undefined);
    if (page.length === rest.length) return { entries, last: true };
    return { entries, last: false, after: page.at(-1) };
  }

  async stat(path: string): Promise<UfsStat | undefined> {
    const operation = cannot(this, "stat", path);
    placesOf(path, operation);
    if (path === "") return directory;
    if (this.#index === undefined) return this.#head(path, operation);
    const directories = await this.#directories(operation);
    return directories.has(path) ? directory : this.#head(path, operation);
  }

  async *read(path: string, options: ReadOptions): AsyncIterable<Uint8Array> {
    const operation = cannot(this, "read", path);
    const url = this.#urlOf(path, operation);
    const { signal } = options;
    let { offset, length, fingerprint } = options;
    for (let failures = 0; length > 0; ) {
      let received = 0;
      try {
        const headers = {
          "accept-encoding": "identity",
          range: `bytes=${String(offset)}-${String(offset + length - 1)}`,
        };
        const answer = await this.#client.follow(
          { method: "GET", url, headers, signal },
          operation,
        );
        const range = rangeOf(answer, offset, operation);
        if (range === undefined) return;
        const { size, skip } = range;
        const found = fingerprintOf(answer.headers, size);
        if (fingerprint !== undefined && found !== fingerprint) {
          discard(answer);
          throw new WeirError("Stale", `${operation}: the file was replaced by another one`);
        }
        fingerprint = found;
        length = Math.min(length, Math.max(0, size - offset));
        for await (const piece of cut(answer, skip, length)) {
          received += piece.length;
          offset += piece.length;
          length -= piece.length;
          yield piece;
        }
        if (length > 0) {
          throw new WeirError(
            "Unavailable",
            `${operation}: the server broke off ${length} bytes early`,
          );
        }
      } catch (thrown) {
        const error = connectionError(thrown, operation, signal);
        failures = received > 0 ? 1 : failures + 1;
        if (error.code !== "Unavailable" || failures >= bodyAttempts) throw error;
      }
    }
  }

  close(): Promise<void> {
    this.#client.close();
    return Promise.resolve();
  }

  /** Undefined when there is nothing. */
  async #head(path: string, operation: string): Promise<UfsStat | undefined> {
    const url = this.#urlOf(path, operation);
    const headers = { "accept-encoding": "identity" };
    // Servers send who asks for a directory without its slash to the name with it.
    const isDirectory = (target: URL) => target.pathname === `${url.pathname}/`;
    const head = { method: "HEAD", url, headers } as const;
    let answer = await this.#client.follow(head, operation, isDirectory);
    discard(answer);
    const isSilent = answer.status === 200 && answer.headers["content-length"] === undefined;
    if (isSilent || answer.status === 405 || answer.status === 501) {
      const first = { method: "GET", url, headers: { ...headers, range: "bytes=0-0" } } as const;
      answer = await this.#client.follow(first, operation, isDirectory);
      answer.body.on("error", () => undefined).destroy();
    }
    const target = redirectOf(answer, url);
    if (target !== undefined && isDirectory(target)) return directory;
    if (answer.status === 404 || answer.status === 410) return undefined;
    // An empty file has no first byte.
    const size = answer.status === 416 ? 0 : sizeIn(answer, operation);
    const modified = Date.parse(answer.headers["last-modified"] ?? "");
    return {
      ...directory,
      kind: "file",
      size,
      mode: 0o444,
      mtime: { sec: Number.isNaN(modified) ? 0 : Math.floor(modified / 1000), nsec: 0 },
      fingerprint: fingerprintOf(answer.headers, size),
    };
  }

  async #namesOf(
    path: string,
    isFurther: boolean,
    operation: string,
    signal: AbortSignal | undefined,
  ): Promise<Names> {
    if (this.#index !== undefined) {
      const names = (await this.#directories(operation, signal)).get(path);
      if (names !== undefined) return names;
      throw new WeirError("NotFound", `${operation}: the index has no such directory`);
    }
    const known = this.#listed;
    if (isFurther && known?.path === path && performance.now() - known.atMs < listingMs) {
      return known.names;
    }
    const url = path === "" ? this.#root : new URL(`${this.#urlOf(path, operation).href}/`);
    const answer = await this.#client.follow({ method: "GET", url, signal }, operation);
    if (answer.status !== 200) {
      discard(answer);
      const isClosed = answer.status === 403;
      const hint = "wanted a server that lists directories (autoindex), or the option index";
      throw statusError(answer.status, operation, isClosed ? hint : undefined);
    }
    const names = namesInPage(await readBody(answer, maxListingBytes, operation), url);
    if (names === undefined) {
      throw new WeirError(
        "NotSupported",
        `${operation}: the server has a page there that is no listing, wanted one of Apache, nginx or Python, or the option index`,
      );
    }
    this.#listed = { path, names, atMs: performance.now() };
    return names;
  }

  /** What the index says, which is read again after a while. */
  async #directories(operation: string, signal?: AbortSignal): Promise<ReadonlyMap<string, Names>> {
    const known = this.#indexed;
    if (known !== undefined && performance.now() - known.atMs < listingMs) return known.directories;
    const url = new URL(this.#index!, this.#root);
    const answer = await this.#client.follow({ method: "GET", url, signal }, operation);
    if (answer.status !== 200) {
      discard(answer);
      throw statusError(answer.status, operation, `that is to the index "${url.pathname}"`);
    }
    const directories = directoriesOf(await readBody(answer, maxListingBytes, operation));
    this.#indexed = { directories, atMs: performance.now() };
    return directories;
  }

  #urlOf(path: string, operation: string): URL {
    const below = placesOf(path, operation).map(escapedName).join("/");
    return new URL(this.#root.href + below);
  }
}

/** Of a strong etag, or of time and length. */
function fingerprintOf(
  { etag, "last-modified": modified = "" }: IncomingHttpHeaders,
  size: number,
) {
  if (etag !== undefined && /^"?[^"]+"?$/.test(etag)) return etag.replaceAll('"', "");
  const ms = Date.parse(modified);
  return `${Number.isNaN(ms) ? "" : String(ms / 1000)}.${String(size)}`;
}

/** The length of the file that an answer is about. */
function sizeIn({ status, headers }: HttpAnswer, operation: string): number {
  if (status !== 200 && status !== 206) throw statusError(status, operation);
  const total = status === 206 ? /\/(\d+)$/.exec(headers["content-range"] ?? "")?.[1] : undefined;
  const size = Number(total ?? (status === 200 ? headers["content-length"] : undefined));
  if (Number.isSafeInteger(size)) return size;
  throw new WeirError("NotSupported", `${operation}: the server does not say how long the file is`);
}

/** How many bytes of an answer come before `offset`; undefined: the file ends before. */
function rangeOf(
  answer: HttpAnswer,
  offset: number,
  operation: string,
): { size: number; skip: number } | undefined {
  const { status, headers } = answer;
  if (status !== 200 && status !== 206) discard(answer);
  if (status === 416) return undefined;
  const size = sizeIn(answer, operation);
  if (status === 200) return { size, skip: offset };
  const start = Number(/^bytes (\d+)-/.exec(headers["content-range"] ?? "")?.[1]);
  if (start === offset) return { size, skip: 0 };
  throw new WeirError(
    "ProtocolError",
    `${operation}: the server sent another range than was asked for`,
  );
}

/** The bytes [skip, skip + length) of a body. */
async function* cut({ body }: HttpAnswer, skip: number, length: number): AsyncIterable<Uint8Array> {
  let place = 0;
  const end = skip + length;
  if (length === 0) body.destroy();
  else {
    for await (const piece of body as AsyncIterable<Buffer>) {
      const wanted = piece.subarray(Math.max(0, skip - place), Math.max(0, end - place));
      place += piece.length;
      if (wanted.length > 0) yield wanted;
      if (place >= end) return;
    }
  }
}
