/** Runs and times the tour's external programs, each with a timeout. */
import { spawn } from "node:child_process";
import { argumentsOf } from "../start/programs.ts";

export interface TimedOutput {
  readonly stdout: string;
  readonly durationMs: number;
}

export interface RunOptions {
  readonly limitMs?: number;
  readonly cwd?: string;
  readonly environment?: Readonly<Record<string, string>>;
}

const defaultLimitMs = 120_000;
const keptOutputBytes = 16 * 1024 * 1024;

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
      env: { ...process.env, LC_ALL: "C", ...options.environment },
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
    const reason =
      durationMs >= limitMs
        ? `timed out after ${String(limitMs / 1000)} s`
        : `status ${String(end)}`;
    const call = [program, ...args].join(" ");
    throw new StepFailure(
      `"${call.length > 160 ? `${call.slice(0, 160)}…` : call}" to succeed`,
      `${reason}: ${lastLines.slice(0, 600)}`,
    );
  }

  /** Runs this `weir` as a user would, against the tour's cluster. */
  weir(args: readonly string[], options: RunOptions = {}): Promise<TimedOutput> {
    const separator = args.indexOf("--");
    const place = separator === -1 ? args.length : separator;
    const own = [...args.slice(0, place), "--config", this.#config, ...args.slice(place)];
    return this.run(process.execPath, [...argumentsOf("cli"), ...own], options);
  }

  /** Runs `weir … --json` and parses the output. */
  async weirJson<T>(args: readonly string[], options: RunOptions = {}): Promise<T> {
    const separator = args.indexOf("--");
    const place = separator === -1 ? args.length : separator;
    const { stdout } = await this.weir(
      [...args.slice(0, place), "--json", ...args.slice(place)],
      options,
    );
    return JSON.parse(stdout) as T;
  }
}

/** Buffers the start of a stream and discards the rest, so that the writer never blocks. */
function collect(stream: NodeJS.ReadableStream): () => string {
  const chunks: Buffer[] = [];
  let size = 0;
  stream.on("data", (chunk: Buffer) => {
    if (size < keptOutputBytes) chunks.push(chunk);
    size += chunk.length;
  });
  return () => Buffer.concat(chunks).toString("utf8");
}
