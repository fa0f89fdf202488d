/** Servers of tests that start processes of their own, which nobody could end one by one. Takes root. */
import { join } from "node:path";
import { ControlledProcess } from "./local-cluster.ts";

/**
 * What a command line begins with that runs as on a small machine of its own, called `localhost`. All processes there end with the
 * first one, and that one with the test.
 */
export const sealed = [
  ...["setpriv", "--pdeathsig=KILL", "unshare", "--uts", "--pid", "--mount-proc", "--kill-child"],
  ...["/bin/sh", "-c", 'hostname localhost && "$@"; exit $?', "sh"],
] as const;

/** Starts `command` so; what it says goes to `<directory>/<name>.log`. */
export function startSealed(
  { directory, name }: { readonly directory: string; readonly name: string },
  command: readonly string[],
  environment: Readonly<Record<string, string>> = {},
): ControlledProcess {
  const [program, ...args] = [...sealed, ...command];
  const logPath = join(directory, `${name}.log`);
  const started = new ControlledProcess({ name, command: program, args, logPath, environment });
  started.start();
  return started;
}
