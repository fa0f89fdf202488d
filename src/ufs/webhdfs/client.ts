/**
 * Client for Hadoop's "WebHDFS REST API". Paths are Unicode strings. Errors of the namenode become
 * WeirErrors.
 *
 * Invariant: only a response in the API's own form counts as an answer. A gateway's redirect to a
 * login page, or its 404 during a restart, proves neither a success nor that a file is missing.
 */
import { pagesOf } from "../../lib/collections/pages.ts";
import { type ErrorCode, hasCode, WeirError } from "../../lib/errors.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { codeOfStatus, partialOutage } from "../errors.ts";
import {
  discard,
  type HttpResponse,
  type HttpClient,
  type HttpRequest,
  readBody,
  redirectOf,
} from "../http/client.ts";
import { escapedName } from "../http/names.ts";
import { latin1Of, splitPath } from "../paths.ts";
import { checkedRange } from "../ranged-reads.ts";
import type { ReadOptions } from "../types.ts";
import { notePage } from "../resilience/progress.ts";

export interface FileStatus {
  /** The entry's name in a listing; "" for the requested path itself. */
  readonly pathSuffix: string;
  readonly type: "FILE" | "DIRECTORY" | "SYMLINK";
  readonly length: number;
  /** Permission bits in octal. */
  readonly permission: string;
  /** The entry has an access ACL or a default ACL. */
  readonly aclBit?: boolean;
  readonly owner: string;
  readonly group: string;
  /** Milliseconds since the epoch. */
  readonly modificationTime: number;
  /** Milliseconds since the epoch of the creation or of a recent read. */
  readonly accessTime?: number;
  /** Unique id that is never reused. Some gateways omit it. */
  readonly fileId?: number;
}

const codeOfException: Readonly<Record<string, ErrorCode>> = {
  FileNotFoundException: "NotFound",
  AccessControlException: "PermissionDenied",
  AuthorizationException: "PermissionDenied",
  SecurityException: "PermissionDenied",
  InvalidToken: "PermissionDenied",
  FileAlreadyExistsException: "AlreadyExists",
  ParentNotDirectoryException: "NotDirectory",
  PathIsNotDirectoryException: "NotDirectory",
  PathIsNotEmptyDirectoryException: "NotEmpty",
  PathComponentTooLongException: "NameTooLong",
  InvalidPathException: "InvalidArgument",
  IllegalArgumentException: "InvalidArgument",
  UnsupportedOperationException: "NotSupported",
  NSQuotaExceededException: "NoSpace",
  DSQuotaExceededException: "NoSpace",
  QuotaByStorageTypeExceededException: "NoSpace",
  MaxDirectoryItemsExceededException: "NoSpace",
  ConnectException: "Unavailable",
  SocketTimeoutException: "Unavailable",
  EOFException: "Unavailable",
  StandbyException: "Unavailable",
  SafeModeException: "Unavailable",
  RetriableException: "Unavailable",
  ObserverRetryOnActiveException: "Unavailable",
  NoNamenodesAvailableException: "Unavailable",
  ConnectTimeoutException: "Unavailable",
  NoRouteToHostException: "Unavailable",
  SocketException: "Unavailable",
  LeaseExpiredException: "Busy",
};

const maxResponseBytes = 64 * 1024 ** 2;
type Query = Readonly<Record<string, string | number | undefined>>;

/** An empty page has no name to continue from, so all that can be done is to ask again. */
const emptyPages = { ...policies.transient, attempts: 6 };

/** The entries of a page, and the number that follow it. Only a last page is empty. */
export interface Batch {
  readonly statuses: readonly FileStatus[];
  readonly left: number;
}

interface DirectoryListing {
  readonly partialListing?: { readonly FileStatuses?: { readonly FileStatus?: FileStatus[] } };
  readonly remainingEntries?: number;
}

export class WebHdfs {
  readonly #http: HttpClient;
  /** `http://HOST:PORT`. */
  readonly #origin: string;
  /** Query parameters that authenticate the caller. */
  readonly #caller: Query;

  constructor(http: HttpClient, origin: string, caller: Query) {
    this.#http = http;
    this.#origin = origin;
    this.#caller = caller;
  }

  close(): void {
    this.#http.close();
  }

  async status(path: string, operation: string): Promise<FileStatus | undefined> {
    try {
      const response = await this.#call("GET", path, { op: "GETFILESTATUS" }, operation);
      const status = response?.["FileStatus"];
      if (isFileStatus(status)) return status;
      throw foreignResponse(operation);
    } catch (thrown) {
      if (hasCode(thrown, "NotFound", "NotDirectory")) return undefined;
      // If an ancestor of the path is a file, the namenode tells ordinary users "access denied"
      // instead of "not found". The denial is genuine only if the parent is a directory.
      const { parent } = splitPath(path);
      if (!hasCode(thrown, "PermissionDenied") || parent === "") throw thrown;
      if ((await this.status(parent, operation))?.type === "DIRECTORY") throw thrown;
      return undefined;
    }
  }

  async requireStatus(path: string, operation: string): Promise<FileStatus> {
    const status = await this.status(path, operation);
    if (status !== undefined) return status;
    throw new WeirError("NotFound", `${operation}: there is no such file or directory`);
  }

  /** Returns a page of entries after `after` in signed byte order. */
  async list(path: string, after: string, operation: string, signal?: AbortSignal): Promise<Batch> {
    // Hadoop 3.5 ignores the documented spelling, startAfter.
    const query = { op: "LISTSTATUS_BATCH", startafter: after === "" ? undefined : after };
    const retry = new Retry(emptyPages, { signal });
    do {
      const response = await this.#call("GET", path, query, operation, signal);
      notePage();
      const listing = response?.["DirectoryListing"] as DirectoryListing | undefined;
      const statuses = listing?.partialListing?.FileStatuses?.FileStatus;
      const left = listing?.remainingEntries;
      if (!Array.isArray(statuses) || !statuses.every(isFileStatus) || left === undefined)
        throw foreignResponse(operation);
      // The caller would otherwise ask for the same page for ever.
      if (statuses.some(({ pathSuffix }) => after !== "" && pathSuffix === after))
        throw new WeirError(
          "ProtocolError",
          `${operation}: the server repeats a page of the listing`,
        );
      if (statuses.length > 0 || left === 0) return { statuses, left };
    } while (await retry.again());
    throw partialOutage(`${operation}: the server does not send the remaining entries`);
  }

  /** Yields all entries of a directory, page by page. */
  async *pages(
    path: string,
    operation: string,
    signal?: AbortSignal,
  ): AsyncIterable<readonly FileStatus[]> {
    const fetch = (after = "") => this.list(path, after, operation, signal);
    const next = ({ statuses, left }: Batch) =>
      left > 0 ? statuses.at(-1)!.pathSuffix : undefined;
    for await (const { statuses } of pagesOf(fetch, next)) yield statuses;
  }

  /**
   * Reads a range from a datanode. It must lie within a file of `size` bytes. `confirm` runs once the
   * datanode has opened the file, and throws if that may be another version.
   */
  async open(
    path: string,
    wanted: ReadOptions & { readonly size: number },
    confirm: () => Promise<void>,
    operation: string,
    signal?: AbortSignal,
  ): Promise<AsyncIterable<Uint8Array>> {
    const { offset, length, size } = wanted;
    const url = this.#urlOf(path, { op: "OPEN", offset, length });
    const request = {
      url,
      headers: { "accept-encoding": "identity" },
      signal,
      isBulk: !wanted.buffered,
    };
    const response = await this.#http.follow({ method: "GET", ...request }, operation);
    await requireSuccess(response, operation, "Unavailable").catch((thrown: unknown) => {
      // One file's missing blocks must not make the whole mount unavailable.
      throw hasCode(thrown, "Unavailable") ? partialOutage(thrown.message) : thrown;
    });
    await confirm().catch((thrown: unknown) => {
      discard(response);
      throw thrown;
    });
    const { status, headers, body } = response;
    const { "content-encoding": encoding = "identity", "content-type": type = "" } = headers;
    const sent = {
      status,
      // The range is in the query, so the response does not repeat it.
      contentRange: headers["content-range"] ?? `bytes ${offset}-${offset + length - 1}/${size}`,
      contentLength: headers["content-length"],
      // The content of any file is application/octet-stream.
      isConverted: encoding !== "identity" || /^(text\/html|application\/json)/.test(type),
      body,
      discard: () => discard(response),
    };
    return checkedRange(wanted, sent, operation)!.chunks;
  }

  /** Creates a file and its parents. The namenode redirects the upload to a datanode. */
  async create(
    path: string,
    body: AsyncIterable<Uint8Array>,
    size: number,
    operation: string,
    signal?: AbortSignal,
  ): Promise<void> {
    const url = this.#urlOf(path, { op: "CREATE", overwrite: "true", permission: "600" });
    const response = await this.#http.sendWithRetries({ method: "PUT", url, signal }, operation);
    const datanode = redirectOf(response, url);
    if (datanode === undefined) await requireSuccess(response, operation, "Unavailable");
    discard(response);
    if (datanode === undefined) {
      throw new WeirError(
        "ProtocolError",
        `${operation}: the namenode did not redirect to a datanode`,
      );
    }
    const headers = { "content-type": "application/octet-stream", "content-length": String(size) };
    const stored = await this.#http.upload({ url: datanode, headers, signal }, body, operation);
    discard(await requireSuccess(stored, operation, "Unavailable"));
  }

  async makeDirectory(path: string, operation: string, { isPrivate = false } = {}): Promise<void> {
    const query = { op: "MKDIRS", permission: isPrivate ? "1700" : undefined };
    if (!resultOf(await this.#call("PUT", path, query, operation), operation))
      throw new WeirError("UfsRejected", `${operation}: the namenode did not create the directory`);
  }

  /** Renames, replacing the target. Not retried: after a lost response the caller must check. */
  async rename(path: string, destination: string, operation: string): Promise<void> {
    const query = { op: "RENAME", destination, renameoptions: "OVERWRITE" };
    const url = this.#urlOf(path, query);
    const tryRename = async () => {
      const response = await this.#http.send({ method: "PUT", url }, operation);
      await requireSuccess(response, operation);
      // With options, the namenode answers without a body.
      const result = await jsonOf(response, operation);
      return result === undefined || resultOf(result, operation);
    };
    if (await tryRename()) return;
    // The rename also returns false if the source is missing. Rule that out before deleting the
    // target below.
    if ((await this.status(path, operation)) === undefined) {
      throw new WeirError("NotFound", `${operation}: the source does not exist`);
    }
    // Some gateways ignore OVERWRITE, so delete the target and try again.
    await this.remove(destination, operation);
    if (await tryRename()) return;
    throw new WeirError("Busy", `${operation}: the namenode did not rename it`, {
      outcome: "unknown",
    });
  }

  /** Deletes a path if it exists. @throws WeirError `NotEmpty` */
  async remove(path: string, operation: string): Promise<void> {
    const query = { op: "DELETE", recursive: "false" };
    resultOf(await this.#call("DELETE", path, query, operation), operation);
  }

  async change(
    path: string,
    query: { readonly op: "SETPERMISSION" | "SETOWNER" | "SETTIMES" } & Query,
    operation: string,
  ): Promise<void> {
    await this.#call("PUT", path, query, operation);
  }

  async setXattr(path: string, name: string, value: string, operation: string): Promise<void> {
    const xattr = { "xattr.name": name, "xattr.value": `"${value}"`, flag: "CREATE" };
    await this.#call("PUT", path, { op: "SETXATTR", ...xattr }, operation);
  }

  /** Returns an extended attribute as text. @throws WeirError `UfsRejected` if it is absent */
  async getXattr(path: string, name: string, operation: string): Promise<string | undefined> {
    const query = { op: "GETXATTRS", "xattr.name": name, encoding: "text" };
    const response = await this.#call("GET", path, query, operation);
    const [xattr] = (response?.["XAttrs"] ?? []) as readonly { value?: string | null }[];
    return xattr?.value?.replace(/^"(.*)"$/s, "$1");
  }

  async #call(
    method: HttpRequest["method"],
    path: string,
    query: Query,
    operation: string,
    signal?: AbortSignal,
  ): Promise<Record<string, unknown> | undefined> {
    const bufferedBytes = maxResponseBytes;
    const request = { method, url: this.#urlOf(path, query), signal, bufferedBytes };
    const response = await this.#http.sendWithRetries(request, operation);
    return jsonOf(await requireSuccess(response, operation), operation);
  }

  #urlOf(path: string, query: Query): URL {
    const names = latin1Of(path).split("/").map(escapedName);
    const url = new URL(`${this.#origin}/webhdfs/v1${names.join("/") || "/"}`);
    for (const [key, value] of Object.entries({ ...query, ...this.#caller })) {
      if (value !== undefined) url.searchParams.set(key, String(value));
    }
    return url;
  }
}

/**
 * Returns a successful response. WebHDFS sends 403 for every IOException, so an unknown one is no
 * denial, and gets `ioCode`. In a transfer, it usually means that no datanode is available.
 * @throws WeirError converted from an error response
 */
async function requireSuccess(
  response: HttpResponse,
  operation: string,
  ioCode: ErrorCode = "UfsRejected",
): Promise<HttpResponse> {
  const { status } = response;
  if (status < 300) return response;
  const refusal = await jsonOf(response, operation).catch(() => undefined);
  const { exception, message } = (refusal?.["RemoteException"] ?? {}) as Record<string, string>;
  const isIoFailure = status === 403 && exception !== undefined;
  const byStatus = isIoFailure ? ioCode : codeOfStatus(status);
  const isForeign = byStatus === undefined || (byStatus === "NotFound" && exception === undefined);
  if (isForeign) throw foreignResponse(operation, status);
  const code = codeOfException[exception ?? ""] ?? byStatus;
  const detail = message?.split("\n")[0] ?? `the server returned ${status}`;
  const hint =
    status === 401 || exception === "InvalidToken"
      ? '; check the mount options "user" and "delegation"'
      : "";
  throw new WeirError(code, `${operation}: ${detail}${hint}`, {
    outcome: status >= 500 ? "unknown" : "notApplied",
  });
}

function foreignResponse(operation: string, status = 200): WeirError {
  const reason = `the response (${status}) is not from WebHDFS; check the address and any gateway`;
  return new WeirError("ProtocolError", `${operation}: ${reason}`, { outcome: "unknown" });
}

function isFileStatus(value: unknown): value is FileStatus {
  const { type, length, modificationTime } = (value ?? {}) as Partial<FileStatus>;
  if (type !== "FILE") return type !== undefined;
  return Number.isSafeInteger(length) && modificationTime !== undefined;
}

/** Returns the value of a "boolean JSON object". */
function resultOf(response: Record<string, unknown> | undefined, operation: string): boolean {
  const result = response?.["boolean"];
  if (typeof result === "boolean") return result;
  throw foreignResponse(operation);
}

async function jsonOf(
  response: HttpResponse,
  operation: string,
): Promise<Record<string, unknown> | undefined> {
  const text = (await readBody(response, maxResponseBytes, operation)).toString("utf8");
  if (text === "") return undefined;
  try {
    return JSON.parse(text) as Record<string, unknown>;
  } catch (cause) {
    throw new WeirError("ProtocolError", `${operation}: the response is not valid WebHDFS JSON`, {
      cause,
    });
  }
}
