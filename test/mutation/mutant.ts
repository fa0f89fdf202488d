/** Describes bugs as text replacements, validates them and plants them in a source tree. */
import { existsSync, readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";

export interface Bug {
  /** The faulty behaviour, for example `does not persist its vote`. */
  readonly name: string;
  readonly file: string;
  /** Text to replace. It must occur exactly once in the file. */
  readonly find: string;
  readonly replace: string;
}

export interface Mutant extends Bug {
  /** Test files or simulations that should catch the bug, run in order until one fails. */
  readonly suites: readonly string[];
}

/** A planted bug. `undo` restores the original file. */
export interface Planted {
  undo(): void;
}

/** Returns error messages if the bug no longer matches the source. */
export function misplaced(root: string, { name, file, find }: Bug): string[] {
  const path = join(root, file);
  if (!existsSync(path)) return [`Cannot plant "${name}": there is no "${file}"`];
  const count = readFileSync(path, "utf8").split(find).length - 1;
  if (count === 1) return [];
  return [`Cannot plant "${name}": ${count} matches in "${file}", expected one: ${find}`];
}

/** Returns error messages if any of the mutant's test files are missing. */
export function unjudged(root: string, { name, suites }: Mutant): string[] {
  const tests = suites.filter((suite) => !suite.startsWith("sim ")).flatMap((s) => s.split(" "));
  const missing = tests.filter((test) => !existsSync(join(root, test)));
  return missing.length === 0 ? [] : [`Cannot test "${name}": there is no "${missing.join(" ")}"`];
}

export function plant(tree: string, { file, find, replace }: Bug): Planted {
  const path = join(tree, file);
  const source = readFileSync(path, "utf8");
  writeFileSync(
    path,
    source.replace(find, () => replace),
  );
  return { undo: () => writeFileSync(path, source) };
}
