/** Runs the soak test and writes its report. See docs/internals/reliability.md. */
import { existsSync, mkdirSync, writeFileSync } from "node:fs";
import { join, resolve } from "node:path";
import { readCommandLine, refuse } from "../../scripts/command-line.ts";
import { duration, spanText } from "../../src/lib/units.ts";
import { lacks } from "../lacks.ts";
import { eventProblems, eventText } from "./events.ts";
import { growthProblems, growthText, judgeGrowth, shortestJudgedMs } from "./growth.ts";
import { soakPlot } from "./plot.ts";
import { Recorder } from "./recorder.ts";
import { soak } from "./run.ts";
import { reportTightSoak } from "./tight/main.ts";
import { type Phase, phases } from "./tight/phases.ts";

const usage = `Usage: npm run soak -- [options]
  --profile NAME    "growth" looks for leaks under faults (default); "tight" checks progress and
                    bounds with a slow store, a small cache and full disks
  --time DURATION   duration of the work, from 1min (tight: 20s) to 2d (default: 20min)
  --seed N          growth: seed for faults and file sizes (default: random)
  --phases LIST     tight: some of ${Object.keys(phases).join(",")} (default: all)
  --timeout TIME    tight: limit for anything that must happen eventually (default: 5min)
  --out DIR         directory for the plot, samples and logs (default: temporary, removed on success)

Exit status: 0 if the run passed, 1 if it failed, 2 if it was too short to judge growth.
`;
const { values } = readCommandLine("run the soak test", usage, {
  options: {
    profile: { type: "string", default: "growth" },
    phases: { type: "string" },
    timeout: { type: "string" },
    time: { type: "string", default: "20min" },
    seed: { type: "string", default: String(Math.floor(Math.random() * 1e6)) },
    out: { type: "string" },
  },
});
const { profile, time, seed } = values;
const isTight = profile === "tight";
if (!isTight && profile !== "growth")
  refuse(`Cannot use --profile "${profile}": expected growth or tight`, usage);
if (!isTight && (values.phases ?? values.timeout) !== undefined)
  refuse("Cannot use --phases or --timeout without --profile tight", usage);
const chosen = values.phases?.split(",") ?? Object.keys(phases);
if (!chosen.every((name) => Object.hasOwn(phases, name)))
  refuse(`Cannot use --phases "${chosen.join()}": there is no such phase`, usage);
const timeoutMs =
  duration.parse(values.timeout ?? "5min") ??
  refuse(`Cannot use --timeout "${values.timeout}": expected a duration, such as 2min`, usage);
const durationMs = duration.parse(time) ?? 0;
if (durationMs < (isTight ? 20_000 : 60_000) || durationMs > 2 * 86_400_000)
  refuse(`Cannot use --time "${time}": expected 1min to 2d, such as 20min or 2h`, usage);
if (!/^\d{1,9}$/.test(seed)) refuse(`Cannot use --seed "${seed}": expected up to 9 digits`, usage);
if (lacks("netns") || lacks("fuse") || lacks("s3"))
  refuse("Cannot run the soak test: it needs root, namespaces, FUSE and the S3 server", usage);
const out = resolve(values.out ?? refuse("Cannot run without a directory: expected --out", usage));
if (["cluster", "events.jsonl"].some((name) => existsSync(join(out, name))))
  refuse(`Cannot use --out "${out}": it holds an earlier run. Remove it, or name another`, usage);

mkdirSync(out, { recursive: true });
if (isTight) {
  const options = { directory: out, durationMs, timeoutMs, phases: chosen as Phase[] };
  process.exit(await reportTightSoak(options));
}
const recorder = new Recorder(out, durationMs);
const { samples, events, victims } = recorder;
const plot = (headline: string) =>
  writeFileSync(
    join(out, "soak.svg"),
    soakPlot(recorder, judgeGrowth(samples, durationMs), headline),
  );
process.stdout.write(`Soaking for ${time} with seed ${seed}; see ${join(out, "soak.svg")}\n`);
setInterval(() => plot("Not finished"), 60_000).unref();
await soak(recorder, Number(seed)).catch((error: unknown) => recorder.fail("run", error));

const growth = judgeGrowth(samples, durationMs);
// A run that ended early also lacks work and samples, which would bury the cause.
const causes = events.filter(({ type, toMs }) => type === "violation" && toMs < durationMs);
const problems =
  causes.length > 0
    ? causes.map(eventText)
    : [...eventProblems(events, durationMs), ...growthProblems(growth, victims)];
const [status, result] = outcome();
const count = (wanted: string) => events.filter(({ type }) => type === wanted).length;
const headline = `${result}; ${time}, ${count("done")} rounds, ${count("error")} errors, ${count("fault")} faults; seed ${seed}`;
plot(headline);
writeFileSync(
  join(out, "report.txt"),
  [headline, ...problems, "", ...growth.map(growthText), ""].join("\n"),
);
process.stdout.write(`${[headline, ...problems.slice(0, 20), `report: ${out}`].join("\n  ")}\n`);
// A call that hangs would keep the process alive.
process.exit(status);

function outcome(): [status: number, result: string] {
  if (problems.length > 0) return [1, `✗ soak: ${problems.length} problems`];
  if (durationMs >= shortestJudgedMs) return [0, "✓ soak: no resource keeps growing"];
  return [2, `? soak: too short to judge growth, which takes ${spanText(shortestJudgedMs)}`];
}
