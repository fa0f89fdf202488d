/** Runs the CLI inside the test process with a given configuration file. */
import type { CliContext } from "../../../src/cli/context.ts";
import { runProgram } from "../../../src/cli/program.ts";
import { WeirClient } from "../../../src/client/client.ts";
import { silentLogger } from "../../../src/lib/logger.ts";

export interface Ended {
  readonly status: number;
  readonly stdout: string;
  readonly stderr: string;
}

/** Runs `weir ARGS --config CONFIG`; never rejects for a command that fails. */
export function weir(configPath: string, ...args: readonly string[]): Promise<Ended> {
  return weirIn({}, [...args, "--config", configPath]);
}

/** Runs `weir ARGS` with overrides for parts of its context. */
export async function weirIn(given: Partial<CliContext>, args: readonly string[]): Promise<Ended> {
  let stdout = "";
  let stderr = "";
  const context: CliContext = {
    cwd: "/",
    environment: { WEIR_PROGRESS: "0" },
    stdin: (async function* (): AsyncGenerator<Uint8Array> {})(),
    stdout: { write: (data, done) => ((stdout += data.toString()), done?.()) },
    stderr: { write: (text) => (stderr += text) },
    interruption: () => new AbortController().signal,
    connect: (config) => WeirClient.connect({ config, logger: silentLogger, name: "weir-test" }),
    runPart: () => Promise.reject(new Error("no part runs in these tests")),
    setExitCode: () => undefined,
    ...given,
  };
  const status = await runProgram(context, "0.0.0", args);
  return { status, stdout, stderr };
}

/**
 * Runs a command and returns its parsed JSON output.
 * @throws Error with the command's output if it fails
 */
export async function weirJson<T>(configPath: string, ...args: readonly string[]): Promise<T> {
  const { status, stdout, stderr } = await weir(configPath, ...args, "--json");
  if (status !== 0) throw new Error(`weir ${args.join(" ")} ended with ${status}: ${stderr}`);
  return JSON.parse(stdout) as T;
}
