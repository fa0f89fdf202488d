/** Replaces a file atomically, and reads a single version of it, as an object store does. */
import { hasCode, undefinedOn, WeirError, withOutcomeUnknown } from "../../lib/errors.ts";
import type { Xattr } from "../../rpc/posix/xattr.ts";
import { masterApi } from "../../rpc/protocol/master-api.ts";
import type { FileStatus, WriteType } from "../../rpc/protocol/namespace.ts";
import type { FileHandle } from "../file-system.ts";
import type { ExpectedFile, Published } from "../metadata/inode-commands.ts";
import { type PathPlace, splitPath } from "../path-names.ts";
import type { Paths } from "../paths.ts";

/** How often to try again when other clients keep replacing the file. */
const maxAttempts = 20;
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
   */
  readonly precondition?: ((current: FileStatus | undefined) => boolean | Promise<boolean>) | undefined;
  /** The directory and name of the path, if the caller has resolved it. No link is followed. */
  readonly place?: PathPlace | undefined;
  /** Returns the `user` attributes to publish with the file, once all its content is written. */
  readonly xattrs?: ((file: FileStatus) => readonly Xattr[]) | undefined;
}

/** Implements `WeirClient.replaceFile`. */
export async function replaceFile(
  paths: Paths,
  path: string,
  source: AsyncIterable<Uint8Array> | Iterable<Uint8Array>,
  { precondition, mode = 0o644, writeType, writeReplicas, place: known, xattrs }: ReplaceOptions,
): Promise<Published> {
  if (splitPath(path).length === 0 || path.endsWith("/")) {
    throw new WeirError("IsDirectory", `Cannot write "${path}": the path ends in "/"`);
  }
  const place = known ?? (await paths.placeOfTarget(path));
  const check = async (): Promise<ExpectedFile | undefined> => {
    if (precondition === undefined) return undefined;
    const current = await currentAt(paths, place);
    if (await precondition(current)) return { inode: current?.inode, version: current?.version };
    throw new WeirError("VersionConflict", `Cannot write "${path}": the precondition failed`);
  };
  let expected = await check();
  const options = {
    ...paths.owner,
    mode,
    writeType,
    writeReplicas,
    exclusive: true,
    unnamed: true,
  };
  const handle = await paths.inodes.create(place.parent, place.name, options);
  try {
    // The data goes to an unnamed temporary file, which counts against no quota. Check the quota
    // here, or an endless upload could fill the cluster.
    let allowedBytes = uncheckedBytes;
    for await (const chunk of source) {
      const size = handle.size + chunk.length;
      if (size > allowedBytes) allowedBytes = await maxSizeAt(paths, place);
      if (size > allowedBytes) {
        const reason = `a quota leaves room for only ${allowedBytes} bytes`;
        throw new WeirError("QuotaExceeded", `Cannot write "${path}": ${reason}`);
      }
      await handle.write(handle.size, chunk);
    }
    await handle.flush();
    const file = handle.status;
    for (let attempt = 1; ; attempt++) {
      try {
        const published = await paths.inodes.publish(file.inode, place, expected, xattrs?.(file));
        return { ...published, status: await writeThrough(paths, published.status) };
      } catch (error) {
        if (!hasCode(error, "VersionConflict") || attempt === maxAttempts) throw error;
        expected = await check();
      }
    }
  } finally {
    // Errors from close do not matter. After a success the data is already flushed, and after a
    // failure closing only discards the temporary file.
    await handle.close().catch(() => undefined);
  }
}

async function currentAt(paths: Paths, place: PathPlace): Promise<FileStatus | undefined> {
  const request = { ...place, consistency: "linearizable" } as const;
  return (await paths.read(masterApi.lookup, request).catch(undefinedOn("NotFound")))?.status;
}

/** Returns the largest size in bytes that the quotas allow for the file at `place`. */
async function maxSizeAt(paths: Paths, place: PathPlace): Promise<number> {
  // Only the quota is needed. Passing MUST_CACHE stops the masters from also querying the UFS.
  const request = { inode: place.parent, writeType: "MUST_CACHE" } as const;
  const { freeQuotaBytes } = await paths.read(masterApi.statFs, request);
  if (freeQuotaBytes === undefined) return Infinity;
  return freeQuotaBytes + ((await currentAt(paths, place))?.size ?? 0);
}

/** Waits until the file is persisted if its write type is CACHE_THROUGH or THROUGH. */
async function writeThrough({ inodes }: Paths, status: FileStatus): Promise<FileStatus> {
  const { inode, version, writeType } = status;
  if (writeType !== "CACHE_THROUGH" && writeType !== "THROUGH") return status;
  try {
    await inodes.waitPersisted(inode, version);
    if (writeType === "THROUGH") await inodes.freeIfPersisted(inode);
    return { ...status, persistence: "persisted" };
  } catch (error) {
    throw error instanceof WeirError ? withOutcomeUnknown(error) : error;
  }
}

export interface SnapshotOptions {
  /** Does not locate the data until the first read. For callers that may need only the status. */
  readonly lazy?: boolean | undefined;
}

/** Implements `WeirClient.openSnapshot`. */
export async function openSnapshot(
  paths: Paths,
  path: string,
  { lazy }: SnapshotOptions,
): Promise<FileHandle> {
  const request = { follow: true, forReading: true, withLayout: lazy !== true };
  let file = await paths.resolve(path, request);
  for (let attempt = 1; ; attempt++) {
    try {
      const options = { read: true, write: false, snapshot: true, resolved: { ...file, lazy } };
      return await paths.inodes.open(file.status.inode, options);
    } catch (error) {
      if (!hasCode(error, "NotFound", "Lost") || attempt === maxAttempts) throw error;
      // The file may have been replaced between the lookup and the open.
      const current = await paths.resolve(path, request);
      if (current.status.inode === file.status.inode) throw error;
      file = current;
    }
  }
}
