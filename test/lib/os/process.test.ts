/** Tests processes whose output cannot be written. */
import assert from "node:assert/strict";
import { type ChildProcess, execFile, spawn, type StdioOptions } from "node:child_process";
import { once } from "node:events";
import { closeSync, constants, existsSync, openSync } from "node:fs";
import { readFile, stat } from "node:fs/promises";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { exitCodeOf } from "../../../src/lib/errors.ts";
import { eventually } from "../../support/eventually.ts";
import { withTempDir } from "../../support/temp-dir.ts";

const program = fileURLToPath(new URL("../../support/output-child.ts", import.meta.url));

/** The child's stdout and stderr, and the cleanup to run after spawning it. */
interface Output {
  readonly stdio: StdioOptions;
  readonly descriptors: readonly number[];
}

const outputs: Readonly<Record<string, (directory: string) => Promise<Output>>> = {
  "a file on a full disk": () => {
    const full = openSync("/dev/full", "a");
    return Promise.resolve({ stdio: ["ignore", full, full], descriptors: [full] });
  },
  "a pipe that nobody holds any more": () =>
    Promise.resolve({ stdio: ["ignore", "pipe", "pipe"], descriptors: [] }),
  "a pipe that nobody reads": async (directory) => {
    const path = join(directory, "pipe");
    await promisify(execFile)("mkfifo", [path]);
    // With O_RDWR the pipe opens without blocking and stays open.
    const pipe = openSync(path, constants.O_RDWR);
    return { stdio: ["ignore", pipe, pipe], descriptors: [pipe] };
  },
};

async function start(
  directory: string,
  { stdio, descriptors }: Output,
  end: "wait" | "die",
): Promise<ChildProcess> {
  const args = ["--import", "tsx", program, join(directory, "mark"), end];
  const child = spawn(process.execPath, args, { stdio });
  await once(child, "spawn");
  child.stdout?.destroy();
  child.stderr?.destroy();
  for (const descriptor of descriptors) closeSync(descriptor);
  return child;
}

/** Returns the exit status, killing the process after a timeout. */
async function statusOf(child: ChildProcess): Promise<number | null> {
  const signal = AbortSignal.timeout(15_000);
  try {
    if (child.exitCode === null) await once(child, "exit", { signal });
    return child.exitCode;
  } catch {
    throw new Error("the process does not end");
  } finally {
    child.kill("SIGKILL");
  }
}

describe("A process whose output is lost", function () {
  this.timeout(40_000);

  for (const [name, open] of Object.entries(outputs)) {
    it(`keeps running with ${name}, and exits with status 0 when stopped [slow]`, () =>
      withTempDir(async (directory) => {
        const child = await start(directory, await open(directory), "wait");
        try {
          const mark = join(directory, "mark");
          await eventually("the work's end", () => existsSync(mark) || child.exitCode !== null);
          assert.equal(child.exitCode, null);
          child.kill("SIGTERM");
          assert.equal(await statusOf(child), 0);
        } finally {
          child.kill("SIGKILL");
        }
      }));

    it(`ends with the status of a fatal error with ${name} [slow]`, () =>
      withTempDir(async (directory) => {
        const child = await start(directory, await open(directory), "die");
        assert.equal(await statusOf(child), exitCodeOf.DiskFull);
        assert.equal(await readFile(join(directory, "mark"), "utf8"), "through");
      }));
  }

  it("reports the number of dropped lines once output resumes, and keeps other lines intact [slow]", () =>
    withTempDir(async (directory) => {
      const path = join(directory, "log");
      const log = openSync(path, "a");
      const child = await start(
        directory,
        { stdio: ["ignore", log, log], descriptors: [log] },
        "wait",
      );
      const limitFile = (bytes: string) =>
        promisify(execFile)("prlimit", ["--pid", String(child.pid), `--fsize=${bytes}:`]);
      try {
        await eventually("the work's end", () => existsSync(join(directory, "mark")));
        // The line at that limit is written in part, those behind it not at all.
        const limit = (await stat(path)).size + 1000;
        await limitFile(String(limit));
        await eventually("the log to be full", async () => (await stat(path)).size >= limit);
        await limitFile("unlimited");
        const lines = await eventually("lines again", async () => {
          const all = (await readFile(path, "utf8")).split("\n").slice(0, -1);
          return all.at(-1)?.includes('"waiting"') && all.some(saysLoss) && all;
        });
        // Complete lines, excluding the initial READY line.
        const whole = lines.slice(1).filter((line) => line.endsWith("}"));
        assert.ok(lines.length - whole.length <= 2, "more than one line is torn");
        for (const line of whole) JSON.parse(line);
        const loss = JSON.parse(whole.find(saysLoss)!) as { lines: number };
        assert.ok(loss.lines > 0);
      } finally {
        child.kill("SIGKILL");
      }
    }));
});

function saysLoss(line: string): boolean {
  return line.includes("log lost lines");
}

describe("a process that must save data when it stops", () => {
  it("fails if it runs out of time [slow]", async () => {
    const script = `
      import { stopOnSignals } from "${new URL("../../../src/lib/os/process.ts", import.meta.url).href}";
      const stop = () => new Promise(() => setInterval(() => {}, 1000));
      const logger = { info() {} };
      stopOnSignals({ stop, limitMs: 1, savesData: true, logger, operation: "Cannot run" })(0);`;
    const args = ["--import=tsx", "--input-type=module", "--eval", script];
    await assert.rejects(promisify(execFile)(process.execPath, args), {
      code: exitCodeOf.DeadlineExceeded,
      stderr: /writes may be lost/,
    });
  });
});
