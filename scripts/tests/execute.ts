/**
 * Runs test files or a command in a child process with a time limit, streams failures and counts
 * results. A child that crashes, times out or reports nothing counts as one failure.
 */
import { type ChildProcess, spawn } from "node:child_process";
import { createInterface } from "node:readline";
import type { Selection, Test, TestEvent } from "./mocha-main.ts";
import { compiledFileOf, usesSources } from "./compiled.ts";
import { emptyTally, type Tally } from "./tally.ts";

type Print = (text: string) => void;

const toStdout: Print = (text) => void process.stdout.write(text);

const main = "scripts/tests/mocha-main.ts";
const nodeArguments = usesSources
  ? ["--import=tsx", main]
  : ["--enable-source-maps", compiledFileOf(main)];
const slowMs = 10_000;
/** Grace period for a terminated child to stop its subprocesses. */
const endingMs = 5000;

/** Runs the selected tests in one process. Call `precompile` first. */
export async function runMocha(options: {
  selection: Selection;
  budgetMs: number;
  /** A command prefix for mocha. */
  launcher?: readonly string[] | undefined;
  /** Default: this process's environment. */
  environment?: NodeJS.ProcessEnv | undefined;
  /** Called when a test has ended. */
  onResult?: (test: Test) => void;
  print?: Print;
}): Promise<Tally> {
  const print = options.print ?? toStdout;
  const [program, ...args] = [...(options.launcher ?? []), process.execPath, ...nodeArguments];
  const child = spawn(program!, [...args, JSON.stringify(options.selection)], {
    stdio: ["ignore", "pipe", "inherit"],
    env: options.environment,
    detached: true,
  });

  const tally = { ...emptyTally };
  let last = "the first test";
  let ended = false;
  const read = readLines(child, (line) => {
    const { output, event } = parseLine(line);
    if (event === undefined || output !== "") print(`${output}\n`);
    if (event === undefined) return;
    if (event.kind === "end") {
      ended = true;
      return;
    }
    last = event.title;
    options.onResult?.(event);
    if (event.kind === "pending") {
      tally.skipped++;
      print(`  skipped: ${event.title}\n`);
    } else if (event.kind === "fail") {
      tally.failed++;
      print(`  ✗ ${event.title}\n${indent(event.stack)}\n`);
    } else {
      tally.passed++;
      if (event.durationMs > slowMs) print(`  slow: ${event.title} (${event.durationMs} ms)\n`);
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
  /** Default: this process's environment. */
  environment?: NodeJS.ProcessEnv | undefined;
  print?: Print;
}): Promise<Tally> {
  const print = options.print ?? toStdout;
  const [program, ...args] = options.command;
  const child = spawn(program!, args, {
    stdio: ["ignore", "inherit", "inherit"],
    env: options.environment,
    detached: true,
  });
  const end = await waitWithin(child, options.budgetMs);
  if (end === 0) return { ...emptyTally, passed: 1 };
  const why = end === "budget" ? "took longer than its budget" : `ended with ${String(end)}`;
  print(`  ✗ ${options.name} ${why}\n`);
  return { ...emptyTally, failed: 1 };
}

/**
 * Lists the tests in `files` without running them.
 * @throws Error if a file cannot be loaded
 */
export async function listTests(files: readonly string[]): Promise<Test[]> {
  const tests: Test[] = [];
  const { failed } = await runMocha({
    selection: { files, dryRun: true },
    budgetMs: 10 * 60_000,
    onResult: (test) => tests.push(test),
    print: () => undefined,
  });
  if (failed > 0) throw new Error("Cannot list the tests: a file failed to load, as shown above");
  return tests;
}

/** Splits a line into the output of a test and the reporter's event, if one follows. */
function parseLine(line: string): { output: string; event?: TestEvent } {
  const at = line.lastIndexOf('\x1e{"');
  if (at < 0) return { output: line };
  try {
    return { output: line.slice(0, at), event: JSON.parse(line.slice(at + 1)) as TestEvent };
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
