/**
 * Finds and opens objects. One linearizable call returns an object's status, record and layout, so
 * they describe the same version. Symbolic links and special files are not objects.
 */
import type { WeirClient } from "../../../client/client.ts";
import type { FileHandle, ReadRange, ResolvedFile } from "../../../client/file-system.ts";
import { undefinedOn, WeirError } from "../../../lib/errors.ts";
import { S3Error } from "../errors.ts";
import { findsMarker } from "../markers.ts";
import { objectPath, requireBucket } from "../paths.ts";
import type { S3Request } from "../request.ts";
import { digestXattr, partsXattr } from "../../../rpc/inode-rules/xattr.ts";
import { decodeRecord, type ObjectDigest } from "./record.ts";
import { isStoredHeader } from "../../../lib/object-properties.ts";
import type { ObjectMetadata } from "./metadata.ts";

const forReading = { read: true, write: false, snapshot: true };

export type ObjectAddress = Pick<S3Request, "client" | "bucket" | "key">;

export interface S3Object extends ObjectDigest, Omit<ObjectMetadata, "digest">, ResolvedFile {
  /** In bytes; 0 for a directory marker. */
  readonly size: number;
}

export interface FindOptions {
  /** Also locates the data, which saves a call when the object is opened. */
  readonly withLayout?: boolean | undefined;
  readonly willRead?: ReadRange | undefined;
  readonly withParts?: boolean | undefined;
  /** Also reads the headers and tags, which are otherwise left empty. */
  readonly withProperties?: boolean | undefined;
}

/**
 * Describes the file or directory marker at a Weir path, if there is one.
 * @throws WeirError `PermissionDenied` unless the user may read it
 */
export async function findObject(
  client: WeirClient,
  path: string,
  { withLayout, willRead, withProperties, withParts = false }: FindOptions = {},
): Promise<S3Object | undefined> {
  const names = [digestXattr, ...(withParts ? [partsXattr] : [])];
  const found = await client
    .resolve(path, {
      noSymlinks: true,
      asObject: true,
      forReading: true,
      withLayout,
      willRead,
      withProperties,
      xattrs: names,
    })
    .catch(undefinedOn("NotFound", "NotDirectory"));
  if (found === undefined) return undefined;
  const { status, layout, xattrs = [] } = found;
  const isMarker = status.kind === "directory" && (await findsMarker(client, status));
  if (status.kind !== "file" && !isMarker) return undefined;
  return {
    status,
    layout,
    size: isMarker ? 0 : status.size,
    ...decodeRecord(status, xattrs, found.properties?.digest),
    ...metadataIn(found),
    storageClass: found.properties?.storageClass,
  };
}

/** Omits headers from a UFS that cannot be sent in a response. */
function metadataIn({ properties }: ResolvedFile): ObjectMetadata {
  const headers = Object.entries(properties?.headers ?? {}).filter((each) =>
    isStoredHeader(...each),
  );
  return { headers: Object.fromEntries(headers), tags: properties?.tags ?? {} };
}

/** Like `findObject`, for a key. @throws S3Error `NoSuchBucket`, `NoSuchKey` */
export async function requireObject(at: ObjectAddress, options?: FindOptions): Promise<S3Object> {
  const find = () => findObject(at.client, objectPath(at), options);
  let object = await find();
  // A job's output is an empty placeholder until the job has run. Opening the file waits for the
  // job, so open it and then fetch its status again.
  if (
    object?.status.kind === "file" &&
    object.size === 0 &&
    object.status.lineageId !== undefined
  ) {
    await (await at.client.inodes.open(object.status.inode, forReading)).close();
    object = await find();
  }
  if (object?.status.kind === (at.key.endsWith("/") ? "directory" : "file")) return object;
  await requireBucket(at);
  throw noSuchKey(at);
}

export function noSuchKey({ key }: ObjectAddress): S3Error {
  return new S3Error("NoSuchKey", `Cannot find the key "${key}"`);
}

/** Opens the described version of a file. Reads fail with `Stale` if that version is gone. */
export async function openObject(
  client: WeirClient,
  { status, layout }: S3Object,
): Promise<FileHandle> {
  const resolved = { status, layout, lazy: true };
  const file = await client.inodes.open(status.inode, { ...forReading, resolved });
  if (file.status.version === status.version) return file;
  await file.close();
  throw new WeirError("Stale", "Cannot read the object: it has changed");
}
