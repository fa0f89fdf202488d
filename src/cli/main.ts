/** Entry point of `weir`: connects the program to the real streams, signals and network. */
import { WeirClient } from "../client/client.ts";
import { WeirError } from "../lib/errors.ts";
import { silentLogger } from "../lib/logger.ts";
import { applyMemoryLimit } from "../lib/memory/settings.ts";
import { packageVersion, programFile } from "../lib/package.ts";
import type { CliContext } from "./context.ts";
import { runProgram } from "./program.ts";
import { printNotice } from "./progress/progress.ts";

let interrupted = false;
// A closed pipe, as in `weir fs cat … | head`, is not an error.
process.stdout.on("error", (error: NodeJS.ErrnoException) => {
  // Ignore output errors after Ctrl-C. In `weir start | tee`, Ctrl-C also ends `tee` and breaks the
  // pipe, but the cluster's shutdown must still finish.
  if (interrupted) return;
  process.exit(error.code === "EPIPE" ? 0 : 74);
});
// A command must not fail because its progress can no longer be shown.
process.stderr.on("error", () => undefined);

/** Exits if there is none. Continuing in another directory would misplace relative paths. */
function workingDirectory(): string {
  try {
    return process.cwd();
  } catch {
    process.stderr.write(
      "Cannot run: the working directory was removed. Hint: cd to another one\n",
    );
    process.exit(66);
  }
}

let isServer = false;
const clients: WeirClient[] = [];

const context: CliContext = {
  cwd: workingDirectory(),
  environment: process.env,
  stdin: process.stdin,
  stdout: process.stdout,
  stderr: process.stderr,
  interruption: (signals = ["SIGINT", "SIGTERM", "SIGHUP"]) => {
    const controller = new AbortController();
    for (const signal of signals) {
      // Use `on`, not `once`: npm forwards the terminal's signal, so it can arrive twice, and
      // without a handler the second one would kill the process.
      process.on(signal, () => {
        interrupted = true;
        for (const client of clients) client.waitOutOutages(0);
        controller.abort(new WeirError("Cancelled", "Cannot continue: interrupted"));
      });
    }
    return controller.signal;
  },
  connect: async (config) => {
    applyMemoryLimit(config, "client");
    const client = await WeirClient.connect({
      config,
      logger: silentLogger,
      name: `weir-cli-${process.pid}`,
      onRecoveryWait: ({ progress }) =>
        printNotice(process.stderr, `Recomputing a lost file: ${progress}`),
    });
    if (!interrupted) client.waitOutOutages(config.client.outageTimeoutMs);
    clients.push(client);
    return client;
  },
  runPart: async (part, args) => {
    isServer = true;
    process.argv = [process.execPath, programFile(`${part}/main`), ...args];
    if (part === "master") await import("../master/main.ts");
    else if (part === "worker") await import("../worker/main.ts");
    else if (part === "fuse") await import("../fuse/main.ts");
    // The remaining components are loaded from their own bundles. Including an HTTP framework or
    // the Kubernetes client in this one would slow down the start of every command.
    else await import(process.argv[1]!.replace(/\.js$/, ".cjs"));
  },
  setExitCode: () => undefined,
};

void runProgram(context, packageVersion(), process.argv.slice(2)).then(async (status) => {
  // If the command started a master, worker or mount in this process, leave it running. That server
  // ends the process when it stops.
  if (isServer && status === 0) return;
  // Exiting immediately would drop output that is still buffered for a pipe.
  await Promise.all([flushed(process.stdout), flushed(process.stderr)]);
  process.exit(status);
});

function flushed(stream: NodeJS.WriteStream): Promise<void> {
  return new Promise((resolve) => {
    stream.write("", () => resolve());
  });
}
