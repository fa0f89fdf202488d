/** Runs `weir cluster create` or `weir join` in this process, for as long as a job needs the host. */
import type { CliContext } from "../context.ts";
import { ignoreJobSignals } from "../../lib/os/stop-signals.ts";

/** Runs a `weir` command in this process, and rejects with its error. */
export type RunWeir = (context: CliContext, args: readonly string[]) => Promise<unknown>;

export interface Cli {
  readonly context: CliContext;
  readonly runWeir: RunWeir;
}

export interface JobHost {
  /** The fields of the command's JSON output. */
  readonly fields: Readonly<Record<string, string>>;
  /** Stops the host's processes in order. */
  stop(): Promise<void>;
}

/** Resolves when the host serves. `signal` aborts only the start. */
export function startJobHost(
  { context, runWeir }: Cli,
  args: readonly string[],
  signal: AbortSignal,
): Promise<JobHost> {
  signal.throwIfAborted();
  ignoreJobSignals();
  const stopping = new AbortController();
  const abortStart = () => stopping.abort(signal.reason);
  signal.addEventListener("abort", abortStart);
  return new Promise((resolve, reject) => {
    const stop = async () => {
      stopping.abort();
      await running;
    };
    // The output has tokens, and a job's log is often readable by everyone.
    const write = (output: string | Uint8Array) => {
      signal.removeEventListener("abort", abortStart);
      const fields = JSON.parse(String(output).replace(/^READY/, "")) as JobHost["fields"];
      resolve({ fields, stop });
    };
    const stderr = { write: (line: string) => context.stderr.write(`weir: ${line}`) };
    const running = runWeir(
      { ...context, stdout: { write }, stderr, interruption: () => stopping.signal },
      [...args, "--ports", "auto", "--foreground", "--json"],
    );
    running.catch(reject);
  });
}
