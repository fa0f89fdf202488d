/**
 * Turns the files that users supply into text. They are UTF-8, with or without a byte order mark.
 * Other encodings are refused: a guess, or U+FFFD, would change a secret or a path unnoticed.
 */
import { readFileSync } from "node:fs";
import { toWeirError, WeirError } from "./errors.ts";

const decoder = new TextDecoder("utf-8", { fatal: true });

/**
 * Returns the text without its byte order mark, and with `\n` for every kind of line end.
 * @param operation Starts the error message, and names the file.
 * @throws WeirError `InvalidArgument` if the bytes are not UTF-8
 */
export function decodeText(bytes: Uint8Array, operation: string): string {
  try {
    return decoder.decode(bytes).replace(/\r\n?/g, "\n");
  } catch (cause) {
    const reason = "it is not UTF-8 text; save it in that encoding";
    throw new WeirError("InvalidArgument", `${operation}: ${reason}`, { cause });
  }
}

/** Reads a file as `decodeText` does. @throws WeirError, which starts with `operation` */
export function readTextFile(path: string, operation = `Cannot read "${path}"`): string {
  try {
    return decodeText(readFileSync(path), operation);
  } catch (error) {
    throw toWeirError(error, operation);
  }
}

const maxLineBytes = 65_536;

/**
 * Splits a stream into lines, and yields those that each chunk completes. They are still bytes, in
 * latin1, and a line takes its length plus one byte of the stream: it keeps the `\r` of a `\r\n`.
 */
export async function* linesOf(
  chunks: AsyncIterable<Uint8Array>,
  tooLong: () => Error,
): AsyncGenerator<string[]> {
  let rest = "";
  for await (const chunk of chunks) {
    // A `\r` at the end of a chunk waits, because the next chunk may start with its `\n`.
    const lines = (rest + Buffer.from(chunk).toString("latin1")).split(/\n|\r(?=[^\n])/);
    rest = lines.pop()!;
    yield lines;
    if (rest.length > maxLineBytes) throw tooLong();
  }
  if (rest !== "") yield [rest];
}

/**
 * Returns the path on a line from `linesOf`, in latin1 like all paths, or "" for a blank line. The
 * spaces around a path stay, because names may have them.
 * @param refuse Creates the error from a reason that follows "line N".
 */
export function listedPath(line: string, refuse: (reason: string) => Error): string {
  let text: string;
  try {
    text = decodeText(Buffer.from(line, "latin1"), "").replace("\n", "");
  } catch {
    throw refuse("has bytes that are not UTF-8 text; save the list uncompressed, in that encoding");
  }
  if (text.includes("\0")) throw refuse("has a NUL byte, expected one path per line, in UTF-8");
  return text.trim() === "" ? "" : Buffer.from(text).toString("latin1");
}
