/**
 * The signals that stop a server or a mount.
 *
 * Slurm sends a signal to every process of a job at once: SIGTERM at its end, or a warning such as
 * SIGUSR1. The job's program may then save its state, so Weir must keep serving. In a job, Weir's
 * processes therefore ignore these signals, and their supervisors stop them in order with SIGINT.
 */
const variable = "WEIR_IGNORE_JOB_SIGNALS";
/** Without a listener, SIGUSR1 would open Node's debugger to all users of the host. */
const jobSignals = ["SIGTERM", "SIGHUP", "SIGUSR1", "SIGUSR2"] as const;

const isInJob = () => process.env[variable] === "1";

/** Keeps these signals from ending this process, and the Weir processes that it starts. */
export function ignoreJobSignals(): void {
  process.env[variable] = "1";
  for (const signal of jobSignals) process.on(signal, () => undefined);
}

/** Returns the signal with which this process stops those that it has started. */
export function stopSignal(): NodeJS.Signals {
  return isInJob() ? "SIGINT" : "SIGTERM";
}

/** Calls `stop` on SIGINT, and outside a job also on SIGTERM. */
export function onStopSignal(stop: () => void): void {
  process.on("SIGINT", stop);
  if (isInJob()) ignoreJobSignals();
  else process.on("SIGTERM", stop);
}
