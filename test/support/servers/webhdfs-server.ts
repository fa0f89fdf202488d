/**
 * Simulates Hadoop's "WebHDFS REST API" over a local directory, with a namenode that redirects I/O
 * to a datanode. As in HDFS, file ids are never reused, names cannot contain ":", listings are
 * batched, and only the superuser can change owners.
 */
import { once } from "node:events";
import { createReadStream, createWriteStream, type Stats } from "node:fs";
import { chmod, lstat, mkdir, readdir, rename, rm, rmdir, utimes } from "node:fs/promises";
import { createServer, type IncomingMessage, type Server, type ServerResponse } from "node:http";
import type { AddressInfo } from "node:net";
import { dirname, join } from "node:path";
import { pipeline } from "node:stream/promises";

const batch = 3;
const superuser = "hdfs";

type Answer = (from: IncomingMessage, to: ServerResponse, url: URL) => Promise<void>;

class Refusal extends Error {
  readonly status: number;
  readonly exception: string;

  constructor(status: number, exception: string, message: string) {
    super(message);
    this.status = status;
    this.exception = exception;
  }
}

const missing = (path: string) =>
  new Refusal(404, "FileNotFoundException", `File does not exist: ${path}`);

export class WebHdfsServer {
  readonly #root: string;
  readonly #namenode: Server;
  readonly #datanode: Server;
  /** File metadata, keyed by location on disk. */
  readonly #known = new Map<string, { id: number; owner: string; group: string }>();
  #lastId = 16_384;
  /** `METHOD OP` of each request to the namenode. */
  readonly asked: string[] = [];
  /** The only accepted token. User names are accepted too. */
  token: string | undefined;
  /** Called for each request. Returns true if it has sent the response itself. */
  before: (from: IncomingMessage, to: ServerResponse) => boolean = () => false;

  private constructor(root: string) {
    this.#root = root;
    const serve = (answer: Answer) =>
      createServer((from, to) => {
        if (!this.before(from, to)) WebHdfsServer.#run(answer, from, to);
      });
    this.#namenode = serve((from, to, url) => this.#lead(from, to, url));
    this.#datanode = serve((from, to, url) => this.#carry(from, to, url));
  }

  /** Handles a namenode request. Tests call this to release a held request. */
  handle(from: IncomingMessage, to: ServerResponse): void {
    WebHdfsServer.#run((...of) => this.#lead(...of), from, to);
  }

  static #run(answer: Answer, from: IncomingMessage, to: ServerResponse): void {
    answer(from, to, new URL(from.url!, "http://host")).catch((thrown: unknown) => {
      const { status, exception, message } =
        thrown instanceof Refusal ? thrown : new Refusal(500, "IOException", String(thrown));
      const javaClassName = `org.apache.hadoop.${exception}`;
      to.writeHead(status, { "content-type": "application/json" });
      to.end(JSON.stringify({ RemoteException: { exception, javaClassName, message } }));
    });
  }

  static async start(root: string): Promise<WebHdfsServer> {
    const server = new WebHdfsServer(root);
    for (const each of [server.#namenode, server.#datanode]) {
      each.listen(0, "127.0.0.1");
      await once(each, "listening");
    }
    return server;
  }

  get host(): string {
    return hostOf(this.#namenode);
  }

  async close(): Promise<void> {
    for (const each of [this.#namenode, this.#datanode]) {
      each.closeAllConnections();
      each.close();
      await once(each, "close");
    }
  }

  async #lead(from: IncomingMessage, to: ServerResponse, url: URL): Promise<void> {
    const path = pathOf(url);
    const { searchParams: query } = url;
    const op = (query.get("op") ?? "").toUpperCase();
    this.asked.push(`${from.method!} ${op}`);
    const delegation = query.get("delegation");
    if (delegation !== null && delegation !== this.token) {
      throw new Refusal(403, "InvalidToken", "token can't be found in cache");
    }
    const place = this.#placeOf(path);
    const json = (value: unknown) => {
      to.writeHead(200, { "content-type": "application/json" }).end(JSON.stringify(value));
    };
    switch (`${from.method!} ${op}`) {
      case "GET GETFILESTATUS":
        json({ FileStatus: await this.#status(path, "") });
        return;
      case "GET LISTSTATUS_BATCH": {
        const own = await this.#status(path, "");
        const after = Buffer.from(query.get("startAfter") ?? "");
        const all = own.type === "FILE" ? [""] : await readdir(place);
        const rest = all
          .filter((name) => name === "" || Buffer.compare(Buffer.from(name), after) > 0)
          .sort((a, b) => Buffer.compare(Buffer.from(a), Buffer.from(b)));
        const shown = rest.slice(0, batch).map((name) => this.#status(join(path, name), name));
        const partialListing = { FileStatuses: { FileStatus: await Promise.all(shown) } };
        const remainingEntries = Math.max(0, rest.length - batch);
        json({ DirectoryListing: { partialListing, remainingEntries } });
        return;
      }
      case "GET OPEN": {
        const { type, length } = await this.#status(path, "");
        const offset = Number(query.get("offset") ?? 0);
        if (type !== "FILE") throw missing(path);
        if (offset > length)
          throw new Refusal(400, "IOException", `Offset=${offset} out of the range`);
        this.#send(to, url);
        return;
      }
      case "PUT CREATE":
        if ((await statOf(place))?.isDirectory() === true) {
          throw new Refusal(
            403,
            "FileAlreadyExistsException",
            `${path} already exists as a directory`,
          );
        }
        this.#send(to, url);
        return;
      case "PUT MKDIRS":
        await mkdir(place, { recursive: true }).catch(() => {
          throw new Refusal(403, "ParentNotDirectoryException", `${path} (is not a directory)`);
        });
        json({ boolean: true });
        return;
      case "PUT RENAME":
        await this.#rename(path, query.get("destination")!);
        to.writeHead(200).end();
        return;
      case "DELETE DELETE": {
        const stat = await statOf(place);
        if (stat?.isDirectory() === true && query.get("recursive") !== "true") {
          await rmdir(place).catch(() => {
            const message = `${path} is non empty': Directory is not empty`;
            throw new Refusal(403, "PathIsNotEmptyDirectoryException", message);
          });
        } else await rm(place, { recursive: true, force: true });
        this.#forget(place);
        json({ boolean: stat !== undefined });
        return;
      }
      case "PUT SETPERMISSION":
        await this.#status(path, "");
        await chmod(place, Number.parseInt(query.get("permission")!, 8));
        break;
      case "PUT SETTIMES":
        await this.#status(path, "");
        await utimes(place, new Date(), Number(query.get("modificationtime")) / 1000);
        break;
      case "PUT SETOWNER": {
        if (query.get("user.name") !== superuser) {
          throw new Refusal(403, "AccessControlException", "Non-super user cannot change owner");
        }
        const known = this.#knownAt(place);
        known.owner = query.get("owner") ?? known.owner;
        known.group = query.get("group") ?? known.group;
        break;
      }
      default:
        throw new Refusal(
          400,
          "IllegalArgumentException",
          `Invalid value for webhdfs parameter "op"`,
        );
    }
    to.writeHead(200, { "content-length": 0 }).end();
  }

  /** Handles a datanode request, which transfers file data. */
  async #carry(from: IncomingMessage, to: ServerResponse, url: URL): Promise<void> {
    const place = this.#placeOf(pathOf(url));
    if (from.method === "PUT") {
      await mkdir(dirname(place), { recursive: true });
      await rm(place, { force: true });
      this.#forget(place);
      await pipeline(from, createWriteStream(place));
      to.writeHead(201, { "content-length": 0 }).end();
      return;
    }
    const start = Number(url.searchParams.get("offset") ?? 0);
    const size = (await lstat(place)).size;
    const length = Math.min(Number(url.searchParams.get("length") ?? size), size - start);
    to.writeHead(200, { "content-length": length });
    if (length === 0) to.end();
    else await pipeline(createReadStream(place, { start, end: start + length - 1 }), to);
  }

  #send(to: ServerResponse, url: URL): void {
    const location = `http://${hostOf(this.#datanode)}${url.pathname}${url.search}`;
    to.writeHead(307, { location, "content-length": 0 }).end();
  }

  /** With the option OVERWRITE, which replaces a file or an empty directory. */
  async #rename(path: string, destination: string): Promise<void> {
    const [source, target] = [this.#placeOf(path), this.#placeOf(destination)];
    if ((await statOf(source)) === undefined) throw missing(path);
    if ((await statOf(dirname(target))) === undefined) throw missing(dirname(destination));
    await rename(source, target);
    const moved = [...this.#known].filter(([at]) => at === source || at.startsWith(`${source}/`));
    this.#forget(target);
    for (const [at, known] of moved) {
      this.#known.delete(at);
      this.#known.set(target + at.slice(source.length), known);
    }
  }

  async #status(path: string, pathSuffix: string) {
    const place = this.#placeOf(path);
    const stat = await statOf(place);
    if (stat === undefined) throw missing(path);
    const { id: fileId, owner, group } = this.#knownAt(place);
    return {
      ...{ pathSuffix, fileId, owner, group },
      type: stat.isDirectory() ? "DIRECTORY" : "FILE",
      length: stat.isDirectory() ? 0 : stat.size,
      permission: (stat.mode & 0o1777).toString(8),
      modificationTime: Math.floor(stat.mtimeMs),
      accessTime: Math.floor(stat.atimeMs),
      blockSize: 134_217_728,
      replication: 3,
    };
  }

  #knownAt(place: string) {
    const known = this.#known.get(place) ?? {
      ...{ id: ++this.#lastId, owner: "weir", group: "supergroup" },
    };
    this.#known.set(place, known);
    return known;
  }

  #forget(place: string): void {
    for (const at of this.#known.keys()) {
      if (at === place || at.startsWith(`${place}/`)) this.#known.delete(at);
    }
  }

  #placeOf(path: string): string {
    const names = path.split("/").filter((name) => name !== "");
    if (names.some((name) => name === "." || name === ".." || name.includes(":"))) {
      throw new Refusal(
        400,
        "InvalidPathException",
        `Invalid path name Invalid file name: ${path}`,
      );
    }
    return join(this.#root, ...names);
  }
}

function hostOf(server: Server): string {
  return `127.0.0.1:${String((server.address() as AddressInfo).port)}`;
}

function pathOf({ pathname }: URL): string {
  return decodeURIComponent(pathname.replace(/^\/webhdfs\/v1/, ""));
}

async function statOf(place: string): Promise<Stats | undefined> {
  return lstat(place).catch(() => undefined);
}
