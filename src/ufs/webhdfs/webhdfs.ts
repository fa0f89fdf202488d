/**
 * A UFS on an HDFS directory, through WebHDFS. Writes rename a temporary file into place.
 *
 * Invariants
 * 1. A fingerprint is the unique file id, mtime and size. Reads check it before and after opening
 *    the file, so they never mix two versions.
 * 2. An interrupted write leaves a hidden file, which a sweep deletes later (../sweep.ts).
 *
 * HDFS has no hard links, so a replaced file is retained by renaming it, and its name is briefly
 * missing. Symbolic links are rejected because all HDFS releases disable them.
 */
import { randomUUID } from "node:crypto";
import { Readable } from "node:stream";
import { userInfo } from "node:os";
import { undefinedOn, WeirError } from "../../lib/errors.ts";
import { ignoreRefusal } from "../../lib/ufs-failures.ts";
import {
  isPrivateDirectory,
  isUnlinkedPath,
  temporaryPrefix,
  unlinkedDirectory,
} from "../../lib/reserved-names.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { loadCaCertificates } from "../http/ca-certificates.ts";
import { requireExpected } from "../conditions.ts";
import {
  connectionError,
  requirePermit,
  refuseIfAborted,
  mountRefusal,
  requireComplete,
} from "../errors.ts";
import { deleteEach } from "../batch-delete.ts";
import { HostUsers } from "./host-users.ts";
import { maxHoleBytes, requireHolesWithinLimit } from "../holes.ts";
import { intendedOwnerName, parseIntendedOwner } from "../intended-owner.ts";
import { HttpClient } from "../http/client.ts";
import {
  assertLength,
  cannot,
  cannotRename,
  componentsOf,
  requireBelowRoot,
  rejectExchangePath,
  requireTargetOutsideSource,
  internalComponentsOf,
  replacedName,
  quoteUfsPath,
  splitPath,
  latin1Of,
} from "../paths.ts";
import type {
  Conditional,
  FileDeleteResult,
  FileToRemove,
  OperationControl,
  Move,
  ReadOptions,
  Removal,
  SweepOptions,
  SweepPage,
  UfsAttributes,
  UnderFileSystem,
  WriteOptions,
} from "../types.ts";
import type { ListOptions, UfsPage, UfsStat } from "../entries.ts";
import { type FileStatus, WebHdfs } from "./client.ts";
import { entriesAfter } from "./listing.ts";
import { nameOf, partOf } from "./names.ts";
import { sweepDirectory } from "./sweep.ts";
import { fingerprintOf, fingerprintIfAny, HdfsAttributes } from "./attributes.ts";
import type { OnRequest } from "../request-kinds.ts";

const writePrefix = `${temporaryPrefix}write-`;

/** Opens the UFS without contacting it. @throws WeirError `InvalidArgument` for bad options */
export async function openWebHdfs(
  uri: string,
  { origin, path }: { readonly origin: string; readonly path: string },
  {
    options,
    onRequest,
  }: { options: Readonly<Record<string, string>>; onRequest?: OnRequest | undefined },
): Promise<UnderFileSystem> {
  const { user, delegation, caFile } = options;
  const refuse = mountRefusal(uri);
  if (user !== undefined && delegation !== undefined) {
    throw refuse(
      "both user and delegation are set, expected only one: the token identifies the user",
    );
  }
  const http = await HttpClient.create(await loadCaCertificates(caFile, refuse));
  http.onRequest = onRequest;
  const caller =
    delegation === undefined ? { "user.name": user ?? ownUserName(refuse) } : { delegation };
  const hdfs = new WebHdfs(http, origin, caller);
  return new WebHdfsFileSystem({
    uri,
    root: path,
    hdfs,
    users: await HostUsers.read(),
    maxHoleBytes: maxHoleBytes(options, refuse),
  });
}

class WebHdfsFileSystem implements UnderFileSystem {
  readonly uri: string;
  readonly readOnly = false;
  readonly #hdfs: WebHdfs;
  /** The mount's absolute HDFS path without a trailing slash; "" for the HDFS root. */
  readonly #root: string;
  readonly #attributes: HdfsAttributes;
  readonly #maxHoleBytes: number;
  #ownUser: string | undefined;

  constructor(options: {
    readonly uri: string;
    readonly root: string;
    readonly hdfs: WebHdfs;
    readonly users: HostUsers;
    readonly maxHoleBytes: number;
  }) {
    this.uri = options.uri;
    this.#root = options.root;
    this.#hdfs = options.hdfs;
    this.#attributes = new HdfsAttributes(options.hdfs, options.users);
    this.#maxHoleBytes = options.maxHoleBytes;
  }

  async list(
    path: string,
    { after = "", limit, signal, onProgress, pace }: ListOptions,
  ): Promise<UfsPage> {
    const operation = cannot(this, "list", path);
    const hdfsPath = this.#hdfsPathOf(path, operation);
    const missing = () => new WeirError("NotFound", `${operation}: there is no such directory`);
    if (limit === 0) {
      if ((await this.#hdfs.status(hdfsPath, operation))?.type !== "DIRECTORY") throw missing();
      return { entries: [], last: false };
    }
    const listBatch = async (from: string) => {
      if (from !== "") await pace?.();
      const batch = await this.#hdfs.list(hdfsPath, from, operation, signal);
      // An empty name means that the path is a file: WebHDFS then lists the file itself.
      if (batch.statuses[0]?.pathSuffix === "") throw missing();
      onProgress?.();
      return batch;
    };
    const found = await entriesAfter(listBatch, after, limit + 1);
    const page = found.slice(0, limit);
    const entries = page.map((each) => ({
      name: nameOf(each.pathSuffix),
      ...this.#attributes.statOf(each),
    }));
    if (found.length <= limit) return { entries, last: true };
    return { entries, last: false, after: latin1Of(page.at(-1)!.pathSuffix) };
  }

  async stat(path: string): Promise<UfsStat | undefined> {
    const operation = cannot(this, "stat", path);
    const status = await this.#hdfs.status(this.#hdfsPathOf(path, operation), operation);
    return status && this.#attributes.statOf(status);
  }

  async intendedOwnerOf(path: string, fingerprint: string): Promise<number | undefined> {
    const operation = cannot(this, "stat", path);
    const hdfsPath = this.#hdfsPathOf(path, operation);
    const value = await this.#hdfs
      .getXattr(hdfsPath, intendedOwnerName, operation)
      .catch(undefinedOn("NotFound"))
      .catch(ignoreRefusal);
    if (value === undefined) return undefined;
    const now = fingerprintIfAny(await this.#hdfs.status(hdfsPath, operation));
    return now === fingerprint ? parseIntendedOwner(value) : undefined;
  }

  async *read(path: string, options: ReadOptions): AsyncIterable<Uint8Array> {
    const operation = cannot(this, "read", path);
    const { signal, buffered, into } = options;
    let { offset, length, fingerprint } = options;
    for (let retry: Retry | undefined; length > 0;) {
      refuseIfAborted(signal, operation);
      let received = 0;
      try {
        const { hdfsPath, status } = await this.#versionOf(path, fingerprint, operation);
        length = Math.min(length, status.length - offset);
        if (length <= 0) return;
        const confirm = async () => {
          if (
            fingerprintIfAny(await this.#hdfs.status(hdfsPath, operation)) !== fingerprintOf(status)
          )
            throw new WeirError("Unavailable", `${operation}: the file keeps being replaced`);
        };
        const range = { offset, length, size: status.length, buffered, into };
        for await (const piece of await this.#hdfs.open(
          hdfsPath,
          range,
          confirm,
          operation,
          signal,
        )) {
          fingerprint = fingerprintOf(status);
          received += piece.length;
          offset += piece.length;
          length -= piece.length;
          yield piece;
        }
        requireComplete(length, operation);
      } catch (thrown) {
        const error = connectionError(thrown, operation, signal);
        if (retry === undefined || received > 0) retry = new Retry(policies.download);
        if (error.code !== "Unavailable" || !(await retry.again())) throw error;
      }
    }
  }

  async write(
    path: string,
    source: AsyncIterable<Uint8Array>,
    options: WriteOptions,
  ): Promise<string> {
    const operation = cannot(this, "write", path);
    rejectExchangePath(path, operation);
    const hdfsPath = this.#targetOf(path, operation);
    await requireHolesWithinLimit(options, this.#maxHoleBytes, operation);
    await this.#requirePrivateAbove(path, operation);
    const hidden = `${parentOf(hdfsPath)}/${writePrefix}${randomUUID()}`;
    const { size, keeps, signal } = options;
    requirePermit(options, operation);
    try {
      await this.#hdfs.create(hidden, counted(source, options, operation), size, operation, signal);
      const attributes = { ...options.attributes, mode: options.attributes?.mode ?? 0o644 };
      const written = await this.#attributes.change(hidden, attributes, operation, {
        isNewFile: true,
      });
      if (written.length !== size) {
        const reason = `the server stored ${written.length} of ${size} bytes`;
        throw new WeirError("ProtocolError", `${operation}: ${reason}`);
      }
      const present = await this.#hdfs.status(hdfsPath, operation);
      requireExpected(options.expected, fingerprintIfAny(present), operation);
      if (present?.type === "FILE" && options.retainAt !== undefined) {
        await this.#moveToUnlinkedPath(hdfsPath, options.retainAt, options, operation);
      } else if (present !== undefined && fingerprintOf(present) === keeps) {
        requirePermit(options, operation);
        // A rename keeps the times, and a sweep would take the file for an old one.
        await this.#hdfs
          .change(hdfsPath, { op: "SETTIMES", accesstime: Date.now() }, operation)
          .catch(() => undefined);
        requirePermit(options, operation);
        await this.#hdfs.rename(hdfsPath, replacedPath(hdfsPath), operation);
      }
      requirePermit(options, operation);
      await this.#hdfs.rename(hidden, hdfsPath, operation);
      return fingerprintOf(written);
    } catch (thrown) {
      await this.#hdfs.remove(hidden, operation).catch(() => undefined);
      throw connectionError(thrown, operation, signal);
    }
  }

  async forgetReplaced(path: string, fingerprint: string): Promise<void> {
    const operation = cannot(this, "delete the previous version of", path);
    const replaced = replacedPath(this.#targetOf(path, operation));
    const retained = await this.#hdfs.status(replaced, operation);
    if (retained !== undefined && fingerprintOf(retained) === fingerprint) {
      await this.#hdfs.remove(replaced, operation);
    }
  }

  async sweep(path: string, options: SweepOptions): Promise<SweepPage> {
    const operation = cannot(this, "clean up", path);
    const hdfsPath = this.#hdfsPathOf(path, operation);
    return sweepDirectory(this.#hdfs, { path, hdfsPath }, options, operation);
  }

  async delete(path: string, options: Removal & OperationControl): Promise<FileDeleteResult> {
    const operation = cannot(this, "delete", path);
    const hdfsPath = isUnlinkedPath(path)
      ? this.#hdfsPathOf(path, operation)
      : this.#targetOf(path, operation);
    const present = await this.#hdfs.status(hdfsPath, operation);
    const isDirectory = present?.type === "DIRECTORY";
    if (options.of !== "file") {
      if (!isDirectory) return { movedToUnlinkedPath: false };
      requirePermit(options, operation);
      await this.#removeEmpty(hdfsPath, options, operation);
      return { movedToUnlinkedPath: false };
    }
    const isOther =
      options.fingerprint !== undefined && options.fingerprint !== fingerprintIfAny(present);
    if (present !== undefined && !isDirectory && !isOther) {
      requirePermit(options, operation);
      await this.#hdfs.remove(replacedPath(hdfsPath), operation);
      const { unlinked } = options;
      if (
        unlinked === undefined ||
        !(await this.#moveToUnlinkedPath(hdfsPath, unlinked.path, options, operation))
      )
        await this.#hdfs.remove(hdfsPath, operation);
    }
    const end = await this.#removalResultOf(options.unlinked?.path, operation);
    return present !== undefined && isOther ? { ...end, isChanged: true } : end;
  }

  deleteFiles(
    files: readonly FileToRemove[],
    control: OperationControl,
  ): Promise<readonly FileDeleteResult[]> {
    return deleteEach(this, files, control);
  }

  async rename(
    from: string,
    to: string,
    options: Move & OperationControl,
  ): Promise<{ movedToUnlinkedPath: boolean }> {
    const operation = cannotRename(this, from, to);
    const [source, target] = [this.#targetOf(from, operation), this.#targetOf(to, operation)];
    requireTargetOutsideSource(from, to, operation);
    if (from === to) return { movedToUnlinkedPath: false };
    const [moved, present] = await Promise.all([
      this.#hdfs.status(source, operation),
      this.#hdfs.status(target, operation),
    ]);
    requireExpected(options.source, fingerprintIfAny(moved), operation);
    if (options.of === "file")
      requireExpected(options.expected, fingerprintIfAny(present), operation);
    if (moved === undefined) {
      if (present !== undefined) return this.#removalResultOf(options.unlinked?.path, operation);
      throw new WeirError("NotFound", `${operation}: there is no ${quoteUfsPath(from)}`);
    }
    await this.#requirePrivateAbove(to, operation);
    requirePermit(options, operation);
    if (present === undefined) await this.#hdfs.makeDirectory(parentOf(target) || "/", operation);
    if (present?.type === "FILE" && options.unlinked !== undefined) {
      await this.#moveToUnlinkedPath(target, options.unlinked.path, options, operation);
    }
    if (moved.type === "FILE") {
      // Move the hidden copy of the file's previous version first. Once the file itself is renamed,
      // a retry returns early and would leave that copy behind.
      await this.#hdfs
        .rename(replacedPath(source), replacedPath(target), operation)
        .catch(undefinedOn("NotFound"));
    }
    requirePermit(options, operation);
    await this.#hdfs.rename(source, target, operation);
    return this.#removalResultOf(options.unlinked?.path, operation);
  }

  async mkdir(
    path: string,
    attributes?: UfsAttributes,
    control: OperationControl = {},
  ): Promise<void> {
    const operation = cannot(this, "make directory", path);
    rejectExchangePath(path, operation);
    const hdfsPath = this.#targetOf(path, operation);
    const present = await this.#hdfs.status(hdfsPath, operation);
    if (present !== undefined && present.type !== "DIRECTORY") {
      throw new WeirError("AlreadyExists", `${operation}: the path exists and is not a directory`);
    }
    requirePermit(control, operation);
    await this.#hdfs.makeDirectory(hdfsPath, operation, {
      isPrivate: attributes?.mode !== undefined,
    });
    if (attributes !== undefined) await this.#attributes.change(hdfsPath, attributes, operation);
  }

  async symlink(path: string, _target: string, control: OperationControl = {}): Promise<void> {
    const operation = cannot(this, "make symbolic link", path);
    rejectExchangePath(path, operation);
    this.#targetOf(path, operation);
    requirePermit(control, operation);
    throw new WeirError("NotSupported", `${operation}: HDFS has no symbolic links`);
  }

  async setAttributes(
    path: string,
    attributes: UfsAttributes,
    control: Conditional = {},
  ): Promise<string | undefined> {
    const operation = cannot(this, "change attributes of", path);
    const hdfsPath = this.#hdfsPathOf(path, operation);
    if (control.expected !== undefined) {
      const present = await this.#hdfs.status(hdfsPath, operation);
      requireExpected(control.expected, fingerprintIfAny(present), operation);
    }
    requirePermit(control, operation);
    return fingerprintIfAny(await this.#attributes.change(hdfsPath, attributes, operation));
  }

  async checkWritable(): Promise<void> {
    const operation = `Cannot write to ${this.uri}`;
    const probe = `${parentOf(this.#targetOf("probe", operation))}/${writePrefix}${randomUUID()}`;
    await this.#hdfs.create(probe, Readable.from([]), 0, operation, undefined);
    await this.#hdfs.remove(probe, operation);
  }

  close(): Promise<void> {
    this.#hdfs.close();
    return Promise.resolve();
  }

  /**
   * Finds the version of a file that has the fingerprint `expected`: either the file itself, or the
   * hidden copy that was kept when it was overwritten.
   */
  async #versionOf(
    path: string,
    expected: string | undefined,
    operation: string,
  ): Promise<{ readonly hdfsPath: string; readonly status: FileStatus }> {
    const hdfsPath = this.#hdfsPathOf(path, operation);
    const status = await this.#hdfs.status(hdfsPath, operation);
    if (status?.type === "DIRECTORY")
      throw new WeirError("IsDirectory", `${operation}: it is a directory`);
    if (status !== undefined && (expected === undefined || fingerprintOf(status) === expected)) {
      return { hdfsPath, status };
    }
    if (expected !== undefined) {
      const replaced = replacedPath(hdfsPath);
      const retained = await this.#hdfs.status(replaced, operation);
      if (retained !== undefined && fingerprintOf(retained) === expected)
        return { hdfsPath: replaced, status: retained };
    }
    throw status === undefined
      ? new WeirError("NotFound", `${operation}: there is no such file`)
      : new WeirError("Stale", `${operation}: the file was replaced by another one`);
  }

  /** Moves a file to a hidden path. Returns false, and leaves it, if others could read it there. */
  async #moveToUnlinkedPath(
    hdfsPath: string,
    retainedPath: string,
    control: OperationControl,
    operation: string,
  ): Promise<boolean> {
    if (!(await this.#makePrivate(unlinkedDirectory, operation))) return false;
    requirePermit(control, operation);
    await this.#hdfs.rename(hdfsPath, this.#hdfsPathOf(retainedPath, operation), operation);
    return true;
  }

  /** Fails if `path` is below a hidden directory that should be private, but is not. */
  async #requirePrivateAbove(path: string, operation: string): Promise<void> {
    const top = path.split("/")[0]!;
    if (top === path || !isPrivateDirectory(top) || (await this.#makePrivate(top, operation)))
      return;
    const reason = `"${top}" is not private to the mount's user; check its owner, mode and content`;
    throw new WeirError("PermissionDenied", `${operation}: ${reason}`);
  }

  /**
   * Creates a hidden directory, and returns whether it is private to the mount's user. Anyone who
   * may write to the root can create it first, to take what is put there.
   */
  async #makePrivate(name: string, operation: string): Promise<boolean> {
    const hdfsPath = `${this.#root}/${name}`;
    await this.#hdfs.makeDirectory(hdfsPath, operation, { isPrivate: true });
    const { owner, permission } = await this.#hdfs.requireStatus(hdfsPath, operation);
    if ((Number.parseInt(permission, 8) & 0o77) !== 0) return false;
    this.#ownUser ??= await this.#newOwnerIn(hdfsPath, operation).catch(
      undefinedOn("PermissionDenied"),
    );
    return owner === this.#ownUser;
  }

  /** Returns the owner of new entries. A delegation token does not tell its user. */
  async #newOwnerIn(directory: string, operation: string): Promise<string> {
    const probe = `${directory}/${writePrefix}${randomUUID()}`;
    await this.#hdfs.makeDirectory(probe, operation);
    const { owner } = await this.#hdfs.requireStatus(probe, operation);
    await this.#hdfs.remove(probe, operation);
    return owner;
  }

  async #removalResultOf(
    path: string | undefined,
    operation: string,
  ): Promise<{ movedToUnlinkedPath: boolean }> {
    if (path === undefined) return { movedToUnlinkedPath: false };
    const status = this.#hdfs.status(this.#hdfsPathOf(path, operation), operation);
    return {
      movedToUnlinkedPath: (await status.catch(undefinedOn("PermissionDenied"))) !== undefined,
    };
  }

  /** Deletes the directory if it contains only Weir's hidden files. */
  async #removeEmpty(
    hdfsPath: string,
    control: OperationControl,
    operation: string,
  ): Promise<void> {
    const hidden: string[] = [];
    for await (const page of this.#hdfs.pages(hdfsPath, operation, control.signal)) {
      if (page.some(({ pathSuffix }) => !pathSuffix.startsWith(temporaryPrefix))) return;
      hidden.push(...page.map(({ pathSuffix }) => pathSuffix));
    }
    for (const name of hidden) {
      requirePermit(control, operation);
      await this.#hdfs.remove(`${hdfsPath}/${name}`, operation);
    }
    requirePermit(control, operation);
    // Leave the directory in place if another client has just created an entry in it.
    await this.#hdfs.remove(hdfsPath, operation).catch(undefinedOn("NotEmpty"));
  }

  #hdfsPathOf(path: string, operation: string): string {
    return [this.#root, ...internalComponentsOf(path, operation).map(partOf)].join("/");
  }

  /** Resolves a path that is to be modified. Rejects the root and reserved names. */
  #targetOf(path: string, operation: string): string {
    requireBelowRoot(path, operation);
    componentsOf(path, operation);
    return this.#hdfsPathOf(path, operation);
  }
}

function parentOf(hdfsPath: string): string {
  return splitPath(hdfsPath).parent;
}

/** Returns the hidden path of a file's retained previous version. */
function replacedPath(hdfsPath: string): string {
  const { parent, name } = splitPath(hdfsPath);
  return `${parent}/${replacedName(latin1Of(name))}`;
}

/** Passes the source through and checks that it has the declared length. */
async function* counted(
  source: AsyncIterable<Uint8Array>,
  { size, signal }: WriteOptions,
  operation: string,
): AsyncIterable<Uint8Array> {
  let given = 0;
  for await (const chunk of source) {
    refuseIfAborted(signal, operation);
    given += chunk.length;
    if (given > size) assertLength(given, size, operation);
    yield chunk;
  }
  assertLength(given, size, operation);
}

/**
 * Returns this process's user name. Throws if its uid has no passwd entry, as in some containers.
 */
function ownUserName(refuse: (reason: string) => Error): string {
  try {
    return userInfo().username;
  } catch {
    throw refuse("the worker's uid has no user name, expected the option user or delegation");
  }
}
