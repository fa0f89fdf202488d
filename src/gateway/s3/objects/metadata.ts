/** The content headers, user metadata and tags that a client attaches to an object. */
import { S3Error } from "../errors.ts";
import type { S3Request } from "../request.ts";

export type TextMap = Readonly<Record<string, string>>;

export interface ObjectMetadata {
  /** Content headers and `x-amz-meta-` headers, with lower-case names and latin1 values. */
  readonly headers: TextMap;
  readonly tags: TextMap;
}

export const contentHeaders = [
  "cache-control",
  "content-disposition",
  "content-encoding",
  "content-language",
  "content-type",
  "expires",
];
/** The headers that an operation must declare if it calls `metadataOf`. */
export const metadataHeaders = ["x-amz-meta-*", "x-amz-tagging"];

/** S3's limits, from "Working with object metadata" and "Categorizing your objects using tags". */
const maxHeaderBytes = 8192;
const maxTags = 10;
const maxTagKeyLength = 128;
const maxTagValueLength = 256;

/** @throws S3Error `MetadataTooLarge`, `InvalidArgument`, `InvalidTag` */
export function metadataOf(request: S3Request["headers"]): ObjectMetadata {
  const headers: Record<string, string> = {};
  let size = 0;
  for (const [name, value] of Object.entries(request)) {
    if (typeof value !== "string") continue;
    if (!name.startsWith("x-amz-meta-") && !contentHeaders.includes(name)) continue;
    // The HTTP parser has not checked headers that came in the query of a presigned URL.
    if (!isStoredHeader(name, value)) {
      throw new S3Error("InvalidArgument", `Cannot store "${name}": it is not a valid header`);
    }
    headers[name] = value;
    size += name.length + value.length;
  }
  if (size > maxHeaderBytes) {
    const message = `Cannot store ${size} bytes of metadata: expected at most ${maxHeaderBytes}`;
    throw new S3Error("MetadataTooLarge", message);
  }
  return { headers, tags: tagsOf([...new URLSearchParams(request["x-amz-tagging"])]) };
}

/** Returns whether an object may have this header. */
export function isStoredHeader(name: string, value: string): boolean {
  const isKnown = contentHeaders.includes(name) || /^x-amz-meta-[\w!#$%&'*+.^`|~-]*$/.test(name);
  return isKnown && /^[\t -~\x80-\xff]*$/.test(value);
}

/** Validates pairs of key and value. @throws S3Error `InvalidTag` */
export function tagsOf(pairs: readonly (readonly [string, string])[]): TextMap {
  const invalid = (expected: string) =>
    new S3Error("InvalidTag", `Cannot set the tags: expected ${expected}`);
  if (pairs.length > maxTags) throw invalid(`at most ${maxTags}`);
  for (const [key, value] of pairs) {
    if (key === "" || key.length > maxTagKeyLength) {
      throw invalid(`keys of 1 to ${maxTagKeyLength} characters`);
    }
    if (value.length > maxTagValueLength) {
      throw invalid(`values of at most ${maxTagValueLength} characters`);
    }
  }
  const tags = Object.fromEntries(pairs);
  if (Object.keys(tags).length < pairs.length) throw invalid("distinct keys");
  return tags;
}
