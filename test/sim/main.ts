/**
 * Runs simulation seeds and prints statistics. If a seed violates an invariant or hangs, prints its
 * replay command and exits with status 1. An interrupted run prints its results so far.
 */
import { constants } from "node:os";
import { readCommandLine, refuse } from "../../scripts/command-line.ts";
import { simulateRaft } from "./raft-simulation.ts";
import { runSwarm } from "./swarm/swarm.ts";
import { addReport, describeTotals, emptyTotals, type Totals } from "./swarm/totals.ts";

const usage = `Usage: npm run sim -- [--seed N] [--seeds K] [--steps M] [--jobs J]
  --seed N    the first seed (default: random)
  --seeds K   number of seeds, starting at N (default: 1 with --seed, else 1000)
  --steps M   events per seed before all faults are healed (default: 2500)
  --jobs J    number of processes (default: one per core)
`;

function wholeNumber(name: string, text: string, min: number): number {
  const value = Number(text);
  if (text.trim() !== "" && Number.isSafeInteger(value) && value >= min) return value;
  return refuse(`Cannot simulate with --${name} "${text}": wanted a number from ${min} on`, usage);
}

const { values } = readCommandLine("simulate", usage, {
  options: {
    seed: { type: "string" },
    seeds: { type: "string" },
    steps: { type: "string", default: "2500" },
    jobs: { type: "string" },
  },
});
const first = wholeNumber("seed", values.seed ?? String(Math.floor(Math.random() * 1e9)), 0);
const seeds = wholeNumber("seeds", values.seeds ?? (values.seed === undefined ? "1000" : "1"), 1);
const steps = wholeNumber("steps", values.steps, 1);
const jobs = values.jobs === undefined ? undefined : wholeNumber("jobs", values.jobs, 1);

if (seeds === 1) await runOne();
else await runMany();

/** Runs one seed in this process, with a full trace on failure. */
async function runOne(): Promise<void> {
  const startMs = performance.now();
  try {
    const report = await simulateRaft({ seed: first, steps });
    const totals = emptyTotals();
    addReport(totals, report);
    const seconds = (performance.now() - startMs) / 1000;
    console.log(`Seed ${first}: no violation, digest ${report.digest.toString(16)}`);
    console.log(describeTotals(totals, report.situations.size, seconds));
  } catch (error) {
    console.error(error);
    showReplay(first);
  }
}

async function runMany(): Promise<void> {
  const interruption = new AbortController();
  // A second signal terminates immediately.
  process.once("SIGINT", () => interruption.abort("SIGINT"));
  process.once("SIGTERM", () => interruption.abort("SIGTERM"));
  const { signal } = interruption;
  const onSeed = ({ failed }: Totals) => {
    for (const { seed, claim } of failed) {
      console.error(`\nSeed ${seed}: ${claim}`);
      showReplay(seed);
    }
  };
  const options = { first, seeds, steps, signal, onSeed, ...(jobs === undefined ? {} : { jobs }) };
  const { totals, situations, seconds } = await runSwarm(options);
  const of = signal.aborted ? `${totals.seeds}, interrupted before ${seeds},` : `${seeds}`;
  console.log(`Seeds from ${first}: ${totals.failed.length} of ${of} fail`);
  console.log(describeTotals(totals, situations, seconds));
  if (signal.aborted) process.exitCode = 128 + constants.signals[signal.reason as NodeJS.Signals];
}

function showReplay(seed: number): void {
  console.error(`Replay: npm run sim -- --seed ${seed} --steps ${steps}`);
  process.exitCode = 1;
}
