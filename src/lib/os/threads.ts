/** Starts worker threads that run modules of this package. */
import { createRequire } from "node:module";
import { Worker, type WorkerOptions } from "node:worker_threads";
import { WeirError } from "../errors.ts";
import { isCompiled, programFile, thisBuild } from "../package.ts";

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

/** Runs a module (see `programFile`) in a new thread. It must not use top-level `await`. */
export function startThread(module: string, options: WorkerOptions): Worker {
  const file = programFile(module);
  if (isCompiled) return new Worker(file, { ...options, execArgv: [] });
  // Worker threads do not inherit the TypeScript loader, so load the module through tsx explicitly.
  const loader = JSON.stringify(createRequire(import.meta.url).resolve("tsx/cjs/api"));
  const program = `require(${loader}).require(${JSON.stringify(file)}, ${JSON.stringify(file)})`;
  return new Worker(program, { ...options, execArgv: [], eval: true });
}
