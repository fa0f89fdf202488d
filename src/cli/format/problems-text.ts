import { shortened } from "../../lib/truncate-text.ts";
import type { Problem } from "../../rpc/protocol/problems.ts";
import { countOf, linesText } from "./output.ts";
import { quoteName } from "../../lib/printable.ts";

/** Formats problems or warnings with their hints. Returns an empty string if there are none. */
export function problemsText(problems: readonly Problem[], noun: string): string {
  if (problems.length === 0) return "";
  const lines = problems.flatMap(({ message, hint, examples }) => [
    `- ${message}`,
    ...examples.map(
      ({ path, detail }) => `    ${quoteName(shortened(path, 100))}: ${shortened(detail, 300)}`,
    ),
    `  Hint: ${hint}`,
  ]);
  return linesText([`${countOf(problems.length, noun)}:`, ...lines]);
}
