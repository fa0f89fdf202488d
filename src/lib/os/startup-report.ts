/**
 * Tells the command that has started a process whether that process is ready, or why it has failed.
 *
 * The report has a pipe of its own. The process's log cannot carry it, because a log may be on a
 * full disk, or be /dev/null, and the command would then wait for a line that never arrives.
 */
import type { ChildProcess } from "node:child_process";
import { closeSync } from "node:fs";
import type { Readable } from "node:stream";
import { json } from "node:stream/consumers";
import { writeOrLose } from "./output.ts";

export interface StartupReport<Details> {
  readonly ready?: Details;
  readonly error?: string;
}

const variable = "WEIR_STARTUP_PIPE";
const fd = 3;
/** Add this to the environment of a child whose fourth descriptor is a pipe. */
export const startupEnvironment = { [variable]: "1" };

let isAwaited = variable in process.env;
// The children of this process use that descriptor for other things.
Reflect.deleteProperty(process.env, variable);

/** Sends the report if a parent waits for it. Only the first call has an effect. */
export function sendStartupReport(report: StartupReport<object>): void {
  if (!isAwaited) return;
  isAwaited = false;
  writeOrLose({ fd }, JSON.stringify(report));
  closeSync(fd);
}

/** Resolves with a child's report, which is empty if the child ends without one. */
export async function startupReportOf<Details>(
  child: ChildProcess,
): Promise<StartupReport<Details>> {
  try {
    return (await json(child.stdio[fd] as Readable)) as StartupReport<Details>;
  } catch {
    return {};
  }
}
