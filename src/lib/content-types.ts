/** The Content-Type of an object that was written without one. */
import { posix } from "node:path";
import { lookup } from "mime-types";

export const unknownType = "application/octet-stream";

/** Returns the Content-Type for the extension of a key. */
export function contentTypeOf(key: string): string {
  return lookup(posix.extname(key)) || unknownType;
}
