/** The content headers, user metadata and tags that a client attaches to an object. */
import { posix } from "node:path";
import { undefinedOn } from "../../../lib/errors.ts";
import {
  type ClientProperties,
  contentHeaders,
  metadataPrefix,
  type PropertyFault,
  propertyFault,
  storageClasses,
  storageClassField,
} from "../../../lib/object-properties.ts";
import { S3Error } from "../errors.ts";
import { objectPath } from "../paths.ts";
import type { S3Request } from "../request.ts";

export type TextMap = Readonly<Record<string, string>>;

export interface ObjectMetadata extends ClientProperties {
  readonly headers: TextMap;
}

/** The headers that an operation must declare if it calls `metadataOf`. */
export const metadataHeaders = ["x-amz-meta-*", "x-amz-tagging", "x-amz-storage-class"];
/** The type that S3 gives an object that is uploaded without one. */
const defaultContentType = "binary/octet-stream";

/** @throws S3Error `MetadataTooLarge`, `InvalidArgument`, `InvalidTag`, `InvalidStorageClass` */
export function metadataOf(request: S3Request["headers"]): ObjectMetadata {
  const headers: Record<string, string> = {};
  for (const [name, value] of Object.entries(request)) {
    if (typeof value !== "string") continue;
    if (name.startsWith(metadataPrefix) || contentHeaders.includes(name)) headers[name] = value;
  }
  headers["content-type"] ??= defaultContentType;
  const metadata = { headers, tags: tagsOf([...new URLSearchParams(request["x-amz-tagging"])]) };
  throwFault(propertyFault(metadata));
  const name = (request["x-amz-storage-class"] || "STANDARD").toUpperCase();
  if (name === "STANDARD" || storageClasses.includes(name))
    return { ...metadata, ...storageClassField(name) };
  const expected = `expected STANDARD, ${storageClasses.join(", ")}; archive with a lifecycle rule`;
  throw new S3Error("InvalidStorageClass", `Cannot use the storage class "${name}": ${expected}`);
}

/** Validates pairs of key and value. @throws S3Error `InvalidTag` */
export function tagsOf(pairs: readonly (readonly [string, string])[]): TextMap {
  const tags = Object.fromEntries(pairs);
  throwFault(propertyFault({ headers: undefined, tags }));
  if (Object.keys(tags).length === pairs.length) return tags;
  throw new S3Error("InvalidTag", "Cannot set the tags: expected distinct keys");
}

/**
 * Checks that the UFS of the request's key can store the properties. The masters enforce the same
 * limits, but only after the data has arrived.
 * @throws S3Error `MetadataTooLarge`, `InvalidArgument`, `InvalidTag`
 */
export async function requireStorable(
  request: S3Request,
  properties: ClientProperties,
): Promise<void> {
  // Azure has the strictest limits, so most requests need no call.
  if (propertyFault(properties, ["azure"]) === undefined) return;
  for (let path = objectPath(request); path !== "/"; path = posix.dirname(path)) {
    const found = await request.client
      .resolve(path, { noSymlinks: true, checkProperties: properties })
      .catch(undefinedOn("NotFound", "NotDirectory"));
    throwFault(found?.propertyFault);
    if (found !== undefined) return;
  }
}

function throwFault(fault: PropertyFault | undefined): void {
  if (fault === undefined) return;
  throw new S3Error(fault.code, `Cannot store the object's properties: ${fault.reason}`);
}
