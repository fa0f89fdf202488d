/**
 * Implements `weir start --detach`. It starts the cluster's supervisor process as a daemon, and
 * relays its output until the cluster is ready or has failed. The supervisor does not inherit the
 * caller's terminal or pipes.
 */
import { spawn } from "node:child_process";
import { once } from "node:events";
import { constants } from "node:os";
import { createInterface } from "node:readline";
import { programFile } from "../../lib/package.ts";
import type { CliContext } from "../context.ts";

export interface Started {
  /** The exit status for the command. */
  readonly status: number;
  /** The supervisor's process id, if it is still running. */
  readonly pid?: number;
  /** The gateway's URLs, and an access token for the user who started the cluster. */
  readonly url?: string | undefined;
  readonly s3Url?: string | undefined;
  readonly token?: string | undefined;
}

const readyPrefix = "READY ";

/**
 * Runs `weir start ARGS` in the background and waits until it is ready. Ctrl-C during the wait
 * stops the background process too.
 */
export async function startDetached(
  context: CliContext,
  args: readonly string[],
): Promise<Started> {
  const interruption = context.interruption();
  const child = spawn(
    process.execPath,
    [programFile("cli/main"), "start", "--detached-child", ...args],
    {
      cwd: context.cwd,
      env: { ...context.environment },
      detached: true,
      stdio: ["ignore", "pipe", "pipe"],
    },
  );
  await once(child, "spawn");
  const closed = once(child, "close");
  interruption.addEventListener("abort", () => child.kill("SIGTERM"));
  child.stderr.setEncoding("utf8").on("data", (text: string) => context.stderr.write(text));
  for await (const line of createInterface(child.stdout)) {
    if (!line.startsWith(readyPrefix)) context.stdout.write(`${line}\n`);
    else if (!interruption.aborted) return JSON.parse(line.slice(readyPrefix.length)) as Started;
  }
  await closed;
  const { exitCode, signalCode } = child;
  if (signalCode === null) return { status: exitCode || 130 };
  context.stderr.write(`Cannot start: the supervisor was ended by ${signalCode}\n`);
  return { status: 128 + constants.signals[signalCode] };
}

/**
 * Called in the detached supervisor, so that it survives the broken output pipe when its parent
 * exits. Uncaught exceptions are passed to `onCrash`.
 */
export function outliveParent(onCrash: (line: string) => void): void {
  process.stdout.removeAllListeners("error").on("error", () => undefined);
  process.on("uncaughtExceptionMonitor", (error) => onCrash(error.stack ?? String(error)));
}

/** Called in the detached supervisor. Prints the READY line that its parent is waiting for. */
export function reportStarted(context: CliContext, started: Started): void {
  context.stdout.write(`${readyPrefix}${JSON.stringify({ ...started, pid: process.pid })}\n`);
}
