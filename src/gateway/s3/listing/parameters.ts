/** Query parameters and response elements that several listings share. */
import type { FileStatus } from "../../../rpc/protocol/namespace.ts";
import { S3Error } from "../errors.ts";
import type { S3Request } from "../request.ts";
import type { XmlDocument } from "../xml.ts";

/** Reads a page size, and limits it to `max`. @throws S3Error `InvalidArgument` */
export function pageSizeOf({ query }: S3Request, name: string, max = 1000): number {
  const text = query.get(name) || String(max);
  if (/^\d+$/.test(text)) return Math.min(Number(text), max);
  throw new S3Error("InvalidArgument", `Cannot use "${text}" as ${name}: expected a whole number`);
}

/** Returns the function that applies `encoding-type` to keys. @throws S3Error `InvalidArgument` */
export function keyEncoderOf({ query }: S3Request): (key: string) => string {
  const type = query.get("encoding-type");
  if (type === undefined) return (key) => key;
  if (type === "url") return (key) => key.replace(/[^\w./-]+/g, encodeURIComponent);
  throw new S3Error("InvalidArgument", `Cannot use "${type}" as encoding-type: expected "url"`);
}

/**
 * Builds a continuation token. It holds only the page's last name and refers to no server state, so
 * any gateway can continue the listing.
 */
export function continuationToken(last: string): string {
  return Buffer.from(`>${last}`).toString("base64url");
}

/** Reverses `continuationToken`, if the request has one. @throws S3Error `InvalidArgument` */
export function continuedAfter({ query }: S3Request): string | undefined {
  const token = query.get("continuation-token") ?? "";
  if (token === "") return undefined;
  const last = Buffer.from(token, "base64url").toString().slice(1);
  if (continuationToken(last) === token) return last;
  const message = "Cannot use the continuation token: expected one from an earlier response";
  throw new S3Error("InvalidArgument", message);
}

/**
 * Builds an `Owner` element, whose ID is the uid. The gateway can supply a name only for the user
 * who sent the request.
 */
export function ownerElement({ user }: S3Request, uid = user.uid): XmlDocument {
  return { ID: uid, DisplayName: uid === user.uid ? user.name : uid };
}

/** Returns the time of the `Last-Modified` header: whole seconds, between 1970 and now. */
export function modifiedAt(status: FileStatus): Date {
  const mtime = status.listedMtime ?? status.mtime;
  return new Date(Math.min(Math.max(mtime.sec, 0), Math.floor(Date.now() / 1000)) * 1000);
}
