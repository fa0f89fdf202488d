/** Programs of the system that make hosts and disks, and do harm to them. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { text } from "node:stream/consumers";

/**
 * Runs a program to its end, with `input` on its standard input, and returns what it printed.
 * @throws Error with the command and what it said, when it fails or is not there
 */
export async function run(words: readonly string[], input = ""): Promise<string> {
  const [program, ...args] = words;
  const child = spawn(program!, args, { stdio: "pipe" });
  const ended = once(child, "close") as Promise<[number | null]>;
  child.stdin.on("error", () => undefined).end(input);
  const [[status], output, complaint] = await Promise.all([
    ended,
    text(child.stdout),
    text(child.stderr),
  ]).catch((cause: unknown) => {
    throw new Error(`Cannot run "${words.join(" ")}": ${(cause as Error).message}`, { cause });
  });
  if (status === 0) return output;
  throw new Error(`Cannot run "${words.join(" ")}": ${complaint.trim() || `status ${status}`}`);
}

/** Compiles a source in C. @throws Error with the cure where there is no compiler */
export async function compile(source: string, options: readonly string[]): Promise<void> {
  await run(["gcc", "-O2", ...options, source]).catch((cause: unknown) => {
    const { message } = cause as Error;
    throw new Error(`${message}. Hint: apt-get install gcc libc6-dev`, { cause });
  });
}
