/**
 * Converts between the UTF-8 paths that users type and read, and namespace paths, which are latin1
 * strings (one character per byte).
 */
import { WeirError } from "../lib/errors.ts";
import { fromText } from "../client/path-names.ts";

/**
 * Converts user input to a namespace path, dropping empty and `.` components.
 * @throws WeirError `InvalidArgument` for a relative path or one with `..`
 */
export function parsePath(text: string): string {
  if (!text.startsWith("/")) {
    throw new WeirError(
      "InvalidArgument",
      `Cannot use the path "${text}": expected an absolute path, such as "/${text}", or a path in a Weir mount`,
    );
  }
  const parts = text.split("/").filter((part) => part !== "" && part !== ".");
  if (parts.includes("..")) {
    throw new WeirError("InvalidArgument", `Cannot use the path "${text}": it contains ".."`);
  }
  return fromText(`/${parts.join("/")}`);
}

const strictUtf8 = new TextDecoder("utf-8", { fatal: true });

/** Decodes a namespace path for display. Invalid UTF-8 is escaped as `\xNN`. */
export function showPath(path: string): string {
  const bytes = Buffer.from(path, "latin1");
  try {
    return strictUtf8.decode(bytes);
  } catch {
    return [...bytes]
      .map((byte) =>
        byte >= 0x20 && byte < 0x7f
          ? String.fromCharCode(byte)
          : `\\x${byte.toString(16).padStart(2, "0")}`,
      )
      .join("");
  }
}

/** Returns `directory/name` without a doubled slash. */
export function joinPath(directory: string, name: string): string {
  return directory === "/" ? `/${name}` : `${directory}/${name}`;
}

/** Returns the last component of a path, or "" for the root. */
export function lastPart(path: string): string {
  return path.slice(path.lastIndexOf("/") + 1);
}

/** Decodes the namespace paths in an error message for display. */
export function showMessage(message: string): string {
  // Undecoded paths hold one byte per character, so a message with a character above 0xff is
  // already decoded and must not be decoded again.
  if (/[\u0100-\uffff]/.test(message)) return message;
  try {
    return strictUtf8.decode(Buffer.from(message, "latin1"));
  } catch {
    return message;
  }
}

/** Returns whether `path` is `directory` or lies inside it. */
export function isWithin(path: string, directory: string): boolean {
  return path === directory || path.startsWith(joinPath(directory, ""));
}
