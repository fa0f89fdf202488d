/** Compares checkpoint policies over many simulated clusters and prints a table. */
import { readCommandLine, refuse } from "../../../scripts/command-line.ts";
import { compare, tableOf } from "./comparison.ts";

const usage = `Usage: npm run checkpoints -- [--seed N] [--worlds K] [--jobs J] [--most SECONDS]
  --seed N         the first seed (default: 1)
  --worlds K       how many, from N on (default: 200)
  --jobs J         jobs of each (default: 300)
  --most SECONDS   the longest that a recovery may take (default: 120)
`;

const { values } = readCommandLine("compare checkpoints", usage, {
  options: {
    seed: { type: "string", default: "1" },
    worlds: { type: "string", default: "200" },
    jobs: { type: "string", default: "300" },
    max: { type: "string", default: "120" },
  },
});

function wholeNumber(name: keyof typeof values, min: number): number {
  const value = Number(values[name]);
  if (Number.isSafeInteger(value) && value >= min) return value;
  const wanted = `wanted a number from ${String(min)} on`;
  return refuse(`Cannot compare checkpoints with --${name} "${values[name]}": ${wanted}`, usage);
}

const results = compare({
  seed: wholeNumber("seed", 0),
  worlds: wholeNumber("worlds", 1),
  jobs: wholeNumber("jobs", 1),
  maxMs: wholeNumber("max", 1) * 1000,
});
console.log(tableOf(results));
