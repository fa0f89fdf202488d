/** The record of when each file that a CI run can leave out last passed. */
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { ofExistingFiles } from "./durations.ts";

const file = join(import.meta.dirname, "passes.json");

/** Times are in milliseconds since the epoch. */
export interface Passes {
  /** When the record began. A file without an entry has no known pass after that. */
  readonly sinceMs: number;
  /** By `Group.name`. */
  readonly passedMs: ReadonlyMap<string, number>;
}

interface Stored {
  readonly since: string;
  readonly passed: Record<string, string>;
}

const read = () => JSON.parse(readFileSync(file, "utf8")) as Stored;

export function readPasses(): Passes {
  const { since, passed } = read();
  const entries = Object.entries(passed).map(([name, time]) => [name, Date.parse(time)] as const);
  return { sinceMs: Date.parse(since), passedMs: new Map(entries) };
}

/** Records that these groups passed on the sources as of `time`, and drops removed files. */
export function recordPasses(names: readonly string[], time: Date): void {
  const { since, passed } = read();
  for (const name of names) passed[name] = time.toISOString().replace(/\.\d+/, "");
  const stored: Stored = { since, passed: ofExistingFiles(Object.entries(passed)) };
  writeFileSync(file, `${JSON.stringify(stored, null, 2)}\n`);
}
