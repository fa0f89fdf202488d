/** Reads `key=value` UFS options from the command line, a file and the environment. */
import { resolve } from "node:path";
import { InvalidArgumentError } from "commander";
import { selectionOptions } from "../../../lib/commit-files.ts";
import { WeirError } from "../../../lib/errors.ts";
import { readTextFile } from "../../../lib/user-text.ts";
import type { CliContext } from "../../context.ts";
import { readOptionFile } from "./option-file.ts";

/**
 * Matches the names of options that hold secrets, whose values must not appear on a command line.
 */
const secretOption =
  /(^|\.)(accessKey|secretKey|sessionToken|accountKey|sasToken|serviceAccountKey|password|token|delegation)$/;

/** Collects the values of a repeatable `key=value` option. */
export function collectPairs(
  text: string,
  before: Readonly<Record<string, string>> = {},
): Record<string, string> {
  const pair = parsePair(text);
  if (pair === undefined) throw new InvalidArgumentError("expected key=value");
  return { ...before, [pair[0]]: pair[1] };
}

/** Like `collectPairs`, but repeated patterns add up, as those of `hf download` and rsync do. */
export function collectUfsOptions(
  text: string,
  before: Readonly<Record<string, string>> = {},
): Record<string, string> {
  const all = collectPairs(text, before);
  for (const key of selectionOptions)
    if (key in before && text.startsWith(`${key}=`)) all[key] = `${before[key]},${all[key]}`;
  return all;
}

/**
 * Merges command-line options over those in `file`. A value `@env:NAME` is read from that
 * environment variable, and `@file:PATH` from that file, which hides secrets from `ps`.
 * @throws WeirError `InvalidArgument` for a malformed line, an unset variable or a literal secret
 */
export function ufsOptions(
  context: Pick<CliContext, "cwd" | "environment">,
  given: Readonly<Record<string, string>>,
  file: string | undefined,
): Record<string, string> {
  for (const [key, value] of Object.entries(given)) {
    if (!secretOption.test(key) || /^@(env|file):/.test(value)) continue;
    throw new WeirError(
      "InvalidArgument",
      `Cannot use the option "${key}": other users can see command lines. Hint: use ${key}=@env:NAME, ${key}=@file:PATH or --option-file`,
    );
  }
  const all = {
    ...(file === undefined ? {} : readOptionFile(resolve(context.cwd, file))),
    ...given,
  };
  const prefix = "@env:";
  return Object.fromEntries(
    Object.entries(all).map(([key, value]) => {
      const [, path] = /^@file:(.*)/s.exec(value) ?? [];
      if (path !== undefined) {
        const operation = `Cannot read the option "${key}" from "${path}"`;
        const text = readTextFile(resolve(context.cwd, path), operation).trim();
        if (text === "") throw new WeirError("InvalidArgument", `${operation}: the file is empty`);
        return [key, text];
      }
      if (!value.startsWith(prefix)) return [key, value];
      const name = value.slice(prefix.length);
      const found = context.environment[name];
      // A shell keeps the CR of a .env file with Windows line ends.
      if (found !== undefined) return [key, found.trim()];
      throw new WeirError(
        "InvalidArgument",
        `Cannot use the option "${key}": the environment has no variable "${name}"`,
      );
    }),
  );
}

function parsePair(text: string): readonly [key: string, value: string] | undefined {
  const index = text.indexOf("=");
  return index <= 0 ? undefined : [text.slice(0, index), text.slice(index + 1)];
}
