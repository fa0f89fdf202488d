/**
 * The recorded durations of test files, in seconds on two cores. They only plan a run: no test fails
 * for taking longer.
 */
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";

const file = join(import.meta.dirname, "durations.json");

/** Returns the seconds by `Group.name`. */
export function readDurations(): Map<string, number> {
  return new Map(Object.entries(JSON.parse(readFileSync(file, "utf8")) as Record<string, number>));
}

/**
 * Adds or replaces durations, and drops those of removed files.
 * @param minMs durations below this are not worth recording
 */
export function recordDurations(spentMs: ReadonlyMap<string, number>, minMs: number): void {
  const durations = readDurations();
  for (const [name, ms] of spentMs) {
    if (ms < minMs) durations.delete(name);
    else durations.set(name, Math.max(1, Math.round(ms / 1000)));
  }
  writeFileSync(file, `${JSON.stringify(ofExistingFiles([...durations]), null, 2)}\n`);
}

/** Returns entries by `Group.name` in the order of their names, without those of removed files. */
export function ofExistingFiles<T>(entries: readonly [string, T][]): Record<string, T> {
  return Object.fromEntries(
    entries
      .filter(([name]) => !name.endsWith(".ts") || existsSync(name.split(": ")[1]!))
      .sort(([a], [b]) => (a < b ? -1 : 1)),
  );
}
