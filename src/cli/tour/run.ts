/** Runs and times the tour's external programs, each with a timeout. */
import { spawn } from "node:child_process";
import { nodeArguments } from "../../lib/package.ts";

export interface TimedOutput {
  readonly stdout: string;
  readonly durationMs: number;
}

export interface RunOptions {
  readonly limitMs?: number;
  readonly cwd?: string;
}

const defaultLimitMs = 120_000;
const maxOutputBytes = 16 * 1024 * 1024;

/** A failed assertion in a tour step. */
export class StepFailure extends Error {
  readonly expected: string;
  readonly got: string;
  /** The path of a log that may explain the failure. */
  readonly log: string | undefined;

  constructor(expected: string, got: string, log?: string) {
    super(`expected ${expected}, got ${got}`);
    this.expected = expected;
    this.got = got;
    this.log = log;
  }
}

export class Runner {
  /** The command that is running, for progress messages. */
  current = "";
  readonly #config: string;
  readonly #home: string;
  readonly #signal: AbortSignal;

  constructor(options: { config: string; home: string; signal: AbortSignal }) {
    this.#config = options.config;
    this.#home = options.home;
    this.#signal = options.signal;
  }

  /**
   * Runs a program to completion.
   * @throws StepFailure with the last lines of output if the exit status is not 0
   */
  async run(
    program: string,
    args: readonly string[],
    options: RunOptions = {},
  ): Promise<TimedOutput> {
    const limitMs = options.limitMs ?? defaultLimitMs;
    const startedMs = performance.now();
    const words = program === process.execPath ? ["weir", ...args.slice(1)] : [program, ...args];
    this.current = words.join(" ");
    const child = spawn(program, args, {
      cwd: options.cwd ?? this.#home,
      env: { ...process.env, LC_ALL: "C" },
      stdio: ["ignore", "pipe", "pipe"],
      timeout: limitMs,
      killSignal: "SIGKILL",
      signal: this.#signal,
    });
    const stdout = collect(child.stdout);
    const stderr = collect(child.stderr);
    const end = await new Promise<number | string>((resolve) => {
      child.once("error", (error) => resolve(error.message));
      child.once("close", (status, signal) => resolve(status ?? signal ?? "unknown"));
    });
    this.current = "";
    this.#signal.throwIfAborted();
    const durationMs = performance.now() - startedMs;
    if (end === 0) return { stdout: stdout(), durationMs };
    const lastLines = `${stdout()}\n${stderr()}`.trim().split("\n").slice(-3).join(" / ");
    const reason = durationMs >= limitMs ? `timed out after ${limitMs / 1000} s` : `status ${end}`;
    const call = [program, ...args].join(" ");
    throw new StepFailure(
      `"${call.length > 160 ? `${call.slice(0, 160)}…` : call}" to succeed`,
      `${reason}: ${lastLines.slice(0, 600)}`,
    );
  }

  /** Runs this `weir` as a user would, against the tour's cluster. */
  weir(args: readonly string[], options: RunOptions = {}): Promise<TimedOutput> {
    const own = withFlags(args, "--config", this.#config);
    return this.run(process.execPath, [...nodeArguments("cli/main"), ...own], options);
  }

  /** Runs `weir … --json` and parses the output. */
  async weirJson<T>(args: readonly string[]): Promise<T> {
    const { stdout } = await this.weir(withFlags(args, "--json"));
    return JSON.parse(stdout) as T;
  }
}

/** Buffers the start of a stream and discards the rest, so that the writer never blocks. */
function collect(stream: NodeJS.ReadableStream): () => string {
  const chunks: Buffer[] = [];
  let size = 0;
  stream.on("data", (chunk: Buffer) => {
    if (size < maxOutputBytes) chunks.push(chunk);
    size += chunk.length;
  });
  return () => Buffer.concat(chunks).toString("utf8");
}

/** Adds flags to a command line, before any `--`. */
function withFlags(args: readonly string[], ...flags: string[]): string[] {
  return args.toSpliced(args.includes("--") ? args.indexOf("--") : args.length, 0, ...flags);
}

/** Extracts the hash from the output of sha256sum(1) or `weir fs checksum`. */
export function hashOf({ stdout }: TimedOutput): string {
  return stdout.split(" ")[0]!.trim();
}
