/**
 * Runs test files or a command in a child process with a time limit, streams failures and counts
 * results. A child that crashes, times out or reports nothing counts as one failure.
 */
import { type ChildProcess, execFileSync, spawn } from "node:child_process";
import { createInterface } from "node:readline";
import { type Need, patternOf } from "./needs.ts";
import { emptyTally, type Tally } from "./tally.ts";

interface TestEvent {
  readonly fullTitle: string;
  readonly file?: string;
  readonly duration?: number;
  readonly err?: string;
  readonly stack?: string | null;
}

type Print = (text: string) => void;

const toStdout: Print = (text) => void process.stdout.write(text);

const mocha = "node_modules/mocha/bin/mocha.js";
const reporter = "--reporter=./scripts/tests/reporter.cjs";
const slowMs = 10_000;
/** Grace period for a terminated child to stop its subprocesses. */
const endingMs = 5000;

/**
 * Runs mocha over `specs`; suites tagged with one of `without` are left out and counted as skipped.
 */
export async function runMocha(options: {
  specs: readonly string[];
  without: readonly Need[];
  budgetMs: number;
  /** Number of worker processes among which the files are divided. Default: 1. */
  jobs?: number;
  /** Selects tests by whether their title has the tag `[slow]`. Default: all tests. */
  speed?: "fast" | "slow" | undefined;
  /** A command prefix for mocha. */
  launcher?: readonly string[] | undefined;
  /** Default: this process's environment. */
  environment?: NodeJS.ProcessEnv | undefined;
  print?: Print;
}): Promise<Tally> {
  const print = options.print ?? toStdout;
  const pool = (options.jobs ?? 1) > 1 ? ["--parallel", `--jobs=${String(options.jobs)}`] : [];
  const speed = { all: "", fast: "(?!.*\\[slow\\])", slow: "(?=.*\\[slow\\])" }[
    options.speed ?? "all"
  ];
  const unmet = `.*${patternOf(options.without)}`;
  const left = options.without.length === 0 ? 0 : countTests(options.specs, `^${speed}${unmet}`);
  const filter = [`--grep=^${speed}(?!${unmet})`];
  const [program, ...args] = [...(options.launcher ?? []), process.execPath, mocha];
  const child = spawn(program, [...args, ...pool, ...filter, reporter, ...options.specs], {
    stdio: ["ignore", "pipe", "inherit"],
    env: options.environment,
    detached: true,
  });

  const tally = { passed: 0, failed: 0, skipped: left };
  let last = "the first test";
  let ended = false;
  const read = readLines(child, (line) => {
    const { output, event } = parseLine(line);
    if (event === undefined || output !== "") print(`${output}\n`);
    if (event === undefined) return;
    const [kind, detail] = event;
    if (kind === "pass") {
      tally.passed++;
      last = detail.fullTitle;
      if ((detail.duration ?? 0) > slowMs) {
        print(`  slow: ${detail.fullTitle} (${String(detail.duration)} ms)\n`);
      }
    } else if (kind === "fail") {
      tally.failed++;
      last = detail.fullTitle;
      print(`  ✗ ${detail.fullTitle}\n${indent(detail.stack ?? detail.err ?? "")}\n`);
    } else if (kind === "end") {
      ended = true;
      tally.skipped += (detail as unknown as { pending: number }).pending;
    }
  });
  const end = await waitWithin(child, options.budgetMs);
  await read;
  if (end === "budget") {
    tally.failed++;
    print(`  ✗ the run took longer than its budget; last was: ${last}\n`);
  } else if (!ended || (end !== 0 && tally.failed === 0)) {
    tally.failed++;
    print(`  ✗ the run ended early (${String(end)}); last was: ${last}\n`);
  }
  return tally;
}

/** Runs a command whose exit status is its verdict. */
export async function runCommand(options: {
  name: string;
  command: readonly string[];
  budgetMs: number;
  print?: Print;
}): Promise<Tally> {
  const print = options.print ?? toStdout;
  const [program, ...args] = options.command;
  const child = spawn(program!, args, {
    stdio: ["ignore", "inherit", "inherit"],
    detached: true,
  });
  const end = await waitWithin(child, options.budgetMs);
  if (end === 0) return { ...emptyTally, passed: 1 };
  const why = end === "budget" ? "took longer than its budget" : `ended with ${String(end)}`;
  print(`  ✗ ${options.name} ${why}\n`);
  return { ...emptyTally, failed: 1 };
}

/**
 * Counts the tests in `specs` whose full title matches `pattern`, without running them.
 * @throws Error if a file cannot be loaded
 */
export function countTests(specs: readonly string[], pattern = "^"): number {
  if (specs.length === 0) return 0;
  const args = [mocha, "--dry-run", "--exit", `--grep=${pattern}`, reporter, ...specs];
  const stdout = execFileSync(process.execPath, args, { encoding: "utf8", maxBuffer: Infinity });
  return stdout.split("\n").filter((line) => parseLine(line).event?.[0] === "pass").length;
}

/** Splits a line into the output of a test and the reporter's event, if one follows. */
function parseLine(line: string): { output: string; event?: [string, TestEvent] } {
  const at = line.lastIndexOf('\x1e["');
  if (at < 0) return { output: line };
  try {
    const event = JSON.parse(line.slice(at + 1)) as [string, TestEvent];
    return { output: line.slice(0, at), event };
  } catch {
    return { output: line };
  }
}

async function readLines(child: ChildProcess, onLine: (line: string) => void): Promise<void> {
  for await (const line of createInterface({ input: child.stdout! })) onLine(line);
}

/**
 * Returns the exit status, the signal, or "budget" on timeout. The child leads its own process
 * group, so its subprocesses are stopped with it on timeout and on Ctrl-C.
 */
async function waitWithin(child: ChildProcess, budgetMs: number): Promise<number | string> {
  const signalGroup = (signal: NodeJS.Signals) => {
    try {
      if (child.pid !== undefined) process.kill(-child.pid, signal);
    } catch {
      // The group is gone already.
    }
  };
  const timers: NodeJS.Timeout[] = [];
  let isEnded = false;
  const end = () => {
    isEnded = true;
    signalGroup("SIGTERM");
    timers.push(setTimeout(() => signalGroup("SIGKILL"), endingMs));
  };
  process.on("SIGINT", end).on("SIGTERM", end);
  let overdue = false;
  timers.push(
    setTimeout(() => {
      overdue = true;
      end();
    }, budgetMs),
  );
  const status = await new Promise<number | string>((resolve) => {
    child.once("error", (error) => resolve(error.message));
    child.once("close", (code, signal) => resolve(code ?? signal ?? "unknown"));
  });
  for (const timer of timers) clearTimeout(timer);
  process.off("SIGINT", end).off("SIGTERM", end);
  // Kill leftovers only after a forced stop, so that leaks after a normal exit stay visible.
  if (isEnded) signalGroup("SIGKILL");
  return overdue ? "budget" : status;
}

function indent(text: string): string {
  return text
    .split("\n")
    .map((line) => `    ${line}`)
    .join("\n");
}
