/**
 * The operations of WebHDFS, the REST interface of Hadoop's file system (its documentation: "WebHDFS REST API"), by the path of an
 * HDFS file as text. What the namenode refuses is a WeirError.
 */
import { type ErrorCode, hasCode, WeirError } from "../../lib/errors.ts";
import { codeOfStatus } from "../errors.ts";
import {
  discard,
  type HttpAnswer,
  type HttpClient,
  type HttpRequest,
  readBody,
  redirectOf,
} from "../http/client.ts";
import { escapedName } from "../http/names.ts";

export interface FileStatus {
  /** "" in the status of the path itself. */
  readonly pathSuffix: string;
  readonly type: "FILE" | "DIRECTORY" | "SYMLINK";
  readonly length: number;
  /** Octal. */
  readonly permission: string;
  readonly owner: string;
  readonly group: string;
  /** In milliseconds. */
  readonly modificationTime: number;
  /** Never used again; some gateways leave it out. */
  readonly fileId?: number;
}

const codeOfException: Readonly<Record<string, ErrorCode>> = {
  FileNotFoundException: "NotFound",
  AccessControlException: "PermissionDenied",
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
  StandbyException: "Unavailable",
  SafeModeException: "Unavailable",
  RetriableException: "Unavailable",
  LeaseExpiredException: "Busy",
};

const maxAnswerBytes = 64 * 1024 ** 2;
type Query = Readonly<Record<string, string | number | undefined>>;

export class WebHdfs {
  readonly #http: HttpClient;
  /** `http://HOST:PORT`. */
  readonly #origin: string;
  /** Who asks. */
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
      const answer = await this.#ask("GET", path, { op: "GETFILESTATUS" }, operation);
      return (answer as { FileStatus: FileStatus }).FileStatus;
    } catch (thrown) {
      if (hasCode(thrown, "NotFound", "NotDirectory")) return undefined;
      throw thrown;
    }
  }

  /** Some names behind `after` in the order of their bytes, and how many are left. */
  async list(
    path: string,
    after: string,
    operation: string,
    signal?: AbortSignal,
  ): Promise<{ readonly statuses: readonly FileStatus[]; readonly left: number }> {
    const query = { op: "LISTSTATUS_BATCH", startAfter: after === "" ? undefined : after };
    const { DirectoryListing } = (await this.#ask("GET", path, query, operation, signal)) as {
      DirectoryListing: {
        partialListing: { FileStatuses: { FileStatus: readonly FileStatus[] } };
        remainingEntries: number;
      };
    };
    const statuses = DirectoryListing.partialListing.FileStatuses.FileStatus;
    return { statuses, left: DirectoryListing.remainingEntries };
  }

  /** The bytes [offset, offset + length) of a file that has them, from a datanode. */
  async open(
    path: string,
    range: { readonly offset: number; readonly length: number },
    operation: string,
    signal?: AbortSignal,
  ): Promise<HttpAnswer> {
    const url = this.#urlOf(path, { op: "OPEN", ...range });
    const answer = await this.#http.follow({ method: "GET", url, signal }, operation);
    return needSuccess(answer, operation);
  }

  /** Makes a file with its parents: the namenode says which datanode takes the bytes. */
  async create(
    path: string,
    body: AsyncIterable<Uint8Array>,
    size: number,
    operation: string,
    signal?: AbortSignal,
  ): Promise<void> {
    const url = this.#urlOf(path, { op: "CREATE", overwrite: "true" });
    const answer = await needSuccess(
      await this.#http.ask({ method: "PUT", url, signal }, operation),
      operation,
    );
    discard(answer);
    const datanode = redirectOf(answer, url);
    if (datanode === undefined) {
      throw new WeirError("ProtocolError", `${operation}: the namenode names no datanode`);
    }
    const headers = { "content-type": "application/octet-stream", "content-length": size };
    const request = { method: "PUT", url: datanode, headers, body, signal } as const;
    discard(await needSuccess(await this.#http.send(request, operation), operation));
  }

  async makeDirectory(path: string, operation: string): Promise<void> {
    await this.#ask("PUT", path, { op: "MKDIRS" }, operation);
  }

  /** Replaces a file at the target. Asked once: who hears nothing must look what came of it. */
  async rename(path: string, destination: string, operation: string): Promise<void> {
    const query = { op: "RENAME", destination, renameoptions: "OVERWRITE" };
    const url = this.#urlOf(path, query);
    const answer = await needSuccess(
      await this.#http.send({ method: "PUT", url }, operation),
      operation,
    );
    if ((await jsonOf(answer, operation))?.["boolean"] !== false) return;
    // A gateway that does not know the option renames to what is not there.
    await this.remove(destination, false, operation);
    const second = await needSuccess(
      await this.#http.send({ method: "PUT", url }, operation),
      operation,
    );
    if ((await jsonOf(second, operation))?.["boolean"] !== false) return;
    throw new WeirError("Busy", `${operation}: the namenode did not rename it`, {
      outcome: "unknown",
    });
  }

  /** Missing is done. @throws WeirError `NotEmpty` for a directory with something in it, unless it is `recursive` */
  async remove(path: string, recursive: boolean, operation: string): Promise<void> {
    await this.#ask("DELETE", path, { op: "DELETE", recursive: String(recursive) }, operation);
  }

  async change(
    path: string,
    query: { readonly op: "SETPERMISSION" | "SETOWNER" | "SETTIMES" } & Query,
    operation: string,
  ): Promise<void> {
    await this.#ask("PUT", path, query, operation);
  }

  async #ask(
    method: HttpRequest["method"],
    path: string,
    query: Query,
    operation: string,
    signal?: AbortSignal,
  ): Promise<Record<string, unknown> | undefined> {
    const request = { method, url: this.#urlOf(path, query), signal };
    return jsonOf(
      await needSuccess(await this.#http.ask(request, operation), operation),
      operation,
    );
  }

  #urlOf(path: string, query: Query): URL {
    const names = Buffer.from(path, "utf8").toString("latin1").split("/").map(escapedName);
    const url = new URL(`${this.#origin}/webhdfs/v1${names.join("/") || "/"}`);
    for (const [key, value] of Object.entries({ ...query, ...this.#caller })) {
      if (value !== undefined) url.searchParams.set(key, String(value));
    }
    return url;
  }
}

/** @throws WeirError what the server says instead */
async function needSuccess(answer: HttpAnswer, operation: string): Promise<HttpAnswer> {
  const { status } = answer;
  if (status < 400) return answer;
  const refusal = await jsonOf(answer, operation).catch(() => undefined);
  const { exception, message } = (refusal?.["RemoteException"] ?? {}) as Record<string, string>;
  const code = codeOfException[exception ?? ""] ?? codeOfStatus(status) ?? "ProtocolError";
  const detail = message?.split("\n")[0] ?? `the server says ${String(status)}`;
  const hint =
    status === 401 || exception === "InvalidToken"
      ? ", wanted another one of the options user and delegation"
      : "";
  throw new WeirError(code, `${operation}: ${detail}${hint}`, {
    outcome: status >= 500 ? "unknown" : "notApplied",
  });
}

async function jsonOf(
  answer: HttpAnswer,
  operation: string,
): Promise<Record<string, unknown> | undefined> {
  const text = (await readBody(answer, maxAnswerBytes, operation)).toString("utf8");
  if (text === "") return undefined;
  try {
    return JSON.parse(text) as Record<string, unknown>;
  } catch (cause) {
    throw new WeirError("ProtocolError", `${operation}: that is no answer of WebHDFS`, { cause });
  }
}
