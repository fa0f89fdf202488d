/** Runs the system commands that set up hosts and disks and inject faults. */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { text } from "node:stream/consumers";

/**
 * Runs a program with `input` on standard input and returns its output.
 * @throws Error with the command and its output, if it fails or is missing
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

/** Compiles a C file. @throws Error with installation advice if there is no compiler */
export async function compile(source: string, options: readonly string[]): Promise<void> {
  await run(["gcc", "-std=gnu23", "-O2", ...options, source]).catch((cause: unknown) => {
    const { message } = cause as Error;
    throw new Error(`${message}. Hint: install GCC 16 and libc6-dev`, { cause });
  });
}
