/** The graphs of `lineage`: jobs of real programs, each of which makes one file. The last job of a graph needs all others. */
import { gzipSync } from "node:zlib";

export interface GraphJob {
  /** Names of files in one directory. */
  readonly inputs: readonly string[];
  readonly output: string;
  /** For /bin/sh, with the inputs as its arguments; what it prints is the output. */
  readonly script: string;
}

/** The file that no job makes. */
export const seedName = "seed";
const lineBytes = 16;

/** `textBytes` is its size when it is unpacked, and that of each part that is made of it. */
export function seedContent(textBytes: number): Buffer {
  const lines = Array.from({ length: textBytes / lineBytes }, (_, i) => {
    return `${String(i).padStart(7, "0")} ${String(i).padStart(7, "0")}\n`;
  });
  return gzipSync(lines.join(""));
}

/** Takes an equal part of the lines of each input, gives them new keys by `salt`, and sorts them. */
function shuffle(inputs: readonly string[], output: string, salt: number): GraphJob {
  const rekey = `NR % ${inputs.length} == 0 { printf "%07d %s\\n", ($1 * 7919 + NR + ${salt}) % 9999991, $1 }`;
  return { inputs, output, script: `gzip -dc "$@" | awk '${rekey}' | sort | gzip -n` };
}

function sum(jobs: readonly GraphJob[]): GraphJob {
  return { inputs: jobs.map(({ output }) => output), output: "sum", script: 'cat "$@" | cksum' };
}

/** Each job reads what the one before has made. */
export function chain(count: number): GraphJob[] {
  return Array.from({ length: count }, (_, i) =>
    shuffle([i === 0 ? seedName : `part-${i - 1}`], `part-${i}`, i),
  );
}

/** All jobs read the seed, but for the last, which reads what they have made. */
export function fan(count: number): GraphJob[] {
  const parts = Array.from({ length: count - 1 }, (_, i) => shuffle([seedName], `part-${i}`, i));
  return [...parts, sum(parts)];
}

/** Diamonds: each job reads two neighbours in the row before, and one more job reads the last row. */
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
