/** Keeps something expensive, such as a Kubernetes cluster, running for all files of a suite. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";

const printAndWait = "console.log(JSON.stringify(process.env)); process.stdin.resume()";

/**
 * Calls `use` with the environment variables that `wrapper` gives to a command, while that command
 * runs. The command ends when its input closes, so the wrapper cleans up even if we are killed.
 *
 * @param wrapper sets up, runs its remaining arguments, and cleans up. It logs to standard error.
 * @returns whether both the set-up and the clean-up succeeded
 */
export async function withEnvironment(
  wrapper: readonly string[],
  use: (environment: NodeJS.ProcessEnv) => Promise<void>,
): Promise<boolean> {
  const [program, ...args] = [...wrapper, process.execPath, "--eval", printAndWait];
  const child = spawn(program, args, { stdio: ["pipe", "pipe", "inherit"], detached: true });
  const exited = once(child, "exit");
  // A shell handles a signal only after its current command, so the whole group has to get it.
  const end = () => void process.kill(-child.pid!, "SIGTERM");
  process.on("SIGINT", end).on("SIGTERM", end);
  const first = await createInterface({ input: child.stdout })[Symbol.asyncIterator]().next();
  process.off("SIGINT", end).off("SIGTERM", end);
  try {
    if (!first.done) await use(JSON.parse(first.value) as NodeJS.ProcessEnv);
  } finally {
    child.stdin.destroy();
    await exited;
  }
  return !first.done && child.exitCode === 0;
}
