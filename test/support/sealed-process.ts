/** Runs test servers in namespaces, so that all their subprocesses can be killed. Needs root. */
import { join } from "node:path";
import { ControlledProcess } from "./local-cluster.ts";

/**
 * A command prefix for new namespaces with the host name `localhost`. All processes in them exit
 * with the first one, which exits with the test.
 */
export const sealed = [
  ...["setpriv", "--pdeathsig=KILL", "unshare", "--uts", "--pid", "--mount-proc", "--kill-child"],
  ...["/bin/sh", "-c", 'hostname localhost && "$@"; exit $?', "sh"],
] as const;

/** Starts `command` in new namespaces, logging to `<directory>/<name>.log`. */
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
