/** Starts worker threads that run modules of this package. */
import { Worker, type WorkerOptions } from "node:worker_threads";
import { WeirError } from "../errors.ts";
import { programFile, thisBuild } from "../package.ts";

/** The release that this thread loaded, even if another has been installed since. */
export const runningRelease = thisBuild.release;

/**
 * Guards against a thread loading incompatible code after an upgrade of the installed files.
 * @throws WeirError `Unavailable` if the parent's `release` differs from this thread's
 */
export function assertRelease(release: string, operation: string): void {
  if (release === runningRelease) return;
  const reason = `this process runs release ${release}, and ${runningRelease} is installed; restart it`;
  throw new WeirError("Unavailable", `${operation}: ${reason}`);
}

/** Runs a module (see `programFile`) in a new thread. Bundles rule out top-level `await`. */
export function startThread(module: string, options: WorkerOptions): Worker {
  return new Worker(programFile(module), { ...options, execArgv: [] });
}
