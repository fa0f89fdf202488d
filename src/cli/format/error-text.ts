/** Formats error messages, which quote file names and the output of jobs, for a terminal. */
import { beforeJobOutput } from "../../lib/job-output.ts";
import { printable, printableLayout } from "../../lib/printable.ts";
import { showMessage } from "../paths.ts";

/** The first line of a list, such as `Cannot use "weir.yaml":`. Its colon is outside of quotes. */
const heading = /^(?:"[^"\n]*"|[^"\n])*:\n/;

/**
 * Returns the lines of an error message. Only a list under a heading and the output of a job have
 * more than one. Those are indented, so that none can pass for another message or a row.
 */
export function errorLines(message: string): string[] {
  const listAt = (heading.exec(message)?.[0].length ?? 0) - 1;
  const end = listAt >= 0 ? listAt : message.indexOf("\n", beforeJobOutput(message).length);
  if (end < 0) return [printable(message)];
  const rest = printableLayout(message.slice(end + 1)).split("\n");
  const isIndented = rest.every((line) => line.startsWith("  "));
  return [
    printable(message.slice(0, end)),
    ...rest.map((line) => (isIndented ? line : `  ${line}`)),
  ];
}

/** Decodes the paths in an error's message, and formats it without a final line feed. */
export function errorText({ message }: Error): string {
  return errorLines(showMessage(message)).join("\n");
}
