/** Pure path helpers. Paths are latin1 (one character per byte) internally and UTF-8 outside. */
import { WeirError } from "../lib/errors.ts";
import type { InodeId } from "../lib/ids.ts";

/** A name in a directory. */
export interface ParentAndName {
  readonly parent: InodeId;
  readonly name: string;
}

/** A relative path: `name` in the directory `parent`, followed by the names in `below`. */
export interface RelativePath extends ParentAndName {
  readonly below?: readonly string[];
}

const longestName = 255;

/**
 * Splits an absolute path into components, ignoring repeated slashes.
 * @throws WeirError `InvalidArgument` if it is relative or contains "." or ".."; `NameTooLong`
 */
export function splitPath(path: string): string[] {
  if (!path.startsWith("/")) {
    throw new WeirError(
      "InvalidArgument",
      `Cannot use "${path}" as a path: expected a leading slash`,
    );
  }
  const names = path.split("/").filter((name) => name !== "");
  for (const name of names) {
    if (name === "." || name === ".." || name.includes("\0")) {
      throw new WeirError(
        "InvalidArgument",
        `Cannot use "${path}" as a path: "${name}" is not a valid name`,
      );
    }
    if (name.length > longestName) {
      throw new WeirError(
        "NameTooLong",
        `Cannot use "${path}" as a path: a name has ${name.length} bytes, expected at most ${longestName}`,
      );
    }
  }
  return names;
}

/** Encodes text as UTF-8 and returns the bytes as a latin1 string. */
export function fromText(text: string): string {
  return Buffer.from(text, "utf8").toString("latin1");
}

/** Reverses `fromText`. Invalid UTF-8 becomes U+FFFD. */
export function toText(name: string): string {
  return Buffer.from(name, "latin1").toString("utf8");
}
