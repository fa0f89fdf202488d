/** Entity tags, conditional requests and byte ranges (RFC 9110, sections 8.8, 13 and 14). */
import type { IncomingHttpHeaders } from "node:http";
import { parse as parseRange } from "range-parser";
import { etagOf } from "../../api/files.ts";
import type { ReadRange } from "../../client/file-system.ts";
import { intendedRead } from "../../client/paths.ts";
import type { FileStatus } from "../../rpc/protocol/namespace.ts";

/** The properties of a file that conditions refer to. `etag` includes its quotes. */
export interface Validators extends Pick<FileStatus, "mtime"> {
  readonly etag: string;
  /** Other tags of the same bytes, with quotes. */
  readonly aliases?: readonly string[];
}

/** Adds the REST API's entity tag to a status. */
export function withEtag(file: FileStatus): FileStatus & Validators {
  return { ...file, etag: etagOf(file) };
}

/** Returns the `Last-Modified` date, which must not lie in the future. */
export function lastModifiedOf({ mtime }: FileStatus): string {
  return new Date(Math.min(Math.max(mtime.sec * 1000, 0), Date.now())).toUTCString();
}

/**
 * Returns whether the `If-Match` or `If-Unmodified-Since` precondition holds. `file` is undefined
 * if it does not exist.
 */
export function isExpected(headers: IncomingHttpHeaders, file: Validators | undefined): boolean {
  const { "if-match": tags, "if-unmodified-since": date = "" } = headers;
  if (tags !== undefined) return isListed(tags, file);
  return !(file !== undefined && file.mtime.sec * 1000 > Date.parse(date));
}

/** Returns whether `If-None-Match` matches the file's ETag, ignoring any weak (`W/`) prefix. */
export function isExcluded(headers: IncomingHttpHeaders, file: Validators | undefined): boolean {
  return isListed(headers["if-none-match"]?.replaceAll('W/"', '"') ?? "", file);
}

/** Returns whether the caller of a GET or HEAD already has this version. */
export function isUnmodified(headers: IncomingHttpHeaders, file: Validators): boolean {
  if (headers["if-none-match"] !== undefined) return isExcluded(headers, file);
  return file.mtime.sec * 1000 <= Date.parse(headers["if-modified-since"] ?? "");
}

function isListed(tags: string, file: Validators | undefined): boolean {
  if (file === undefined) return false;
  // Many S3 clients leave out the quotes.
  const forms = [file.etag, ...(file.aliases ?? [])].flatMap((tag) => [tag, tag.slice(1, -1)]);
  return tags === "*" || tags.split(",").some((tag) => forms.includes(tag.trim()));
}

/**
 * Predicts the bytes that a request leads to, before the file is known. A HEAD can announce a read
 * with `Range`. A suffix gets a very large offset, at which a lookup fetches nothing.
 */
export function willReadOf(request: {
  readonly method: string;
  readonly headers: IncomingHttpHeaders;
}): ReadRange | undefined {
  const { method, headers } = request;
  // A revalidation usually ends without a body.
  if (headers["if-none-match"] ?? headers["if-modified-since"]) return undefined;
  const range = rangeOf({ range: headers.range }, { size: Number.MAX_SAFE_INTEGER, etag: "" });
  if (range === "unsatisfiable" || (range === undefined && method === "HEAD")) return undefined;
  return intendedRead(range);
}

/** A bit of the parser's result code. */
const malformedRange = 1;

/**
 * Returns the requested range, or undefined for the whole file. Malformed and multiple ranges are
 * ignored. `If-Range` matches only an entity tag, because two versions can share a date.
 */
export function rangeOf(
  { range = "", "if-range": validator }: IncomingHttpHeaders,
  file: { readonly size: number; readonly etag: string },
): ReadRange | "unsatisfiable" | undefined {
  if (!/^bytes=/i.test(range)) return undefined;
  if (validator !== undefined && validator !== file.etag) return undefined;
  const { code, ranges } = parseRange(file.size, range);
  if (ranges.length === 0 && (code & malformedRange) === 0) return "unsatisfiable";
  if (ranges.length !== 1 || (code & malformedRange) !== 0) return undefined;
  const { start, end } = ranges[0]!;
  return { offset: start, length: end - start + 1 };
}
