import { shortened } from "../../lib/truncate-text.ts";
import type { Problem } from "../../rpc/protocol/problems.ts";
import { countOf } from "./output.ts";

/** Formats problems or warnings with their hints. Returns an empty string if there are none. */
export function problemsText(problems: readonly Problem[], noun: string): string {
  if (problems.length === 0) return "";
  const lines = problems.flatMap(({ message, hint, examples }) => [
    `- ${message}`,
    ...examples.map(({ path, detail }) => `    ${shortened(path, 100)}: ${shortened(detail, 300)}`),
    `  Hint: ${hint}`,
  ]);
  // File names and the output of jobs must not send escape sequences to the terminal.
  const shown = lines.map((line) => line.replace(/\p{Cc}/gu, " "));
  return `${countOf(problems.length, noun)}:\n${shown.join("\n")}\n`;
}
