/** Job graphs for `lineage`. Each job writes one file, and the last depends on all others. */
import { gzipSync } from "node:zlib";

export interface GraphJob {
  /** Names of files in one directory. */
  readonly inputs: readonly string[];
  readonly output: string;
  /** A /bin/sh script that takes the inputs as arguments and prints the output. */
  readonly script: string;
}

/** The initial input file. */
export const seedName = "seed";
const lineBytes = 16;

/** `textBytes` is the uncompressed size of the seed and of each file derived from it. */
export function seedContent(textBytes: number): Buffer {
  const lines = Array.from({ length: textBytes / lineBytes }, (_, i) => {
    return `${String(i).padStart(7, "0")} ${String(i).padStart(7, "0")}\n`;
  });
  return gzipSync(lines.join(""));
}

/**
 * Takes an equal part of the lines of each input, gives them new keys by `salt`, and sorts them.
 */
function shuffle(inputs: readonly string[], output: string, salt: number): GraphJob {
  const rekey = `NR % ${inputs.length} == 0 { printf "%07d %s\\n", ($1 * 7919 + NR + ${salt}) % 9999991, $1 }`;
  return { inputs, output, script: `gzip -dc "$@" | awk '${rekey}' | sort | gzip -n` };
}

function sum(jobs: readonly GraphJob[]): GraphJob {
  return { inputs: jobs.map(({ output }) => output), output: "sum", script: 'cat "$@" | cksum' };
}

/** Returns a graph in which each job reads the previous job's output. */
export function chain(count: number): GraphJob[] {
  return Array.from({ length: count }, (_, i) =>
    shuffle([i === 0 ? seedName : `part-${i - 1}`], `part-${i}`, i),
  );
}

/** Returns jobs that read the seed, and a final job that reads their outputs. */
export function fan(count: number): GraphJob[] {
  const parts = Array.from({ length: count - 1 }, (_, i) => shuffle([seedName], `part-${i}`, i));
  return [...parts, sum(parts)];
}

/**
 * Diamonds: each job reads two neighbours in the row before, and one more job reads the last row.
 */
export function grid({ rows, columns }: { rows: number; columns: number }): GraphJob[] {
  const nameAt = (row: number, column: number) => `part-${row}-${column % columns}`;
  const parts = Array.from({ length: rows * columns }, (_, i) => {
    const [row, column] = [Math.floor(i / columns), i % columns];
    const inputs = row === 0 ? [seedName] : [nameAt(row - 1, column), nameAt(row - 1, column + 1)];
    return shuffle(inputs, nameAt(row, column), i);
  });
  return [...parts, sum(parts.slice(-columns))];
}

/** The same jobs for make(1), with one shell each as on a worker. */
export function makefileOf(jobs: readonly GraphJob[]): string {
  const rules = jobs.map(({ inputs, output, script }) => {
    const recipe = script.replaceAll("$", () => "$$");
    return `${output}: ${inputs.join(" ")}\n\tset -- $^; ${recipe} > $@\n`;
  });
  return rules.join("");
}
