/** Replaces a file atomically, and reads a single version of it, as an object store does. */
import { randomUUID } from "node:crypto";
import { hasCode, undefinedOn, WeirError, withOutcomeUnknown } from "../../lib/errors.ts";
import type { Xattr } from "../../rpc/inode-rules/xattr.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileStatus, WriteType } from "../../rpc/protocol/namespace.ts";
import type { CreateOptions, FileHandle, ReadRange } from "../file-system.ts";
import type { ExpectedFile, Published } from "../inodes/inode-commands.ts";
import { type RelativePath, splitPath } from "../path-names.ts";
import type { Paths } from "../paths.ts";
import { withDeepestAncestor } from "./deepest-ancestor.ts";
import { flushDurably } from "./file-streams.ts";
import { type JoinedParts, joinParts } from "./join-parts.ts";
import type { ClientProperties } from "../../lib/object-properties.ts";
import { policies } from "../../lib/retry/policies.ts";
import { Retry } from "../../lib/retry/retry.ts";
import { isWriteThrough } from "../write/until-persisted.ts";

/** Quotas are checked during an upload only after it has grown beyond this size. */
const uncheckedBytes = 8 * 1024 * 1024;

export interface ReplaceOptions {
  /** Defaults to the path's policy. `MUST_CACHE` does not apply when replacing a persisted file. */
  readonly writeType?: WriteType | undefined;
  readonly writeReplicas?: number | undefined;
  /** Permission bits if the file is new. Default: 0o644. */
  readonly mode?: number | undefined;
  /**
   * Receives the existing file, or undefined if there is none, and returns whether to replace it.
   * If the file changes before it is replaced, this is called again, as in a compare-and-swap.
   * Except with `MUST_CACHE`, the UFS performs the swap, before the new file becomes visible.
   */
  readonly precondition?:
    | ((current: FileStatus | undefined) => boolean | Promise<boolean>)
    | undefined;
  /**
   * An existing ancestor directory of the path. Missing directories below it are created atomically
   * with the file and are implicit (see `InodeClient.prune`). Symbolic links are not
   * followed.
   */
  readonly beneath?: string | undefined;
  /** Returns the `user` attributes to publish with the file, once all its content is written. */
  readonly xattrs?: ((file: FileStatus) => readonly Xattr[]) | undefined;
  /** S3 headers and tags. By default, an object in a bucket keeps those that it has. */
  readonly properties?: ClientProperties | undefined;
}

type Chunks = AsyncIterable<Uint8Array> | Iterable<Uint8Array>;
/** The content of a new file. */
export type Content = Chunks | JoinedParts;

/** Implements `WeirClient.replaceFile`. */
export async function replaceFile(
  paths: Paths,
  path: string,
  source: Content,
  { precondition, beneath, xattrs, properties, ...options }: ReplaceOptions,
): Promise<Published> {
  if (splitPath(path).length === 0 || path.endsWith("/")) {
    throw new WeirError("IsDirectory", `Cannot write "${path}": the path ends in "/"`);
  }
  const target = await targetOf(paths, path, beneath);
  const check = async (): Promise<ExpectedFile | undefined> => {
    if (precondition === undefined) return undefined;
    const current = await target.current();
    if (await precondition(current)) return { inode: current?.inode, version: current?.version };
    throw new WeirError("VersionConflict", `Cannot write "${path}": the precondition failed`);
  };
  const joined = "upload" in source ? source : undefined;
  const handle = await target.at((location) =>
    createUnnamed(paths, location, { ...options, joins: joined?.upload }),
  );
  const isConditional = precondition !== undefined && handle.status.writeType !== "MUST_CACHE";
  const observe = () =>
    target.at((location) => observeName(paths, location, isConditional ? "settled" : "lenient"));
  try {
    // Fail before the upload if possible, but not because of outdated metadata.
    await check().catch(() => observe().then(check));
    const file =
      "upload" in source
        ? await joinParts(paths, handle.status, source)
        : await writeChunks(paths, handle, source, { path, target });
    const { version } = file;
    const completes = joined && { upload: joined.upload, version, result: joined.result(file) };
    for (const retry = new Retry(policies.race); ;) {
      const observed = await observe();
      const expected = await check();
      try {
        const published = await target.at((location) =>
          paths.inodes.publish(file.inode, location, {
            expected,
            properties,
            observed,
            isConditional,
            xattrs: xattrs?.(file),
            completes,
          }),
        );
        // Requests share an upload's file, so the outcome that this one saw may be a later one's.
        if (joined !== undefined && published.status.version !== version) {
          const message = `Cannot write "${path}": another request may have completed the upload`;
          throw new WeirError("LeaseLost", message, { outcome: "unknown" });
        }
        return { ...published, status: await writeThrough(paths, published.status) };
      } catch (error) {
        // Prefer the precondition's own error, if the winner's version fails it.
        if (isConditional && hasCode(error, "Conflict")) await observe().then(check);
        if (!hasCode(error, "VersionConflict")) throw error;
        if (!(await retry.again()))
          throw new WeirError("Busy", `Cannot write "${path}": it keeps changing`);
      }
    }
  } finally {
    // Errors from close do not matter. After a success the data is already flushed, and after a
    // failure closing only discards the temporary file.
    await handle.close().catch(() => undefined);
  }
}

/** Fills an unnamed file, and returns its status once it is durable. */
async function writeChunks(
  paths: Paths,
  handle: FileHandle,
  source: Chunks,
  { path, target }: { readonly path: string; readonly target: Target },
): Promise<FileStatus> {
  // The data goes to an unnamed temporary file, which counts against no quota. Check the quota
  // here, or an endless upload could fill the cluster.
  let allowedBytes = uncheckedBytes;
  for await (const chunk of source) {
    const size = handle.size + chunk.length;
    if (size > allowedBytes) allowedBytes = await maxSizeAt(paths, target);
    if (size > allowedBytes) {
      const reason = `a quota leaves room for only ${allowedBytes} bytes`;
      throw new WeirError("QuotaExceeded", `Cannot write "${path}": ${reason}`);
    }
    await handle.write(handle.size, chunk);
  }
  // Sync before publishing, or a power loss could destroy both the old and the new content.
  await flushDurably(handle);
  return handle.status;
}

/**
 * Creates an unnamed temporary file, like O_TMPFILE, for content that will be published at `location`.
 */
export function createUnnamed(
  { inodes, owner }: Pick<Paths, "inodes" | "owner">,
  { parent, name, below = [] }: RelativePath,
  {
    mode = 0o644,
    writeType,
    writeReplicas,
    partOf,
    joins,
  }: ReplaceOptions & Pick<CreateOptions, "partOf" | "joins">,
): Promise<FileHandle> {
  const options = { ...owner, mode, writeType, writeReplicas, exclusive: true, unnamed: true };
  // The masters check that the new file could replace the given name. If `name` is a parent
  // directory of the target, that check does not apply, so pass a random name.
  return inodes.create(parent, below.length > 0 ? randomUUID() : name, {
    ...options,
    partOf,
    joins,
    durable: true,
  });
}

/** See `masterApi.observeNames`. */
async function observeName(
  paths: Paths,
  { parent, name, below = [] }: RelativePath,
  mode: "lenient" | "settled",
) {
  const names = [name, ...below];
  const request = { parent, below: names.slice(0, -1), names: names.slice(-1), mode };
  return (await paths.read(masterApi.observeNames, request)).observed[0]?.observation;
}

/** The path at which a file is being created or replaced. */
interface Target {
  at<T>(work: (location: RelativePath) => Promise<T>): Promise<T>;
  current(): Promise<FileStatus | undefined>;
}

async function targetOf(paths: Paths, path: string, beneath: string | undefined): Promise<Target> {
  const statusOf = async (found: Promise<{ status: FileStatus }>) =>
    (await found.catch(undefinedOn("NotFound")))?.status;
  if (beneath !== undefined) {
    return {
      at: (work) => withDeepestAncestor(paths, { path, beneath }, work),
      current: () => statusOf(paths.resolve(path, { noSymlinks: true, asObject: true })),
    };
  }
  const location = await paths.parentAndNameOfTarget(path);
  const request = { ...location, consistency: "linearizable" } as const;
  return {
    at: (work) => work(location),
    current: async () => {
      const found = await statusOf(paths.read(masterApi.lookup, request));
      return found?.draft === undefined
        ? found
        : statusOf(paths.resolve(path, { follow: true, asObject: true }));
    },
  };
}

/** Returns the largest size in bytes that the quotas allow for the file. */
async function maxSizeAt(paths: Paths, target: Target): Promise<number> {
  // Only the quota is needed. Passing MUST_CACHE stops the masters from also querying the UFS.
  const { freeQuotaBytes } = await target.at(({ parent }) =>
    paths.read(masterApi.statFs, { inode: parent, writeType: "MUST_CACHE" }),
  );
  if (freeQuotaBytes === undefined) return Infinity;
  return freeQuotaBytes + ((await target.current())?.size ?? 0);
}

/**
 * Waits until the file is persisted if its write type is CACHE_THROUGH or THROUGH.
 * @throws WeirError `Conflict` if it is or becomes a conflict copy
 */
export async function writeThrough(
  { inodes }: Pick<Paths, "inodes">,
  status: FileStatus,
): Promise<FileStatus> {
  const { inode, version, writeType } = status;
  if (writeType === undefined || !isWriteThrough(writeType)) return status;
  try {
    await inodes.waitPersisted(inode, version, 0);
    if (writeType === "THROUGH") await inodes.freeIfPersisted(inode);
    return { ...status, persistence: "persisted" };
  } catch (error) {
    throw error instanceof WeirError ? withOutcomeUnknown(error) : error;
  }
}

export interface SnapshotOptions {
  /**
   * Postpones fetching block locations until the first read. Useful if only the status may be
   * needed.
   */
  readonly lazy?: boolean | undefined;
  /** The bytes that the caller reads next, which the lookup of a cold file can fetch. */
  readonly willRead?: ReadRange | undefined;
}

/** Implements `WeirClient.openSnapshot`. */
export async function openSnapshot(
  paths: Paths,
  path: string,
  { lazy, willRead }: SnapshotOptions,
): Promise<FileHandle> {
  const request = { follow: true, asObject: true, forReading: true, withLayout: lazy !== true };
  let file = await paths.resolve(path, { ...request, willRead });
  for (const retry = new Retry(policies.race); ;) {
    try {
      const options = { read: true, write: false, snapshot: true, resolved: { ...file, lazy } };
      return await paths.inodes.open(file.status.inode, options);
    } catch (error) {
      if (!hasCode(error, "NotFound", "Lost") || !(await retry.again())) throw error;
      // The file may have been replaced between the lookup and the open.
      const current = await paths.resolve(path, request);
      if (current.status.inode === file.status.inode) throw error;
      file = current;
    }
  }
}
