/**
 * Quotes a job's output in error messages, and removes it from logs. The output is private to the
 * job's owner, but an error passes through many processes, any of which may log it.
 *
 * Invariant: a quotation extends to the end of its string, so no output can end it early.
 */
import { shortened } from "./truncate-text.ts";
import { withoutControls } from "./printable.ts";

const opening = "(; its standard (?:error|output) ended with: )";
const inMessage = new RegExp(`${opening}.*`, "s");
const inJson = new RegExp(String.raw`${opening}(?:[^"\\]|\\.)*`, "g");
const replacement = "$1[not logged]";

/** Returns text for the end of an error message, or "" if the job printed nothing. */
export function quoteJobOutput(stream: "error" | "output", tail: string): string {
  return tail.trim() === "" ? "" : `; its standard ${stream} ended with: ${tail.trim()}`;
}

/** Returns a message up to its first quotation. */
export function beforeJobOutput(message: string): string {
  return message.replace(inMessage, "");
}

// oxlint-disable-next-line no-control-regex
const escapeSequence = /\x1b\[[0-?]*[ -/]*[@-~]|\x1b\][^\x07\x1b\n]*(?:\x07|\x1b\\)/g;

/**
 * Removes escape sequences, direction overrides and all control characters but tab, line feed and
 * carriage return. A job could otherwise rewrite the screen or the clipboard of an admin.
 */
export function plainText(text: string): string {
  return withoutControls(text.replace(escapeSequence, ""));
}

/** Like `shortened`, but never cuts the words that open a quotation. */
export function shortenedWithJobOutput(message: string, length: number): string {
  const match = message.length > length ? inMessage.exec(message) : null;
  if (match === null) return shortened(message, length);
  const start = shortened(message.slice(0, match.index), length / 2) + match[1]!;
  return start + shortened(match[0].slice(match[1]!.length), length - start.length);
}

/** Removes quoted output from a message. */
export function withoutJobOutput(message: string): string {
  return message.replace(inMessage, replacement);
}

/** Removes quoted output from all strings of a JSON text. */
export function jsonWithoutJobOutput(json: string): string {
  return json.replace(inJson, replacement);
}
