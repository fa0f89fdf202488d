/** Runs commands as child processes, so that a test never blocks on a mount that it serves. */
import { execFile } from "node:child_process";
import { join } from "node:path";
import { promisify } from "node:util";

const execute = promisify(execFile);

/** Returns a command's output. `signal` aborts it. @throws Error with the output on failure */
export async function run(
  command: readonly string[],
  cwd: string,
  environment: Readonly<Record<string, string>> = {},
  signal?: AbortSignal,
): Promise<string> {
  const [program, ...args] = command;
  const env = { ...process.env, ...environment };
  try {
    return (await execute(program!, args, { cwd, env, signal, maxBuffer: 1 << 26 })).stdout;
  } catch (cause) {
    const { stdout, stderr } = cause as { readonly stdout: string; readonly stderr: string };
    throw new Error(`${command.join(" ")} failed:\n${stdout}${stderr}`, { cause });
  }
}

/** Runs a Node program from this directory. */
export function runNode(
  program: string,
  words: readonly (string | number)[],
  environment: Readonly<Record<string, string>> = {},
  signal?: AbortSignal,
): Promise<string> {
  const path = join(import.meta.dirname, program);
  const command = [process.execPath, "--import", "tsx", path, ...words.map(String)];
  return run(command, join(import.meta.dirname, "../.."), environment, signal);
}
