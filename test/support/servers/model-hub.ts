/**
 * A stand-in for the Hugging Face Hub and its CDN, on two ports. It has what a test cannot cause
 * on the real one: tokens, gating, renames, expiring signatures, rate limits and branches that move.
 */
import { createHash, hash } from "node:crypto";
import { once } from "node:events";
import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";

export interface HubRepository {
  /** By name, which may have slashes. */
  readonly branches: Map<string, string>;
  readonly commits: Map<string, ReadonlyMap<string, Buffer>>;
  /** A private or gated repository admits only `ModelHub.token`. */
  access?: "private" | "gated";
  movedTo?: string;
}

export interface HubRequest {
  readonly to: "api" | "resolvers" | "cdn";
  readonly method: string;
  readonly url: string;
  readonly authorization: string | undefined;
}

/** Larger files are in Git LFS. */
const maxBlobBytes = 1000;
const apiPath = /^\/api\/(models|datasets)\/([^/]+\/[^/]+)\/(revision|tree)\/([^/]+)\/?(.*)/;
const filePath = /^\/(?:(datasets)\/)?([^/]+\/[^/]+)\/(resolve)\/([^/]+)\/(.*)/;
const blobPath = /^\/api\/(?:resolve-cache)\/(models|datasets)\/([^/]+\/[^/]+)()\/([^/]+)\/(.*)/;

export class ModelHub {
  static readonly token = "hf_admitted";
  /** A valid token of an account without access. */
  static readonly otherToken = "hf_stranger";

  readonly requests: HubRequest[] = [];
  pageSize = 1000;
  /** The requests that each quota still allows, and the seconds that it announces until its renewal. */
  readonly left = { api: Infinity, resolvers: Infinity };
  renewalSec = 300;
  /** Raising it makes all signed URLs expire. */
  epoch = 0;
  /** The CDN changes the last byte of each file. */
  corrupts = false;
  /** Called for each request. Returns true if it has sent the response itself. */
  before: (request: HubRequest, response: ServerResponse) => boolean = () => false;

  readonly #repositories = new Map<string, HubRepository>();
  readonly #large = new Map<string, Buffer>();
  readonly #digests = new Map<Buffer, string>();
  readonly #hub = createServer((from, to) => this.#receive(from, to, false));
  readonly #cdn = createServer((from, to) => this.#receive(from, to, true));

  static async start(host = "127.0.0.1"): Promise<ModelHub> {
    const hub = new ModelHub();
    for (const server of [hub.#hub, hub.#cdn]) await once(server.listen(0, host), "listening");
    return hub;
  }

  get url(): string {
    return urlOf(this.#hub);
  }

  close(): void {
    for (const server of [this.#hub, this.#cdn]) server.close().closeAllConnections();
  }

  /** Returns a repository, such as "acme/tiny" or "datasets/acme/words". Creates it if necessary. */
  repository(name: string): HubRepository {
    const empty = { branches: new Map(), commits: new Map() };
    return this.#repositories.getOrInsert(name, empty);
  }

  /** Points a branch to a new commit with exactly these files, and returns its id. */
  commit(name: string, files: Record<string, string | Buffer>, branch = "main"): string {
    const { branches, commits } = this.repository(name);
    const id = hash("sha1", `${name} ${branch} ${branches.get(branch)}`);
    commits.set(
      id,
      new Map(Object.entries(files).map(([path, text]) => [path, Buffer.from(text)])),
    );
    branches.set(branch, id);
    return id;
  }

  /** Returns the number of requests of each kind since the last call. */
  takeCounts(): Record<HubRequest["to"], number> {
    const counts = { api: 0, resolvers: 0, cdn: 0 };
    for (const { to } of this.requests.splice(0)) counts[to]++;
    return counts;
  }

  #receive(from: IncomingMessage, to: ServerResponse, isCdn: boolean): void {
    const url = new URL(from.url!, this.url);
    const kind = isCdn ? "cdn" : url.pathname.includes("/resolve") ? "resolvers" : "api";
    const { authorization, range } = from.headers;
    const request = { to: kind, method: from.method!, url: from.url!, authorization } as const;
    this.requests.push(request);
    if (this.before(request, to)) return;
    if (kind === "cdn") {
      const { epoch, range: signedRange } = Object.fromEntries(url.searchParams);
      const isValid = epoch === String(this.epoch) && (signedRange ?? range) === range;
      const content = Buffer.from(this.#large.get(url.pathname.slice(1))!);
      if (this.corrupts) content[content.length - 1]! ^= 1;
      if (isValid && from.method === "GET") sendRange(from, to, content);
      else to.writeHead(403).end();
      return;
    }
    const left = --this.left[kind];
    to.setHeader(
      "ratelimit",
      `"${kind}";r=${Math.max(0, Math.min(left, 500))};t=${this.renewalSec}`,
    );
    if (left < 0) to.writeHead(429).end();
    else this.#answer(from, to, url);
  }

  #answer(from: IncomingMessage, to: ServerResponse, url: URL): ServerResponse {
    const fail = (status: number, code?: string) =>
      to.writeHead(status, code === undefined ? {} : { "x-error-code": code }).end();
    const [, type = "models", id = "", verb, revision = "", rest = ""] =
      [blobPath, apiPath, filePath].map((each) => each.exec(url.pathname)).find(Boolean) ?? [];
    const token = from.headers.authorization?.replace("Bearer ", "");
    if (![undefined, ModelHub.token, ModelHub.otherToken].includes(token)) return fail(401);
    const repository = this.#repositories.get(type === "models" ? id : `datasets/${id}`);
    const denial = token === ModelHub.token ? undefined : repository?.access;
    if (repository === undefined || denial === "private")
      return token === undefined ? fail(401) : fail(404, "RepoNotFound");
    if (repository.movedTo !== undefined)
      return to.writeHead(307, { location: from.url!.replace(id, repository.movedTo) }).end();
    const commit = repository.branches.get(decodeURIComponent(revision)) ?? revision;
    const [files, path] = [repository.commits.get(commit), decodeURIComponent(rest)];
    if (files === undefined) return fail(404, "RevisionNotFound");
    if (verb === "revision") {
      const gated = repository.access === "gated" && "manual";
      return to.end(
        JSON.stringify({ id, sha: commit, gated, lastModified: "2026-03-01T00:00:00Z" }),
      );
    }
    if (verb === "tree") {
      const below = [...files].filter(([name]) => path === "" || name.startsWith(`${path}/`));
      return below.length === 0 ? fail(404, "EntryNotFound") : this.#sendTree(to, url, below);
    }
    if (denial === "gated") return fail(token === undefined ? 401 : 403, "GatedRepo");
    const content = files.get(path);
    if (content === undefined) return fail(404, "EntryNotFound");
    if (verb === "") return sendRange(from, to, content);
    const digest = this.#digestOf(content);
    to.setHeader("x-repo-commit", commit).setHeader("x-linked-etag", `"${digest}"`);
    if (content.length <= maxBlobBytes) {
      const location = `/api/resolve-cache/${type}/${id}/${commit}/${rest}?etag=${digest}`;
      return to.writeHead(307, { location }).end();
    }
    this.#large.set(digest, content);
    const { range } = from.headers;
    const query = new URLSearchParams({ epoch: String(this.epoch), ...(range && { range }) });
    return to.writeHead(302, { location: `${urlOf(this.#cdn)}/${digest}?${String(query)}` }).end();
  }

  /** Like the Hub's, a tree begins with its directories. Like a mirror's, its links name another host. */
  #sendTree(to: ServerResponse, url: URL, files: [string, Buffer][]): ServerResponse {
    const directories = new Set(files.flatMap(([path]) => /^(.*)\//.exec(path)?.[1] ?? []));
    const entries = [
      ...[...directories].map((path) => ({
        type: "directory",
        path,
        size: 0,
        oid: "0".repeat(40),
      })),
      ...files.map(([path, content]) => {
        const [size, oid] = [content.length, this.#digestOf(content)];
        if (size <= maxBlobBytes) return { type: "file", path, size, oid };
        const large = { lfs: { oid, size, pointerSize: 134 }, xetHash: hash("sha256", oid) };
        return { type: "file", path, size, oid: hash("sha1", oid), ...large };
      }),
    ];
    const start = Number(url.searchParams.get("cursor"));
    const end = start + this.pageSize;
    url.searchParams.set("cursor", String(end));
    if (end < entries.length)
      to.setHeader("link", `<${urlOf(this.#cdn)}${url.pathname}${url.search}>; rel="next"`);
    return to.end(JSON.stringify(entries.slice(start, end)));
  }

  #digestOf(content: Buffer): string {
    return this.#digests.getOrInsertComputed(content, () =>
      content.length > maxBlobBytes
        ? hash("sha256", content)
        : createHash("sha1").update(`blob ${content.length}\0`).update(content).digest("hex"),
    );
  }
}

function urlOf(server: Server): string {
  const { address, port } = server.address() as AddressInfo;
  return `http://${address}:${port}`;
}

function sendRange(from: IncomingMessage, to: ServerResponse, content: Buffer): ServerResponse {
  const [isRange, first = 0, last = Infinity] = /(\d+)-(\d+)/.exec(from.headers.range ?? "") ?? [];
  const [start, end] = [Number(first), Math.min(Number(last) + 1, content.length)];
  if (isRange) to.setHeader("content-range", `bytes ${start}-${end - 1}/${content.length}`);
  to.writeHead(isRange ? 206 : 200, { "content-length": end - start });
  return to.end(content.subarray(start, end));
}
