/** Prints the warnings of jobs. */
import type { CliContext } from "../../context.ts";
import { printNotice } from "../../progress/progress.ts";

interface Warned {
  readonly id: number | undefined;
  readonly name?: string | undefined;
  readonly warnings: readonly string[];
}

export function printWarnings({ stderr }: CliContext, jobs: readonly Warned[]): void {
  for (const { id, name, warnings } of jobs) {
    const job = name === undefined ? `job ${id ?? "-"}` : `job "${name}"`;
    for (const warning of warnings) printNotice(stderr, `weir: warning: ${job} ${warning}`);
  }
}
