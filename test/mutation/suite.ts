/**
 * Runs a suite until its first failure. A suite is a space-separated list of test files, or
 * `sim SEEDS STEPS`. A run that executes no tests is unusable and does not catch the mutant.
 */
import { type ChildProcess, spawn } from "node:child_process";
import { createInterface } from "node:readline";

export type Verdict =
  | { readonly kind: "passed" }
  | { readonly kind: "failed"; readonly test: string }
  | { readonly kind: "hung" }
  | { readonly kind: "unusable"; readonly reason: string };

/** Timeout per suite, because a mutant can make a test hang. */
const budgetMs = 120_000;
/** Time allowed for the process to exit after a test has failed. */
const lingerMs = 3000;

export async function runSuite(tree: string, suite: string): Promise<Verdict> {
  const [name, seeds, steps] = suite.split(" ");
  return name === "sim"
    ? await runSimulation(tree, seeds!, steps!)
    : await runMocha(tree, suite.split(" "));
}

async function runMocha(tree: string, files: readonly string[]): Promise<Verdict> {
  const child = start(tree, [
    "node_modules/mocha/bin/mocha.js",
    "--no-config",
    "--import=tsx",
    "--require=./test/setup.ts",
    "--bail",
    "--timeout=60000",
    "--reporter=json-stream",
    ...files,
  ]);
  let passed = 0;
  let failure: string | undefined;
  const lines = eachLine(child, (line) => {
    const event = parseEvent(line);
    if (event === undefined) return;
    const [kind, title] = event;
    if (kind === "pass") passed++;
    if (kind === "fail") {
      failure ??= title;
      // Handles leaked by the failed test could keep the process alive.
      setTimeout(() => endGroup(child), lingerMs).unref();
    }
  });
  const errors = textOf(child);
  const end = await waitWithin(child);
  await lines;
  if (failure !== undefined) return { kind: "failed", test: failure };
  if (end === "budget") return { kind: "hung" };
  if (end === 0 && passed > 0) return { kind: "passed" };
  if (passed > 0)
    return { kind: "failed", test: `the process of ${files.join(" ")} ended with ${end}` };
  return { kind: "unusable", reason: (await errors).trim().split("\n").slice(0, 8).join(" ") };
}

async function runSimulation(tree: string, seeds: string, steps: string): Promise<Verdict> {
  const range = ["--seed", "1", "--seeds", seeds, "--steps", steps];
  const child = start(tree, ["--import", "tsx", "test/sim/main.ts", ...range]);
  const errors = textOf(child);
  const end = await waitWithin(child);
  if (end === "budget") return { kind: "hung" };
  if (end === 0) return { kind: "passed" };
  const replay = /--seed \d+/.exec(await errors);
  return replay === null
    ? { kind: "unusable", reason: (await errors).trim().split("\n").slice(0, 8).join(" ") }
    : { kind: "failed", test: `simulation ${replay[0]}` };
}

function start(tree: string, argv: readonly string[]): ChildProcess {
  return spawn(process.execPath, argv, {
    cwd: tree,
    stdio: ["ignore", "pipe", "pipe"],
    // A separate process group lets us kill every process that the tests started.
    detached: true,
  });
}

function parseEvent(line: string): [kind: string, title: string] | undefined {
  if (!line.startsWith("[")) return undefined;
  try {
    const [kind, detail] = JSON.parse(line) as [string, { fullTitle?: string } | undefined];
    return [kind, detail?.fullTitle ?? ""];
  } catch {
    return undefined;
  }
}

async function eachLine(child: ChildProcess, take: (line: string) => void): Promise<void> {
  for await (const line of createInterface({ input: child.stdout! })) take(line);
}

async function textOf(child: ChildProcess): Promise<string> {
  let text = "";
  child.stdout!.resume();
  for await (const chunk of child.stderr!) text += String(chunk);
  return text;
}

/** Returns the exit status, or `budget` on timeout. Kills the child's process group either way. */
async function waitWithin(child: ChildProcess): Promise<number | string> {
  return await new Promise((resolve) => {
    let isLate = false;
    const timer = setTimeout(() => {
      isLate = true;
      endGroup(child);
    }, budgetMs);
    child.on("error", (error) => resolve(error.message));
    child.on("exit", (code, signal) => {
      clearTimeout(timer);
      endGroup(child);
      resolve(isLate ? "budget" : (code ?? signal ?? "nothing"));
    });
  });
}

function endGroup(child: ChildProcess): void {
  if (child.pid === undefined) return;
  try {
    process.kill(-child.pid, "SIGKILL");
  } catch {
    // The group has already exited.
  }
}
