/** Threads whose program is a module of this package. */
import { createRequire } from "node:module";
import { Worker, type WorkerOptions } from "node:worker_threads";
import { WeirError } from "../errors.ts";
import { isCompiled, packageVersion, programFile } from "../package.ts";

/** Of the code that this thread runs, whatever is installed meanwhile. */
export const runningRelease = packageVersion();

/**
 * For a thread that is begun long after its process: the files of that may have been replaced by those of another release, which
 * writes other messages and rows.
 * @throws WeirError `Unavailable` unless `release`, of who began it, is this thread's
 */
export function assertRelease(release: string, operation: string): void {
  if (release === runningRelease) return;
  const reason = `this process runs release ${release}, and ${runningRelease} is installed; restart it`;
  throw new WeirError("Unavailable", `${operation}: ${reason}`);
}

/** Starts the thread of a module, named as for `programFile`; the module does not `await` at its top level. */
export function startThread(module: string, options: WorkerOptions): Worker {
  const file = programFile(module);
  if (isCompiled) return new Worker(file, { ...options, execArgv: [] });
  // The loader of TypeScript leaves threads alone unless it is asked to.
  const loader = JSON.stringify(createRequire(import.meta.url).resolve("tsx/cjs/api"));
  const program = `require(${loader}).require(${JSON.stringify(file)}, ${JSON.stringify(file)})`;
  return new Worker(program, { ...options, execArgv: [], eval: true });
}
