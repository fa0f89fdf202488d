/**
 * Expands file placeholders in a job's arguments. `{in:N}` and `{out:N}` become the path of input
 * or output N, counted from 0. An argument that is exactly `{in}` or `{out}` becomes one argument
 * per file. Within a longer argument, as in `--file={in}`, there must be exactly one such file.
 * Other braces are literal, and there is no escape syntax.
 *
 * The path of a glob input is a pattern. Where a placeholder is a whole argument, the pattern is
 * replaced by its matches, as in a shell.
 *
 * In a shell command, each path is one word whatever its characters, and `${in}` is left alone.
 */
import { basename } from "node:path";
import { WeirError } from "../lib/errors.ts";
import type { Job } from "../rpc/protocol/lineage/jobs.ts";
import { quoted } from "./sandbox/confinement.ts";

/** Host paths of a job's files. */
export interface JobPaths {
  readonly in: readonly string[];
  /** The matches of each input that is a glob. */
  readonly matches?: readonly (readonly string[] | undefined)[];
  readonly out: readonly string[];
}

/**
 * Returns the job's command line with placeholders replaced by paths.
 * @throws WeirError `InvalidArgument` for no program, or an unmatched or ambiguous placeholder
 */
export function commandOf(
  { argv, shell }: Pick<Job, "argv" | "shell">,
  files: JobPaths,
): readonly [program: string, ...args: string[]] {
  const [text = "", ...rest] = argv;
  const [program, ...args] =
    shell === true && text !== ""
      ? ["/bin/sh", "-c", expandScript(text, files), "sh", ...expandArguments(rest, files)]
      : expandArguments(argv, files);
  if (program !== undefined && program !== "") return [program, ...args];
  throw new WeirError("InvalidArgument", "Cannot run the job: it names no program");
}

/**
 * Replaces the placeholders in a shell command. A path with special characters is passed in a
 * variable, which the shell never parses as code. Misjudging the quotes around a placeholder can
 * therefore split such a path, but cannot run a command that is hidden in a file name. Quoted text
 * may be a script for another shell, so it takes no such path that somebody else may have chosen.
 */
function expandScript(script: string, files: JobPaths): string {
  const assignments: string[] = [];
  /** The open quotes and parentheses, innermost last. */
  const open: string[] = [];
  const matches = new Set(files.matches?.flat());
  const wordOf = (path: string) => {
    if (/^[\w/.+@:,=-]+$/.test(path)) return path;
    if (matches.has(path) && open.some((each) => each === '"' || each === "'")) {
      const reason = `the glob matches ${JSON.stringify(basename(path))}, which is not safe inside quotes; use the placeholder without quotes`;
      throw new WeirError("InvalidArgument", `Cannot run the job: ${reason}`);
    }
    const name = `weir_path_${assignments.length}`;
    assignments.push(`${name}=${quoted(path)}; `);
    if (open.at(-1) === '"') return `\${${name}}`;
    return open.at(-1) === "'" ? `'"\${${name}}"'` : `"\${${name}}"`;
  };
  const tokens = /\\[^']|\$\(|['"()]|(?<!\$)\{(?:in|out)(?::\d{1,9})?\}/gs;
  const text = script.replace(tokens, (token) => {
    if (token.startsWith("{")) return expandArguments([token], files).map(wordOf).join(" ");
    const inside = open.at(-1);
    const isQuoted = inside === "'" || inside === '"';
    const opens = isQuoted ? inside === '"' && token === "$(" : /^(['"]|\$?\()$/.test(token);
    if (opens) open.push(token);
    else if (token === (isQuoted ? inside : ")")) open.pop();
    return token;
  });
  return assignments.join("") + text;
}

function expandArguments(argv: readonly string[], files: JobPaths): string[] {
  return argv.flatMap((argument) => {
    if (argument === "{in}") return files.in.flatMap((path, i) => files.matches?.[i] ?? path);
    const matches = files.matches?.find((_, i) => argument === `{in:${i}}`);
    if (matches !== undefined) return matches;
    if (argument === "{out}") return [...files.out];
    return argument.replace(
      /\{(in|out)(?::(\d{1,9}))?\}/g,
      (placeholder, kind: "in" | "out", digits?: string) => {
        const paths = files[kind];
        const isAmbiguous = digits === undefined && paths.length !== 1;
        const path = paths[Number(digits ?? 0)];
        if (path !== undefined && !isAmbiguous) return path;
        const hint = isAmbiguous ? `expected {${kind}:N}` : "counted from 0";
        throw new WeirError(
          "InvalidArgument",
          `Cannot use the argument "${argument}": the job has ${paths.length} files for ${placeholder}, ${hint}`,
        );
      },
    );
  });
}

/** Returns the variables WEIR_IN_0, WEIR_OUT_0, … with the paths of a job's files. */
export function fileVariables(files: JobPaths): Record<string, string> {
  const variables: Record<string, string> = {};
  for (const [index, path] of files.in.entries()) variables[`WEIR_IN_${index}`] = path;
  for (const [index, path] of files.out.entries()) variables[`WEIR_OUT_${index}`] = path;
  return variables;
}
