/** Composition root of the command `weir`: gives the program the real streams, environment, signals and network. */
import { WeirClient } from "../client/client.ts";
import { WeirError } from "../lib/errors.ts";
import { silentLogger } from "../lib/logger.ts";
import { packageVersion } from "../lib/package.ts";
import type { CliContext } from "./context.ts";
import { runProgram } from "./program.ts";
import { mainOf } from "./start/programs.ts";

let interrupted = false;
// `weir fs cat … | head` ends with a closed pipe, which is no failure.
process.stdout.on("error", (error: NodeJS.ErrnoException) => {
  // Ctrl-C also ends the `tee` of `weir start | tee`, and the shutdown must still finish.
  if (interrupted) return;
  process.exit(error.code === "EPIPE" ? 0 : 74);
});

let partRuns = false;
const context: CliContext = {
  cwd: process.cwd(),
  environment: process.env,
  stdin: process.stdin,
  stdout: process.stdout,
  stderr: process.stderr,
  interruption: (signals = ["SIGINT", "SIGTERM", "SIGHUP"]) => {
    const controller = new AbortController();
    for (const signal of signals) {
      // npm passes on what the terminal has sent already: the second of a pair means no more than the first.
      process.on(signal, () => {
        interrupted = true;
        controller.abort(new WeirError("Cancelled", "Cannot go on: interrupted"));
      });
    }
    return controller.signal;
  },
  connect: (config) =>
    WeirClient.connect({
      config,
      logger: silentLogger,
      name: `weir-cli-${String(process.pid)}`,
      onRecoveryWait: ({ progress }) =>
        process.stderr.write(`A lost file is being made again: ${progress}\n`),
    }),
  runPart: async (part, args) => {
    partRuns = true;
    process.argv = [process.execPath, mainOf(part), ...args];
    if (part === "master") await import("../master/main.ts");
    else if (part === "worker") await import("../worker/main.ts");
    else await import("../fuse/main.ts");
  },
  setExitCode: () => undefined,
};

void runProgram(context, packageVersion(), process.argv.slice(2)).then(async (status) => {
  // A part that runs in this process decides about its own end; everything else is over now.
  if (partRuns && status === 0) return;
  // What is still on its way into a pipe would be lost.
  await Promise.all([flushed(process.stdout), flushed(process.stderr)]);
  process.exit(status);
});

function flushed(stream: NodeJS.WriteStream): Promise<void> {
  return new Promise((resolve) => {
    stream.write("", () => resolve());
  });
}
