/**
 * Replaces the inode numbers in error messages by paths. Clients, masters and workers address files
 * by inode, and their logs keep the numbers. Only the CLI, the SDK and the gateways know which path
 * the user gave, so they rewrite a message when it leaves Weir. That costs no request, and reveals
 * no name that the user does not know.
 */
import { partsOf, WeirError } from "./errors.ts";
import { beforeJobOutput } from "./job-output.ts";

const number = String.raw`\d+(?![\w/-]|\.\w)`;
/** It also matches quoted names, so that a file that is called "inode 5" keeps its name. */
const mention = new RegExp(
  [
    String.raw`(?<![^ (])"(?<name>.*?)"(?![^ :,;.)])(?<parent> (?:in|from) directory ${number})?`,
    String.raw`\b(?<missing>no inode \d+ exists)`,
    String.raw`\b(?<inode>[Ii]node) (?:id )?${number}(?<isA> is a )?`,
    String.raw`\b(?<directory>directory) ${number}`,
    String.raw`\b(?<block>block) \d+ of "\d+\.\d+"`,
    String.raw`\bblock file \d+\.\d+`,
  ].join("|"),
  "gs",
);
/** These operations quote a bare name, without its directory. */
const entryOperation = /^Cannot (?:look up|change|create|remove|rename) $/;

/**
 * Returns a message without inode numbers.
 * @param path The path of the failed call, encoded like the names in the message. Without it, and
 *   in the reason, which may concern another file, the numbers become words such as "the file".
 */
export function withoutInodes(message: string, path?: string): string {
  const own = beforeJobOutput(message);
  const { operation } = partsOf(own);
  const reasonAt = operation === undefined ? 1 : `Cannot ${operation}`.length;
  let [text, from] = ["", 0];
  for (const match of own.matchAll(mention)) {
    const subject = match.index < reasonAt ? path : undefined;
    text += own.slice(from, match.index) + replacementOf(match, subject);
    from = match.index + match[0].length;
  }
  return text + message.slice(from);
}

function replacementOf(match: RegExpExecArray, path: string | undefined): string {
  const { name, parent, missing, inode, isA, directory, block } = match.groups!;
  if (name !== undefined) {
    const isEntry = parent !== undefined || entryOperation.test(match.input.slice(0, match.index));
    const full = isEntry && path !== undefined ? pathTo(name, path) : undefined;
    // A name that is not part of the path is below it, or behind a symbolic link.
    const isElsewhere = full === undefined && parent !== undefined && path !== undefined;
    return isElsewhere ? `"${name}" (for "${path}")` : `"${full ?? name}"`;
  }
  if (missing !== undefined) return "it does not exist";
  if (isA !== undefined) return "it is a ";
  if (inode !== undefined)
    return path === undefined ? `${inode === "Inode" ? "The" : "the"} file` : `"${path}"`;
  if (directory !== undefined)
    return path === undefined ? "the directory" : `a directory of "${path}"`;
  const part = block === undefined ? "a block file" : "a block";
  return path === undefined ? part : `${part} of "${path}"`;
}

/** Returns the start of `path` that ends with the component `name`, if there is one. */
function pathTo(name: string, path: string): string | undefined {
  const at = `${path}/`.lastIndexOf(`/${name}/`);
  return at < 0 ? undefined : path.slice(0, at + 1) + name;
}

/** Returns a `WeirError` with `withoutInodes` applied. Other values are returned unchanged. */
export function atPath<T>(thrown: T, path?: string): T | WeirError {
  return reworded(thrown, (message) => withoutInodes(message, path));
}

/** Returns a copy of a `WeirError` with another message, because callers can share the original. */
export function reworded<T>(thrown: T, rewrite: (message: string) => string): T | WeirError {
  if (!(thrown instanceof WeirError)) return thrown;
  const { code, outcome, cause } = thrown;
  const message = rewrite(thrown.message);
  return message === thrown.message ? thrown : new WeirError(code, message, { cause, outcome });
}
