/** Parses the file of `--option-file`, which has the syntax of a `.env` file. */
import { parseEnv } from "node:util";
import { WeirError } from "../../../lib/errors.ts";
import { readTextFile } from "../../../lib/user-text.ts";

/**
 * Returns the options of a file.
 * @throws WeirError `InvalidArgument` with the line's number, but not its text, which may be secret
 */
export function readOptionFile(path: string): Record<string, string> {
  const lines = readTextFile(path, `Cannot read the options of "${path}"`).split("\n");
  // The parser skips whatever it does not understand, so it gets one line at a time.
  const entries = lines.flatMap((text, index) => {
    const line = text.trim();
    if (line === "" || line.startsWith("#")) return [];
    const refuse = (reason: string) =>
      new WeirError(
        "InvalidArgument",
        `Cannot use the options of "${path}": line ${index + 1} ${reason}`,
      );
    // It would also cut the secret `ab#cd` short. As in a shell, a comment starts after a space.
    const [key = "", parsed = ""] =
      Object.entries(parseEnv(line.replace(/(?<=\S)#/g, "\0")))[0] ?? [];
    const value = parsed.replaceAll("\0", "#");
    if (!/^[\w.-]+$/.test(key)) throw refuse("is not key=value");
    if (isAsTyped(value, line.slice(line.indexOf("=") + 1).trim())) return [[key, value] as const];
    throw refuse("has an unclear value; put all of it in one pair of straight single quotes");
  });
  return Object.fromEntries(entries);
}

/** Returns whether `value` is all that was typed, apart from a pair of quotes and a comment. */
function isAsTyped(value: string, typed: string): boolean {
  const quote = /^["'\p{Pi}„]/u.exec(typed)?.[0] ?? "";
  const whole = quote + value + quote;
  return typed.startsWith(whole) && /^(\s+#.*|)$/.test(typed.slice(whole.length));
}
