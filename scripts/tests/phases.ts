/** The phases of a full run, in the order in which they start, and the test files of each. */
import { readdirSync, readFileSync } from "node:fs";
import { join } from "node:path";

export interface Phase {
  readonly name: string;
  /** A process of this phase that runs for longer is considered hung. */
  readonly budgetMs: number;
  /** The command to run. Without it, the phase runs its test files with mocha. */
  readonly command?: readonly string[];
  /**
   * Run the files in mocha's worker pool instead of one process each. This suits many short files,
   * for which starting a process would take longer than the tests.
   */
  readonly sharesProcesses?: boolean;
}

const minute = 60_000;

export const phases: readonly Phase[] = [
  { name: "check", budgetMs: 5 * minute, command: ["sh", "scripts/check.sh"] },
  { name: "unit", budgetMs: 12 * minute, sharesProcesses: true },
  { name: "model", budgetMs: 8 * minute },
  { name: "simulation", budgetMs: 8 * minute },
  { name: "mount", budgetMs: 12 * minute },
  { name: "jepsen", budgetMs: 8 * minute, command: ["sh", "scripts/jepsen.sh"] },
  { name: "integration", budgetMs: 8 * minute },
];

/** Returns the test files of a phase, sorted. */
export function testFilesOf({ name }: Phase): string[] {
  return readdirSync("test", { recursive: true, encoding: "utf8" })
    .filter((file) => file.endsWith(".test.ts") && phaseOf(file) === name)
    .map((file) => join("test", file))
    .sort();
}

/** `file` is relative to `test/`. */
function phaseOf(file: string): string {
  const text = readFileSync(join("test", file), "utf8");
  if (text.includes("[needs: fuse]") && !file.startsWith("scripts/")) return "mount";
  const usesServers = /\[needs: |\/(local-cluster|nats-server)\.ts/.test(text);
  if (usesServers || /^(integration|scripts)\//.test(file)) return "integration";
  if (/^(sim|journal)\//.test(file)) return "simulation";
  return file.endsWith("-model.test.ts") || text.includes("[slow]") ? "model" : "unit";
}
