/** The phases of a full run, in the order in which they begin: the telling one, then from the longest on, so that all end together. */
import { readdirSync } from "node:fs";
import { join } from "node:path";

export interface Phase {
  readonly name: string;
  /** What takes longer is taken to hang. */
  readonly budgetMs: number;
  /** Absent: it is mocha over its test files. */
  readonly command?: readonly string[];
}

const minute = 60_000;

export const phases: readonly Phase[] = [
  { name: "check", budgetMs: 3 * minute, command: ["sh", "scripts/check.sh"] },
  { name: "integration", budgetMs: 20 * minute },
  { name: "unit", budgetMs: 18 * minute },
  { name: "mount", budgetMs: 12 * minute },
  { name: "simulation", budgetMs: 6 * minute },
  { name: "jepsen", budgetMs: 6 * minute, command: ["sh", "scripts/jepsen.sh"] },
];

/** The test files of a phase, sorted. */
export function testFilesOf({ name }: Phase): string[] {
  return readdirSync("test", { recursive: true, encoding: "utf8" })
    .filter((file) => file.endsWith(".test.ts") && phaseOf(file) === name)
    .map((file) => join("test", file))
    .sort();
}

/** `file`: below `test/`. */
function phaseOf(file: string): string {
  if (/^(fuse\/|integration\/(fuse|posix|programs|quota-mount|start)\.)/.test(file)) return "mount";
  if (file.startsWith("integration/")) return "integration";
  // What is left after many random failures.
  return /^(sim|journal)\//.test(file) ? "simulation" : "unit";
}
