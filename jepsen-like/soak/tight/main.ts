/** Runs the tight profile and writes its report. */
import { appendFileSync } from "node:fs";
import { join } from "node:path";
import type { Finding } from "./checkers.ts";
import { soakTightly, type TightOptions } from "./run.ts";

/** Returns the exit status. Each finding is a line `  CHECKER: TEXT` after the verdict. */
export async function reportTightSoak(options: Omit<TightOptions, "print">): Promise<number> {
  const print = (line: string) => {
    process.stdout.write(`${line}\n`);
    appendFileSync(join(options.directory, "report.txt"), `${line}\n`);
  };
  print(`Soaking with ${options.phases.join(", ")}; see ${options.directory}`);
  const findings = await soakTightly({ ...options, print }).catch((error: unknown): Finding[] => [
    { checker: "run", text: String((error as Error).stack) },
  ]);
  if (findings.length === 0) print("✓ soak: all work progresses, and the idle cluster is quiet");
  else print(`✗ soak: ${findings.length} problems`);
  for (const { checker, text } of findings) print(`  ${checker}: ${text}`);
  return findings.length === 0 ? 0 : 1;
}
