/**
 * Expands file placeholders in a job's arguments. `{in:N}` and `{out:N}` become the path of input
 * or output N, counted from 0. An argument that is exactly `{in}` or `{out}` becomes one argument
 * per file. Within a longer argument, as in `--file={in}`, there must be exactly one such file.
 * Other braces are literal, and there is no escape syntax.
 *
 * The path of a glob input is a pattern. Where a placeholder is a whole argument, the pattern is
 * replaced by its matches, as in a shell.
 */
import { WeirError } from "../lib/errors.ts";
import type { Job } from "../rpc/protocol/namespace.ts";

/** Host paths of a job's files. */
export interface JobPaths {
  readonly in: readonly string[];
  /** The matches of each input that is a glob. */
  readonly matches?: readonly (readonly string[] | undefined)[];
  readonly out: readonly string[];
}

/**
 * Returns the job's command line with placeholders replaced by paths. The text of a shell script is
 * left as it is; scripts get the paths from environment variables such as WEIR_IN_0.
 * @throws WeirError `InvalidArgument` for no program, or an unmatched or ambiguous placeholder
 */
export function commandOf(
  { argv, shell }: Pick<Job, "argv" | "shell">,
  files: JobPaths,
): readonly [program: string, ...args: string[]] {
  const [text = "", ...rest] = argv;
  const [program, ...args] =
    shell === true && text !== ""
      ? ["/bin/sh", "-c", text, "sh", ...expandArguments(rest, files)]
      : expandArguments(argv, files);
  if (program !== undefined && program !== "") return [program, ...args];
  throw new WeirError("InvalidArgument", "Cannot run the job: it names no program");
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
